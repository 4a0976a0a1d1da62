//! The client commands against a real server: what they print, and their exit codes.

use crate::common;

use common::{ends, fresh_dir, quorate, quorate_ok, says, single, words};

#[tokio::test]
async fn put_get_del_watch_status_and_members() {
    let server = single("commands", &[]).await;
    let endpoint = format!("127.0.0.1:{}", server.client_port);
    let run = |args: &[&str]| quorate_ok(&[args, &["--endpoints", &endpoint]].concat());

    assert_eq!(run(&["put", "a", "1"]), "OK, revision 2\n");
    assert_eq!(run(&["put", "a", "-2"]), "OK, revision 3\n");
    assert_eq!(run(&["put", "b", "3"]), "OK, revision 4\n");
    assert_eq!(
        run(&["get", "a"]),
        "KEY  VALUE  CREATED  MODIFIED  VERSION  LEASE\na    -2     2        3         2        -\n"
    );
    assert_eq!(run(&["get", "a", "--rev", "2", "--print-value-only"]), "1");
    assert_eq!(run(&["get", "--prefix", "", "--count-only"]), "2\n");
    assert_eq!(
        run(&words("get a z --keys-only --sort-by mod --descending --limit 1")),
        "KEY  CREATED  MODIFIED  VERSION  LEASE\nb    4        4         1        -\n"
    );
    let json: serde_json::Value = serde_json::from_str(&run(&["get", "b", "-o", "json"])).expect("JSON");
    assert_eq!(json["kvs"][0]["key"], "Yg==");
    assert_eq!(json["header"]["revision"], "4");
    assert!(run(&["del", "--prefix", "", "--prev-kv"]).starts_with("2 keys deleted\nKEY"));

    says(&run(&["status"]), &["leader", &server.client_port.to_string()]);
    says(&run(&["member", "list"]), &["n1", &server.peer_port.to_string()]);
}

#[tokio::test]
async fn a_value_comes_from_standard_input_byte_for_byte() {
    let server = single("stdin", &[]).await;
    let endpoint = format!("127.0.0.1:{}", server.client_port);
    let value: Vec<u8> = (0..=255).collect();
    let output = quorate(&["put", "bytes", "--endpoints", &endpoint], Some(&value));
    assert!(output.status.success());
    let output = quorate(
        &["get", "bytes", "--print-value-only", "--endpoints", &endpoint],
        None,
    );
    assert_eq!(output.stdout, value);
}

#[tokio::test]
async fn watch_prints_changes_as_they_come() {
    use std::io::{BufRead, BufReader};
    let server = single("watch", &[]).await;
    let endpoint = format!("127.0.0.1:{}", server.client_port);
    let mut child = std::process::Command::new(common::QUORATE)
        .args(["watch", "--prefix", "k", "--rev", "1", "--endpoints", &endpoint])
        .stdout(std::process::Stdio::piped())
        .spawn()
        .expect("watch starts");
    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
    quorate_ok(&["put", "k1", "v", "--endpoints", &endpoint]);
    assert_eq!(
        lines.next().expect("a line").expect("text"),
        "       2  PUT     k1  v"
    );
    quorate_ok(&["del", "k1", "--endpoints", &endpoint]);
    assert_eq!(
        lines.next().expect("a line").expect("text"),
        "       3  DELETE  k1"
    );
    child.kill().expect("the watch is ended");
    child.wait().expect("the watch has ended");
}

#[tokio::test]
async fn exit_codes_say_what_happened() {
    let server = single("codes", &[]).await;
    let endpoint = format!("127.0.0.1:{}", server.client_port);
    let closed = format!("127.0.0.1:{}", common::free_port());
    let code = |args: &[&str], endpoints: &str| {
        quorate(&[args, &["--endpoints", endpoints]].concat(), None)
            .status
            .code()
            .expect("an exit code")
    };
    assert_eq!(code(&["get", "absent"], &endpoint), 4);
    assert_eq!(
        code(&["put", "k", "v", "--lease", "77"], &endpoint),
        1,
        "no such lease"
    );
    assert_eq!(code(&["put"], &endpoint), 2);
    assert_eq!(code(&["get", "k"], &closed), 3);
    assert_eq!(
        code(&["put", "k", "v"], &format!("{closed},{endpoint}")),
        0,
        "the second endpoint serves it"
    );
    assert_eq!(
        code(&["status"], &format!("{closed},{endpoint}")),
        3,
        "one endpoint is not there"
    );
    assert_eq!(quorate(&["nonsense"], None).status.code(), Some(2));
}

#[tokio::test]
async fn members_are_added_updated_and_removed() {
    let server = single("members", &[]).await;
    let endpoint = format!("127.0.0.1:{}", server.client_port);
    let run = |args: &[&str]| quorate_ok(&[args, &["--endpoints", &endpoint]].concat());
    let refused = |args: &[&str], code, said: &[&str]| {
        ends(
            &quorate(&[args, &["--endpoints", &endpoint]].concat(), None),
            code,
            said,
        )
    };
    let (first, second) = ("http://127.0.0.1:1", "http://127.0.0.1:2");
    let added = run(&["member", "add", "n2", "--peer-urls", first, "--learner"]);
    let id = added.split(' ').nth(1).expect("an id").to_owned();
    assert!(
        added.starts_with(&format!("Member {id} (n2) added as learner to cluster ")),
        "{added}"
    );
    assert!(
        added.contains("ETCD_NAME=\"n2\"") && added.contains(&format!(",n2={first}\""))
            || added.contains(&format!("\"n2={first},")),
        "{added}"
    );
    says(&run(&["member", "list"]), &["learner", first]);

    let behind = "can only promote a learner member which is in sync with leader";
    refused(&["member", "promote", &id], 1, &[behind]);
    let add = ["member", "add", "n3", "--peer-urls"];
    refused(&[&add[..], &[first]].concat(), 1, &["Peer URLs already exists"]);
    refused(&[&add[..], &["ftp://127.0.0.1:3"]].concat(), 2, &["https://"]);
    refused(&["member", "remove", "n9"], 1, &["member \"n9\" not found", "n1"]);

    assert!(
        run(&["member", "update", &id, "--peer-urls", second]).starts_with(&format!("Member {id} updated"))
    );
    let json = run(&["member", "remove", &id, "-o", "json"]);
    let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    assert_eq!(json["members"].as_array().map(Vec::len), Some(1));

    let again = [
        "member",
        "add",
        "n1",
        "--peer-urls",
        second,
        "--endpoints",
        &endpoint,
    ];
    let again = quorate(&again, None);
    let (added, said) = (
        String::from_utf8_lossy(&again.stdout),
        String::from_utf8_lossy(&again.stderr),
    );
    assert!(again.status.success(), "as in etcd: {said}");
    assert_eq!(added.matches("n1=").count(), 1, "{added}");
    assert!(said.contains("another member is already named n1"), "{said}");
    let id = added.split(' ').nth(1).expect("an id");
    run(&["member", "remove", id]);
    refused(&["member", "remove", "n1"], 1, &["not enough started members"]);
    assert!(run(&["status"]).contains("BEHIND"));
}

#[tokio::test]
async fn a_count_of_one_has_a_singular_noun() {
    let server = single("singular", &[]).await;
    let dir = fresh_dir("singular-files");
    let [snapshot, certs] = ["snapshot.db", "certs"].map(|name| dir.path().join(name).display().to_string());
    let url = server.url();
    let run = |words: &[&str]| quorate_ok(&[words, &["--endpoints", &url]].concat());
    run(&["put", "a", "1"]);
    says(&run(&["snapshot", "save", &snapshot]), &["with 1 key ("]);
    let txn = ["txn", "--command-timeout=100s", "--endpoints", &url];
    let output = quorate(
        &txn,
        Some(b"version(\"a\") = \"1\"\n\nget a --count-only\nput b 2\n\n\n"),
    );
    says(&String::from_utf8_lossy(&output.stdout), &["\n1 key\n"]);
    says(&run(&["snapshot", "save", &snapshot]), &["with 2 keys ("]);
    says(&run(&["del", "b"]), &["1 key deleted"]);
    let log = quorate_ok(&["debug", "log", &server.data_dir.display().to_string()]);
    says(
        &log,
        &["put a (1 byte)", "1 condition, 2 operations", " 1 record in"],
    );
    says(
        &quorate_ok(&["cert", "create", &certs, "--days=1"]),
        &["for 1 day."],
    );
}
