//! Carries out the faults.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate::{DirDisk, LogId, StateMachine};
use quorate_dir::names;
use quorate_kv::{Command, Kv, Options};
use tokio::time::sleep;

use super::case::{Fault, Target};
use super::clients::{all_keys, number_of, put};
use super::cluster::{AWAY, Cluster, HOME, Machines, machines};
use super::machine::Machine;
use super::serve::{DATA, Flags};
use super::witness::lists;
use crate::world::{Access, Countdown, Tree, Volume};

/// The value that a diverged store has in place of a marker.
pub const WRONG: &str = "wrong value";
/// The error of [`falsify_store`] for a store with an alarm.
const ALARM: io::ErrorKind = io::ErrorKind::ResourceBusy;

pub struct Faults<'a, 'b> {
    cluster: &'b Cluster<'a>,
    /// A copy of each member's directory from before the faults.
    old_copies: Vec<Option<Tree>>,
    /// The last entry of each.
    old_ends: Vec<Option<LogId>>,
    /// The voters that have lost data.
    forgetful: RefCell<BTreeSet<String>>,
    /// The previous faults, and their targets.
    earlier: RefCell<Vec<(Fault, Machines<'a>)>>,
    /// The times in which some address led to a twin.
    crossings: RefCell<Vec<Range<Duration>>>,
}

impl<'a, 'b> Faults<'a, 'b> {
    pub fn new(cluster: &'b Cluster<'a>) -> Faults<'a, 'b> {
        let old_copies = cluster
            .members
            .iter()
            .map(|machine| machine.volume.copy(DATA))
            .collect();
        Faults {
            cluster,
            old_copies,
            old_ends: cluster
                .members
                .iter()
                .map(|it| Some(it.replica()?.node().status().last_log))
                .collect(),
            forgetful: RefCell::default(),
            earlier: RefCell::default(),
            crossings: RefCell::default(),
        }
    }

    /// Starts the second cluster. With the same token, it has the same IDs.
    pub async fn start_strangers(&self, has_same_token: bool) -> Result<(), String> {
        let cluster = self.cluster;
        let mut flags = cluster.members[0].flags.borrow().clone();
        flags.token += if has_same_token { "" } else { "-other" };
        flags.witness = flags.witness.map(|_| Access(cluster.world.bucket()));
        let strangers = machines(cluster.world, AWAY, cluster.members.len(), &flags);
        cluster.strangers.replace(strangers.clone());
        cluster.bootstrap(&strangers).await
    }

    /// `previous` has the members that the previous fault has struck.
    pub fn choose(&self, target: Target, previous: &Machines<'a>) -> Machines<'a> {
        let (cluster, rng) = (self.cluster, &mut *self.cluster.world.rng());
        let mut voters = cluster.voters().to_vec();
        rng.shuffle(&mut voters);
        let leads = |machine: &Rc<Machine<'a>>| {
            cluster
                .leader()
                .is_some_and(|leader| Rc::ptr_eq(&leader, machine))
        };
        match target {
            Target::Leader => voters.into_iter().max_by_key(leads).into_iter().collect(),
            Target::Follower => voters.into_iter().min_by_key(leads).into_iter().collect(),
            Target::Learner => cluster.members[voters.len()..].to_vec(),
            Target::Majority => voters[..if rng.chance(200_000) {
                voters.len().min(3)
            } else {
                2
            }]
                .to_vec(),
            Target::Same => previous.clone(),
        }
    }

    /// Fails if the fault cannot be injected, unless a previous one explains that.
    pub async fn inject(&self, fault: Fault, targets: &Machines<'a>) -> Result<(), String> {
        self.cluster.compared.take();
        if fault == Fault::Twin {
            let now = self.cluster.world.journal.now();
            self.crossings.borrow_mut().push(now..Duration::MAX);
        }
        self.carry_out(fault, targets).await?;
        self.earlier.borrow_mut().push((fault, targets.clone()));
        if matches!(fault, Fault::CorruptStore | Fault::CorruptLog | Fault::Diverged) {
            let labels = targets.iter().map(|machine| machine.label.clone());
            self.cluster.corrupted.borrow_mut().extend(labels);
        }
        Ok(())
    }

    fn missed(&self, fault: Fault, machine: &Machine<'a>, error: &io::Error) -> Result<(), String> {
        use Fault::*;
        let miss = format!("cannot inject {fault:?} into {}: {error}", machine.label);
        let is_explained = self.earlier.borrow().iter().any(|(earlier, targets)| {
            let was_struck = targets.iter().any(|target| target.label == machine.label);
            match (error.kind(), earlier) {
                // Alarms and recoveries affect all members.
                (ALARM, _) => matches!(earlier, FullDisk | Diverged),
                (io::ErrorKind::NotFound, Recovery) => true,
                (_, Recovery) => fault == Recovery,
                // A member that was killed may never have written its store.
                (io::ErrorKind::NotFound, Down | PowerFailure | Upgrade | HungDisk) => {
                    was_struck && fault == Diverged
                }
                // Nor has one that was rejected, because its clone looked like a move.
                (io::ErrorKind::NotFound, Cloned) => {
                    was_struck
                        && fault == Diverged
                        && machine.volume.named_after("refused", Duration::ZERO).is_some()
                }
                (io::ErrorKind::NotFound, Twin) => fault == Diverged && self.was_stopped_by_twin(machine),
                _ => was_struck && (earlier.loses_data() || matches!(earlier, CorruptStore | FullDisk)),
            }
        });
        self.cluster.world.missed(miss, is_explained)
    }

    /// Whether the member has recorded a final rejection while a twin was in reach, and no clone can have caused it.
    /// Only a release without history IDs heeds a twin. It then stops without writing its store.
    fn was_stopped_by_twin(&self, machine: &Machine<'a>) -> bool {
        let was_rejected = self.crossings.borrow().iter().any(|crossing| {
            let rejected = machine.volume.named_after("refused", crossing.start);
            rejected.is_some_and(|at| crossing.contains(&at))
        });
        let has_clone = self
            .cluster
            .clones
            .borrow()
            .iter()
            .any(|it| it.name() == machine.name());
        was_rejected && !has_clone && machine.flags.borrow().features < quorate_node::history::HISTORY_LEVEL
    }

    async fn carry_out(&self, fault: Fault, targets: &Machines<'a>) -> Result<(), String> {
        use Fault::*;
        let (cluster, world) = (self.cluster, self.cluster.world);
        // Files can also be changed under a running process.
        let is_live = matches!(fault, Wiped | RolledBack | CorruptStore | CorruptLog) && world.coin();
        let labels = Vec::from_iter(targets.iter().map(|machine| &machine.label));
        world.journal.log(
            "fault",
            &format!(
                "{fault:?} {labels:?}{}",
                if is_live { " while running" } else { "" }
            ),
        );
        match fault {
            Cloned => targets.iter().for_each(|machine| self.start_clone(machine)),
            Twin => targets
                .iter()
                .for_each(|machine| cluster.cross_routes(machine, true)),
            FullDisk => {
                let free = world.rng().pick(&[0, 0, 64 << 10, 2 << 20, 20 << 20]);
                targets.iter().for_each(|machine| machine.volume.fill(Some(free)));
            }
            PowerFailure => self.cut_power(targets).await,
            HungDisk => return cluster.hang_disks(targets).await,
            Recovery => {
                let recovered = cluster.recover_by_request(targets).await;
                return recovered.or_else(|error| self.missed(fault, &targets[0], &error));
            }
            _ if is_live => {}
            // Only a clean shutdown is certain to write the store.
            _ if fault == Diverged || world.coin() => {
                for machine in targets {
                    machine.stop().await;
                }
            }
            _ => targets.iter().for_each(|machine| machine.kill()),
        }
        if matches!(fault, Cloned | Twin | FullDisk) {
            return Ok(());
        }
        let before = cluster.markers();
        for machine in targets {
            if let Err(error) = self.damage(fault, machine) {
                self.missed(fault, machine, &error)?;
            } else if fault.loses_data() && self.number(machine) < cluster.voters().len() {
                self.forgetful.borrow_mut().insert(machine.name());
            }
        }
        if self.forgetful.borrow().len() > 1 {
            cluster.is_lossless.set(false);
        }
        let destroyed = &before - &cluster.markers();
        if fault == RolledBack && cluster.has_witness() {
            cluster.ledger.rolled_back.borrow_mut().extend(&destroyed);
        }
        cluster.ledger.destroyed.borrow_mut().extend(destroyed);
        if fault != Down && !is_live {
            world.pause(1..3000).await;
            cluster.start(targets).await;
        }
        Ok(())
    }

    /// Ends a fault that the members cannot end.
    pub async fn end(&self, fault: Fault, targets: &Machines<'a>) {
        let cluster = self.cluster;
        cluster.world.journal.log("fault", &format!("{fault:?} ends"));
        match fault {
            Fault::Down => cluster.start(targets).await,
            Fault::Unmounted | Fault::Foreign => cluster.mount_again(targets).await,
            Fault::Twin => targets
                .iter()
                .for_each(|machine| cluster.cross_routes(machine, false)),
            Fault::HungDisk => targets.iter().for_each(|machine| machine.hang(false)),
            Fault::FullDisk => targets.iter().for_each(|machine| machine.volume.fill(None)),
            _ => {}
        }
        if !cluster.members.iter().any(|machine| machine.is_crossed.get()) {
            for crossing in self.crossings.borrow_mut().iter_mut() {
                crossing.end = crossing.end.min(cluster.world.journal.now());
            }
        }
    }

    fn number(&self, machine: &Machine<'a>) -> usize {
        let mut members = self.cluster.members.iter();
        members
            .position(|member| member.label == machine.label)
            .expect("a member")
    }

    fn damage(&self, fault: Fault, machine: &Machine<'a>) -> io::Result<()> {
        let (cluster, world) = (self.cluster, self.cluster.world);
        let unmount = |data| {
            let is_falsified = machine.is_falsified.get();
            let former = machine.replace_data(data);
            let mut unmounted = machine.unmounted.borrow_mut();
            match &*unmounted {
                Some(_) => cluster.shelf.borrow_mut().extend(former),
                None => *unmounted = former.map(|tree| (tree, is_falsified)),
            }
        };
        let (bits, is_rare) = {
            let rng = &mut *world.rng();
            (rng.log_within(1..64), rng.chance(200_000))
        };
        match fault {
            Fault::Wiped => drop(machine.replace_data(None)),
            Fault::Unmounted => unmount(None),
            Fault::RolledBack => {
                machine.replace_data(self.old_copies[self.number(machine)].clone());
                machine.is_rolled_back.set(true);
                machine
                    .satisfies_witness
                    .set(cluster.reported_commit() <= self.old_ends[self.number(machine)]);
            }
            Fault::Foreign => {
                let stranger = cluster.strangers.borrow()[self.number(machine)].clone();
                stranger.kill();
                unmount(stranger.replace_data(None));
                machine.is_foreign.set(true);
            }
            Fault::CorruptStore if !machine.volume.list(DATA).contains(&"store".into()) => {
                return Err(io::ErrorKind::NotFound.into());
            }
            Fault::CorruptStore if is_rare => machine.delete_store(),
            Fault::CorruptStore => machine.volume.corrupt(Path::new(DATA).join("store"), bits),
            Fault::CorruptLog => {
                let is_hit = |name: &String| {
                    if is_rare {
                        name == "identity"
                    } else {
                        names::is_segment(name)
                    }
                };
                let names = Vec::from_iter(machine.volume.list(DATA).into_iter().filter(is_hit));
                if names.is_empty() {
                    return Err(io::ErrorKind::NotFound.into());
                }
                for name in names {
                    machine.volume.corrupt(Path::new(DATA).join(name), bits);
                }
            }
            Fault::Diverged => {
                // On a full disk, the old store would be gone and the new one incomplete.
                let was_filled = machine.volume.is_filled();
                machine.volume.fill(None);
                let number =
                    machine.offline(|| falsify_store(&machine.volume, is_rare.then_some(&machine.label)));
                machine.volume.fill(was_filled.then_some(0));
                cluster.note_forgery(machine, number?, !is_rare);
                machine.is_falsified.set(true);
                machine.was_falsified.set(true);
            }
            Fault::Upgrade => machine.flags.borrow_mut().features = super::CURRENT_LEVEL,
            _ => {}
        }
        if fault == Fault::CorruptStore {
            cluster.note_damaged_store(machine);
        } else if matches!(fault, Fault::Wiped | Fault::RolledBack) {
            let mut forgeries = cluster.ledger.forgeries.borrow_mut();
            forgeries.differed.remove(&machine.label);
        }
        Ok(())
    }

    fn is_only_voter(&self, original: &Machine<'a>) -> bool {
        let recovers_from_it = |machine: &Rc<Machine>| {
            let source = machine.flags.borrow().recover_from.clone();
            source.is_some_and(|(name, _)| name == original.name())
        };
        match original.replica() {
            Some(replica) => replica.node().status().membership.voters.len() == 1,
            None => self.cluster.members.iter().any(recovers_from_it),
        }
    }

    /// Why no peer can tell a clone at this address from a restart of its original, if that is so.
    fn why_unrefusable(&self, original: &Machine<'a>, address: &str) -> Option<&'static str> {
        if self.is_only_voter(original) {
            return Some("is the only voter");
        }
        self.cluster.why_both_may_lead(original, address)
    }

    fn start_clone(&self, original: &Machine<'a>) {
        let (cluster, world) = (self.cluster, self.cluster.world);
        let number = cluster.clones.borrow().len() + 1;
        let mut flags: Flags = original.flags.borrow().clone();
        let address = format!("127.0.1.{number}:2380");
        let knows_address = world.coin();
        // A test machine reaches only the witness, so nothing excuses it if it serves.
        let is_isolated =
            knows_address && cluster.has_witness() && !self.is_only_voter(original) && world.coin();
        if knows_address {
            flags.members.insert(flags.name.clone(), address.clone());
        }
        if let Some(why) = self.why_unrefusable(original, &address).filter(|_| !is_isolated) {
            cluster.ledger.begin_fork(format!("{} {why}", original.label));
        }
        if cluster.has_witness() && !knows_address && !cluster.voters().iter().any(|it| it.is_running()) {
            let proof = format!(
                "the record of {}'s clone was deleted before any voter ran",
                original.label
            );
            let fork = cluster.ledger.new_fork(proof);
            cluster
                .ledger
                .fork_unless_recorded
                .borrow_mut()
                .get_or_insert(fork);
        }
        let mut clone = Machine::new(world, format!("clone-{}", flags.name), HOME, flags);
        clone.address = address;
        clone.replace_data(original.volume.copy(DATA));
        clone.is_falsified.set(original.is_falsified.get());
        clone.was_falsified.set(original.is_falsified.get());
        clone.is_foreign.set(original.is_foreign.get());
        clone.start();
        if is_isolated {
            clone.isolate();
        }
        cluster.clones.borrow_mut().push(Rc::new(clone));
    }

    async fn cut_power(&self, targets: &Machines<'a>) {
        let world = self.cluster.world;
        for machine in targets {
            machine.volume.arm(Countdown::draw(world));
        }
        let running = Vec::from_iter(targets.iter().filter(|machine| machine.is_running()));
        for _ in 0..100 {
            if running.iter().all(|machine| machine.is_running()) {
                sleep(Duration::from_millis(20)).await;
            }
        }
        targets.iter().for_each(|machine| machine.lose_power());
    }
}

impl<'a> Cluster<'a> {
    /// Cuts one member off at a time, from all others or from one, for as long as it is polled.
    pub async fn partition_repeatedly<T>(&self) -> T {
        loop {
            self.world.pause(500..8000).await;
            let mut members = self.members.clone();
            self.world.rng().shuffle(&mut members);
            drop(self.topology.lock().await);
            if self.world.coin() {
                self.partition(&members[..1]);
            } else {
                self.cut_link(&members[0], &members[1]);
            }
            self.world.pause(1000..10_000).await;
            drop(self.topology.lock().await);
            self.partition(&[]);
        }
    }

    /// Drops the traffic between two members. The other members reach both.
    pub fn cut_link(&self, one: &Machine<'a>, other: &Machine<'a>) {
        let (world, ends) = (self.world, [&one.address, &other.address]);
        world
            .journal
            .log("fault", &format!("partition: between {ends:?}"));
        let addresses = self.members.iter().map(|machine| machine.address.clone());
        let bridges = addresses.filter(|address| !ends.contains(&address)).collect();
        world
            .network
            .partition_except([one.address.clone()].into(), bridges);
    }

    /// Makes a member's address lead to its twin, and the twin's to the member; or ends that.
    pub fn cross_routes(&self, machine: &Machine<'a>, is_crossed: bool) {
        let has_joined = self.has_met_twin.get() && self.members.iter().any(|member| self.is_foreign(member));
        machine.is_crossed.set(is_crossed);
        self.has_met_twin.set(is_crossed || has_joined);
        for (site, other) in [(HOME, AWAY), (AWAY, HOME)] {
            self.world
                .network
                .route(site, &machine.address, if is_crossed { other } else { site });
        }
        let at_address = self
            .all_machines()
            .into_iter()
            .filter(|other| other.address == machine.address);
        at_address.for_each(|machine| machine.disconnect());
    }

    /// Whether a machine has both the data of a member of the twin cluster and a way to its peers. It then is that
    /// member in every respect, and neither it nor they can know better.
    pub fn has_joined_twin(&self, machine: &Machine<'_>) -> bool {
        self.is_foreign(machine) && (self.has_met_twin.get() || self.has_quorums_of_both())
    }

    /// Whether a quorum of each cluster's voters runs at this site, which takes clones. The twin's members then need
    /// no route to their peers, and by repair rule 11 neither cluster may stop the other.
    fn has_quorums_of_both(&self) -> bool {
        let machines = [self.voters(), &self.clones.borrow()].concat();
        [true, false].into_iter().all(|is_foreign| {
            let copies = machines
                .iter()
                .filter(|it| it.is_running() && it.is_foreign.get() == is_foreign);
            let count = |copies: Vec<&Rc<Machine>>| {
                let runs = |voter: &&Rc<Machine>| copies.iter().any(|it| it.name() == voter.name());
                self.voters().iter().filter(runs).count()
            };
            // The record is that of the cluster under test, and votes only for members at their registered addresses.
            let has_half = !is_foreign
                && 2 * count(
                    copies
                        .clone()
                        .filter(|it| lists(it, it.flags.borrow().address()))
                        .collect(),
                ) == self.voters().len();
            has_half || 2 * count(copies.collect()) > self.voters().len()
        })
    }

    /// Restarts those of the machines that lack their real data directory, with it.
    pub async fn mount_again(&self, machines: &[Rc<Machine<'a>>]) {
        let mut mounted = Vec::new();
        for machine in machines {
            if let Some((data, is_falsified)) = machine.unmounted.take() {
                machine.kill();
                self.shelf.borrow_mut().extend(machine.replace_data(Some(data)));
                machine.is_falsified.set(is_falsified);
                self.compared.take();
                mounted.push(machine.clone());
            }
        }
        self.start(&mounted).await;
    }

    /// An operator recovers the cluster without need: from one member offline, or with `--recover-from` on all.
    async fn recover_by_request(&self, targets: &Machines<'a>) -> io::Result<()> {
        let source = &targets[0];
        let owner = source.offline(|| quorate::owner(Path::new(DATA)).map_err(io::Error::other))?;
        let owner = owner.ok_or(io::ErrorKind::NotFound)?;
        self.recoveries.borrow_mut().push(super::rivals::Request {
            cluster: owner.cluster,
            source: source.clone(),
            at: self.world.journal.now(),
        });
        if targets.len() == 1 {
            if self.has_witness()
                && self.world.coin()
                && let Some(recovered) = self.recover_one_half(source).await
            {
                return recovered.map_err(io::Error::other);
            }
            return self
                .recover_offline(source, false)
                .await
                .map_err(io::Error::other);
        }
        self.recover_from(&owner.name, owner.cluster).await;
        Ok(())
    }
}

/// Writes the store again, with a wrong value for its first key, and returns that key's number. Stores that get the
/// same `variant` agree.
pub fn falsify_store(volume: &Volume, variant: Option<&String>) -> io::Result<u32> {
    let disk = Arc::new(DirDisk::open(DATA)?);
    if !Kv::exists(&*disk)? {
        return Err(io::ErrorKind::NotFound.into());
    }
    let original = Kv::open(disk.clone(), Options::default())?;
    // Without its alarm, the new store would also accept the writes that the others reject.
    if !original.alarms().is_empty() {
        return Err(io::Error::new(ALARM, "it has an alarm"));
    }
    let everything = quorate_kv::RangeRequest {
        range_end: "\0".into(),
        ..all_keys()
    };
    let (applied, revision) = (original.applied(), original.revision());
    let rows = original.range(&everything).map_err(io::Error::other)?.kvs;
    drop(original);
    let Some(first) = rows.first().filter(|row| row.key.starts_with(&all_keys().key)) else {
        return Err(io::Error::new(io::ErrorKind::NotFound, "it has no keys"));
    };
    let number = number_of(&first.key);
    let wrong = put(number, format!("{WRONG} {variant:?}").into());
    let right = rows[1..].iter().map(|row| quorate_kv::PutRequest {
        key: row.key.clone(),
        value: row.value.clone(),
        ..Default::default()
    });
    // Repeating the wrong write brings the store to the same revision.
    let mut puts = right.chain(std::iter::repeat(wrong));
    volume.replace(Path::new(DATA).join("store"), None);
    let mut store = Kv::open(disk, Options::default())?;
    for index in 1..=applied.index.0 {
        let at = LogId::new(applied.term.0, index);
        match puts.next().filter(|_| store.revision() < revision) {
            Some(put) => drop(
                store
                    .apply(at, &Command::Put(put).encode())
                    .map_err(io::Error::other)?,
            ),
            None => store.skip(at),
        }
    }
    store.batch_applied();
    while let Some(job) = store.job(true) {
        job()?;
    }
    Ok(number)
}
