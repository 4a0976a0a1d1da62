//! Scripts. A script leads to an interesting state of the cluster, in the commands of the golden scripts of
//! `quorate-raft`. Each line is one or several actions of the model, so every state is really reachable from
//! empty logs, with all invariants checked. A script survives changes of the code as long as its actions
//! remain possible. An impossible action, or an unexpected state, is an error.
//!
//! A script begins with a comment on its purpose, then `model static|membership|snapshots|witness`. Options may
//! follow: `nodes=5`, `append=100` (the bytes in one Append; the usual 17 are one entry) and `leases=1`
//! (lease reads on). A line that starts with a node, `n1 ...`, is one action as the checker prints it. A
//! message that the script loses may still arrive in the search that starts from it, unless the script says
//! `forget`. `cover 1 2` makes n1 write a cover of both nodes, and `witness 1` completes n1's requests to the witness.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_base::{Index, NodeId};
use quorate_raft::{RoleKind, Timer};
use stateright::Model;

use crate::action::{Action, How, ParcelId, Stimulus, TIMERS, timer_name};
use crate::cluster::Cluster;
use crate::kind::Kind;
use crate::node::{Node, Rules};
use crate::parcel::What;
use crate::state::{MOST, State};
use crate::witness::Version;

/// Why a script cannot be played.
#[derive(Debug, thiserror::Error)]
pub enum ScriptError {
    /// The file cannot be read.
    #[error("{0}: {1}")]
    File(PathBuf, std::io::Error),
    /// A line is not possible here, or the state is not as expected.
    #[error("line {0}, {1:?}: {2}")]
    Line(usize, String, String),
    /// An action breaks an invariant.
    #[error("line {0}, {1:?}: violation: {2}")]
    Violation(usize, String, Arc<str>),
    /// The script does not name its model.
    #[error("the first command must be: model static|membership|snapshots|witness")]
    NoModel,
}

/// A script that was played.
#[derive(Debug)]
pub struct Played {
    /// The script's model.
    pub kind: Kind,
    /// The script's first command.
    pub header: String,
    /// The cluster that it ran in.
    pub cluster: Cluster,
    /// The last state.
    pub state: State,
    /// All actions.
    pub actions: Vec<String>,
    /// The last action, and the state before it.
    pub last: Option<(State, Action)>,
}

/// A script with its name.
#[derive(Clone, Debug)]
pub struct Script {
    /// The file's name without its ending.
    pub name: String,
    /// The contents.
    pub text: String,
}

/// All scripts of the corpus, by name: the handwritten ones, then those that random walks have found.
pub fn corpus() -> Result<Vec<Script>, ScriptError> {
    Ok([told()?, walks()?].concat())
}

/// The handwritten scripts.
pub fn told() -> Result<Vec<Script>, ScriptError> {
    folder(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/corpus")))
}

/// The scripts that random walks have found.
pub fn walks() -> Result<Vec<Script>, ScriptError> {
    folder(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/walks")))
}

fn folder(folder: &Path) -> Result<Vec<Script>, ScriptError> {
    let wrong = |error| ScriptError::File(folder.to_owned(), error);
    let mut scripts = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(wrong)? {
        let path = entry.map_err(wrong)?.path();
        if path.is_file() {
            scripts.push(Script::open(&path)?);
        }
    }
    scripts.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(scripts)
}

impl Script {
    /// Reads a script from a file.
    pub fn open(path: &Path) -> Result<Script, ScriptError> {
        let text =
            std::fs::read_to_string(path).map_err(|error| ScriptError::File(path.to_owned(), error))?;
        let name = path
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        Ok(Script { name, text })
    }

    /// The script's model.
    pub fn kind(&self) -> Result<Kind, ScriptError> {
        Ok(self.header()?.0)
    }

    /// The model, the number of nodes, the rules, and the number of the header's line.
    fn header(&self) -> Result<(Kind, Option<usize>, Rules, usize), ScriptError> {
        let mut lines = (1..).zip(self.text.lines());
        let (number, line) = lines
            .find(|(_, line)| !is_prose(line))
            .ok_or(ScriptError::NoModel)?;
        let wrong = |why: String| ScriptError::Line(number, line.into(), why);
        let mut words = line.split_whitespace();
        if words.next() != Some("model") {
            return Err(ScriptError::NoModel);
        }
        let kind = words.next().ok_or(ScriptError::NoModel)?;
        let kind: Kind = kind.parse().map_err(|why| wrong(format!("{why}")))?;
        let (mut nodes, mut rules) = (None, kind.rules());
        for word in words {
            let (key, value) = word
                .split_once('=')
                .ok_or_else(|| wrong("a key=value is missing".into()))?;
            let value: u64 = value.parse().map_err(|why| wrong(format!("{why}")))?;
            match key {
                "nodes" => nodes = Some(value as usize),
                "append" => rules.limits.max_append_bytes = value,
                "leases" => rules.leases = value > 0,
                _ => return Err(wrong(format!("nothing is called {key}"))),
            }
        }
        Ok((kind, nodes, rules, number))
    }

    /// Plays the script.
    pub fn play(&self) -> Result<Played, ScriptError> {
        self.play_watched(&mut |_, _, _| {})
    }

    /// Plays the script. `watch` gets every action and the state before it.
    pub fn play_watched(
        &self,
        watch: &mut dyn FnMut(&Cluster, &State, Action),
    ) -> Result<Played, ScriptError> {
        let (kind, nodes, rules, begin) = self.header()?;
        let cluster = kind.cluster_by(nodes, rules);
        let mut player = Player {
            state: cluster.first().clone(),
            cluster,
            waiting: VecDeque::new(),
            cut: BTreeSet::new(),
            held: BTreeSet::new(),
            actions: Vec::new(),
            last: None,
            watch,
        };
        for (number, line) in (1..).zip(self.text.lines()).skip(begin) {
            if !is_prose(line) {
                let result = player.play(line.trim());
                if let Some(violation) = &player.state.violation {
                    return Err(ScriptError::Violation(number, line.into(), Arc::clone(violation)));
                }
                result.map_err(|why| ScriptError::Line(number, line.into(), why))?;
            }
        }
        Ok(Played {
            kind,
            header: self.text.lines().nth(begin - 1).unwrap_or_default().into(),
            cluster: player.cluster,
            state: player.state,
            actions: player.actions,
            last: player.last,
        })
    }
}

fn is_prose(line: &str) -> bool {
    line.trim().is_empty() || line.trim_start().starts_with('#')
}

struct Player<'a> {
    cluster: Cluster,
    state: State,
    /// Parcels that were neither delivered nor lost, oldest first.
    waiting: VecDeque<ParcelId>,
    /// Links that lose everything.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Nodes whose writes stay unfinished.
    held: BTreeSet<NodeId>,
    actions: Vec<String>,
    last: Option<(State, Action)>,
    watch: &'a mut dyn FnMut(&Cluster, &State, Action),
}

impl Player<'_> {
    fn play(&mut self, line: &str) -> Result<(), String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (command, rest) = words.split_first().ok_or("an empty line")?;
        if command.len() == 2 && command.starts_with('n') {
            return self.play_action(line);
        }
        if *command == "expect" {
            return self.expect(line["expect".len()..].trim());
        }
        let number = |at: usize| -> Result<u64, String> {
            let word = rest.get(at).ok_or("a number is missing")?;
            word.parse().map_err(|why| format!("{word}: {why}"))
        };
        let node = |at: usize| number(at).map(NodeId);
        let small = |at: usize| number(at).map(|n| n as u8);
        match *command {
            "elect" => self.elect(node(0)?)?,
            "heartbeat" => {
                self.act(node(0)?, Stimulus::Fire(Timer::Heartbeat))?;
                self.run(|_, _| true)?;
            }
            "fire" => {
                let name = rest.get(1).ok_or("which timer?")?;
                let timer = TIMERS.into_iter().find(|timer| timer_name(*timer) == *name);
                self.act(node(0)?, Stimulus::Fire(timer.ok_or("no such timer")?))?;
            }
            "run" => self.run(|_, _| true)?,
            "exchange" => {
                let pair = [node(0)?, node(1)?];
                self.run(|from, to| pair.contains(&from) && pair.contains(&to))?;
            }
            "deliver" => self.deliver(node(0)?, node(1)?)?,
            "lose" if rest.is_empty() => self.waiting.clear(),
            "lose" => {
                let (from, to) = (node(0)?, node(1)?);
                let keep = |id: &ParcelId| self.link(*id) != (from, to);
                self.waiting = self.waiting.iter().copied().filter(keep).collect();
            }
            "propose" => {
                let next = self.cluster.ghost(&self.state).proposed + 1;
                self.act(node(0)?, Stimulus::Propose(next))?;
            }
            "read" => {
                let next = self.cluster.ghost(&self.state).asked + 1;
                self.act(node(0)?, Stimulus::Read(next))?;
            }
            "transfer" => self.act(node(0)?, Stimulus::Transfer(Some(node(1)?)))?,
            "witness" => self.ask_witness(node(0)?)?,
            "cover" => {
                let members = (0..rest.len()).map(small).collect::<Result<Vec<_>, _>>()?;
                let bits = members.iter().fold(0, |bits, id| bits | 1 << id);
                self.act(node(0)?, Stimulus::Cover(self.current_record(node(0)?)?, bits))?;
            }
            "renew" => self.act(node(0)?, Stimulus::Renew)?,
            "resign" => self.act(node(0)?, Stimulus::Resign)?,
            "hint" => self.act(node(0)?, Stimulus::Hint)?,
            "stall" => self.act(node(0)?, Stimulus::Stall)?,
            "reach" => self.act(node(0)?, Stimulus::Reachable(node(1)?))?,
            "crash" => self.crash(node(0)?, rest.get(1).map_or(Ok(0), |_| small(1))?)?,
            "compact" => self.act(
                node(0)?,
                Stimulus::Compact(rest.get(1).map_or(Ok(0), |_| small(1))?),
            )?,
            "flush" => self.act(node(0)?, Stimulus::Flush)?,
            "change" => self.act(node(0)?, Stimulus::Change(small(1)?))?,
            "cut" => drop(self.cut.insert((node(0)?, node(1)?))),
            "isolate" => self.isolate(node(0)?),
            "heal" => self.cut.clear(),
            "hold" => drop(self.held.insert(node(0)?)),
            "release" => self.release(node(0)?)?,
            "forget" => {
                self.waiting.clear();
                self.state = self.cluster.without_network(&self.state);
                self.actions.push("forget".into());
            }
            _ => return Err("no such command".into()),
        }
        Ok(())
    }

    /// Plays one action as the checker prints it.
    fn play_action(&mut self, line: &str) -> Result<(), String> {
        let action = self
            .cluster
            .read(&self.state, line)
            .ok_or("that cannot happen here")?;
        if let Stimulus::Deliver(id) = action.what {
            self.waiting.retain(|waiting| *waiting != id);
        }
        self.take(action)?
            .then_some(())
            .ok_or("that changes nothing".into())
    }

    /// Gives a node a stimulus. If the node is held, its disk is slow.
    fn act(&mut self, at: NodeId, what: Stimulus) -> Result<(), String> {
        let mut possible = Vec::new();
        self.cluster.actions(&self.state, &mut possible);
        if !possible
            .iter()
            .any(|action| action.at == at && action.what == what)
        {
            return Err("that cannot happen here".into());
        }
        match self.happen(at, what)? {
            true => Ok(()),
            false => Err("that changes nothing".into()),
        }
    }

    fn happen(&mut self, at: NodeId, what: Stimulus) -> Result<bool, String> {
        let how = How::SlowDisk;
        if self.held.contains(&at) && self.take(Action { at, what, how })? {
            return Ok(true);
        }
        let how = How::Settled;
        self.take(Action { at, what, how })
    }

    /// Takes one action. Returns whether it changed the state.
    fn take(&mut self, action: Action) -> Result<bool, String> {
        let sent = self.cluster.sent(&self.state, action);
        let Some(next) = self.cluster.next_state(&self.state, action) else {
            return Ok(false);
        };
        (self.watch)(&self.cluster, &self.state, action);
        self.actions.push(self.cluster.write(&action));
        let before = std::mem::replace(&mut self.state, next);
        self.last = Some((before, action));
        if let Some(violation) = &self.state.violation {
            return Err(violation.to_string());
        }
        for id in sent {
            if !self.cut.contains(&self.link(id)) {
                self.waiting.push_back(id);
            }
        }
        Ok(true)
    }

    /// Sender and receiver.
    fn link(&self, id: ParcelId) -> (NodeId, NodeId) {
        let parcel = self.cluster.parcel(id);
        (parcel.from, parcel.to)
    }

    /// Delivers all parcels on these links in order, also new ones, until none is left.
    fn run(&mut self, on: impl Fn(NodeId, NodeId) -> bool) -> Result<(), String> {
        let mut left = 10_000;
        while let Some(at) = self.waiting.iter().position(|id| {
            let (from, to) = self.link(*id);
            on(from, to)
        }) {
            let id = self.waiting.remove(at).expect("just found");
            self.arrive(id)?;
            left -= 1;
            if left == 0 {
                return Err("the cluster never comes to rest".into());
            }
        }
        Ok(())
    }

    fn arrive(&mut self, id: ParcelId) -> Result<(), String> {
        let (from, to) = self.link(id);
        let gone = self.cut.contains(&(from, to)) || self.state.network.binary_search(&id).is_err();
        if !gone {
            self.happen(to, Stimulus::Deliver(id))?;
        }
        Ok(())
    }

    fn deliver(&mut self, from: NodeId, to: NodeId) -> Result<(), String> {
        let at = self.waiting.iter().position(|id| self.link(*id) == (from, to));
        let id = self.waiting.remove(at.ok_or("there is no such message")?);
        self.arrive(id.expect("just found"))
    }

    fn elect(&mut self, id: NodeId) -> Result<(), String> {
        self.run(|_, _| true)?;
        self.act(id, Stimulus::Fire(Timer::Election))?;
        self.run(|_, _| true)?;
        match self.node(id)?.raft.role() {
            RoleKind::Leader => Ok(()),
            _ => Err("it should lead now".into()),
        }
    }

    /// The current version of the record in this node's configuration.
    fn current_record(&self, at: NodeId) -> Result<ParcelId, String> {
        let (id, ghost) = (
            self.node(at)?.raft.config().witness_id(),
            self.cluster.ghost(&self.state),
        );
        let is_current = |version: &Version| Some(version.1.id) == id && ghost.witnesses.contains(version);
        let mut network = self.cluster.network(&self.state).into_iter();
        let found =
            network.find(|(_, it)| it.to == at && matches!(&it.what, What::Record(it) if is_current(it)));
        Ok(found.ok_or("it has no witness")?.0)
    }

    /// Lets a node's writes reach the witness, and the node read the record, until that changes nothing.
    fn ask_witness(&mut self, at: NodeId) -> Result<(), String> {
        loop {
            self.run(|from, to| from == at && to == at)?;
            if !self.happen(at, Stimulus::Deliver(self.current_record(at)?))? {
                return Ok(());
            }
        }
    }

    fn isolate(&mut self, id: NodeId) {
        for other in (1..=MOST as u64).map(NodeId).filter(|other| *other != id) {
            self.cut.extend([(id, other), (other, id)]);
        }
    }

    fn crash(&mut self, id: NodeId, survive: u8) -> Result<(), String> {
        self.act(id, Stimulus::Restart(survive))
    }

    fn release(&mut self, id: NodeId) -> Result<(), String> {
        self.held.remove(&id);
        let writes = self.node(id)?.writes.len() as u8;
        match writes {
            0 => Ok(()),
            _ => self.act(id, Stimulus::Persist(writes)),
        }
    }

    fn node(&self, id: NodeId) -> Result<Arc<Node>, String> {
        self.cluster
            .node(&self.state, id)
            .ok_or_else(|| format!("there is no n{id}"))
    }

    /// "n1 leader, term 1, log 1@1, commit 1"
    fn expect(&self, line: &str) -> Result<(), String> {
        let id = line.strip_prefix('n').and_then(|rest| rest.split(' ').next());
        let id = id.and_then(|id| id.parse().ok()).ok_or("which node?")?;
        let found = status(&*self.node(NodeId(id))?);
        if found == line {
            Ok(())
        } else {
            Err(format!("it is: {found}"))
        }
    }
}

/// The state of a node as one line.
pub fn status(node: &Node) -> String {
    let raft = &node.raft;
    let role = match raft.role() {
        RoleKind::Follower => "follower",
        RoleKind::PreCandidate => "pre-candidate",
        RoleKind::Candidate => "candidate",
        RoleKind::Leader => "leader",
    };
    let log = raft.log();
    let mut parts = Vec::new();
    if log.base().last.index > Index::ZERO {
        parts.push(format!("({})", log.base().last));
    }
    let entries = (log.first().0..=log.last_index().0).filter_map(|index| log.id_at(Index(index)));
    parts.extend(entries.map(|id| id.to_string()));
    if parts.is_empty() {
        parts.push("empty".into());
    }
    let (id, term, log, commit) = (node.id(), raft.term(), parts.join(" "), raft.commit());
    format!("n{id} {role}, term {term}, log {log}, commit {commit}")
}
