//! Checks of the state machines. Every node applies exactly C and answers what a plain model answers (S15).
//! All nodes have the same state at the same index, also after a replay or a restore (S14).

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::{Index, LogId, NodeId};
use quorate_kv::consul::Proposal;
use quorate_kv::zookeeper::Command as TreeCommand;
use quorate_kv::{Applied, Command, Error, RangeRequest, RangeResponse, Response, ResponseOp};
use quorate_node::entry::{Content, Entry};
use quorate_node::event::ToApply;
use quorate_node::session::Answer;

use super::sessions::Table;
use super::{Checker, Violation};
use crate::coverage::Kind;
use crate::model::Model;
use crate::sessions::Logged;
use crate::trace::Nanos;
use crate::{consul, zookeeper};

/// The answer to an applied command.
pub type Output = Result<Applied, Error>;

/// What the state machines did. The first node to apply an entry adds it here.
#[derive(Clone, Debug, Default)]
pub struct Machines {
    model: Model,
    /// ZooKeeper's tree and sessions.
    pub(crate) zookeeper: zookeeper::Model,
    /// Consul's keys and sessions.
    pub(crate) consul: consul::Model,
    /// The model's answer at each index; `None` for an entry without a command.
    expected: Vec<Option<Output>>,
    /// The model's revision and compacted revision after each index.
    revisions: Vec<(i64, i64)>,
    /// The sessions after the last entry that any node has applied.
    sessions: Table,
    /// The answer to the session at each index with a command of a session.
    answers: Vec<Option<Answer>>,
    /// State hashes by index.
    hashes: BTreeMap<Index, u32>,
}

impl Machines {
    /// The last index that any node has applied.
    pub fn applied(&self) -> Index {
        Index(self.revisions.len() as u64)
    }

    /// The model after the last entry that any node has applied.
    pub fn model(&self) -> &Model {
        &self.model
    }

    /// Applies a command to the models. Returns the command if it is one of etcd's, and the right answer.
    fn apply(
        &mut self,
        at: LogId,
        bytes: &Bytes,
    ) -> Result<(Option<Command>, Output), Box<dyn std::error::Error>> {
        if TreeCommand::is_encoded_in(bytes) {
            let applied = self
                .zookeeper
                .apply(&mut self.model, at, &TreeCommand::decode(bytes)?);
            return Ok((None, Ok(applied)));
        }
        if quorate_kv::keyspace::Command::is_encoded_in(bytes) {
            let (_, command) = quorate_kv::keyspace::Command::decode(bytes)?;
            return Ok((None, self.consul.apply_keyspace(&mut self.model, at, command)));
        }
        if Proposal::is_encoded_in(bytes) {
            let applied = self.consul.apply(&mut self.model, at, Proposal::decode(bytes)?);
            return Ok((None, Ok(applied)));
        }
        if quorate_kv::lease::CheckpointCommand::is_encoded_in(bytes) {
            // Checkpoints show only in when leases expire, which `leases` checks.
            let (revision, response) = (self.model.revision(), Response::LeaseRevoke { void: true });
            return Ok((None, Ok(Applied { revision, response })));
        }
        let command = Command::decode(bytes)?;
        let mut answer = self.model.apply(at, &command);
        if let (Command::LeaseRevoke { id, .. }, Ok(applied)) = (&command, &mut answer)
            && applied.response == (Response::LeaseRevoke { void: false })
        {
            self.zookeeper.lease_revoked(&mut self.model, at, *id);
            self.consul.lease_revoked(&mut self.model, at, *id);
            applied.revision = self.model.revision();
        }
        Ok((Some(command), answer))
    }

    /// A node that has applied up to `applied` answers a read. That index alone decides whether the revision
    /// is compacted or in the future (S15), and which revision is in the header (S13).
    pub fn check_answer(
        &self,
        id: NodeId,
        applied: Index,
        request: &RangeRequest,
        answer: &Result<RangeResponse, Error>,
    ) -> Result<(), Violation> {
        let (revision, compacted) = match applied {
            Index::ZERO => (1, 0),
            Index(index) => self.revisions[index as usize - 1],
        };
        let expected = match request.revision {
            asked if asked > revision => Err(&Error::FutureRevision),
            asked if asked > 0 && asked < compacted => Err(&Error::Compacted),
            _ => Ok(revision),
        };
        if answer.as_ref().map(|answer| answer.revision) == expected {
            return Ok(());
        }
        let asked = request.revision;
        Violation::because(
            "S15",
            format!(
                "{id} at {applied} answers a read of revision {asked} by {answer:?}, right is {expected:?}"
            ),
        )
    }

    /// All nodes give the same answer to a command of a session (S18).
    pub fn check_session(&self, id: NodeId, at: Index, answer: &Answer) -> Result<(), Violation> {
        let expected = self.answers.get(at.0 as usize - 1).and_then(Option::as_ref);
        if expected == Some(answer) {
            return Ok(());
        }
        Violation::because(
            "S18",
            format!("{id} answers {answer:?} at {at}, right is {expected:?}"),
        )
    }

    /// A node has this state hash after it applied `index`.
    pub fn check_hash(&mut self, id: NodeId, index: Index, hash: u32) -> Result<(), Violation> {
        self.hashes.entry(index).or_insert(hash);
        self.compare_hash(id, index, hash)
    }

    /// Like [`check_hash`](Machines::check_hash), but other nodes are not compared with this one. Its disk
    /// may be damaged.
    pub fn compare_hash(&self, id: NodeId, index: Index, hash: u32) -> Result<(), Violation> {
        if let Some(expected) = self.hashes.get(&index).filter(|expected| **expected != hash) {
            return Violation::because(
                "S14",
                format!("{id} has state {hash:08x} at {index}, another has {expected:08x}"),
            );
        }
        Ok(())
    }
}

impl Checker {
    /// A node may apply `entry` only if C has it and the node's own log has it durably (S9).
    pub fn check_apply(&mut self, id: NodeId, entry: &ToApply) -> Result<(), Violation> {
        let at = entry.at;
        if self.commits.term_at(at.index) != Some(at.term) {
            return Violation::because("S3", format!("{id} applies {at}, which was not committed"));
        }
        if !self.members[&id].durable.holds(at.index, &self.commits) {
            let last = self.members[&id].durable.last();
            return Violation::because("S9", format!("{id} applies {at}, and its disk has {last}"));
        }
        let content = self.commits.body(at).map(Entry::decode);
        let same = match (content, &entry.command) {
            (
                Some(Ok(Entry {
                    content: Content::Command { command, .. },
                    ..
                })),
                Some(given),
            ) => command == given,
            (
                Some(Ok(Entry {
                    content: Content::Noop,
                    ..
                })),
                None,
            ) => entry.level.is_none(),
            (
                Some(Ok(Entry {
                    content: Content::Config(config),
                    ..
                })),
                None,
            ) => {
                // The state machine learns a new feature level with the entry that brings it.
                let before = Index(at.index.0.saturating_sub(1));
                let rises = config.level > self.commits.config_at(before).1.level;
                match entry.level {
                    Some(level) => level == config.level,
                    None => !rises,
                }
            }
            _ => false,
        };
        if same {
            Ok(())
        } else {
            Violation::because("S2", format!("{id} applies something else than the entry {at}"))
        }
    }

    /// A state machine that has applied up to `applied` learns the feature level, which must be that of C. A
    /// node that joined does not know the founders' level.
    pub fn check_level(
        &self,
        id: NodeId,
        applied: Index,
        level: u32,
        founder: bool,
    ) -> Result<(), Violation> {
        let (since, config) = self.commits.config_at(applied);
        if level == config.level || (since == Index::ZERO && !founder && level == 0) {
            return Ok(());
        }
        let right = config.level;
        Violation::because(
            "S14",
            format!("{id} tells its machine level {level} at {applied}, where it is {right}"),
        )
    }

    /// A node has applied `entry` and answered `output`, which is `None` for an entry without a command. If
    /// no node had applied it before, this returns what it means for a lease.
    pub fn applied(
        &mut self,
        now: Nanos,
        id: NodeId,
        entry: &ToApply,
        output: Option<&Output>,
    ) -> Result<Option<Kind>, Violation> {
        let slot = entry.at.index.0 as usize - 1;
        let machines = &mut self.machines;
        if slot > machines.expected.len() {
            let next = machines.expected.len() + 1;
            return Violation::because(
                "S9",
                format!("{id} applies {}, and nobody has applied {next}", entry.at),
            );
        }
        if slot < machines.expected.len() {
            return compare(id, entry.at, machines.expected[slot].as_ref(), output).map(|()| None);
        }
        let mut asked = entry.command.as_ref();
        let taken = asked.map(|bytes| machines.sessions.take_in(entry.at.index, bytes));
        let (bytes, session_answer) = match taken {
            None => (None, None),
            Some(Logged::Store(bytes)) => {
                asked = None;
                (Some(bytes), None)
            }
            Some(Logged::Session(bytes, answer)) => (Some(bytes), Some(answer)),
        };
        machines.answers.push(session_answer);
        let (command, answer) = match bytes.map(|bytes| machines.apply(entry.at, &bytes)) {
            None => (None, None),
            Some(Ok((command, answer))) => (command, Some(answer)),
            Some(Err(error)) => return Violation::because("S14", format!("entry {}: {error}", entry.at)),
        };
        let model = &machines.model;
        machines.revisions.push((model.revision(), model.compacted()));
        compare(id, entry.at, answer.as_ref(), output)?;
        let met = match (&command, &answer) {
            (Some(command), Some(Ok(applied))) => self.lease_applied(now, entry.at.term, command, applied)?,
            _ => None,
        };
        if let (Some(asked), Some(command)) = (asked, &command) {
            self.sessions.applied(entry.at.index, asked, command)?;
        }
        self.machines.expected.push(answer);
        Ok(met)
    }
}

fn compare(
    id: NodeId,
    at: LogId,
    expected: Option<&Output>,
    output: Option<&Output>,
) -> Result<(), Violation> {
    let same = match (expected, output) {
        (Some(Ok(expected)), Some(Ok(output))) => plain(expected) == plain(output),
        (expected, output) => expected == output,
    };
    if same {
        return Ok(());
    }
    Violation::because(
        "S15",
        format!("{id} answers {output:?} to {at}, right is {expected:?}"),
    )
}

/// The answer without the revisions inside a transaction's parts. No client sees them, since the API has one
/// header only.
fn plain(applied: &Applied) -> Applied {
    let mut applied = applied.clone();
    if let Response::Txn(txn) = &mut applied.response {
        for part in &mut txn.responses {
            match part {
                ResponseOp::Range(range) => range.revision = 0,
                ResponseOp::Put(put) => put.revision = 0,
                ResponseOp::DeleteRange(delete) => delete.revision = 0,
                ResponseOp::Txn(_) => {}
            }
        }
    }
    applied
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_right_answer_to_a_read_follows_from_the_applied_index() {
        // Two writes, then a compaction of the first.
        let machines = Machines {
            revisions: vec![(2, 0), (3, 0), (3, 3)],
            ..Machines::default()
        };
        let check = |applied, revision, answer: Result<i64, Error>| {
            let request = RangeRequest {
                revision,
                ..RangeRequest::default()
            };
            let answer = answer.map(|revision| RangeResponse {
                revision,
                ..RangeResponse::default()
            });
            let checked = machines.check_answer(NodeId(1), Index(applied), &request, &answer);
            checked.map_err(|violation| violation.rule)
        };
        for (applied, revision, right, wrong) in [
            (0, 0, Ok(1), Ok(2)),
            (2, 0, Ok(3), Ok(2)),
            (2, 2, Ok(3), Err(Error::Compacted)),
            (2, 4, Err(Error::FutureRevision), Ok(3)),
            (3, 2, Err(Error::Compacted), Ok(3)),
            (3, 3, Ok(3), Err(Error::Compacted)),
        ] {
            assert_eq!(check(applied, revision, right), Ok(()), "{revision} at {applied}");
            assert_eq!(
                check(applied, revision, wrong),
                Err("S15"),
                "{revision} at {applied}"
            );
        }
    }

    #[test]
    fn all_nodes_give_a_session_the_same_answer() {
        let machines = Machines {
            answers: vec![None, Some(Answer::Closed)],
            ..Machines::default()
        };
        let check = |at, answer| machines.check_session(NodeId(1), Index(at), &answer);
        assert_eq!(check(2, Answer::Closed), Ok(()));
        for (at, answer) in [(1, Answer::Closed), (2, Answer::Expired), (3, Answer::Closed)] {
            assert_eq!(check(at, answer).expect_err("another").rule, "S18");
        }
    }
}
