//! The majority is lost for good. One survivor becomes a cluster of its own, but only on purpose, and grows
//! again.

mod backups;

use crate::common;

use std::fs;

use common::load::{Load, all_keys, check_order, check_stores};
use common::{Cluster, Server, add_member, free_port, quorate, quorate_ok, quorate_until_ok, wait_for};
use futures_util::StreamExt;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    AlarmRequest, AlarmType, ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse,
};

fn text(output: &std::process::Output) -> (Option<i32>, String) {
    let all = [&output.stdout[..], &output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&all).into_owned())
}

async fn header(server: &Server) -> ResponseHeader {
    wait_for("a status", async || server.status().await?.header).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_survivor_of_three_becomes_a_cluster_that_grows_again() {
    let mut cluster = Cluster::start("recover", 3, &[]).await;
    let urls: Vec<String> = cluster.servers.iter().map(Server::url).collect();
    let load = Load::start(&urls);
    load.wait_for_writes(300).await;
    let writes = load.stop().await;
    // All three have everything, so no survivor may lack anything.
    check_stores(&cluster.servers.iter().collect::<Vec<_>>(), &writes).await;
    let before = all_keys(&cluster.servers[0]).await;
    let id = header(&cluster.servers[0]).await;
    let old_cluster = format!("{:x}", id.cluster_id);
    let dir = cluster.servers[0].data_dir.display().to_string();

    let (code, said) = text(&quorate(
        &["recover", "--data-dir", &dir, "--confirm", &old_cluster],
        None,
    ));
    assert!(
        code == Some(1) && said.contains("in use"),
        "not while it runs: {said}"
    );
    for server in &mut cluster.servers {
        server.kill();
    }
    fs::remove_dir_all(&cluster.servers[1].data_dir).expect("lost");
    fs::remove_dir_all(&cluster.servers[2].data_dir).expect("lost");

    for (args, expected, word) in [
        (&["--dry-run"][..], 0, "Dry run: nothing was changed."),
        (&[], 2, "cannot ask for confirmation"),
        (&["--confirm", "1234"], 1, "not confirmed"),
        (&["--confirm", "yes"], 2, "hexadecimal"),
    ] {
        let args = [&["recover", "--data-dir", &dir], args].concat();
        let (code, said) = text(&quorate(&args, Some(b"yes\n")));
        assert!(
            code == Some(expected) && said.contains(word),
            "{args:?}: {code:?}: {said}"
        );
    }
    let said = quorate_ok(&["recover", "--data-dir", &dir, "--dry-run"]);
    for part in [
        &old_cluster,
        "n1",
        "n2",
        "permanently lost",
        "will be raised by 1000000000",
        "is committed up to at least",
        "its last entry has term ",
        &format!("of cluster {old_cluster}\n"),
    ] {
        assert!(said.contains(part), "{part:?} in {said}");
    }
    // The first line has the path.
    assert!(said.lines().skip(1).all(|line| line.len() <= 80), "{said}");

    let said = quorate_ok(&["recover", "--data-dir", &dir, "--confirm", &old_cluster]);
    assert!(
        said.contains("Done: member") && said.contains("quorate member add"),
        "{said}"
    );
    cluster.servers[0].start_and_serve().await;
    assert_eq!(
        all_keys(&cluster.servers[0]).await,
        before,
        "the data is what it was"
    );
    assert_ne!(header(&cluster.servers[0]).await.cluster_id, id.cluster_id);

    let url = cluster.servers[0].url();
    quorate_until_ok(&["put", "alone", "1", "--endpoints", &url]).await;
    quorate_until_ok(&["del", "alone", "--endpoints", &url]).await;
    for name in ["n4", "n5"] {
        let ports = (free_port(), free_port());
        let peer = format!("http://127.0.0.1:{}", ports.1);
        add_member(name, &peer, &url).await;
        let known = format!("n1={},{name}={peer}", cluster.servers[0].peer_url());
        let flags = [
            "--heartbeat-interval=50",
            "--election-timeout=500",
            "--initial-cluster-state=existing",
        ];
        let mut server = Server::with_ports(cluster.dir.path(), name, ports, &known, &flags);
        server.start_and_serve().await;
        cluster.servers.push(server);
    }
    cluster.servers.drain(1..3);
    let urls: Vec<String> = cluster.servers.iter().map(Server::url).collect();
    let load = Load::start(&urls);
    load.wait_for_writes(100).await;
    let mut all = writes;
    all.extend(load.stop().await);
    check_order(&all);
    check_stores(&cluster.servers.iter().collect::<Vec<_>>(), &all).await;
}

#[tokio::test]
async fn there_is_nothing_to_recover_in_an_empty_directory() {
    let (code, said) = text(&quorate(
        &["recover", "--data-dir", "/no/such/place", "--dry-run"],
        None,
    ));
    assert!(code == Some(1) && said.contains("no member data"), "{said}");
}

#[test]
fn the_data_from_before_a_rejoin_is_named() {
    let dir = common::fresh_dir("recover-rejoining");
    let former = dir.path().join(quorate::rejoin::REPLACED);
    fs::create_dir(&former).unwrap();
    let args = ["recover", "--data-dir", dir.path().to_str().unwrap(), "--dry-run"];
    let (code, said) = text(&quorate(&args, None));
    assert!(
        code == Some(1) && said.contains(former.to_str().unwrap()),
        "{said}"
    );
}

/// The first response with events or an error, for a watcher of `k` that has seen this revision.
async fn resume_watch(server: &Server, seen: i64) -> WatchResponse {
    let create = WatchCreateRequest {
        key: "k".into(),
        start_revision: seen + 1,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let requests = futures_util::stream::iter([request]).chain(futures_util::stream::pending());
    let channel = wait_for("a connection", async || server.try_channel().await).await;
    let mut responses = WatchClient::new(channel)
        .watch(requests)
        .await
        .expect("a watch")
        .into_inner();
    loop {
        let response = tokio::time::timeout(common::WAIT_LIMIT, responses.message()).await;
        let response = response.expect("a response").expect("no error").expect("no end");
        if response.canceled || !response.events.is_empty() {
            return response;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_raised_revision_tells_a_resumed_watcher_that_writes_were_lost() {
    let mut cluster = Cluster::start("recover-bump", 3, &[]).await;
    let put = async |server: &Server, value: &str| {
        quorate_until_ok(&["put", "k", value, "--endpoints", &server.url()]).await;
        all_keys(server).await["k"].mod_revision
    };
    // The survivor is killed, so this write may be only in its log.
    let kept = put(&cluster.servers[0], "kept").await;
    let old_cluster = format!("{:x}", header(&cluster.servers[0]).await.cluster_id);
    cluster.servers[0].kill();
    put(&cluster.servers[1], "lost").await;
    let seen = put(&cluster.servers[1], "lost too").await;
    cluster.servers.truncate(1);

    let dir = cluster.servers[0].data_dir.display().to_string();
    let recover = ["recover", "--data-dir", &dir, "--confirm", &old_cluster];
    let identity = || fs::read(format!("{dir}/identity")).expect("an identity");
    let before = identity();
    let too_much = format!("--bump-revision={}", (1_i64 << 62) - 1);
    common::ends(
        &quorate(&[&recover[..], &[&too_much]].concat(), None),
        1,
        &["too large"],
    );
    assert_eq!(identity(), before);
    let said = quorate_ok(&[&recover[..], &["--bump-revision=1000"]].concat());

    cluster.servers[0].start_and_serve().await;
    let survivor = &cluster.servers[0];
    assert_eq!(all_keys(survivor).await["k"].value, "kept");
    let raised = header(survivor).await.revision;
    assert!(raised >= kept + 1000, "{raised}");
    common::says(&said, &[&format!("raised to {raised};")]);
    for value in ["first", "second", "third"] {
        put(survivor, value).await;
    }
    let resumed = resume_watch(survivor, seen).await;
    assert_eq!(
        (resumed.canceled, resumed.compact_revision),
        (true, raised),
        "{resumed:?}"
    );

    // A new member must not rebuild the state from the old log, which lacks the change.
    let mut newcomer = cluster.newcomer("n4");
    add_member("n4", &newcomer.peer_url(), &survivor.url()).await;
    newcomer.start_and_serve().await;
    assert_eq!(all_keys(&newcomer).await, all_keys(survivor).await);
    assert_eq!(resume_watch(&newcomer, seen).await.compact_revision, raised);
}

#[tokio::test]
async fn ending_sessions_keeps_the_survivors_alarm_and_a_bump_of_zero_warns() {
    let consul = format!("127.0.0.1:{}", free_port());
    let mut server = common::single(
        "recover-alarm",
        &[&format!("--listen-consul-urls=http://{consul}")],
    )
    .await;
    let put = async || (common::admin::http(&consul, "PUT /v1/kv/a", &[], "b").0 == 200).then_some(());
    wait_for("a Consul key", put).await;
    let ids = header(&server).await;
    let raise = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: ids.member_id,
        alarm: AlarmType::Corrupt.into(),
    };
    let channel = wait_for("a connection", async || server.try_channel().await).await;
    MaintenanceClient::new(channel)
        .alarm(raise)
        .await
        .expect("an alarm");
    server.kill();

    let said = quorate_ok(&[
        "recover",
        &format!("--data-dir={}", server.data_dir.display()),
        &format!("--confirm={:x}", ids.cluster_id),
        "--bump-revision=0",
        "--mark-compacted",
    ]);
    common::says(&said, &["will reuse the revisions", "was not raised"]);
    server.start_and_serve().await;
    let alarms = quorate_until_ok(&["alarm", "list", "--endpoints", &server.url()]).await;
    common::says(&alarms, &["CORRUPT", "\nn1 "]);
    let event = format!("recovery    after a recovery of cluster {:x}", ids.cluster_id);
    let events = || quorate_ok(&["events", "--endpoints", &server.url()]);
    wait_for("the event", async || events().contains(&event).then_some(())).await;
}
