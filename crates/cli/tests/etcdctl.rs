//! etcdctl's commands under their names and with their flags. The texts of `-w` are those that etcdctl 3.6
//! prints for the same requests to a server of etcd.

use crate::common;

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Lines, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::os::unix::process::ExitStatusExt;
use std::process::{ChildStdout, Command, Output, Stdio};
use std::time::Duration;

use common::{Cluster, Process, Server, ends, quorate, says, single, words};
use rustix::process::Signal;

/// Asks these endpoints. The options come first, where etcdctl's users write them.
fn ask(endpoints: &str, words: &[&str], stdin: Option<&[u8]>) -> Output {
    // The machine may be slow.
    let options = ["--dial-timeout=60s", "--command-timeout=100s", "--endpoints"];
    quorate(&[&options[..], &[endpoints], words].concat(), stdin)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A server of one member.
struct One(Server);

impl One {
    async fn start(test: &str) -> One {
        One(single(test, &[]).await)
    }

    fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.0.client_port)
    }

    /// Exit code, standard output and standard error of a command without blanks in its words.
    fn run(&self, line: &str) -> (i32, String, String) {
        let output = ask(&self.endpoint(), &words(line), None);
        let code = output.status.code().expect("an exit code");
        (code, text(&output.stdout), text(&output.stderr))
    }

    fn ok(&self, line: &str) -> String {
        let (code, out, error) = self.run(line);
        assert_eq!(code, 0, "{line}: {out}{error}");
        out
    }

    /// A command that goes on until it is stopped.
    fn begin(&self, words: &[&str]) -> Running {
        let mut child = Command::new(common::QUORATE)
            .args(["--endpoints", &self.endpoint()])
            .args(words)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let process = Process(child);
        Running { process, lines }
    }
}

struct Running {
    process: Process,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Running {
    fn line(&mut self) -> String {
        self.lines.next().expect("a line").expect("text")
    }

    /// Waits for the end, and returns the exit code.
    fn end(&mut self) -> Option<i32> {
        self.process.0.wait().expect("it ends").code()
    }

    fn interrupt(&mut self) -> Option<i32> {
        self.process.signal(Signal::INT);
        self.end()
    }
}

#[tokio::test]
async fn keys_are_printed_as_etcdctl_does() {
    let one = One::start("etcdctl_keys").await;
    assert_eq!(one.ok("-w simple put a 1"), "OK\n");
    assert_eq!(one.ok("-w simple put a 2 --prev-kv"), "OK\na\n1\n");
    assert_eq!(one.ok("put b <x> -w=simple"), "OK\n");
    assert_eq!(one.ok("get a -w simple"), "a\n2\n");
    assert_eq!(one.ok("get a -w simple --hex"), "\\x61\n\\x32\n");
    assert_eq!(
        one.ok("get --prefix=true --keys-only=true  -w simple"),
        "a\n\nb\n\n"
    );
    assert_eq!(
        one.ok("get a z --order=DESCEND --sort-by=KEY --limit=1 -w simple"),
        "b\n<x>\n"
    );
    assert_eq!(one.ok("get a z --min-mod-rev=4 -w simple"), "b\n<x>\n");
    assert_eq!(one.ok("get a z --stream -w fields"), one.ok("get a z -w fields"));
    assert_eq!(one.ok("get a --print-value-only -w simple"), "2\n");
    assert_eq!(one.ok("get a z --print-value-only -w simple"), "2\n<x>\n");
    assert_eq!(one.run("get absent -w simple").0, 4);

    let fields = one.ok("get a -w fields");
    let (header, pair) = fields.split_once("\"RaftTerm\" : 1\n").expect("a header");
    assert!(
        header.starts_with("\"ClusterID\" : ") && header.contains("\n\"Revision\" : 4\n"),
        "{header}"
    );
    assert_eq!(
        pair,
        "\"Key\" : \"a\"\n\"CreateRevision\" : 2\n\"ModRevision\" : 3\n\"Version\" : 2\n\"Value\" : \"2\"\n\
         \"Lease\" : 0\n\"More\" : false\n\"Count\" : 1\n"
    );
    let json = one.ok("get b -w json");
    let kvs = r#""kvs":[{"key":"Yg==","create_revision":4,"mod_revision":4,"version":1,"value":"PHg+"}],"count":1}"#;
    assert!(
        json.starts_with("{\"header\":{\"cluster_id\":") && json.ends_with(&format!("{kvs}\n")),
        "{json}"
    );

    assert_eq!(one.ok("put a --ignore-value --lease=0 -w simple"), "OK\n");
    assert_eq!(one.ok("get a -w simple"), "a\n2\n");
    assert_eq!(one.ok("del a --prev-kv -w simple"), "1\na\n2\n");
    assert_eq!(one.run("put a --ignore-value").0, 1, "there is no value");
    assert_eq!(one.ok("compact 4"), "compacted revision 4\n");
    let (code, _, said) = one.run("get b --rev 2");
    assert!(code == 1 && said.contains("compacted"), "{said}");
}

#[tokio::test]
async fn keys_and_values_may_be_any_bytes() {
    let one = One::start("etcdctl_bytes").await;
    let (key, value) = (OsStr::from_bytes(b"\xff\xfe"), OsStr::from_bytes(b"\x80"));
    let run = |words: &[&OsStr]| {
        let mut command = Command::new(common::QUORATE);
        let output = command
            .args(["--endpoints", &one.endpoint()])
            .args(words)
            .output();
        let output = output.expect("it runs");
        assert!(output.status.success(), "{}", text(&output.stderr));
        output.stdout
    };
    run(&["put".as_ref(), key, value]);
    assert_eq!(
        run(&["get".as_ref(), key, "--print-value-only".as_ref()]),
        b"\x80"
    );
    assert_eq!(run(&["del".as_ref(), key]), b"1 key deleted\n");
}

#[tokio::test]
async fn a_transaction_comes_from_standard_input() {
    let one = One::start("etcdctl_txn").await;
    one.ok("put a 1");
    let txn = |text: &str, form: &str| {
        let output = ask(&one.endpoint(), &["txn", "-w", form], Some(text.as_bytes()));
        (
            output.status.code(),
            self::text(&output.stdout),
            self::text(&output.stderr),
        )
    };
    let request = "mod(\"a\") > \"0\"\n\nput a \"two words\"\nget a\ndel b\n\nput a 3\n\n";
    let answer = "SUCCESS\n\nOK\n\na\ntwo words\n\n0\n";
    assert_eq!(
        txn(request, "simple"),
        (Some(0), answer.to_owned(), String::new())
    );
    let answer = txn("version(\"a\") > \"7\"\n\nput a 0\n\nget a\n", "simple").1;
    assert_eq!(answer, "FAILURE\n\na\ntwo words\n");
    let json = txn("\nput a 4\n\n\n", "json").1;
    let responses = r#""responses":[{"Response":{"response_put":{"header":{"revision":4}}}}]}"#;
    assert!(
        json.ends_with(&format!("\"succeeded\":true,{responses}\n")),
        "{json}"
    );
    let (code, _, said) = txn("\nput a 5\nfrobnicate\n", "simple");
    assert!(code == Some(2) && said.contains("line 3, frobnicate"), "{said}");
    assert_eq!(one.ok("get a -w simple"), "a\n4\n", "nothing was done");
}

#[tokio::test]
async fn leases_take_their_keys_along() {
    let one = One::start("etcdctl_lease").await;
    let granted = one.ok("lease grant 1000");
    let id = granted.split(' ').nth(1).expect("an id").to_owned();
    assert_eq!(granted, format!("lease {id} granted with TTL(1000s)\n"));
    one.ok(&format!("put k v --lease={id}"));
    assert_eq!(one.ok("lease list"), format!("found 1 leases\n{id}\n"));
    let left = one.ok(&format!("lease timetolive {id} --keys"));
    assert!(
        left.contains("TTL(1000s), remaining(") && left.ends_with(", attached keys([k])\n"),
        "{left}"
    );
    assert_eq!(
        one.ok(&format!("lease keep-alive --once {id}")),
        format!("lease {id} keepalived with TTL(1000)\n")
    );

    let mut renewing = one.begin(&["lease", "keep-alive", &id]);
    assert_eq!(renewing.line(), format!("lease {id} keepalived with TTL(1000)"));
    assert_eq!(renewing.interrupt(), Some(0));
    assert_eq!(
        one.ok(&format!("lease revoke {id}")),
        format!("lease {id} revoked\n")
    );
    assert_eq!(one.run("get k").0, 4);
    assert_eq!(
        one.ok(&format!("lease timetolive {id}")),
        format!("lease {id} already expired\n")
    );
    let (code, _, said) = one.run(&format!("lease revoke {id}"));
    assert!(code == 1 && said.contains("lease not found"), "{said}");
    assert_eq!(one.run(&format!("lease keep-alive {id}")).0, 1);
}

#[tokio::test]
async fn a_lock_has_one_holder_and_is_free_when_that_ends() {
    let one = One::start("etcdctl_lock").await;
    let mut first = one.begin(&["lock", "--ttl=100", "l"]);
    let key = first.line();
    assert!(key.starts_with("l/"), "{key}");
    let command = ["sh", "-c", "echo $ETCD_LOCK_KEY; exit 7"];
    let mut second = one.begin(&[&["lock", "--ttl=100", "l"][..], &command].concat());
    common::wait_for("the second to be in the queue", async || {
        (one.ok("get --prefix l/ --count-only") == "2\n").then_some(())
    })
    .await;
    assert!(
        second.process.0.try_wait().expect("a child").is_none(),
        "it waits"
    );
    assert_eq!(first.interrupt(), Some(0));
    let key = second.line();
    assert!(key.starts_with("l/"), "{key}");
    assert_eq!(second.end(), Some(7), "the command's exit code");
    assert_eq!(one.ok("get --prefix l/ --count-only"), "0\n");

    // Somebody ends the lease: the command must not go on as if it held the lock.
    let mut third = one.begin(&["lock", "l", "--ttl=3", "sleep", "1000"]);
    let lease = common::wait_for("a lease", async || {
        one.ok("lease list").lines().nth(1).map(str::to_owned)
    })
    .await;
    one.ok(&format!("lease revoke {lease}"));
    assert_eq!(third.end(), Some(1));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_command_of_a_lock_keeps_its_huge_pages() {
    let one = One::start("etcdctl_huge_pages").await;
    let own = std::fs::read_to_string("/proc/self/status").expect("this process has a status");
    let own = own.lines().find(|line| line.starts_with("THP_enabled:"));
    let (_, inherited, _) = one.run("lock l grep THP_enabled: /proc/self/status");
    assert_eq!(inherited.trim(), own.unwrap_or_default());
}

#[tokio::test]
async fn a_second_signal_ends_whoever_waits_for_a_command() {
    let one = One::start("etcdctl_second_signal").await;
    let stubborn = "trap '' INT TERM; echo held; read line";
    let mut lock = one.begin(&["lock", "l", "sh", "-c", stubborn]);
    // The command ends when this does.
    let _stdin = lock.process.0.stdin.take();
    assert_eq!(lock.line(), "held");
    // Two equal signals may arrive as one.
    lock.process.signal(Signal::INT);
    lock.process.signal(Signal::TERM);
    assert_eq!(lock.end(), Some(1));
}

#[tokio::test]
async fn a_watch_ends_even_if_nobody_reads_it() {
    let one = One::start("etcdctl_unread").await;
    let put = ask(&one.endpoint(), &["put", "k"], Some(&[b'x'; 1_000_000]));
    assert!(put.status.success(), "{}", text(&put.stderr));
    // The first line is short, and the second one is larger than a pipe.
    let mut watch = one.begin(&["watch", "k", "--rev", "1", "-w", "simple"]);
    assert_eq!(watch.line(), "PUT");
    assert_eq!(watch.interrupt(), Some(0));
}

#[tokio::test]
async fn an_election_has_one_leader_at_a_time() {
    let one = One::start("etcdctl_elect").await;
    let mut observer = one.begin(&["elect", "e", "--listen"]);
    let mut first = one.begin(&["elect", "e", "n1"]);
    let key = first.line();
    assert!(key.starts_with("e/") && first.line() == "n1");
    assert_eq!((observer.line(), observer.line()), (key, "n1".to_owned()));
    let mut second = one.begin(&["elect", "e", "n2"]);
    assert_eq!(first.interrupt(), Some(0));
    assert!(second.line().starts_with("e/") && second.line() == "n2");
    assert!(observer.line().starts_with("e/") && observer.line() == "n2");
    assert_eq!(one.run("elect e").0, 2, "neither a proposal nor --listen");
}

#[tokio::test]
async fn a_command_runs_for_each_change() {
    let one = One::start("etcdctl_watch").await;
    one.ok("put k 1");
    let command = ["sh", "-c", "echo $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_VALUE"];
    let mut watch = one.begin(&[&words("watch k --rev=2 -w=simple --")[..], &command].concat());
    let mut four = || [watch.line(), watch.line(), watch.line(), watch.line()];
    assert_eq!(four(), ["PUT", "k", "1", "\"PUT\" \"1\""]);
    one.ok("del k");
    assert_eq!(four(), ["DELETE", "k", "", "\"DELETE\" \"\""]);
    let mut failing = one.begin(&["watch", "k", "--rev=2", "--", "false"]);
    assert_eq!(failing.end(), Some(1));

    let mut several = one.begin(&["watch", "-i", "-w", "simple"]);
    let mut stdin = several.process.0.stdin.take().expect("piped");
    stdin.write_all(b"watch k --rev 2\n").expect("read");
    let mut lines = |count| (0..count).map(|_| several.line()).collect::<Vec<_>>();
    assert_eq!(lines(6), ["PUT", "k", "1", "DELETE", "k", ""]);
    stdin.write_all(b"progress\n").expect("read");
    assert_eq!(lines(1), ["progress notify: 3"]);
    drop(stdin);
    assert_eq!(several.end(), Some(1), "standard input was closed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoints_are_asked_one_by_one_or_all() {
    let cluster = Cluster::start("etcdctl_endpoints", 3, &[]).await;
    let first = cluster.servers[0].url();
    let run = |endpoints: &str, line: &str| {
        let output = ask(endpoints, &words(line), None);
        (output.status.code(), text(&output.stdout), text(&output.stderr))
    };
    let ok = |line: &str| {
        let (code, out, said) = run(&first, line);
        assert_eq!(code, Some(0), "{line}: {said}");
        out
    };
    // Members tell the others their clients' URLs some moments after the start.
    while ok("member list -w json").matches("clientURLs").count() < 3 {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let health = ok("endpoint health --cluster");
    assert_eq!(health.matches(" healthy ").count(), 3, "{health}");
    assert_eq!(ok("endpoint status -w simple").lines().count(), 1);
    let table = ok("endpoint status --cluster -w table");
    assert!(
        table.lines().count() == 7 && table.contains("| IS LEADER |"),
        "{table}"
    );
    let hashes: serde_json::Value =
        serde_json::from_str(&ok("endpoint hashkv --cluster -w json")).expect("JSON");
    let hashes: Vec<_> = hashes
        .as_array()
        .expect("a list")
        .iter()
        .map(|one| &one["HashKV"]["hash"])
        .collect();
    assert!(
        hashes.len() == 3 && hashes[0].is_u64() && hashes.iter().all(|hash| *hash == hashes[0]),
        "{hashes:?}"
    );
    assert_eq!(
        ok("defrag --cluster").matches("Finished defragmenting").count(),
        3
    );
    assert_eq!(
        (ok("alarm list -w simple"), ok("alarm list")),
        (String::new(), "No active alarms\n".to_owned())
    );

    let leader = cluster.leader().await;
    let (next, last) = ((leader + 1) % 3, (leader + 2) % 3);
    // Any endpoint will do, and a name as well as an id.
    let moved = run(
        &cluster.servers[last].url(),
        &format!("move-leader n{}", next + 1),
    );
    assert!(
        moved.0 == Some(0) && moved.1.starts_with("Leadership transferred from "),
        "{moved:?}"
    );
    common::wait_for("another leader", async || {
        (cluster.leader().await == next).then_some(())
    })
    .await;

    let dead = format!("127.0.0.1:{}", common::free_port());
    let output = ask(&format!("{first},{dead}"), &["endpoint", "health"], None);
    ends(&output, 3, &["1 of 2 endpoints"]);
    says(&text(&output.stdout), &["unhealthy"]);
}

#[tokio::test]
async fn under_etcdctls_name_it_is_etcdctl() {
    let one = One::start("etcdctl_name").await;
    let dir = one.0.log.parent().expect("a directory");
    let link = dir.join("etcdctl");
    symlink(common::QUORATE, &link).expect("a link");
    let run = |words: &[&str]| {
        let mut command = Command::new(&link);
        let output = command
            .args(words)
            .env("ETCDCTL_ENDPOINTS", one.endpoint())
            .output()
            .expect("it runs");
        (output.status.code(), text(&output.stdout))
    };
    assert_eq!(run(&["put", "k", "v"]), (Some(0), "OK\n".to_owned()));
    assert_eq!(run(&["get", "k"]), (Some(0), "k\nv\n".to_owned()));
    assert_eq!(run(&["get", "absent"]), (Some(0), String::new()));
    assert!(run(&["get", "k", "-w", "json"]).1.starts_with("{\"header\":"));
    assert_eq!(run(&["get", "k", "--frobnicate"]).0, Some(1));
    assert_eq!(run(&["member", "remove", "x"]).0, Some(128));
    assert_eq!(run(&["member", "remove", "1"]).0, Some(1));
    let options = run(&["options"]);
    assert!(
        options.0 == Some(0) && options.1.contains("--endpoints"),
        "{options:?}"
    );
    assert_eq!(run(&["lease", "keep-alive", "1"]).0, Some(0));
    assert_eq!(run(&["lease", "keep-alive", "1", "--once"]).0, Some(2));
    let file = dir.join("s.db").display().to_string();
    let saved = run(&["snapshot", "save", &file]).1;
    assert!(
        saved.starts_with(&format!("Snapshot saved at {file}\nServer version 3.")),
        "{saved}"
    );
    let status = run(&["snapshot", "status", &file]).1;
    assert!(status.contains(", 2, 1, "), "{status}");
    let table = run(&["--write-out=table", "snapshot", "status", &file]).1;
    assert!(table.contains("| TOTAL KEYS |"), "{table}");
    let data = dir.join("restored").display().to_string();
    let restore = ["--data-dir", &data, "snapshot", "restore", &file];
    let others = ["--wal-dir", "w", "--endpoints=a:1", "--cacert", "absent"];
    assert_eq!(run(&[restore, others].concat()), (Some(0), String::new()));
    assert_eq!(run(&restore).0, Some(1), "it is there");
    assert!(run(&["version"]).1.starts_with("etcdctl version: 3."));
    assert!(run(&["completion", "bash"]).1.contains("_etcdctl()"));
}

#[tokio::test]
async fn scripts_around_etcdctl_find_it_as_careful_as_it_was() {
    let one = One::start("etcdctl_scripts").await;
    let link = one.0.log.parent().expect("a directory").join("etcdctl");
    symlink(common::QUORATE, &link).expect("a link");
    let begin = |words: &[&str], input: &str| {
        let mut command = Command::new(&link);
        command.args(words).env("ETCDCTL_ENDPOINTS", one.endpoint());
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("it starts");
        let mut stdin = child.stdin.take().expect("piped");
        stdin.write_all(input.as_bytes()).expect("it reads");
        drop(stdin);
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let process = Process(child);
        Running { process, lines }
    };
    let code = |words: &[&str], input: &str| begin(words, input).end();

    one.ok("put k v");
    assert_eq!(code(&["txn"], "\ndel k\nput half 1\n"), Some(3), "it is cut off");
    assert_eq!(one.ok("get k --print-value-only"), "v");
    assert_eq!(code(&["txn"], "\nget k --print-value-only\n\n\n"), Some(0));
    assert_eq!(code(&["user", "add", "u"], "one\nother\n"), Some(128));
    assert_eq!(code(&["user", "add", "u"], "one\none\n"), Some(0));
    assert_eq!(code(&["role", "add", "r"], ""), Some(0));
    assert_eq!(
        code(&["role", "grant-permission", "r", "READWRITE", "k"], ""),
        Some(0)
    );

    let mut first = begin(&["lock", "l", "--ttl=0"], "");
    assert!(first.line().starts_with("l/"));
    let mut second = begin(&["lock", "l", "echo", "held"], "");
    let queued = async || (one.ok("get l/ --prefix --count-only") == "2\n").then_some(());
    common::wait_for("two in the queue", queued).await;
    first.interrupt();
    assert_eq!(second.line(), "held");
    let watch = begin(&["watch", "k", "--rev=1"], "");
    let Running {
        mut process,
        mut lines,
    } = watch;
    lines.next().expect("the change").expect("text");
    // A shell's loop ends if the signal itself has ended the command. This is not Ctrl-C's: a program that
    // was started in the background may ignore that.
    process.signal(Signal::TERM);
    assert_eq!(process.0.wait().expect("it ends").signal(), Some(15));
}

#[tokio::test]
async fn a_mirror_has_the_keys_and_every_change() {
    let source = One::start("etcdctl_source").await;
    let mirror = One::start("etcdctl_mirror").await;
    // Together they are more than a request may have.
    for key in ["/a/large1", "/a/large2", "/a/large3"] {
        let put = ask(&source.endpoint(), &["put", key], Some(&[b'x'; 900_000]));
        assert!(put.status.success(), "{}", text(&put.stderr));
    }
    source.ok("put /a/1 old");
    source.ok("put /b/1 other");
    let to = mirror.endpoint();
    let _mirroring = source.begin(&["make-mirror", &to, "--prefix=/a/", "--dest-prefix=/copy/"]);
    let is = async |key: &str, value: &str| {
        let get = format!("get {key} --print-value-only");
        common::wait_for(key, async || (mirror.run(&get).1 == value).then_some(())).await;
    };
    is("/copy/1", "old").await;
    source.ok("put /a/1 new");
    source.ok("put /a/2 more");
    is("/copy/2", "more").await;
    is("/copy/1", "new").await;
    source.ok("del /a/1");
    is("/copy/1", "").await;
    assert_eq!(mirror.ok("get --prefix / --count-only"), "4\n");
}

#[tokio::test]
async fn a_load_is_checked_and_leaves_nothing() {
    // The server's request timeout follows the election timeout.
    let one = One(single("etcdctl_check", &["--election-timeout=50000"]).await);
    let (code, out, said) = one.run("check perf --duration 1s");
    // Whether it passes depends on the machine.
    let verdict = if code == 0 { "\nPASS\n" } else { "\nFAIL\n" };
    assert!(
        out.contains("Throughput is ") && out.ends_with(verdict),
        "{code} {out}{said}"
    );
    assert_eq!(one.ok("get --prefix / --count-only"), "0\n");
    one.ok("put /mine/1 x");
    let (code, _, said) = one.run("check perf --prefix /mine/");
    assert_eq!(code, 1);
    says(&said, &["quorate del --prefix /mine/"]);
    let data = one.ok("check datascale");
    assert!(data.starts_with("PASS: Approximate system memory used"), "{data}");
}

#[tokio::test]
async fn scripts_may_abbreviate_commands_and_pipe_passwords() {
    let one = One::start("etcdctl-scripts").await;
    let dir = common::fresh_dir("etcdctl-scripts-link");
    let link = dir.path().join("etcdctl");
    symlink(common::QUORATE, &link).expect("a link");
    let run = |line: &str, input: &str| {
        let file = dir.path().join("input");
        std::fs::write(&file, input).expect("a file");
        let output = Command::new(&link)
            .args(["--dial-timeout=60s", "--command-timeout=100s"])
            .arg(format!("--endpoints=:{}", one.0.client_port))
            .args(words(line))
            .stdin(std::fs::File::open(file).expect("the file"))
            .output()
            .expect("it runs");
        (
            output.status.success(),
            text(&output.stdout) + &text(&output.stderr),
        )
    };
    let ok = |line: &str, input: &str| {
        let (succeeded, output) = run(line, input);
        assert!(succeeded, "{line}: {output}");
        output
    };
    ok("user add root:secret", "");
    ok("role add root", "");
    assert_eq!(
        ok("user grant root root", ""),
        "Role root is granted to user root\n"
    );
    ok("auth en", "");

    assert_eq!(ok("--user root put k v", "secret\r\n"), "Password: \nOK\n");
    // The rest of the input remains for the command.
    says(
        &ok("--user root txn", "secret\n\nget k\n\n\n"),
        &["SUCCESS\n\nk\nv\n"],
    );
    says(&ok("--user root lock l cat", "secret\nrest\n"), &["rest\n"]);
    // A new password comes before that of --user.
    ok("--user root user add u --interactive=false", "new\nsecret\n");
    ok("--user u:new user get u", "");
    // A password file with a trailing blank serves both to set the password and to log in.
    for set in ["user add v --interactive=false", "user passwd v"] {
        ok(&format!("--user root:secret {set}"), "word \n");
        ok("--user v user get v", "word \n");
        ok("--user v:word user get v", "");
    }
    // Under its own name the program keeps the blank, as earlier releases did under both.
    let as_quorate = |args: &[&str], stdin| ask(&one.endpoint(), args, stdin);
    let set = as_quorate(&words("--user root:secret user passwd v"), Some(b"word \n"));
    ends(&set, 0, &["white space"]);
    ends(
        &as_quorate(&["--user", "v:word ", "user", "get", "v"], None),
        0,
        &[],
    );
    for (input, why) in [
        ("wrong\n", "invalid user ID or password"),
        ("", "no password for root"),
    ] {
        let (succeeded, output) = run("--user root get k", input);
        assert!(!succeeded && output.contains(why), "{output}");
    }
}

#[tokio::test]
async fn a_switch_set_to_false_overrides_its_variable() {
    let one = One::start("etcdctl-switch").await;
    one.ok("put k v");
    let get = |options: &[&str]| {
        let output = Command::new(common::QUORATE)
            .args(words("get k -w simple --dial-timeout=60s --command-timeout=100s"))
            .args(["--endpoints", &one.endpoint()])
            .args(options)
            .env("ETCDCTL_HEX", "true")
            .output()
            .expect("it runs");
        text(&output.stdout)
    };
    assert_eq!(get(&[]), "\\x6b\n\\x76\n");
    assert_eq!(get(&["--hex=false"]), "k\nv\n");
}
