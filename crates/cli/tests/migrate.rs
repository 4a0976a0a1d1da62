//! `quorate migrate`, as far as that needs no etcd. `checks/protocols/etcd/migrate.py` moves real clusters.

use std::fs;
use std::net::TcpListener;

use crate::common::{self, Server, quorate};
use crate::snapshots::assert_only_marked;

/// Checks that `migrate` from one server to the other ends with this reason.
fn refuses_to_move(old: &Server, new: &Server, why: &str) {
    let from = ["migrate", "--from", &old.url(), "--"];
    let flags = new.flags().iter().map(String::as_str);
    let output = quorate(&from.into_iter().chain(flags).collect::<Vec<_>>(), None);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && said.contains(why), "{said}");
}

#[tokio::test]
async fn data_is_not_used_while_the_old_cluster_takes_writes() {
    let dir = common::fresh_dir("old-data");
    let (mut old, mut new) = (Server::single(dir.path(), &[]), Server::single(dir.path(), &[]));
    old.start_and_serve().await;
    new.add_flag(&format!("--data-dir={}", dir.path().join("new").display()));
    new.start_and_serve().await;
    new.kill();
    refuses_to_move(&old, &new, "the source cluster accepts writes again");
}

#[tokio::test]
async fn a_cluster_of_quorate_is_moved_by_replacing_its_members() {
    let dir = common::fresh_dir("from-quorate");
    let (mut old, mut new) = (Server::single(dir.path(), &[]), Server::single(dir.path(), &[]));
    old.start_and_serve().await;
    let data = dir.path().join("new");
    new.add_flag(&format!("--data-dir={}", data.display()));
    refuses_to_move(&old, &new, "add the new members with `quorate member add`");
    assert_only_marked(&data);
}

#[tokio::test]
async fn a_member_joins_in_the_directory_of_a_refused_migration() {
    let cluster = common::Cluster::start("join-after-migrate", 1, &[]).await;
    let (old, mut new) = (&cluster.servers[0], cluster.newcomer("n2"));
    let (url, flags) = (old.url(), new.flags().iter().map(String::as_str));
    let args: Vec<_> = ["migrate", "--from", &url, "--"]
        .into_iter()
        .chain(flags)
        .collect();
    common::ends(&quorate(&args, None), 2, &["start it with `quorate serve`"]);
    assert_only_marked(&new.data_dir);
    common::add_member("n2", &new.peer_url(), &old.url()).await;
    new.start_and_serve().await;
}

#[tokio::test]
async fn quorate_is_recognised_on_a_port_without_metrics() {
    let dir = common::fresh_dir("grpc-only");
    let (mut old, mut new) = (Server::single(dir.path(), &[]), Server::single(dir.path(), &[]));
    old.add_flag("--listen-client-http-urls=http://127.0.0.1:0");
    old.start_and_serve().await;
    let data = dir.path().join("new");
    new.add_flag(&format!("--data-dir={}", data.display()));
    refuses_to_move(&old, &new, "add the new members with `quorate member add`");
    assert_only_marked(&data);
}

#[tokio::test]
async fn all_problems_of_a_migration_are_reported_at_once() {
    let (dir, other_dir) = (common::fresh_dir("problems"), common::fresh_dir("other-cluster"));
    let (mut old, mut other) = (
        Server::single(dir.path(), &[]),
        Server::single(other_dir.path(), &[]),
    );
    old.add_flag("--bcrypt-cost=4");
    old.start_and_serve().await;
    other.start_and_serve().await;
    for words in ["user add root:secret", "user add ann:secret", "auth enable"] {
        let endpoints = format!("--endpoints={}", old.url());
        common::quorate_ok(&words.split(' ').chain([&*endpoints]).collect::<Vec<_>>());
    }
    let used = dir.path().join("used");
    fs::create_dir(&used).expect("a directory");
    fs::write(used.join("letter"), "").expect("written");
    let mut new = Server::single(dir.path(), &[]);
    new.add_flag(&format!("--data-dir={}", used.display()));
    new.add_flag(&format!("--audit-log={}/none/audit.log", used.display()));
    new.add_flag(&format!("--log-outputs={}/none/server.log", used.display()));
    let said = |from: &str, user: &str| {
        let args = ["migrate", "--from", from, "--user", user, "--"];
        let flags = new.flags().iter().map(String::as_str);
        let output = quorate(&args.into_iter().chain(flags).collect::<Vec<_>>(), None);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let both = format!("{},{}", old.url(), other.url());
    let of_root = said(&both, "root:secret");
    for problem in [
        "for example --data-dir",
        "audit.log: No such file",
        "server.log: No such file",
        "more than one cluster",
        "runs Quorate, not etcd",
    ] {
        assert!(of_root.contains(problem), "{problem}: {of_root}");
    }
    assert!(!of_root.contains("root role"), "{of_root}");
    let of_ann = said(&both, "ann:secret");
    assert!(of_ann.contains("requires a user with the root role"), "{of_ann}");
}

/// `migrate --user root:PASSWORD` continues as the member, so no list of the server's secret flags would be complete.
#[tokio::test]
async fn no_page_without_a_login_shows_an_argument_or_a_variable() {
    const SECRET: &str = "planted-secret";
    let dir = common::fresh_dir("secret-arguments");
    let flags = [
        format!("--initial-cluster-token={SECRET}"),
        format!("--zookeeper-super-digest={SECRET}:xQJmxLMiHGwaqBvst5y6rkB6HQs="),
        format!("--backup-to={}/{SECRET}", dir.path().display()),
    ];
    let mut server = Server::single(dir.path(), &flags.each_ref().map(String::as_str));
    let mut command = common::serve_command(server.flags());
    command.env("AWS_SECRET_ACCESS_KEY", SECRET);
    server.start_by(command);
    server.wait_until_led().await;
    for path in [
        "/debug/vars",
        "/metrics",
        "/version",
        "/health",
        "/livez?verbose",
        "/readyz?verbose",
    ] {
        let page = common::http_get(server.client_port, path).expect("a response");
        assert!(
            page.starts_with("HTTP/1.1 200") && !page.contains(SECRET),
            "{path}: {page}"
        );
    }
}

#[test]
fn what_cannot_work_is_said_before_anything_is_copied() {
    let dir = common::fresh_dir("no-migration");
    let (data, used) = (dir.path().join("data"), dir.path().join("used"));
    fs::create_dir(&used).expect("a directory");
    fs::write(used.join("letter"), "").expect("written");
    let taken = TcpListener::bind("127.0.0.1:0").and_then(|listener| Ok((listener.local_addr()?, listener)));
    let (taken, _listener) = taken.expect("a port");
    let flags = |data_dir: &std::path::Path| {
        [
            "--listen-client-urls=http://127.0.0.1:0".to_owned(),
            "--advertise-client-urls=http://127.0.0.1:1".to_owned(),
            "--initial-advertise-peer-urls=http://127.0.0.1:1".to_owned(),
            "--initial-cluster=default=http://127.0.0.1:1".to_owned(),
            "--listen-peer-urls=http://127.0.0.1:0".to_owned(),
            format!("--data-dir={}", data_dir.display()),
        ]
    };
    let (new, used) = (flags(&data), flags(&used));
    let (peers, metrics) = (
        format!("--listen-peer-urls=http://{taken}"),
        format!("--listen-metrics-urls=http://{taken}"),
    );
    for (flags, more, code, why) in [
        (&new, "--name=default", 3, "the source cluster is unreachable"),
        (&new, "--initial-cluster-state=existing", 2, "its data from that"),
        (&new, "--no-such-flag", 2, "no-such-flag"),
        (&new, &peers, 1, "cannot listen on 127.0.0.1:"),
        (&new, &metrics, 1, "cannot listen on 127.0.0.1:"),
        (&used, "--name=default", 1, "(letter)"),
    ] {
        let args = ["migrate", "--from", "http://127.0.0.1:1", "--"];
        let flags = flags.iter().map(String::as_str).chain([more]);
        let args: Vec<&str> = args.into_iter().chain(flags).collect();
        let output = quorate(&args, None);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(code) && said.contains(why),
            "{args:?}: {said}"
        );
    }
    assert_only_marked(&data);
}

#[test]
fn clients_are_passed_on_to_ports_only() {
    let migrate = |from| {
        let output = quorate(&["migrate", "--from", from, "--", "--no-such-flag"], None);
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    for from in ["UNIX:///run/old.sock", "http://127.0.0.1:1,unixs:///run/old.sock"] {
        let said = migrate(from);
        assert!(said.contains("cannot be forwarded to unix"), "{from}: {said}");
    }
    let said = migrate("unix-host.invalid:1,unix:///run/old.sock");
    assert!(said.contains("cannot be forwarded to unix:"), "{said}");

    let output = quorate(&["migrate", "--from", "127.0.0.1:1"], None);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(2) && said.contains("the new member's flags"),
        "{said}"
    );
}

#[test]
fn all_problems_of_an_import_are_reported_at_once() {
    let dir = common::fresh_dir("import-problems");
    let path = |name: &str| dir.path().join(name).display().to_string();
    for (file, content) in [("n1/member/snap/db", "text"), ("used/letter", "")] {
        let file = dir.path().join(file);
        fs::create_dir_all(file.parent().expect("a directory")).expect("made");
        fs::write(file, content).expect("written");
    }
    let (first, second, used) = (path("n1"), path("absent"), path("used"));
    let sources = ["import", "--from-etcd", &first, "--from-etcd", &second];
    let member = ["--data-dir", &used, "--name", "stranger"];
    let output = quorate(&[&sources[..], &member].concat(), None);
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    for problem in ["not an etcd database", "No such file", "stranger", "is not empty"] {
        assert!(said.contains(problem), "{problem}: {said}");
    }
}
