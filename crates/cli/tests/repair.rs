//! Damage to the files of running members: scrubs find it, the members repair it, and every report shows that.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::common::load::{Fate, Load, Write, check_stores};
use crate::common::{Cluster, Server, http_get, quorate, quorate_until_ok, says, single, wait_for};

/// The middle of a long value is in blocks that later writes leave alone.
const MARK: &str = "<the middle of the value>";

fn value() -> String {
    format!("{0}{MARK}{0}", "v".repeat(10_000))
}

/// Writes the value, and waits until it is in every store's file.
async fn put_value(servers: &[Server]) {
    quorate_until_ok(&["put", "marked", &value(), "--endpoints", &servers[0].url()]).await;
    for server in servers {
        assert_has_value(server).await;
        quorate_until_ok(&["defrag", "--endpoints", &server.url()]).await;
    }
}

/// Checks that the stores are equal, and have the load's writes and nothing else but the value.
async fn check_all(servers: &[&Server], mut writes: Vec<Write>) {
    writes.push(Write {
        key: "marked".into(),
        value: value(),
        begun: Instant::now(),
        ended: Instant::now(),
        fate: Fate::Unknown,
    });
    check_stores(servers, &writes).await;
}

async fn assert_has_value(server: &Server) {
    let read = quorate_until_ok(&["get", "marked", "--endpoints", &server.url()]).await;
    assert!(read.contains(&value()), "{}: {read:.200}", server.name);
}

/// Flips a bit in each copy of the value. Returns how many there are.
fn flip_in(path: &Path) -> usize {
    let (bytes, file) = (
        fs::read(path).unwrap(),
        fs::File::options().write(true).open(path).unwrap(),
    );
    let places =
        (0..bytes.len()).filter(|at| bytes[*at] == b'<' && bytes[*at..].starts_with(MARK.as_bytes()));
    let places: Vec<usize> = places.collect();
    for &at in &places {
        file.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
    }
    places.len()
}

fn flip(server: &Server) {
    server.explain("corrupt-store");
    assert!(
        flip_in(&server.data_dir.join("store")) > 0,
        "the value is in the store"
    );
}

/// Waits until `asked` reports something about `subject`, and returns the report.
async fn until_reported(asked: &Server, subject: &Server, is_wanted: impl Fn(&Value) -> bool) -> Value {
    wait_for(&format!("a report about {}", subject.name), async || {
        let repairs = asked.admin_as(None, "repairs", &json!({})).ok()?;
        let mut members = repairs["members"].as_array()?.iter();
        members
            .find(|it| it["name"] == subject.name && is_wanted(it))
            .cloned()
    })
    .await
}

/// Waits until a member has completed this many repairs and is ready. Returns the last repair.
async fn until_repaired(server: &Server, count: usize) -> Value {
    let is_done = |it: &Value| it["state"] == "healthy" && it["repairs"][count - 1]["finished"].is_u64();
    let report = until_reported(server, server, is_done).await;
    assert_eq!(report["recent"], count, "{report}");
    assert_has_value(server).await;
    let copy = server.data_dir.join("store.corrupt");
    wait_for("the damaged copy to go", async || (!copy.exists()).then_some(())).await;
    report["repairs"][count - 1].clone()
}

/// The exit code of a command, and its output without line breaks.
fn run(command: &str, server: &Server) -> (i32, String) {
    let output = quorate(
        &[command, "--endpoints", &server.url(), "--command-timeout=100s"],
        None,
    );
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    println!("$ quorate {command}\n{text}");
    let words: Vec<&str> = text.split_whitespace().collect();
    (output.status.code().unwrap(), words.join(" "))
}

fn metrics(server: &Server) -> String {
    http_get(server.client_port, "/metrics").expect("metrics")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_requested_scrub_repairs_a_follower_and_the_others_notice_nothing() {
    // No election may disturb the writers on a busy machine. The background scrub after a copy could repair the log first.
    let flags = ["--election-timeout=2000", "--scrub-interval=0"];
    let cluster = Cluster::start("repair-follower", 3, &flags).await;
    put_value(&cluster.servers).await;
    let at = cluster.leader().await;
    let [leader, damaged, other] = [0, 1, 2].map(|n| &cluster.servers[(at + n) % 3]);
    let id = damaged.admin("member", &json!({}))["id"].clone();
    let load = Load::start(&[leader.url(), other.url()]);
    load.wait_for_writes(20).await;
    let (code, text) = run("scrub", other);
    says(&text, &["The keys of n1, n2, n3 are equal", "No damage found."]);
    assert_eq!(code, 0);

    flip(damaged);
    let (code, text) = run("scrub", other);
    let name = &damaged.name;
    says(
        &text,
        &[&format!("DAMAGED {name}: the file `store` is corrupt at bytes")],
    );
    assert_eq!(code, 1);
    assert_eq!(until_repaired(damaged, 1).await["kind"], "store");
    load.wait_for_writes(20).await;
    let writes = load.stop().await;
    assert!(writes.iter().all(|write| matches!(write.fate, Fate::Done(_))));
    check_all(&[leader, damaged, other], writes).await;
    assert_eq!(damaged.admin("member", &json!({}))["id"], id);

    let (_, events) = run("events", other);
    says(
        &events,
        &[
            &format!("{name} is repairing its store: the file"),
            "has repaired its store",
        ],
    );
    assert!(!events.contains("CORRUPT"), "{events}");
    says(
        &run("doctor", other).1,
        &[&format!("{name} needed 1 repair in the last 24 hours")],
    );
    says(
        &run("status", other).1,
        &[&format!("Repair: {name} repaired its store at")],
    );
    says(
        &metrics(damaged),
        &[
            "quorate_repairs_total{kind=\"store\"} 1",
            "quorate_repairs_recent 1",
        ],
    );

    other.explain("corrupt-log");
    let segments = fs::read_dir(&other.data_dir)
        .unwrap()
        .map(|file| file.unwrap().path());
    let segments = segments.filter(|path| path.to_string_lossy().contains("/wal-0"));
    assert!(segments.map(|path| flip_in(&path)).sum::<usize>() > 0);
    says(&run("scrub", leader).1, &["is corrupt at offset"]);
    assert_eq!(until_repaired(other, 1).await["kind"], "log");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_repairs_each_kind_of_damage_until_it_reaches_its_limit() {
    let mut cluster = Cluster::start("repair-leader", 3, &["--scrub-interval=1s"]).await;
    put_value(&cluster.servers).await;
    let urls: Vec<String> = cluster.servers.iter().map(Server::url).collect();
    let load = Load::start(&urls);
    let at = cluster.leader().await;
    let damaged = &mut cluster.servers[at];
    let store = damaged.data_dir.join("store");

    flip(damaged);
    let repair = until_repaired(damaged, 1).await;
    says(repair["cause"].as_str().unwrap(), &["is corrupt at bytes"]);
    fs::remove_file(&store).unwrap();
    until_repaired(damaged, 2).await;
    load.wait_for_writes(20).await;
    let writes = load.stop().await;

    let history = damaged.data_dir.join("repair-history");
    wait_for("the end of the repair to be saved", async || {
        let saved = fs::read_to_string(&history).unwrap();
        (saved.contains(r#""store":2"#) && !saved.contains(r#""finished":null"#)).then_some(())
    })
    .await;
    damaged.kill();
    fs::write(&store, "").unwrap();
    damaged.start_and_serve().await;
    until_repaired(damaged, 3).await;
    says(
        &run("doctor", damaged).1,
        &["needed 3 repairs", "probably failing"],
    );
    check_all(&cluster.servers.iter().collect::<Vec<_>>(), writes).await;

    let damaged = &mut cluster.servers[at];
    damaged.explain("unrepairable-store");
    flip(damaged);
    assert_eq!(damaged.wait_for_end().await.code(), Some(1));
    says(&damaged.log_text(), &["has reached its repair limit"]);
}

#[tokio::test]
async fn a_scrub_through_the_damaged_member_does_not_report_an_overload() {
    let cluster = Cluster::start("repair-scrub", 3, &[]).await;
    put_value(&cluster.servers).await;
    let damaged = (cluster.leader().await + 1) % 3;
    // The scrub waits for this member before it compares keys, so the repair begins first, and cannot end.
    let paused = Pid::from_raw(cluster.servers[(damaged + 1) % 3].pid() as i32).unwrap();
    kill_process(paused, Signal::STOP).unwrap();
    flip(&cluster.servers[damaged]);
    let text = run("scrub", &cluster.servers[damaged]).1;
    says(&text, &["DAMAGED", "is under repair"]);
    assert!(!text.contains("requests"), "{text}");
}

#[tokio::test]
async fn two_damaged_members_of_three_are_rebuilt_from_the_intact_one() {
    let mut cluster = Cluster::start("repair-two", 3, &[]).await;
    put_value(&cluster.servers).await;
    let stores = [1, 2].map(|at| cluster.servers[at].data_dir.join("store"));
    for at in [1, 2] {
        cluster.servers[at].kill();
        cluster.servers[at].explain("corrupt-store");
        let file = fs::File::options().write(true).open(&stores[at - 1]).unwrap();
        file.write_all_at(b"q", 0).unwrap();
    }

    // The member that is down may have an intact store.
    cluster.servers[1].start();
    let is_waiting = |it: &Value| {
        it["detail"]
            .as_str()
            .is_some_and(|it| it.contains("too few healthy"))
    };
    let report = until_reported(&cluster.servers[0], &cluster.servers[1], is_waiting).await;
    assert_eq!(report["state"], "waiting");
    quorate_until_ok(&["put", "k", "v", "--endpoints", &cluster.servers[0].url()]).await;
    // Only this text makes etcd's Go client send a write to the next endpoint.
    let put = quorate_proto::etcdserverpb::PutRequest {
        key: "k".into(),
        ..Default::default()
    };
    let refusal = cluster.servers[1].kv().await.put(put).await.unwrap_err();
    assert_eq!(refusal.message(), "there is no connection available");

    let waiting = &cluster.servers[1];
    says(&http_get(waiting.client_port, "/livez").unwrap(), &["200 OK"]);
    says(&http_get(waiting.client_port, "/readyz").unwrap(), &["503"]);
    says(&run("status", waiting).1, &["it is repairing its store"]);
    let log = waiting.log_text();
    let mut lines = log.lines();
    let line = lines
        .find(|line| line.contains("cannot rebuild its state yet"))
        .expect(&log);
    says(line, &["\twarn\t", "may only be slow"]);
    assert!(
        !line.contains("no majority") && !line.contains("restore"),
        "{line}"
    );

    cluster.servers[2].start();
    for damaged in &cluster.servers[1..] {
        until_repaired(damaged, 1).await;
    }
    assert!(!run("events", &cluster.servers[0]).1.contains("CORRUPT"));
}

#[tokio::test]
async fn of_two_members_one_is_rebuilt_but_both_are_left_alone() {
    let mut cluster = Cluster::start("repair-pair", 2, &["--scrub-interval=1s"]).await;
    put_value(&cluster.servers).await;
    flip(&cluster.servers[1]);
    until_repaired(&cluster.servers[1], 1).await;

    cluster.servers.iter_mut().for_each(Server::kill);
    let stores = [0, 1].map(|at| cluster.servers[at].data_dir.join("store"));
    cluster.servers[0].explain("corrupt-store");
    for store in &stores {
        let file = fs::File::options().write(true).open(store).unwrap();
        file.write_all_at(b"q", 0).unwrap();
    }
    let before = stores.clone().map(|store| fs::read(store).unwrap());
    cluster.servers.iter_mut().for_each(Server::start);
    for server in &cluster.servers {
        let is_blocked = || {
            server
                .log_text()
                .contains("too few of the other voters have an intact state")
        };
        wait_for("the repair to be blocked", async || is_blocked().then_some(())).await;
    }
    assert!(stores.map(|store| fs::read(store).unwrap()) == before);
}

#[tokio::test]
async fn two_damaged_members_of_five_are_repaired() {
    let cluster = Cluster::start("repair-five", 5, &["--scrub-interval=1s"]).await;
    put_value(&cluster.servers).await;
    let at = cluster.leader().await;
    let damaged = [at, (at + 1) % 5].map(|at| &cluster.servers[at]);
    damaged.into_iter().for_each(flip);
    for server in damaged {
        until_repaired(server, 1).await;
    }
    assert!(!run("events", damaged[0]).1.contains("CORRUPT"));
}

/// Changes the value in a stopped member's store, but keeps the checksums of its blocks valid.
fn forge(server: &Server) {
    /// The generator polynomial of CRC32C. Adding it to a message does not change the checksum.
    const POLYNOMIAL: [u8; 5] = [0xf1, 0x76, 0xec, 0x05, 0x01];
    server.explain("corrupt-store");
    let path = server.data_dir.join("store");
    let mut bytes = fs::read(&path).unwrap();
    let at = bytes
        .windows(MARK.len())
        .position(|window| window == MARK.as_bytes());
    bytes[at.unwrap()..]
        .iter_mut()
        .zip(POLYNOMIAL)
        .for_each(|(byte, term)| *byte ^= term);
    fs::write(path, bytes).unwrap();
}

/// Writes the record of a member whose store was last used by 0.3.0.
fn leave_unverified(server: &Server) {
    let history = json!({ "compared": quorate_member::now_millis() });
    fs::write(server.data_dir.join("repair-history"), history.to_string()).unwrap();
}

#[tokio::test]
async fn an_upgraded_single_member_reports_its_damage() {
    let mut server = single("repair-upgraded-alone", &["--scrub-interval=0"]).await;
    put_value(std::slice::from_ref(&server)).await;
    server.kill();
    forge(&server);
    leave_unverified(&server);
    server.start_and_serve().await;
    let report = until_reported(&server, &server, |_| true).await;
    assert_eq!(report["state"], "damaged", "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgraded_member_verifies_its_store_before_it_uses_it() {
    let mut cluster = Cluster::start("repair-upgraded", 3, &["--scrub-interval=0"]).await;
    put_value(&cluster.servers).await;
    let server = &mut cluster.servers[0];
    server.kill();
    forge(server);
    leave_unverified(server);
    server.start();
    wait_for("its port", async || server.status().await).await;
    let repair = until_repaired(server, 1).await;
    says(
        repair["cause"].as_str().unwrap(),
        &["not the one that its parent expects"],
    );
    // The next start verifies the new store, and later ones do not.
    for _ in 0..2 {
        server.kill();
        server.start_and_serve().await;
    }
    let log = server.log_text();
    assert_eq!(log.matches("verifying the store before the start").count(), 2);
    assert!(!cluster.servers[2].log_text().contains("verifying the store"));
}

#[tokio::test]
async fn a_scrub_does_not_stop_a_single_member_whose_damage_is_not_cached() {
    let mut server = single("repair-uncached", &[]).await;
    // A start reads the root of each table, so the value must not be the only long one.
    quorate_until_ok(&["put", "long", &"v".repeat(30_000), "--endpoints", &server.url()]).await;
    put_value(std::slice::from_ref(&server)).await;
    server.kill();
    flip(&server);
    server.start_and_serve().await;
    says(&run("scrub", &server).1, &["DAMAGED n1", "its store is damaged"]);
    quorate_until_ok(&["put", "other", "1", "--endpoints", &server.url()]).await;
}

/// The bytes that a process or thread has read from disks, and not from the page cache.
#[cfg(target_os = "linux")]
fn read_from_disk(process: &str) -> Option<u64> {
    let counters = fs::read_to_string(format!("/proc/{process}/io")).ok()?;
    counters
        .lines()
        .find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok())
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_scrub_reads_the_disk_although_the_files_are_cached() {
    const VALUES: u64 = 8 << 20;
    let mut server = single("repair-cached", &["--scrub-interval=0"]).await;
    let mut kv = server.kv().await;
    for key in 0..VALUES >> 18 {
        let put = quorate_proto::etcdserverpb::PutRequest {
            key: key.to_string().into(),
            value: vec![b'v'; 1 << 18].into(),
            ..Default::default()
        };
        kv.put(put).await.unwrap();
    }
    drop(kv);
    server.terminate();
    server.wait_for_end().await;
    // Read-ahead caches the store in large folios, as a copy of the directory does.
    let (store, before) = (server.data_dir.join("store"), read_from_disk("thread-self"));
    let mut file = fs::File::open(store).unwrap();
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    std::io::copy(&mut file, &mut std::io::sink()).unwrap();
    if read_from_disk("thread-self") == before {
        return crate::common::skip("the kernel does not count the reads of this file system");
    }

    server.start_and_serve().await;
    let read = || read_from_disk(&server.pid().to_string()).unwrap();
    let before = read();
    assert_eq!(run("scrub", &server).0, 0);
    let read = read() - before;
    assert!(
        read >= 2 * VALUES,
        "the log and the store each have the values, but it read {read} bytes"
    );
}

#[tokio::test]
async fn a_single_member_resumes_its_scrub_and_only_reports_damage() {
    let mut server = single("repair-single", &[]).await;
    put_value(std::slice::from_ref(&server)).await;
    server.kill();
    // The next scrub would be due in 18 hours.
    let interrupted = json!({ "scrub_started": quorate_member::now_millis(), "scrub_position": [1], "structure_verified": true });
    fs::write(server.data_dir.join("repair-history"), interrupted.to_string()).unwrap();
    server.start_and_serve().await;
    until_reported(&server, &server, |it| it["scrub"]["last_completed"].is_u64()).await;

    assert_has_value(&server).await;
    flip(&server);
    assert_eq!(run("scrub", &server).0, 1);
    says(
        &run("status", &server).1,
        &["n1 is DAMAGED, and no repair is possible"],
    );
    says(
        &run("doctor", &server).1,
        &["The store of n1 has a corrupt block"],
    );
    says(&metrics(&server), &["quorate_store_damaged 1"]);
    // The block is in the cache, from which a defragmentation writes it again.
    assert_has_value(&server).await;
    quorate_until_ok(&["defrag", "--endpoints", &server.url()]).await;
    assert_eq!(run("scrub", &server).0, 0);
    says(&metrics(&server), &["quorate_store_damaged 0"]);

    // Its log is still complete.
    server.kill();
    fs::remove_file(server.data_dir.join("store")).unwrap();
    server.start_and_serve().await;
    assert_eq!(
        until_repaired(&server, 1).await["cause"],
        "the file `store` is missing"
    );
}

#[tokio::test]
async fn a_rejoin_is_reported_and_its_former_data_is_deleted() {
    let mut cluster = Cluster::start("repair-identity", 3, &["--auto-rejoin"]).await;
    put_value(&cluster.servers).await;
    let damaged = &mut cluster.servers[2];
    damaged.kill();
    damaged.explain("lost-data");
    fs::write(damaged.data_dir.join("identity"), "{").unwrap();
    damaged.start();
    wait_for("its port", async || damaged.status().await).await;
    assert_eq!(until_repaired(damaged, 1).await["kind"], "identity");
    assert!(!damaged.data_dir.join(quorate::rejoin::REPLACED).exists());
    let events = run("events", damaged).1;
    says(&events, &["repair n3 has rejoined with a new ID", "was removed"]);
    assert!(events.find("was removed") < events.find("was added"), "{events}");
    says(&metrics(damaged), &["quorate_repairs_total{kind=\"identity\"} 1"]);
}
