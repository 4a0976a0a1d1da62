//! Members compare their keys. One of them has other keys than it applied, as after a fault of its disk or of
//! this program. It is repaired, or the alarm is raised if repair is off.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate::rejoin::REPLACED;
use quorate::{DirDisk, Fatal, Priority};
use quorate_base::{LogId, NodeId, StateMachine};
use quorate_kv::{Command, Kv as Store, Options, PutRequest};
use quorate_proto::etcdserverpb as pb;
use quorate_server::{ConsistencyChecks, Port, Server, ServerConfig};

use crate::support::{
    Kv, Maintenance, Scratch, channel, compact_to, configure, free_ports, get, http, in_time, members, ok,
    put, refused, serializable, status_when, truncate_log, wait_for_leader, wait_until_ready,
};
use crate::zookeeper::eventually;

fn config(scratch: &Scratch, ports: &[u16], id: u64) -> ServerConfig {
    let all: Vec<(u64, u16)> = (1..=3).zip(ports.iter().copied()).collect();
    let data = scratch.0.join(format!("n{id}"));
    let mut config = configure(NodeId(id), 77, members(&all), data);
    config.ports = vec![Port::plain(([127, 0, 0, 1], 0))];
    config.node.listen_peers = vec![([127, 0, 0, 1], ports[id as usize - 1]).into()];
    config
}

/// Replaces a stopped member's store by one at the same entry and revision that has other keys.
fn damage(data: &Path) {
    replace_store(data, 0);
}

/// The same, with a revision that is lower by `lost`.
fn replace_store(data: &Path, lost: i64) {
    let open = || {
        Store::open(
            Arc::new(DirDisk::open(data).expect("a directory")),
            Options::default(),
        )
    };
    let store = open().expect("the store");
    let (applied, revision) = (store.applied(), store.revision() - lost);
    drop(store);
    std::fs::remove_file(data.join("store")).expect("the store's file");
    let mut store = open().expect("a new store");
    for index in 1..=applied.index.0 {
        let at = LogId::new(applied.term.0, index);
        match store.revision() < revision {
            true => {
                let (key, value) = ("wrong".into(), format!("{index}").into());
                let put = PutRequest {
                    key,
                    value,
                    ..PutRequest::default()
                };
                store.apply(at, &Command::Put(put).encode()).expect("applied");
            }
            false => store.skip(at),
        }
    }
    while let Some(job) = store.job(true) {
        job().expect("written");
    }
    assert_eq!((store.applied(), store.revision()), (applied, revision));
}

/// Three members with some keys. The third is stopped, and its keys are replaced.
async fn with_a_damaged_member(checks: ConsistencyChecks) -> (Vec<Server>, Scratch, Vec<u16>) {
    let (scratch, ports) = (Scratch::new(), free_ports(3));
    let mut servers = Vec::new();
    for id in 1..=3 {
        let mut config = config(&scratch, &ports, id);
        config.member.consistency = checks;
        servers.push(quorate_server::start(config).await.expect("it starts"));
    }
    for server in &servers {
        wait_for_leader(server).await;
    }
    // The last member has applied everything when it has answered.
    let mut kv = Kv::new(channel(servers[2].addresses()[0]).await);
    for n in 0..20 {
        kv.put(put(&format!("k{n}"), "v")).await.expect("a put");
    }
    servers.pop().expect("three").shutdown().await.expect("in order");
    damage(&scratch.0.join("n3"));
    (servers, scratch, ports)
}

#[tokio::test]
async fn without_repair_a_member_with_other_keys_does_not_start() {
    let (servers, scratch, ports) = with_a_damaged_member(ConsistencyChecks::default()).await;
    let mut config = config(&scratch, &ports, 3);
    config.member.consistency.at_start = true;
    let mut damaged = start_without_repair(config).await;
    let ended = tokio::time::timeout(Duration::from_secs(60), damaged.ended()).await;
    let why = ended.expect("it ends").expect_err("with an error");
    assert!(
        matches!(&why, Fatal::Refused(why) if why.contains("quorate member replace n3")),
        "{why}"
    );
    drop(servers);
}

async fn start_without_repair(mut config: ServerConfig) -> Server {
    config.member.repair.store_limit = 0;
    quorate_server::start(config).await.expect("it starts")
}

/// Waits until a member has been repaired, has the right keys, and no alarm is left.
async fn until_repaired(server: &Server) {
    let address = server.addresses()[0];
    eventually(async || server.node().repair_status().last.is_some()).await;
    eventually(async || http(address, "GET", "/readyz", "").await.0 == 200).await;
    let mut kv = Kv::new(channel(address).await);
    assert_eq!(ok(kv.range(serializable(get("wrong")))).await.count, 0);
    assert_eq!(ok(kv.range(serializable(get("k7")))).await.count, 1);
}

async fn assert_no_alarm_was_raised(server: &Server) {
    let (status, events) = http(server.addresses()[0], "POST", "/admin/v1/events", "{}").await;
    assert!(
        status == 200 && events.contains("n3 has repaired its store"),
        "{events}"
    );
    assert!(!events.contains("CORRUPT"), "{events}");
}

#[tokio::test]
async fn the_initial_check_repairs_other_keys_before_they_are_served() {
    let (servers, scratch, ports) = with_a_damaged_member(ConsistencyChecks::default()).await;
    let mut config = config(&scratch, &ports, 3);
    config.member.consistency.at_start = true;
    let damaged = quorate_server::start(config).await.expect("it starts");
    let kv = Kv::new(channel(damaged.addresses()[0]).await);
    eventually(async || {
        let read = kv.clone().range(serializable(get("wrong"))).await;
        read.inspect(|read| assert_eq!(read.get_ref().count, 0)).is_ok()
    })
    .await;
    until_repaired(&damaged).await;
    assert_no_alarm_was_raised(&servers[0]).await;
}

#[tokio::test]
async fn the_periodic_check_repairs_other_keys_without_an_alarm() {
    let checks = ConsistencyChecks {
        every: Some(Duration::from_millis(200)),
        ..ConsistencyChecks::default()
    };
    let (servers, scratch, ports) = with_a_damaged_member(checks).await;
    let mut config = config(&scratch, &ports, 3);
    (config.member.consistency, config.node.priority) = (checks, Priority::High);
    let damaged = quorate_server::start(config).await.expect("it starts");
    until_repaired(&damaged).await;
    assert_no_alarm_was_raised(&servers[0]).await;
    status_when(&damaged, quorate::Status::is_leader).await;
}

#[tokio::test]
async fn the_leader_raises_an_alarm_for_a_member_with_other_keys() {
    an_alarm_is_raised(ConsistencyChecks {
        every: Some(Duration::from_millis(50)),
        ..ConsistencyChecks::default()
    })
    .await;
}

#[tokio::test]
async fn the_leader_compares_members_after_a_compaction() {
    an_alarm_is_raised(ConsistencyChecks {
        after_compactions: Some(Duration::from_millis(50)),
        ..ConsistencyChecks::default()
    })
    .await;
}

/// Raises or disarms the CORRUPT alarm for member 3.
async fn alarm(server: &Server, action: pb::alarm_request::AlarmAction) {
    let mut maintenance = Maintenance::new(channel(server.addresses()[0]).await);
    let request = pb::AlarmRequest {
        action: action.into(),
        member_id: 3,
        alarm: pb::AlarmType::Corrupt.into(),
    };
    // A change of leader may refuse it, and repeating it is harmless.
    in_time(async { while maintenance.alarm(request).await.is_err() {} }).await;
}

async fn start_with_high_priority(scratch: &Scratch, ports: &[u16]) -> Server {
    let mut config = config(scratch, ports, 3);
    config.node.priority = Priority::High;
    quorate_server::start(config).await.expect("it starts")
}

/// Makes member 3 the leader, and waits until it has handed leadership over. A healthy member with the
/// highest priority would keep it.
async fn assert_avoids_leading(others: &[Server], third: &Server) {
    let made_to_lead = async {
        let mut transferred = false;
        while !transferred {
            let leader = others.iter().find(|server| server.node().status().is_leader());
            transferred = match leader {
                Some(leader) => leader.node().transfer(Some(NodeId(3))).await.is_ok(),
                None => third.node().status().is_leader(),
            };
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    in_time(made_to_lead).await;
    let term = others
        .iter()
        .chain([third])
        .map(|server| server.node().status().term)
        .max();
    status_when(third, |now| {
        Some(now.term) >= term && now.leader.is_some_and(|leader| leader != NodeId(3))
    })
    .await;
}

#[tokio::test]
async fn a_member_with_other_keys_repairs_them_and_clears_the_alarm_that_names_it() {
    let (servers, scratch, ports) = with_a_damaged_member(ConsistencyChecks::default()).await;
    // A leader of version 0.1.2 does this.
    alarm(&servers[0], pb::alarm_request::AlarmAction::Activate).await;
    until_repaired(&start_with_high_priority(&scratch, &ports).await).await;
}

#[tokio::test]
async fn an_alarm_for_lack_of_a_majority_ends_when_a_third_voter_decides() {
    let checks = ConsistencyChecks {
        every: Some(Duration::from_millis(200)),
        ..ConsistencyChecks::default()
    };
    let (mut servers, scratch, ports) = with_a_damaged_member(checks).await;
    servers
        .pop()
        .expect("two")
        .shutdown()
        .await
        .expect("a clean shutdown");
    let start = async |id| {
        let mut config = config(&scratch, &ports, id);
        config.member.consistency = checks;
        quorate_server::start(config).await.expect("it starts")
    };
    let damaged = start(3).await;
    let health = async || http(servers[0].addresses()[0], "GET", "/health", "").await.1;
    eventually(async || health().await.contains("ALARM CORRUPT")).await;
    assert_eq!(damaged.node().repair_status().recent, 0);
    let _second = start(2).await;
    until_repaired(&damaged).await;
}

#[tokio::test]
async fn a_rejoin_is_not_complete_while_the_new_store_agrees_only_with_its_source() {
    let (scratch, ports) = (Scratch::new(), free_ports(3));
    let start = async |id| {
        let started = quorate_server::start(config(&scratch, &ports, id)).await;
        started.expect("it starts")
    };
    let (source, other, copy) = (start(1).await, start(2).await, start(3).await);
    wait_until_ready(&copy).await;
    status_when(&copy, |now| {
        now.membership.level >= quorate_kv::keyspace::FEATURE_LEVEL
    })
    .await;
    let node = copy.node().clone();
    copy.shutdown().await.expect("a clean shutdown");
    // It may have received more entries than its last status shows.
    let last = [&node, source.node(), other.node()].map(|node| node.status().last_log.index);
    drop(node);
    truncate_log(&source, last.into_iter().max().expect("three").next(), "").await;
    other.shutdown().await.expect("a clean shutdown");
    let replaced = scratch.0.join("n3").join(REPLACED);
    std::fs::create_dir(&replaced).expect("a directory");
    std::fs::write(replaced.join("rejoin-cause"), "a test").expect("a file");

    let copy = start(3).await;
    wait_until_ready(&copy).await;
    // The member's own comparison has begun earlier than these.
    for _ in 0..2 {
        eventually(async || {
            let (_, text) = http(copy.addresses()[0], "POST", "/admin/v1/scrub", "{}").await;
            text.contains(r#""compared":["n1","n3"]"#)
        })
        .await;
    }
    assert!(copy.node().repair_status().history.is_copy);
    assert!(
        replaced.exists(),
        "the former data is deleted without a second opinion"
    );
    let _other = start(2).await;
    eventually(async || !replaced.exists()).await;
}

#[tokio::test]
async fn a_member_that_lacks_a_revision_is_repaired() {
    let (servers, scratch, ports) = with_a_damaged_member(ConsistencyChecks::default()).await;
    replace_store(&scratch.0.join("n3"), 1);
    let damaged = quorate_server::start(config(&scratch, &ports, 3))
        .await
        .expect("it starts");
    eventually(async || {
        http(servers[0].addresses()[0], "POST", "/admin/v1/scrub", "{}").await;
        damaged.node().repair_status().recent > 0
    })
    .await;
    until_repaired(&damaged).await;
}

#[tokio::test]
async fn a_member_with_equal_keys_and_another_lease_is_repaired_and_keeps_its_store() {
    let (servers, scratch, ports) = with_a_stopped_member().await;
    let third = quorate_server::start(config(&scratch, &ports, 3))
        .await
        .expect("it starts");
    eventually(async || third.node().read(|_| ()).await.is_ok()).await;
    third.shutdown().await.expect("a clean shutdown");
    let disk = Arc::new(DirDisk::open(scratch.0.join("n3")).expect("a directory"));
    let applied = Store::open(disk.clone(), Options::default())
        .expect("the store")
        .applied();
    std::fs::remove_file(scratch.0.join("n3/store")).expect("the store's file");
    let mut store = Store::open(disk, Options::default()).expect("a new store");
    for index in 1..applied.index.0 {
        store.skip(LogId::new(applied.term.0, index));
    }
    store
        .apply(
            applied,
            &Command::LeaseGrant {
                id: 7,
                ttl: 3600,
                named: false,
            }
            .encode(),
        )
        .expect("applied");
    while let Some(job) = store.job(true) {
        job().expect("written");
    }
    drop(store);
    let third = quorate_server::start(config(&scratch, &ports, 3))
        .await
        .expect("it starts");
    eventually(async || {
        http(servers[0].addresses()[0], "POST", "/admin/v1/scrub", "{}").await;
        third.node().repair_status().last.is_some()
    })
    .await;
    assert!(scratch.0.join("n3/store.outvoted-1").exists());
}

#[tokio::test]
async fn the_markers_of_an_earlier_version_lead_to_a_repair() {
    for marker in ["n3/store.suspect", "n3/store.damaged"] {
        let (_servers, scratch, ports) = with_a_damaged_member(ConsistencyChecks::default()).await;
        std::fs::write(scratch.0.join(marker), "").expect("a marker");
        let third = start_with_high_priority(&scratch, &ports).await;
        until_repaired(&third).await;
        eventually(async || !scratch.0.join(marker).exists()).await;
    }
}

/// Three members with the same keys, of which the third is stopped.
async fn with_a_stopped_member() -> (Vec<Server>, Scratch, Vec<u16>) {
    let (scratch, ports) = (Scratch::new(), free_ports(3));
    let mut servers = Vec::new();
    for id in 1..=3 {
        let started = quorate_server::start(config(&scratch, &ports, id)).await;
        servers.push(started.expect("it starts"));
    }
    let third = servers.pop().expect("three");
    wait_for_leader(&third).await;
    third.shutdown().await.expect("a clean shutdown");
    (servers, scratch, ports)
}

#[tokio::test]
async fn a_member_leads_again_after_a_false_alarm() {
    use pb::alarm_request::AlarmAction::{Activate, Deactivate};
    let (servers, scratch, ports) = with_a_stopped_member().await;
    let third = start_with_high_priority(&scratch, &ports).await;
    alarm(&third, Activate).await;
    assert_avoids_leading(&servers, &third).await;
    alarm(&third, Deactivate).await;
    status_when(&third, quorate::Status::is_leader).await;
    assert_eq!(third.node().repair_status().recent, 0);
}

#[tokio::test]
async fn without_repair_a_member_that_has_hit_a_corrupt_block_avoids_leading() {
    let (servers, scratch, ports) = with_a_stopped_member().await;
    std::fs::write(scratch.0.join("n3/store.damaged"), "").expect("the store's marker");
    let mut config = config(&scratch, &ports, 3);
    config.node.priority = Priority::High;
    let third = start_without_repair(config).await;
    assert_avoids_leading(&servers, &third).await;
}

async fn an_alarm_is_raised(checks: ConsistencyChecks) {
    let (servers, scratch, ports) = with_a_damaged_member(checks).await;
    let mut config = config(&scratch, &ports, 3);
    config.member.consistency = checks;
    config.node.priority = Priority::High;
    let damaged = start_without_repair(config).await;
    wait_for_leader(&damaged).await;
    let mut kv = Kv::new(channel(servers[1].addresses()[0]).await);
    let mut maintenance = Maintenance::new(channel(servers[0].addresses()[0]).await);
    let raised = async {
        loop {
            let listed = maintenance.alarm(pb::AlarmRequest::default()).await;
            if let Some(alarm) = listed.expect("alarms").into_inner().alarms.pop() {
                return alarm;
            }
            if checks.after_compactions.is_some()
                && let Ok(done) = kv.put(put("k", "")).await
            {
                // The damaged member may not have answered after the last one.
                let revision = done.into_inner().header.expect("a header").revision;
                // Refused under the alarm.
                let _ = kv.compact(compact_to(revision)).await;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let alarm = in_time(raised).await;
    assert_eq!((alarm.member_id, alarm.alarm), (3, pb::AlarmType::Corrupt as i32));
    let mut kv = Kv::new(channel(servers[1].addresses()[0]).await);
    assert_eq!(refused(kv.put(put("a", "")).await).0, tonic::Code::DataLoss);

    // Whoever leads gives new members their keys, so the damaged one does not lead for long, whatever
    // its priority.
    assert_avoids_leading(&servers, &damaged).await;
}
