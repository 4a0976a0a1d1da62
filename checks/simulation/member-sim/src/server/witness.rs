//! What is particular to a cluster with a witness: its health, and the faults of its store and of the link between its
//! halves. These go on throughout a pair of faults.

#[cfg(test)]
mod scripts;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate::LogId;
use quorate_member::{ids, peer_url};
use quorate_node::witness::{Stored, WITNESS_LEVEL};
use tokio::time::{Instant, sleep};

use super::SETTLING;
use super::cluster::{Cluster, Machines};
use super::machine::Machine;
use crate::world::{Bucket, Condition, beside};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Enough for a read that times out, the pause after it, and a slow read.
const RESIGNATION: Duration = Duration::from_secs(10);

fn is_covered(machine: &Machine<'_>) -> bool {
    machine.replica().is_some_and(|it| {
        let is_even = it.node().status().membership.voters.len().is_multiple_of(2);
        is_even && it.node().witness().is_some_and(|it| it.copies.is_some())
    })
}

/// Whether this member could use the witness that its flags name, and does not need it.
pub fn health(machine: &Machine<'_>) -> Result<(), String> {
    let Some(replica) = machine
        .replica()
        .filter(|_| machine.flags.borrow().witness.is_some())
    else {
        return Ok(());
    };
    match replica.node().witness() {
        Some(status) if status.is_ready && status.copies.is_none() => Ok(()),
        None if replica.node().feature_level() < WITNESS_LEVEL => Ok(()),
        status => Err(format!("has the witness {status:x?}")),
    }
}

/// Whether this address is in the machine's member list.
pub fn lists(machine: &Machine<'_>, address: &str) -> bool {
    machine.replica().is_some_and(|replica| {
        let membership = replica.node().status().membership;
        membership
            .members
            .values()
            .flat_map(|it| &it.addresses)
            .any(|it| it == address)
    })
}

impl<'a> Cluster<'a> {
    pub fn has_witness(&self) -> bool {
        self.members[0].flags.borrow().witness.is_some()
    }

    pub fn bucket(&self) -> Arc<Bucket> {
        self.members[0]
            .flags
            .borrow()
            .witness
            .clone()
            .expect("it has a witness")
            .0
    }

    /// Separates these machines from the others. All still reach the witness.
    pub fn partition(&self, apart: &[Rc<Machine<'a>>]) {
        let addresses = BTreeSet::from_iter(apart.iter().map(|machine| machine.address.clone()));
        self.world
            .journal
            .log("fault", &format!("partition: {addresses:?}"));
        self.world.network.partition(addresses);
        // These are still starting.
        let is_unknown = |it: &&Rc<Machine>| {
            it.is_running()
                && it.uptime().is_none()
                && !it.is_isolated()
                && !self.voters().iter().any(|voter| it.has_met(voter))
        };
        for clone in self.clones.borrow().iter().filter(is_unknown) {
            let original = self.members.iter().find(|it| it.name() == clone.name());
            if let Some(why) = original.and_then(|it| self.why_both_may_lead(it, &clone.address)) {
                self.ledger.begin_fork(format!("{} {why}", clone.name()));
            }
        }
    }

    /// Why a clone at this address can have a quorum while its original has one with the witness, or the reverse.
    pub fn why_both_may_lead(&self, original: &Machine<'a>, address: &str) -> Option<&'static str> {
        let network = &self.world.network;
        let reaches_both = |peer: &Rc<Machine>| {
            let is_cut = network.separates(&peer.address, address)
                || network.separates(&peer.address, &original.address)
                || peer.is_crossed.get()
                || original.is_crossed.get();
            peer.label != original.label && peer.is_running() && !is_cut
        };
        let can_use_witness = self.has_witness() && self.voters().iter().any(|it| it.label == original.label);
        // A clone that has found its original needs a majority.
        let is_reachable = |it: &Machine| it.replica().is_some() && !network.separates(&it.address, address);
        let has_peer = |it: &Rc<Machine>| it.label != original.label && it.is_running();
        let may_lead =
            !is_reachable(original) || original.is_crossed.get() || self.voters().iter().any(has_peer);
        (can_use_witness && may_lead && original.is_running() && !self.voters().iter().any(reaches_both))
            .then_some("and its clone have no voter that reaches both")
    }

    /// If a clone leads with the witness while all voters are down, this removes their only evidence of it. They then
    /// are a majority with intact data, exactly as after an ordinary restart.
    fn delete_record(&self) {
        self.bucket().replace(None);
        let leads = |it: &Rc<Machine>| it.replica().is_some_and(|it| it.node().status().is_leader());
        let has_met = |clone: &Rc<Machine>| self.voters().iter().any(|voter| clone.has_met(voter));
        if self.clones.borrow().iter().any(|it| leads(it) && !has_met(it))
            && !self.voters().iter().any(|it| it.is_running())
            && let Some(fork) = self.ledger.fork_unless_recorded.take()
        {
            self.ledger.add_fork(fork);
        }
    }

    /// Disturbs the store, the network, both or neither, for as long as it is polled.
    pub async fn disturb<T>(&self) -> T {
        let world = self.world;
        let store = async {
            while !world.rng().chance(150_000) {
                drop(self.topology.lock().await);
                let kind = world.rng().below(12);
                match kind {
                    0 => self.delete_record(),
                    1 => self.bucket().set(Condition::Silent),
                    2 => self.bucket().set(Condition::Steady(600)),
                    3 => self.bucket().set(Condition::ReadOnly),
                    4 => self.bucket().set(Condition::Hidden),
                    5..=8 => self.bucket().set(Bucket::HEALTHY),
                    _ => self.bucket().set(Condition::Erratic),
                }
                world.pause(500..10_000).await;
            }
            std::future::pending().await
        };
        let network = async {
            while !world.rng().chance(300_000) {
                world.pause(200..8000).await;
                let mut voters = self.voters().to_vec();
                world.rng().shuffle(&mut voters);
                drop(self.topology.lock().await);
                self.partition(&voters[..voters.len() / 2]);
                world.pause(200..8000).await;
                drop(self.topology.lock().await);
                self.partition(&[]);
            }
            std::future::pending().await
        };
        beside(store, network).await
    }

    /// Fails if a clone continues to lead by means of a witness that has a commit of a later term. No excuse covers that.
    pub async fn watch_superseded_clones<T>(&self) -> Result<T, String> {
        let mut since = Instant::now();
        while since.elapsed() < RESIGNATION {
            sleep(POLL_INTERVAL).await;
            if !self
                .clones
                .borrow()
                .iter()
                .any(|it| is_covered(it) && self.can_read_later_term(it))
            {
                since = Instant::now();
            }
        }
        Err("a clone uses the witness, although that has a commit of a later term".into())
    }

    /// Fails once a clone at another address leads by means of the witness. No excuse covers that.
    pub async fn watch_clones<T>(&self) -> Result<T, String> {
        // Its own list proves nothing, since a leader can change that.
        let mut registered = BTreeSet::new();
        loop {
            sleep(POLL_INTERVAL).await;
            self.note_leading_copy();
            for clone in self
                .clones
                .borrow()
                .iter()
                .filter(|it| it.flags.borrow().address() == it.address)
            {
                if self.members.iter().any(|member| lists(member, &clone.address)) {
                    registered.insert(clone.address.clone());
                }
                if !registered.contains(&clone.address) && is_covered(clone) {
                    return Err(format!("{} uses the witness from another address", clone.label));
                }
            }
        }
    }

    fn can_read_later_term(&self, machine: &Machine<'_>) -> bool {
        let stored = self.bucket().content().and_then(|it| Stored::decode(&it));
        let committed = stored
            .filter(|it| Some(it.history) == machine.history())
            .and_then(|it| it.committed);
        matches!(self.bucket().condition(), Condition::Steady(_))
            && committed.map(|it| it.term) > machine.replica().map(|it| it.node().status().term)
    }

    /// The latest committed entry that the witness knows of.
    pub fn reported_commit(&self) -> Option<LogId> {
        let content = self.has_witness().then(|| self.bucket().content())??;
        Stored::decode(&content)?.committed
    }

    /// Notes the writes that a rolled-back voter lacks, if it leads and only the other voter could have exposed it.
    pub fn note_leading_copy(&self) {
        let [first, second] = self.voters() else { return };
        for (copy, other) in [(first, second), (second, first)] {
            if copy.is_rolled_back.get()
                && !copy.has_met(other)
                && self.was_out_of_reach(copy, other)
                && copy.replica().is_some_and(|it| it.node().status().is_leader())
                && copy.satisfies_witness.take()
            {
                let lacking = &self.markers() - &copy.volume.markers();
                self.ledger.rolled_back.borrow_mut().extend(lacking);
            }
        }
    }

    /// Whether a connection that was attempted in the last few seconds could fail.
    fn was_out_of_reach(&self, from: &Machine<'a>, to: &Machine<'a>) -> bool {
        let (world, recently) = (self.world, Duration::from_secs(5));
        let mut moments = (0..50).map(|it| world.journal.now().saturating_sub(recently * it / 50));
        to.replica().is_none()
            || to.is_crossed.get()
            || to.uptime().is_none_or(|it| it < recently)
            || moments.any(|at| world.network.separated_at(&from.address, &to.address, at))
    }

    /// Whether a machine has data of the second cluster. An empty voter gets that without a fault, if its address
    /// leads there and a leader with the witness takes it for its own member.
    pub fn is_foreign(&self, machine: &Machine<'_>) -> bool {
        if self.has_witness()
            && machine.is_crossed.get()
            && let Some(replica) = machine.replica()
        {
            let (id, flags) = (replica.common().id(), machine.flags.borrow());
            // Both clusters begin with the same IDs.
            let is_new = id != ids::member_id(&[peer_url(flags.address())], &flags.token);
            let lists_it = |stranger: &Rc<Machine>| {
                stranger
                    .replica()
                    .is_some_and(|it| it.node().status().membership.members.contains_key(&id))
            };
            if is_new && !flags.joins && self.strangers.borrow().iter().any(lists_it) {
                machine.is_foreign.set(true);
            }
        }
        machine.is_foreign.get()
    }

    /// Makes these disks hang, and may then cut off a half that has them. If `doctor` has said that the loss of a half
    /// is tolerated, the other one must serve.
    pub async fn hang_disks(&self, targets: &Machines<'a>) -> Result<(), String> {
        let (size, hang) = (self.voters().len() / 2, || {
            targets.iter().for_each(|it| it.hang(true))
        });
        let votes = self.voters().iter().any(|it| it.label == targets[0].label);
        if !votes || targets.len() > size || self.world.coin() {
            hang();
            return Ok(());
        }
        let _topology = self.topology.lock().await;
        let half = if targets.len() == size {
            targets.clone()
        } else {
            self.with_others(&targets[0], size)
        };
        let claim = self.claim(&half[0], &half[0]).await;
        hang();
        self.world.pause(1..3000).await;
        self.partition(&half);
        match claim.filter(|it| it.failures >= size) {
            Some(claim) => self.require_progress(claim, &half).await,
            None => Ok(()),
        }
    }

    /// An operator takes one half for lost, and recovers the other. The lost half then starts as it was, and reaches only
    /// the witness. Does nothing unless the cluster and the store are healthy.
    pub async fn recover_one_half(&self, source: &Machine<'a>) -> Option<Result<(), String>> {
        let _topology = self.topology.lock().await;
        if self.bucket().condition() != Bucket::HEALTHY || self.is_foreign(source) {
            return None;
        }
        self.wait_until_healthy(&self.members, Duration::ZERO)
            .await
            .ok()?;
        let lost = self.with_others(source, 1 + self.voters().len() / 2).split_off(1);
        let mut kept = self.members.clone();
        kept.retain(|it| lost.iter().all(|other| other.label != it.label));
        // Either half may have taken over.
        self.partition(&lost);
        self.world.pause(100..4000).await;
        lost.iter().for_each(|machine| machine.lose_power());
        let recovered = self.recover_among(&kept, source, false).await;
        sleep(SETTLING / 2).await;
        self.start(&lost).await;
        Some(recovered)
    }

    /// Ends the disturbances.
    pub fn calm(&self) {
        self.bucket().set(Bucket::HEALTHY);
        self.partition(&[]);
    }
}
