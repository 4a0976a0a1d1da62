//! The test of a new witness store, and the witness's events. `quorate-node` tests when the store is used.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use quorate::WitnessEvent::{Added, InUse, Outdated, Removed, Unusable, Usable};
use quorate::{
    Builder, Config, EventKind, Handle, MemberChange, NodeId, Promote, Running, WitnessError, WitnessEvent,
    WitnessProblem, WitnessRequest, WitnessStatus, WitnessStore,
};
use quorate_node::witness::{Stored, WITNESS_LEVEL};

use crate::common::{Nodes, PATIENCE, Sum, add, change_until_done, commit, config, stop, until, within};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Fails(&'static str),
    IgnoresVersion,
    IgnoresExistence,
    CachesFirstVersion,
    /// Only this store tells the record from the locations beside it.
    MatchesMissing,
}

#[derive(Debug, Default)]
struct State {
    versions: Vec<Bytes>,
    fault: Option<Fault>,
}

#[derive(Debug, Default)]
struct Store {
    record: Mutex<State>,
    siblings: Mutex<BTreeMap<String, State>>,
}

impl Store {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.record.lock().unwrap()
    }

    fn serve<T: Send + 'static>(
        &self,
        location: &str,
        request: impl FnOnce(&mut State) -> T,
    ) -> WitnessRequest<T> {
        let mut state = self.lock();
        Box::pin(std::future::ready(match state.fault {
            Some(Fault::Fails(why)) => Err(io::Error::other(why)),
            Some(Fault::MatchesMissing) if location.contains('.') => {
                let mut siblings = self.siblings.lock().unwrap();
                let sibling = siblings.entry(location.into()).or_default();
                sibling.fault = state.fault;
                Ok(request(sibling))
            }
            _ => Ok(request(&mut state)),
        }))
    }
}

impl WitnessStore for Store {
    fn read(&self, location: &str) -> WitnessRequest<Option<(Bytes, String)>> {
        self.serve(location, |state| {
            let version = match state.fault {
                Some(Fault::CachesFirstVersion) => 1,
                _ => state.versions.len(),
            };
            Some((
                state.versions.get(version.checked_sub(1)?)?.clone(),
                version.to_string(),
            ))
        })
    }

    fn write(
        &self,
        location: &str,
        expected: Option<&str>,
        content: Bytes,
    ) -> WitnessRequest<Option<String>> {
        self.serve(location, |State { versions, fault }| {
            let is_accepted = match expected {
                Some(_) if versions.is_empty() && *fault == Some(Fault::MatchesMissing) => true,
                Some(version) => {
                    version == versions.len().to_string() || *fault == Some(Fault::IgnoresVersion)
                }
                None => versions.is_empty() || *fault == Some(Fault::IgnoresExistence),
            };
            is_accepted.then(|| {
                versions.push(content);
                versions.len().to_string()
            })
        })
    }
}

type Member = (Handle<Sum>, Running);

struct Site {
    nodes: Nodes,
    store: Arc<Store>,
    founders: u64,
    features: u32,
    initial: Option<&'static str>,
}

impl Site {
    fn new(founders: u64, initial: Option<&'static str>) -> Site {
        Site {
            nodes: Nodes::new(),
            store: Arc::default(),
            founders,
            features: WITNESS_LEVEL,
            initial,
        }
    }

    async fn start(&self, id: u64) -> Member {
        let members = (1..=id.max(self.founders)).map(|id| (NodeId(id), Nodes::address(id)));
        let config = Config {
            join: id > self.founders,
            features: self.features,
            timeout: PATIENCE,
            ..config(id, &members.collect(), self.nodes.dir(id))
        };
        // A single voter never loses an election, and a short timeout makes it retry sooner.
        let (heartbeat, election) = (Duration::from_millis(10), Duration::from_millis(50));
        let config = if self.founders == 1 {
            Config {
                heartbeat,
                election,
                ..config
            }
        } else {
            config
        };
        let mut builder = Builder::from(config)
            .transport(Arc::new(self.nodes.network.at(Nodes::address(id))))
            .witness_store(self.store.clone());
        if let Some(location) = self.initial {
            builder = builder.initial_witness(location);
        }
        within(builder.start(Sum::open_eager)).await.unwrap()
    }

    /// Makes the store fail, and waits until the member reports that.
    async fn fail(&self, member: &Member, why: &'static str) {
        self.store.lock().fault = Some(Fault::Fails(why));
        shows(member, |it| {
            it.problem == Some(WitnessProblem::Unreachable(why.into()))
        })
        .await;
    }
}

async fn shows(member: &Member, wanted: impl Fn(WitnessStatus) -> bool) {
    until(|| member.0.witness().is_some_and(&wanted)).await;
}

async fn change(member: &Member, change: MemberChange) {
    within(change_until_done(
        [member.0.clone()].into_iter(),
        vec![change],
        false,
    ))
    .await;
}

fn learner(promote: Promote) -> MemberChange {
    let (id, member) = (NodeId(2), Nodes::address(2).into());
    MemberChange::AddLearner { id, promote, member }
}

/// Stops the member, and returns all of its witness events.
async fn events(member: Member) -> Vec<WitnessEvent> {
    let (mut all, mut found) = (member.0.events(), Vec::new());
    stop(member).await;
    while let Some(event) = within(all.recv()).await {
        if let EventKind::Witness(event) = event.kind {
            found.push(event);
        }
    }
    found
}

#[tokio::test]
async fn a_store_must_honor_conditions_and_hold_nothing_but_this_clusters_record() {
    let site = Site::new(1, None);
    let member = site.start(1).await;
    until(|| member.0.repair_status().history.id.is_some()).await;
    let history = member.0.repair_status().history.id.unwrap();
    let record = |history| vec![Bytes::from(Stored::new(history, 1).to_string())];
    let printable = WitnessProblem::Unreachable("a  [2Jb".into());
    for (versions, fault, expected) in [
        (vec![], Some(Fault::Fails("a\n\x1b[2Jb")), Err(printable)),
        (
            vec![],
            Some(Fault::IgnoresVersion),
            Err(WitnessProblem::Unconditional),
        ),
        (
            vec![],
            Some(Fault::IgnoresExistence),
            Err(WitnessProblem::Unconditional),
        ),
        (
            vec![],
            Some(Fault::CachesFirstVersion),
            Err(WitnessProblem::RolledBack),
        ),
        (vec!["a backup".into()], None, Err(WitnessProblem::Foreign)),
        (record(!history), None, Err(WitnessProblem::Foreign)),
        (record(history), None, Ok(())),
    ] {
        assert_eq!(member.0.remove_witness().await, Err(WitnessError::Absent));
        *site.store.lock() = State { versions, fault };
        assert_eq!(
            member.0.add_witness("here").await,
            expected.map_err(WitnessError::Store)
        );
    }
    assert_eq!(
        member.0.add_witness("there").await,
        Err(WitnessError::Exists("here".into()))
    );
    stop(member).await;
}

/// The first run leaves what 0.3.0 did: feature level 6, a record of format 1, and no verdict.
#[tokio::test]
async fn an_unsafe_store_that_was_added_earlier_is_reported_and_keeps_its_vote() {
    let site = Site::new(2, Some("here"));
    let members = [site.start(1).await, site.start(2).await];
    for member in &members {
        shows(member, |it| it.is_ready).await;
    }
    for member in members {
        stop(member).await;
    }
    let identity = || {
        Stored::decode(site.store.lock().versions.last().unwrap())
            .unwrap()
            .record
            .id
    };
    let added = identity();
    site.store.lock().fault = Some(Fault::MatchesMissing);

    let mut members = [site.start(1).await, site.start(2).await];
    let verdict = Some(WitnessProblem::MatchesMissing("here.probe".into()));
    let reports = |member: &Member| {
        member
            .0
            .witness()
            .is_some_and(|it| it.problem == verdict && !it.is_ready)
    };
    until(|| members.iter().any(reports)).await;
    members.sort_by_key(reports);
    let [other, reporter] = members;
    for member in [&reporter, &other] {
        assert!(commit(&member.0, &add(1)).await.is_some());
    }
    assert!(events(reporter).await.contains(&Unusable));
    assert!(commit(&other.0, &add(1)).await.is_some());
    until(|| reports(&other)).await;
    assert_eq!(identity(), added);
    stop(other).await;
}

#[tokio::test]
async fn nothing_is_written_before_the_upgrade_is_finalized() {
    let mut site = Site::new(1, None);
    site.features -= 1;
    let member = site.start(1).await;
    commit(&member.0, &add(1)).await;
    assert_eq!(
        member.0.add_witness("here").await,
        Err(WitnessError::NotFinalized)
    );
    assert!(site.store.lock().versions.is_empty());
    stop(member).await;
}

#[tokio::test]
async fn a_witness_can_be_added_as_soon_as_the_upgrade_is_finalized() {
    let mut site = Site::new(1, None);
    site.features -= 1;
    let member = site.start(1).await;
    commit(&member.0, &add(1)).await;
    stop(member).await;
    site.features += 1;
    let member = site.start(1).await;
    commit(&member.0, &add(1)).await;
    member.0.finalize_upgrade().await.unwrap();
    assert_eq!(member.0.add_witness("here").await, Ok(()));
    stop(member).await;
}

#[tokio::test]
async fn each_condition_is_announced_once_and_a_restart_is_no_news() {
    let site = Site::new(1, Some("here"));
    site.store.lock().fault = Some(Fault::Fails("refused"));
    let member = site.start(1).await;
    site.fail(&member, "refused").await;
    change(&member, learner(Promote::WhenCaughtUp)).await;
    site.fail(&member, "reset").await;
    site.store.lock().fault = None;
    shows(&member, |it| it.is_ready).await;
    change(&member, MemberChange::Remove(NodeId(2))).await;
    assert_eq!(events(member).await, [Added, Unusable, InUse, Usable]);

    let member = site.start(1).await;
    shows(&member, |it| it.is_ready).await;
    assert_eq!(events(member).await, []);
}

#[tokio::test]
async fn only_the_leader_announces_a_replacement_which_is_not_a_recovery() {
    let site = Site::new(1, Some("here"));
    site.store.lock().fault = Some(Fault::Fails("refused"));
    let leader = site.start(1).await;
    site.fail(&leader, "refused").await;
    change(&leader, learner(Promote::Never)).await;
    let follower = site.start(2).await;
    shows(&follower, |_| true).await;
    leader.0.remove_witness().await.unwrap();
    until(|| follower.0.witness().is_none()).await;
    site.store.lock().fault = None;
    leader.0.add_witness("there").await.unwrap();
    for member in [&leader, &follower] {
        shows(member, |it| it.is_ready).await;
    }
    assert_eq!(events(follower).await, []);
    assert_eq!(events(leader).await, [Added, Unusable, Removed, Added]);
}

#[tokio::test]
async fn a_member_that_has_missed_a_takeover_announces_once_that_it_is_outdated() {
    let site = Site::new(2, Some("here"));
    let (first, second) = (site.start(1).await, site.start(2).await);
    for member in [&first, &second] {
        shows(member, |it| it.is_ready).await;
    }
    stop(first).await;
    stop(second).await;
    // On a busy machine either member may already be covered, so the test writes the takeover itself.
    let mut stored = Stored::decode(site.store.lock().versions.last().unwrap()).unwrap();
    stored.record.term.0 += 1000;
    (stored.record.cover.term, stored.record.cover.members) = (stored.record.term, [NodeId(1)].into());
    site.store.lock().versions.push(stored.to_string().into());

    let second = site.start(2).await;
    shows(&second, |it| it.outdated_by == Some([NodeId(1)].into())).await;
    site.fail(&second, "refused").await;
    assert_eq!(events(second).await, [Outdated, Unusable]);
}
