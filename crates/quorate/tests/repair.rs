//! A member rebuilds its damaged state from a peer. The simulator covers the protocol; these tests cover each way
//! of finding damage, the files, and what the application sees.

mod driver;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use quorate::{
    Audit, Builder, Checkpointed, Damage, DamageKind, EventKind, Fatal, Handle, Index, LogId, NodeId,
    ProposeError, ReadError, Reason, Repair, RepairObstacle, RepairPhase, RepairStatus, Running, StartError,
    State, Verdict, start,
};

use crate::common::{
    Nodes, TempDir, alone, breathe, commit, compact_past, fate, panic_in_driver, stop, until, within,
};

const ADD: &[u8] = b"a";
/// Adds the ID of the member that applies it.
const ADD_OWN_ID: &[u8] = b"i";

/// A counter. The command `[b'w', n]` makes member `n` miscount. After `[b'f', n]` it also fails as corrupt, and after
/// `[b'd', n]` as diverged.
#[derive(Default)]
struct Counter {
    member: u8,
    value: u64,
    failure: Option<Damage>,
    has_hash: bool,
    has_lossy_load: Arc<AtomicBool>,
    is_disk_full: Arc<AtomicBool>,
}

impl State for Counter {
    type Output = u64;

    fn apply(&mut self, _: LogId, command: &Bytes) -> u64 {
        if command[..] == [b'f', self.member] {
            self.failure = Some(corrupt());
        } else if command[..] == [b'd', self.member] {
            self.failure = Some(Damage::new(DamageKind::Diverged, "wrong sum"));
        }
        self.value += match &command[..] {
            ADD_OWN_ID => self.member.into(),
            [b'd' | b'f' | b'w', member] if *member == self.member => 1000,
            _ => 1,
        };
        self.value
    }

    fn save(&self) -> Vec<u8> {
        self.value.to_le_bytes().to_vec()
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        if self.is_disk_full.load(SeqCst) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let value = u64::from_le_bytes(saved.try_into().map_err(io::Error::other)?);
        self.value = if self.has_lossy_load.load(SeqCst) {
            0
        } else {
            value
        };
        self.failure = None;
        Ok(())
    }

    fn failure(&mut self) -> Option<io::Error> {
        // A machine need not repeat an error, so the node must remember it.
        let once = self
            .failure
            .take_if(|damage| damage.kind() == DamageKind::Diverged);
        once.or_else(|| self.failure.clone()).map(Into::into)
    }

    fn state_hash(&self) -> Option<u64> {
        self.has_hash.then_some(self.value)
    }
}

fn corrupt() -> Damage {
    Damage::new(DamageKind::Corrupt, "bad page")
}

type Node = Handle<Checkpointed<Counter>>;

struct Cluster {
    nodes: Nodes,
    members: BTreeMap<u8, (Node, Running)>,
    limit: u32,
    has_hash: bool,
    has_lossy_load: Arc<AtomicBool>,
}

impl Cluster {
    fn prepare(limit: u32, has_hash: bool) -> Cluster {
        Cluster {
            nodes: Nodes::new(),
            members: BTreeMap::new(),
            limit,
            has_hash,
            has_lossy_load: Arc::default(),
        }
    }

    /// Three members whose logs are compacted.
    async fn start(limit: u32, has_hash: bool) -> Cluster {
        let mut cluster = Cluster::prepare(limit, has_hash);
        for id in 1..=3 {
            cluster.start_member(id).await.unwrap();
        }
        // A member that connects late would get a snapshot, and could restore a lost state from its staging file.
        for id in 1..=3 {
            within(cluster.node(id).wait_for(|now| now.applied >= Index(1))).await;
        }
        compact_past(&[1, 2, 3].map(|id| cluster.node(id)), Index(1), ADD).await;
        cluster
    }

    async fn start_member(&mut self, member: u8) -> Result<(), StartError> {
        self.start_adjusted(member, |builder| builder).await
    }

    async fn start_adjusted(
        &mut self,
        member: u8,
        adjust: impl FnOnce(Builder) -> Builder,
    ) -> Result<(), StartError> {
        let counter = Counter {
            member,
            has_hash: self.has_hash,
            has_lossy_load: self.has_lossy_load.clone(),
            ..Counter::default()
        };
        let builder = self.nodes.builder(member.into()).log_retention(0, 0);
        let builder = adjust(builder).repair_limit(self.limit, Duration::from_secs(3600));
        let started = within(builder.start(|disk| Checkpointed::open(disk, counter))).await?;
        self.members.insert(member, started);
        Ok(())
    }

    async fn stop_member(&mut self, id: u8) {
        stop(self.members.remove(&id).unwrap()).await;
    }

    fn node(&self, id: u8) -> &Node {
        &self.members[&id].0
    }

    fn file(&self, id: u8, name: &str) -> PathBuf {
        self.nodes.dir(id.into()).join(name)
    }

    async fn status_when(&self, id: u8, wanted: impl FnMut(&RepairStatus) -> bool) -> RepairStatus {
        let mut status = self.node(id).watch_repair();
        within(status.wait_for(wanted)).await.unwrap().clone()
    }

    async fn compare_until(&self, id: u8, wanted: impl Fn(&Audit) -> bool) -> Audit {
        within(async {
            loop {
                match self.node(id).compare_states().await {
                    Ok(audit) if wanted(&audit) => return audit,
                    _ => breathe().await,
                }
            }
        })
        .await
    }

    async fn blocked(&self, id: u8, by: RepairObstacle) {
        let is_blocked = |repair: &Repair| repair.obstacle == Some(by);
        self.status_when(id, |now| now.current.as_ref().is_some_and(is_blocked))
            .await;
    }

    /// Waits for the end of the member's `count`th repair, and checks its state.
    async fn repaired(&self, id: u8, count: u32) -> Repair {
        let is_done = |now: &RepairStatus| now.recent == count && now.current.is_none() && now.last.is_some();
        let repair = self.status_when(id, is_done).await.last.unwrap();
        let value = commit(self.node(id), ADD).await.unwrap();
        let other = self.node(id % 3 + 1);
        let applied = self.node(id).status().applied;
        within(other.wait_for(|now| now.applied >= applied)).await;
        let theirs = within(other.local(|counter| counter.value)).await.unwrap();
        assert!(theirs.abs_diff(value) < 100 && value > 1, "{value} and {theirs}");
        until(|| !self.file(id, "checkpoint.damaged").exists()).await;
        repair
    }

    /// The highest counter among the member's outvoted states. A spare is kept along with them.
    fn outvoted_value(&self, id: u8) -> u64 {
        let files = (1..).map_while(|n| fs::read(self.file(id, &format!("checkpoint.outvoted-{n}"))).ok());
        let values = files.map(|bytes| u64::from_le_bytes(*bytes.last_chunk().unwrap()));
        values.max().expect("a state is kept")
    }

    fn assert_miscount_is_kept(&self, id: u8) {
        let kept = self.outvoted_value(id);
        assert!(kept >= 1000, "the kept state lacks the miscount: {kept}");
    }

    async fn failure(&mut self, id: u8) -> String {
        match fate(self.members.remove(&id).unwrap().1).await {
            Fatal::Machine(why) => why.evidence,
            other => panic!("{other}"),
        }
    }

    async fn finish(self) {
        for member in self.members.into_values() {
            stop(member).await;
        }
    }
}

#[tokio::test]
async fn a_leader_whose_command_fails_is_repaired_without_a_restart() {
    let cluster = Cluster::start(3, false).await;
    let leader = within(cluster.node(1).wait_for(|now| now.leader.is_some())).await;
    let id = leader.leader.unwrap().0 as u8;
    let (node, mut events) = (cluster.node(id), cluster.node(id).events());
    let failed = loop {
        match within(node.propose(vec![b'f', id].into())).await {
            Err(ProposeError::NotDone(_)) => {}
            outcome => break outcome,
        }
    };
    assert!(matches!(failed, Err(ProposeError::Unknown(_))), "{failed:?}");
    if failed != Err(ProposeError::Unknown(Reason::Busy)) {
        // An election has interfered.
        node.report_damage(corrupt());
    }
    let repair = cluster.repaired(id, 1).await;
    assert!(repair.damage.to_string().ends_with("bad page"), "{repair:?}");
    assert_eq!((repair.phase, repair.bytes), (RepairPhase::Done, 8));

    let mut kinds = Vec::new();
    while !matches!(kinds.last(), Some(EventKind::RepairFinished { .. })) {
        kinds.push(within(events.recv()).await.unwrap().kind);
    }
    assert!(kinds.contains(&EventKind::RepairStarted(DamageKind::Corrupt)));
    let metrics = node.prometheus().to_string();
    for line in [
        "repairs_started_total 1",
        "repairs_completed_total 1",
        "repair_in_progress 0",
    ] {
        assert!(metrics.contains(&format!("\nquorate_state_{line}\n")), "{line}");
    }
    cluster.finish().await;
}

#[tokio::test]
async fn a_corrupt_or_deleted_checkpoint_is_rebuilt() {
    let mut cluster = Cluster::start(3, false).await;
    let file = cluster.file(3, "checkpoint");
    cluster.stop_member(3).await;
    let mut bytes = fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&file, bytes).unwrap();
    cluster.start_member(3).await.unwrap();
    let damage = cluster.repaired(3, 1).await.damage;
    assert_eq!(
        damage.to_string(),
        "the file `checkpoint` is corrupt: checksum mismatch"
    );

    cluster.stop_member(3).await;
    fs::remove_file(&file).unwrap();
    // Its log needs a snapshot too.
    let last = cluster.node(1).status().last_log.index;
    compact_past(&[1, 2].map(|id| cluster.node(id)), last, ADD).await;
    cluster.start_member(3).await.unwrap();
    assert_eq!(cluster.repaired(3, 2).await.damage.kind(), DamageKind::Missing);

    fs::remove_file(&file).unwrap();
    assert_eq!(cluster.repaired(3, 3).await.damage.kind(), DamageKind::Missing);
    assert!(file.exists());
    cluster.finish().await;
}

#[tokio::test]
async fn a_diverged_member_is_repaired_but_all_stop_without_a_majority() {
    let mut cluster = Cluster::start(3, true).await;
    commit(cluster.node(1), &[b'w', 2]).await.unwrap();
    assert_eq!(cluster.repaired(2, 1).await.damage.kind(), DamageKind::Diverged);
    cluster.assert_miscount_is_kept(2);
    cluster.finish().await;

    cluster = Cluster::start(3, true).await;
    commit(cluster.node(1), ADD_OWN_ID).await;
    for id in 1..=3 {
        assert!(cluster.failure(id).await.contains("has diverged"));
    }
}

#[tokio::test]
async fn an_outvoted_state_is_kept_through_restarts_and_later_repairs() {
    let mut cluster = Cluster::start(3, false).await;
    // With such short logs, a member may have needed a snapshot.
    cluster.compare_until(2, |audit| audit.confirmed.len() == 3).await;
    commit(cluster.node(2), &[b'w', 2]).await.unwrap();
    cluster.stop_member(2).await;
    let outvoted = fs::read(cluster.file(2, "checkpoint")).unwrap();
    // If both followers have needed a snapshot, there is a spare, which would be kept too.
    let _ = fs::remove_file(cluster.file(2, "checkpoint.spare"));
    cluster.start_member(2).await.unwrap();
    // An earlier repair has failed to delete its copy.
    fs::write(cluster.file(2, "checkpoint.damaged"), "").unwrap();
    cluster
        .compare_until(2, |audit| audit.verdict == Verdict::Outliers([NodeId(2)].into()))
        .await;
    assert_eq!(cluster.repaired(2, 1).await.damage.kind(), DamageKind::Diverged);
    cluster.stop_member(2).await;
    cluster.start_member(2).await.unwrap();
    cluster.node(2).report_damage(corrupt());
    cluster.repaired(2, 2).await;
    // Only the counter at the end is compared: after an election, the member may have written another checkpoint.
    let kept = fs::read(cluster.file(2, "checkpoint.outvoted-2")).expect("the outvoted state is kept");
    assert_eq!(kept.last_chunk::<8>(), outvoted.last_chunk());
    assert!(!cluster.file(2, "checkpoint.outvoted-3").exists());
    cluster.finish().await;
}

#[tokio::test]
async fn a_diverged_leader_and_its_copy_do_not_replace_the_right_state() {
    let mut cluster = Cluster::start(3, false).await;
    cluster.stop_member(3).await;
    commit(cluster.node(1), ADD).await.unwrap();
    let wrong = cluster
        .node(1)
        .wait_for(|now| now.leader.is_some())
        .await
        .leader
        .unwrap()
        .0 as u8;
    commit(cluster.node(wrong), &[b'w', wrong]).await.unwrap();
    let last = cluster.node(wrong).status().last_log.index;
    compact_past(&[1, 2].map(|id| cluster.node(id)), last, ADD).await;
    cluster.start_member(3).await.unwrap();
    let audit = cluster.compare_until(3, |audit| audit.missing.is_empty()).await;
    assert_eq!(audit.verdict, Verdict::Undecided);

    // Even a member that believes the accusation is not rebuilt from the two.
    let mut digests = audit.digests.iter();
    let alone = digests
        .find(|(_, digest)| **digest != audit.digests[&NodeId(3)])
        .unwrap()
        .0
        .0 as u8;
    cluster
        .node(alone)
        .report_damage(Damage::new(DamageKind::Diverged, "accused"));
    cluster.blocked(alone, RepairObstacle::Disagreement).await;
    cluster.finish().await;
}

impl Cluster {
    /// Lets member 3 fall so far behind that it gets a snapshot. Returns its former counter.
    async fn send_snapshot(&mut self) -> Option<[u8; 8]> {
        self.stop_member(3).await;
        let former = self.saved("checkpoint");
        commit(self.node(1), ADD).await;
        let last = self.node(1).status().last_log.index;
        compact_past(&[1, 2].map(|id| self.node(id)), last, ADD).await;
        self.start_member(3).await.unwrap();
        within(self.node(3).wait_for(|now| now.applied > last)).await;
        former
    }

    /// The counter in a file of member 3.
    fn saved(&self, name: &str) -> Option<[u8; 8]> {
        fs::read(self.file(3, name)).ok()?.last_chunk().copied()
    }
}

#[tokio::test]
async fn a_snapshot_leaves_a_spare_until_it_is_confirmed_and_keeps_a_disputed_state() {
    let mut cluster = Cluster::start(3, false).await;
    cluster.compare_until(3, |audit| audit.confirmed.len() == 3).await;
    cluster.send_snapshot().await;
    assert!(cluster.saved("checkpoint.spare").is_some());
    cluster.compare_until(3, |audit| audit.confirmed.len() == 3).await;
    until(|| !cluster.file(3, "checkpoint.spare").exists()).await;

    while commit(cluster.node(3), ADD_OWN_ID).await.is_none() {}
    cluster
        .compare_until(3, |audit| audit.verdict == Verdict::Undecided)
        .await;
    let disputed = cluster.send_snapshot().await;
    assert_eq!(cluster.saved("checkpoint.outvoted-1"), disputed);
    cluster.finish().await;
}

#[tokio::test]
async fn a_repair_leaves_a_spare_unless_two_origins_agree() {
    let mut cluster = Cluster::start(3, false).await;
    for id in [2, 3] {
        cluster.stop_member(id).await;
    }
    for id in [2, 3] {
        fs::write(cluster.file(id, "checkpoint"), "garbage!").unwrap();
        cluster.start_member(id).await.unwrap();
    }
    for id in [2, 3] {
        cluster.status_when(id, |now| now.last.is_some()).await;
    }
    until(|| !cluster.file(3, "checkpoint.damaged").exists()).await;
    // Agreeing with the only source proves nothing, however often.
    for _ in 0..2 {
        cluster.compare_until(3, |audit| audit.confirmed.len() == 3).await;
    }
    cluster.stop_member(3).await;
    assert_eq!(cluster.saved("checkpoint.spare"), Some(*b"garbage!"));

    cluster.start_member(3).await.unwrap();
    cluster.node(3).report_damage(corrupt());
    cluster.repaired(3, 2).await;
    cluster.compare_until(3, |audit| audit.confirmed.len() == 3).await;
    until(|| !cluster.file(3, "checkpoint.spare").exists()).await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_member_serves_nothing_until_a_majority_confirms_a_state() {
    let mut cluster = Cluster::start(3, false).await;
    cluster.stop_member(2).await;
    cluster.node(3).report_damage(corrupt());
    cluster.blocked(3, RepairObstacle::NoQuorum).await;
    cluster.stop_member(3).await;
    cluster.start_member(3).await.unwrap();

    let node = cluster.node(3);
    assert!(node.status().restoring);
    assert_eq!(node.repair_status().current.unwrap().damage, corrupt());
    assert_eq!(within(node.local(|_| ())).await, Err(ReadError(Reason::Busy)));
    assert_eq!(within(node.read(|_| ())).await, Err(ReadError(Reason::Busy)));
    let refused = within(node.propose(ADD.into())).await;
    assert_eq!(refused, Err(ProposeError::NotDone(Reason::Busy)));
    commit(cluster.node(1), ADD).await.expect("it still acknowledges");

    cluster.start_member(2).await.unwrap();
    cluster.repaired(3, 1).await;

    // Without a state hash, nobody notices this before the next repair.
    commit(cluster.node(1), &[b'w', 2]).await.unwrap();
    cluster.node(3).report_damage(corrupt());
    cluster.blocked(3, RepairObstacle::Disagreement).await;
    assert_eq!(cluster.node(3).metrics().repair_blocked.get(), 1);
    cluster.finish().await;
}

#[tokio::test]
async fn a_member_whose_rebuilds_go_wrong_keeps_its_copy_and_stops_at_the_limit() {
    let mut cluster = Cluster::start(2, false).await;
    cluster.stop_member(3).await;
    let original = fs::read(cluster.file(3, "checkpoint")).unwrap();
    cluster.start_member(3).await.unwrap();
    cluster.has_lossy_load.store(true, SeqCst);
    cluster.node(3).report_damage(corrupt());
    let why = cluster.failure(3).await;
    assert!(why.contains("reached its repair limit (2 recently)"), "{why}");
    assert_eq!(fs::read(cluster.file(3, "checkpoint.damaged")).unwrap(), original);

    cluster.has_lossy_load.store(false, SeqCst);
    cluster.start_member(3).await.unwrap();
    assert!(cluster.failure(3).await.contains("repair limit"));
    cluster.limit = 0;
    let error = cluster.start_member(3).await.unwrap_err().to_string();
    assert!(error.contains("bad page") && error.contains("repairs"), "{error}");
    cluster.limit = 3;
    cluster.start_member(3).await.unwrap();
    cluster.repaired(3, 3).await;

    // A crash has left the copy behind.
    cluster.stop_member(3).await;
    fs::write(cluster.file(3, "checkpoint.damaged"), "").unwrap();
    cluster.start_member(3).await.unwrap();
    until(|| !cluster.file(3, "checkpoint.damaged").exists()).await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_rebuild_waits_for_disk_space_without_counting_toward_the_limit() {
    let cluster = Cluster::start(1, false).await;
    let is_full = cluster.node(3).local(|counter| counter.is_disk_full.clone());
    let is_full = within(is_full).await.unwrap();
    is_full.store(true, SeqCst);
    cluster.node(3).report_damage(corrupt());
    cluster.blocked(3, RepairObstacle::NoSpace).await;
    is_full.store(false, SeqCst);
    cluster.repaired(3, 1).await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_sole_voter_stops() {
    let dir = TempDir::new();
    let open = |disk| Checkpointed::open(disk, Counter::default());
    let (node, running) = start(alone(dir.path()), open).await.unwrap();
    commit(&node, ADD).await.unwrap();
    node.report_damage(corrupt());
    assert!(
        matches!(fate(running).await, Fatal::Machine(why) if why.starts_with("bad page. A repair needs"))
    );
    assert!(!dir.path().join("repairs").exists());
    fs::write(dir.path().join("checkpoint"), "garbage").unwrap();
    let error = start(alone(dir.path()), open).await.unwrap_err();
    assert!(error.to_string().contains("cannot continue"), "{error}");
}
