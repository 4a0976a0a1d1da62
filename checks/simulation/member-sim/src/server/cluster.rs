//! The machines of a run, and whether they form a healthy cluster.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use quorate_admin::repair::{MemberRepairs, RepairState};
use quorate_member::{Caller, Lifecycle, peer_url};
use tokio::time::{Instant, sleep};

use super::clients::{Ledger, Read};
use super::machine::Machine;
use super::serve::Flags;
use super::witness;
use crate::marker::Markers;
use crate::world::{Site, Tree, World};

pub const HOME: Site = 0;
/// The site of a second cluster with the same addresses.
pub const AWAY: Site = 1;
/// The voters of a cluster without a witness.
pub const VOTERS: usize = 3;
/// How long a request may take.
pub const PATIENCE: Duration = Duration::from_millis(700);

pub type Machines<'a> = Vec<Rc<Machine<'a>>>;

pub struct Cluster<'a> {
    pub world: &'a World,
    /// The voters, and then the learner if there is one.
    pub members: Machines<'a>,
    pub clones: RefCell<Machines<'a>>,
    /// The members of the second cluster.
    pub strangers: RefCell<Machines<'a>>,
    /// Whether some address leads to the second cluster, or did while a member had a directory of that cluster.
    pub has_met_twin: Cell<bool>,
    /// Directories that are on some disk, but not in use.
    pub shelf: RefCell<Vec<Tree>>,
    /// The members in the last comparison, and whether each differed. A fault or a remedy makes it obsolete.
    pub compared: RefCell<BTreeMap<String, bool>>,
    /// The faults are over, so a store that serves can be compared.
    pub is_comparison_due: Cell<bool>,
    pub ledger: Ledger,
    /// Whether the faults so far are within Raft's assumptions, so that no acknowledged write may be missing.
    pub is_lossless: Cell<bool>,
    /// The labels of the members in whose files a fault has changed bytes.
    pub corrupted: RefCell<BTreeSet<String>>,
    pub recoveries: RefCell<Vec<super::rivals::Request<'a>>>,
    /// While this is locked, no partition begins or ends, and the witness's store stays as it is.
    pub topology: tokio::sync::Mutex<()>,
}

fn address(number: usize) -> String {
    format!("127.0.0.{number}:2380")
}

/// The machines of a new cluster. `flags` apply to all.
pub fn machines<'a>(world: &'a World, site: Site, count: usize, flags: &Flags) -> Machines<'a> {
    let machine = |number: usize| {
        let members = (1..=number.max(flags.voters)).map(|other| (format!("n{other}"), address(other)));
        let (name, joins) = (format!("n{number}"), number > flags.voters);
        let label = if site == HOME {
            name.clone()
        } else {
            format!("other-{name}")
        };
        let flags = Flags {
            name,
            joins,
            members: members.collect(),
            ..flags.clone()
        };
        Rc::new(Machine::new(world, label, site, flags))
    };
    (1..=count).map(machine).collect()
}

impl<'a> Cluster<'a> {
    pub fn new(world: &'a World, members: Machines<'a>) -> Cluster<'a> {
        Cluster {
            world,
            members,
            clones: RefCell::default(),
            strangers: RefCell::default(),
            has_met_twin: Cell::default(),
            shelf: RefCell::default(),
            compared: RefCell::default(),
            is_comparison_due: Cell::default(),
            ledger: Ledger::default(),
            is_lossless: Cell::new(true),
            corrupted: RefCell::default(),
            recoveries: RefCell::default(),
            topology: Default::default(),
        }
    }

    pub fn voters(&self) -> &[Rc<Machine<'a>>] {
        &self.members[..self.members[0].flags.borrow().voters]
    }

    pub fn all_machines(&self) -> Machines<'a> {
        [&self.members[..], &self.clones.borrow(), &self.strangers.borrow()].concat()
    }

    /// It may be a clone.
    pub fn leader(&self) -> Option<Rc<Machine<'a>>> {
        let leads =
            |machine: &&Rc<Machine>| machine.replica().is_some_and(|it| it.node().status().is_leader());
        self.members
            .iter()
            .chain(self.clones.borrow().iter())
            .find(leads)
            .cloned()
    }

    /// Starts machines in a random order, and sometimes far apart.
    pub async fn start(&self, machines: &[Rc<Machine<'a>>]) {
        let mut machines = machines.to_vec();
        self.world.rng().shuffle(&mut machines);
        for (started, machine) in machines.iter().enumerate() {
            if started > 0 {
                self.world.pause(1..4000).await;
            }
            machine.start();
        }
    }

    /// Starts the voters of a new cluster, and adds its learner.
    pub async fn bootstrap(&self, machines: &[Rc<Machine<'a>>]) -> Result<(), String> {
        let (voters, learners) = machines.split_at(self.voters().len());
        self.start(voters).await;
        self.wait_until_healthy(voters, Duration::from_secs(30)).await?;
        for learner in learners {
            self.add(&voters[0], learner, true).await?;
        }
        self.wait_until_healthy(machines, Duration::from_secs(30)).await
    }

    /// `quorate member add`, and the start of the new member.
    pub async fn add(
        &self,
        through: &Machine<'a>,
        new: &Machine<'a>,
        as_learner: bool,
    ) -> Result<(), String> {
        let urls = [peer_url(&new.address)];
        let added = through.call(Duration::from_secs(10), |replica| async move {
            replica
                .cluster()
                .add_member(&Caller::default(), &urls, as_learner)
                .await
        });
        added
            .await
            .ok_or("no response")?
            .map_err(|error| format!("cannot add {}: {error}", new.label))?;
        new.flags.borrow_mut().joins = true;
        new.start();
        Ok(())
    }

    /// The writes that some disk has.
    pub fn markers(&self) -> Markers {
        let mut markers = self.idle_markers();
        for machine in self.all_machines() {
            // The log still has the right value of a falsified key, but no member would ever read it again.
            let is_usable = |number: &u32| {
                !machine.is_falsified.get() || !self.ledger.falsified.borrow().contains(number)
            };
            markers.extend(machine.volume.markers().into_iter().filter(is_usable));
        }
        markers
    }

    /// The writes in directories that are not mounted.
    pub fn idle_markers(&self) -> Markers {
        let unmounted = self
            .members
            .iter()
            .filter_map(|machine| Some(machine.unmounted.borrow().clone()?.0));
        let trees = unmounted.chain(self.shelf.borrow().clone());
        trees.flat_map(|tree| tree.markers(&|_| true)).collect()
    }

    /// The error says what is still wrong after `limit`.
    pub async fn wait_until_healthy(
        &self,
        machines: &[Rc<Machine<'a>>],
        limit: Duration,
    ) -> Result<(), String> {
        let began = Instant::now();
        loop {
            match self.health(machines).await {
                Err(_) if began.elapsed() < limit => sleep(Duration::from_millis(400)).await,
                health => return health,
            }
        }
    }

    /// Whether these machines are exactly the members of one cluster that takes writes and has nothing to repair.
    async fn health(&self, machines: &[Rc<Machine<'a>>]) -> Result<(), String> {
        let mut statuses = BTreeMap::new();
        for (number, machine) in machines.iter().enumerate() {
            let problem = |what: &str| format!("{} {what}", machine.label);
            let replica = machine.replica().ok_or_else(|| problem("runs no node"))?;
            let status = replica.node().status();
            if replica.common().lifecycle() != Lifecycle::Ready || status.leader.is_none() {
                return Err(problem(&format!(
                    "is {:?} with the leader {:x?}",
                    replica.common().lifecycle(),
                    status.leader
                )));
            }
            // A learner becomes a voter if the cluster is recovered from it.
            let (is_voter, was_voter) = (
                status.membership.is_voter(status.id),
                number < self.voters().len(),
            );
            if is_voter != was_voter && (was_voter || self.is_lossless.get()) {
                return Err(problem(if is_voter {
                    "has become a voter"
                } else {
                    "is no voter"
                }));
            }
            let report = report(machine).await.ok_or_else(|| problem("gives no report"))?;
            if report.state != RepairState::Healthy || !report.conflicts.is_empty() {
                return Err(problem(&format!(
                    "reports {:?}, {:?}, {:?}",
                    report.state, report.detail, report.conflicts
                )));
            }
            witness::health(machine).map_err(|what| problem(&what))?;
            statuses.insert(status.id, status);
        }
        let views = statuses.values().map(|status| (status.cluster, status.leader));
        if BTreeSet::from_iter(views).len() > 1
            || statuses
                .values()
                .any(|it| !it.membership.members.keys().eq(statuses.keys()))
        {
            return Err("the members do not list exactly each other".into());
        }
        for machine in &machines[..self.voters().len()] {
            self.write(machine)
                .await
                .map_err(|error| format!("a write to {} fails: {error}", machine.label))?;
        }
        let last = self.write(&machines[0]).await?;
        sleep(Duration::from_millis(300)).await;
        for machine in machines {
            if !self
                .ledger
                .read(machine, Read::Local)
                .await
                .is_some_and(|rows| rows.contains_key(&last))
            {
                return Err(format!("{} lags", machine.label));
            }
        }
        Ok(())
    }
}

/// What `doctor` hears from a member.
pub async fn report(machine: &Machine<'_>) -> Option<MemberRepairs> {
    let report = machine.call(PATIENCE, |replica| async move {
        let root = replica.cluster().authorize_root(&Caller::default()).await.ok()?;
        Some(replica.cluster().repair_report(&root))
    });
    report.await?
}
