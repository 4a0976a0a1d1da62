//! What the admin API shows of Consul's keys and sessions. The commands are proposed without a front end.

use std::time::Duration;

use quorate_admin::activity::LeasesRequest;
use quorate_admin::history::{Cause, Change, HistoryRequest, RevertRequest};
use quorate_admin::keys::{GetRequest, UsageRequest};
use quorate_kv::Requester;
use quorate_kv::consul::{Behavior, Command, FEATURE_LEVEL, Op, Proposal, Session, SessionId, Verb};
use quorate_member::{Caller, Reporter};

use crate::One;

const SESSION: SessionId = SessionId(0x1234 << 100);
const LOCK: &str = "__quorate/consul/kv/app/lock";

fn create_session(ttl: Duration, behavior: Behavior) -> Command {
    Command::CreateSession(Session {
        id: SESSION,
        name: String::new(),
        node: String::new(),
        has_node_check: false,
        behavior,
        ttl,
        ttl_text: String::new(),
        lock_delay: 60_000_000_000,
        index: 0,
    })
}

fn txn<K: Into<String>>(verb: Verb, keys: impl IntoIterator<Item = K>) -> Command {
    let op = |key: K| Op {
        value: "value".into(),
        session: SESSION.to_string().into(),
        ..Op::new(verb, key.into().into())
    };
    Command::Txn {
        ops: keys.into_iter().map(op).collect(),
        elapsed_delay: 0,
    }
}

impl One {
    /// Proposes a command as `root`, and returns the revision after it.
    async fn consul(&self, command: Command) -> i64 {
        let node = self.replica.node();
        let mut status = node.subscribe();
        let upgraded = status.wait_for(|now| now.membership.level >= FEATURE_LEVEL);
        upgraded.await.map(drop).unwrap();
        let revision = node.read(|machine| machine.kv().auth().revision()).await.unwrap();
        let user = "root".to_owned();
        let (who, id) = (Some(Requester { user, revision }), 0);
        let applied = node.propose(Proposal { who, id, command }.encode()).await;
        applied.unwrap().unwrap().applied.revision
    }

    async fn changes(&self, caller: &Caller, key: &'static str) -> Vec<Change> {
        let request = HistoryRequest {
            key: key.into(),
            ..HistoryRequest::default()
        };
        let history = self
            .replica
            .diagnostics()
            .history(caller, &request, &Reporter::default())
            .await;
        history.unwrap().changes
    }

    /// Waits until the member knows that it is not replaying its log. From then on, changes have a time.
    async fn until_current(&self, caller: &Caller) {
        loop {
            self.consul(txn(Verb::Set, ["probe"])).await;
            self.consul(txn(Verb::Delete, ["probe"])).await;
            if self.changes(caller, "__quorate/consul/kv/probe").await[0]
                .time
                .is_some()
            {
                return;
            }
        }
    }
}

#[tokio::test]
async fn the_history_names_the_user_of_a_write_and_nobody_for_an_expiry() {
    let one = One::start("consul-history").await;
    one.enable_auth().await;
    let root = &one.login("root").await;
    one.until_current(root).await;
    let created = one
        .consul(create_session(Duration::ZERO, Behavior::Release))
        .await;
    one.consul(txn(Verb::Lock, ["app/lock"])).await;
    one.consul(Command::DestroySession(SESSION)).await;
    let summary = |change: &Change| (change.revision - created, change.deleted, change.user.clone());
    let by_root = Some("root".to_owned());
    assert_eq!(
        Vec::from_iter(one.changes(root, LOCK).await.iter().map(summary)),
        [(2, false, by_root.clone()), (1, false, by_root.clone())]
    );

    one.consul(create_session(Duration::from_millis(1), Behavior::Release))
        .await;
    let row = "__quorate/consul/session/00012340-0000-0000-0000-000000000000";
    while !one.changes(root, row).await[0].deleted {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(
        Vec::from_iter(one.changes(root, row).await[..2].iter().map(summary)),
        [(4, true, None), (3, false, by_root)]
    );
    let proof = one.replica.cluster().authorize_root(root).await.unwrap();
    let causes = one
        .replica
        .diagnostics()
        .known_deletions(&proof, &[created + 2, created + 4]);
    assert_eq!(
        Vec::from_iter(causes.iter().map(|deletion| deletion.cause)),
        [Cause::SessionClosed, Cause::SessionExpired]
    );
    one.stop().await;
}

#[tokio::test]
async fn consul_keys_are_measured_and_listed_but_not_reverted_with_etcds() {
    let (one, anyone) = (One::start("consul-browse").await, &Caller::default());
    let (replica, progress) = (&one.replica, &Reporter::default());
    let to_revision = one
        .consul(create_session(Duration::ZERO, Behavior::Release))
        .await;
    one.consul(txn(Verb::Set, ["app/config"])).await;
    let preview_revision = one.consul(txn(Verb::Lock, ["app/lock"])).await;
    let revert = RevertRequest {
        to_revision,
        preview_revision,
        ..RevertRequest::default()
    };
    let result = replica
        .diagnostics()
        .revert(anyone, &revert, progress)
        .await
        .unwrap();
    assert_eq!((result.deleted, result.reserved.count), (0, 0));

    let request = GetRequest {
        key: "__quorate/consul/kv/app/config".into(),
        revision: None,
    };
    let got = replica.diagnostics().get_key(anyone, request).await.unwrap();
    assert_eq!((got.found.unwrap().value, got.writable), ("value".into(), false));
    let usage = UsageRequest {
        prefix: "__quorate/consul/kv/".into(),
        ..UsageRequest::default()
    };
    assert_eq!(
        replica
            .diagnostics()
            .usage(anyone, usage, progress)
            .await
            .unwrap()
            .total
            .keys,
        2
    );
    let leases = replica
        .diagnostics()
        .describe_leases(anyone, LeasesRequest::default())
        .await;
    let [lease] = &leases.unwrap().leases[..] else {
        panic!("a session has one lease");
    };
    assert_eq!(
        (lease.is_session, lease.key_count, &lease.keys[0]),
        (true, 2, &LOCK.into())
    );
    one.stop().await;
}

#[tokio::test]
async fn mass_deletes_count_keys_but_not_sessions_or_delays() {
    let one = One::start("consul-mass-delete").await;
    one.until_current(&Caller::default()).await;
    let keys = |prefix: &'static str| (0..100).map(move |n| format!("{prefix}{n}"));
    one.consul(txn(Verb::Set, keys("data/"))).await;
    let tree = one.consul(txn(Verb::DeleteTree, ["data/"])).await;
    one.consul(create_session(Duration::ZERO, Behavior::Delete)).await;
    one.consul(txn(Verb::Lock, keys("lock/"))).await;
    let ended = one.consul(Command::DestroySession(SESSION)).await;
    let delays = keys("lock/").map(|key| (key.into(), ended)).collect();
    assert_eq!(one.consul(Command::EndDelays(delays)).await, ended + 1);

    let root = one
        .replica
        .cluster()
        .authorize_root(&Caller::default())
        .await
        .unwrap();
    let events = quorate_member::events::merge([one.replica.common().recent_events(&root, 0, 100)], 100);
    let mut messages: Vec<_> = events.into_iter().map(|it| it.event.message).collect();
    messages.retain(|message| message.contains("deleted"));
    messages.sort();
    let expected = [("data/", tree), ("lock/", ended)].map(|(prefix, revision)| {
        format!("100 keys with prefix \"__quorate/consul/kv/{prefix}\" were deleted by user root at revision {revision}")
    });
    assert_eq!(messages, expected);
    one.stop().await;
}
