//! A member serves, votes and shuts down while something that it only uses on the side hangs: the reader of its log,
//! the service manager, or a file. `audit.rs` covers the audit log's reader.

use std::fs::{self, File, Permissions};
use std::io::{Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::OFlags;

use crate::common::certs::Certs;
use crate::common::small_disk::SmallDisk;
use crate::common::{
    Cluster, Process, QUORATE, Server, fresh_dir, http_get, quorate_ok, quorate_until_ok, refuses, says,
    serve_command, skip, wait_for, without_settings,
};

fn make_fifo(path: &Path) {
    assert!(Command::new("mkfifo").arg(path).status().unwrap().success());
}

fn open_without_waiting(path: &Path, reads: bool) -> std::io::Result<File> {
    let flags = OFlags::NONBLOCK.bits().cast_signed();
    File::options()
        .read(reads)
        .write(true)
        .custom_flags(flags)
        .open(path)
}

async fn put(server: &Server) {
    quorate_until_ok(&["put", "k", "v", "--endpoints", &server.url()]).await;
}

/// Starts a server whose standard error is a full pipe, and returns the other end.
fn start_with_blocked_log(dir: &Path, server: &mut Server) -> File {
    let fifo = dir.join("fifo");
    make_fifo(&fifo);
    let mut pipe = open_without_waiting(&fifo, true).unwrap();
    while pipe.write(b"\n").is_ok() {}
    let mut command = without_settings(Command::new("sh"));
    command.args(["-c", r#"exec "$@" 2>"$0""#]).arg(&fifo);
    command.args([QUORATE, "serve"]).args(server.flags());
    server.start_by(command);
    pipe
}

#[tokio::test]
async fn a_log_that_nobody_reads_delays_neither_requests_nor_the_exit() {
    let dir = fresh_dir("blocked-log");
    let file = dir.path().join("second.log");
    let mut server = Server::single(dir.path(), &[&format!("--log-outputs=stderr,{}", file.display())]);
    let _pipe = start_with_blocked_log(dir.path(), &mut server);
    put(&server).await;
    says(
        &http_get(server.client_port, "/metrics").unwrap(),
        &["quorate_log_dropped_lines_total 0"],
    );
    server.terminate();
    assert!(server.wait_for_end().await.success());
    says(
        &fs::read_to_string(file).unwrap(),
        &["starting", "shut down cleanly"],
    );
}

#[tokio::test]
async fn the_queued_lines_arrive_when_the_log_is_read_again() {
    let dir = fresh_dir("resumed-log");
    let mut server = Server::single(dir.path(), &[]);
    let (mut pipe, mut log) = (start_with_blocked_log(dir.path(), &mut server), Vec::new());
    put(&server).await;
    // The read ends with an error when the pipe is empty.
    let mut read = || pipe.read_to_end(&mut log).unwrap_err();
    read();
    server.terminate();
    assert!(server.wait_for_end().await.success());
    read();
    says(
        &String::from_utf8(log).unwrap(),
        &["starting", "shut down cleanly"],
    );
}

#[tokio::test]
async fn a_fatal_error_ends_the_process_although_it_cannot_be_printed() {
    let dir = fresh_dir("blocked-error");
    let mut server = Server::single(dir.path(), &["--audit-log=/no/such/directory/audit"]);
    let _pipe = start_with_blocked_log(dir.path(), &mut server);
    server.explain("refused-start");
    assert!(!server.wait_for_end().await.success());
}

#[test]
fn an_error_that_cannot_be_written_keeps_its_exit_code() {
    let (reader, closed) = std::io::pipe().unwrap();
    drop(reader);
    let status = serve_command(&["--no-such-flag".to_owned()])
        .stderr(closed)
        .status();
    assert_eq!(status.unwrap().code(), Some(2));
}

#[tokio::test]
async fn a_member_starts_before_the_reader_of_its_log() {
    let dir = fresh_dir("unread-log");
    let fifo = dir.path().join("fifo");
    make_fifo(&fifo);
    let mut server = Server::single(dir.path(), &[&format!("--log-outputs=stderr,{}", fifo.display())]);
    server.start_and_serve().await;
}

#[tokio::test]
async fn a_line_that_a_full_disk_has_cut_does_not_spoil_the_notice_after_it() {
    let dir = fresh_dir("full-log");
    let logs = dir.path().join("logs");
    let Some(disk) = SmallDisk::mount(&logs, "4k") else {
        return;
    };
    let path = logs.join("log");
    fs::write(&path, "\n".repeat(4080)).unwrap();
    let outputs = format!("--log-outputs={}", path.display());
    let mut server = Server::single(dir.path(), &[&outputs, "--log-format=json"]);
    server.start_and_serve().await;
    let has_dropped = |page: &String| !page.contains("quorate_log_dropped_lines_total 0");
    wait_for("a dropped line", async || {
        http_get(server.client_port, "/metrics").filter(has_dropped)
    })
    .await;
    disk.resize("1m");
    server.terminate();
    server.wait_for_end().await;
    let log = fs::read_to_string(path).unwrap();
    let notice = log
        .lines()
        .find(|line| line.contains("log lines were dropped"))
        .expect(&log);
    let notice: serde_json::Value = serde_json::from_str(notice).expect(notice);
    says(notice["cause"].as_str().unwrap(), &["No space left"]);
}

#[tokio::test]
async fn the_log_file_is_rotated_on_request() {
    let dir = fresh_dir("rotated-log");
    let (logs, mut server) = (
        dir.path().join("logs"),
        Server::single(dir.path(), &["--enable-log-rotation"]),
    );
    fs::create_dir(&logs).unwrap();
    fs::write(logs.join("log"), vec![b'\n'; 1 << 20]).unwrap();
    fs::set_permissions(logs.join("log"), Permissions::from_mode(0o640)).unwrap();
    server.add_flag(&format!("--log-outputs={}", logs.join("log").display()));
    server.add_flag(r#"--log-rotation-config-json={"maxsize": "1"}"#);
    refuses(server.flags(), 2, &["--log-rotation-config-json is invalid"]).await;
    server.add_flag(r#"--log-rotation-config-json={"maxsize": 1}"#);
    server.start_and_serve().await;
    server.terminate();
    server.wait_for_end().await;
    assert_eq!(fs::read_dir(&logs).unwrap().count(), 2);
    let log = fs::read_to_string(logs.join("log")).unwrap();
    assert!(!log.starts_with('\n'));
    assert_eq!(
        logs.join("log").metadata().unwrap().permissions().mode() & 0o777,
        0o640
    );
    says(&log, &["starting", "shut down cleanly"]);
}

#[tokio::test]
async fn a_service_manager_that_does_not_read_delays_no_shutdown() {
    let dir = fresh_dir("blocked-manager");
    let (path, mut server) = (dir.path().join("notify"), Server::single(dir.path(), &[]));
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_nonblocking(true).unwrap();
    // Each sender has a limit of its own.
    let fill = || loop {
        let other = UnixDatagram::unbound().unwrap();
        other.set_nonblocking(true).unwrap();
        if other.send_to(b"X", &path).is_err() {
            return;
        }
    };
    fill();
    let mut command = serve_command(server.flags());
    command.env("NOTIFY_SOCKET", &path);
    server.start_by(command);
    let is_ready = async || server.log_text().contains("ready to serve").then_some(());
    wait_for("the member to be ready", is_ready).await;
    // The notification is not lost. Only Linux makes a sender wait.
    if cfg!(target_os = "linux") {
        let mut message = [0; 64];
        let is_told =
            async || (manager.recv(&mut message).is_ok() && message.starts_with(b"READY=1")).then_some(());
        wait_for("the notification", is_told).await;
        fill();
    }
    server.terminate();
    assert!(server.wait_for_end().await.success());
}

#[tokio::test]
async fn a_certificate_file_that_hangs_leaves_the_loaded_one_in_use() {
    let dir = fresh_dir("blocked-certificate");
    let certs = Certs::create(dir.path());
    let (mut server, secure) = certs.server(dir.path());
    server.start_and_serve().await;
    let (fifo, file) = (dir.path().join("fifo"), certs.file("n1.crt"));
    make_fifo(&fifo);
    fs::rename(&fifo, &file).unwrap();
    let options = certs.options("me");
    let put = [
        &["put", "k", "v", "--endpoints", &secure][..],
        &options.each_ref().map(String::as_str),
    ]
    .concat();
    // This succeeds once the server waits for the file's contents.
    let _writer = wait_for("a reload", async || {
        let writer = open_without_waiting(Path::new(&file), false).ok();
        quorate_until_ok(&put).await;
        writer
    })
    .await;
    quorate_until_ok(&put).await;
    says(&http_get(server.client_port, "/metrics").unwrap(), &["200 OK"]);
    server.terminate();
    assert!(server.wait_for_end().await.success());
}

/// Makes every system call that concerns one of these paths hang, for as long as the result exists.
async fn hang(server: &Server, calls: &str, paths: &[&Path]) -> Process {
    let (pid, trace) = (server.pid().to_string(), server.log.with_extension("trace"));
    let mut strace = Command::new("strace");
    strace
        .args(["-f", "-p", &pid, "-e", &format!("trace={calls}"), "-o"])
        .arg(trace);
    strace.arg(format!("--inject={calls}:delay_enter=600s"));
    paths.iter().for_each(|path| _ = strace.arg("-P").arg(path));
    let strace = Process(strace.stderr(Stdio::null()).spawn().unwrap());
    let is_traced = |thread: fs::DirEntry| {
        let status = fs::read_to_string(thread.path().join("status"));
        !status.is_ok_and(|status| status.contains("TracerPid:\t0\n"))
    };
    let threads = || fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    wait_for("strace to attach", async || {
        threads().all(is_traced).then_some(())
    })
    .await;
    strace
}

fn can_hang_calls() -> bool {
    // Here strace attaches to its parent, which needs the same permission.
    let attach = "exec strace -p $$ -e trace=none & while kill -0 $! && grep -q 'TracerPid:.0$' /proc/$$/status; do :; done; \
                  grep -q 'TracerPid:.[1-9]' /proc/$$/status";
    let can = Command::new("sh")
        .args(["-c", attach])
        .output()
        .is_ok_and(|it| it.status.success());
    if !can {
        skip("hanging a system call needs strace, and the permission to attach it");
    }
    can
}

#[tokio::test]
async fn members_elect_a_leader_while_their_journal_events_and_audit_log_hang() {
    if !can_hang_calls() {
        return;
    }
    let mut cluster = Cluster::new("blocked-files", 3, &[]);
    for server in &mut cluster.servers {
        server.add_flag(&format!(
            "--audit-log={}",
            server.log.with_extension("audit").display()
        ));
        server.start();
    }
    put(&cluster.servers[0]).await;
    let leader = cluster.leader().await;
    let others = [1, 2].map(|step| (leader + step) % 3);
    let mut hung = Vec::new();
    for server in others.map(|at| &cluster.servers[at]) {
        let [journal, events] = ["journal", "events.new"].map(|name| server.data_dir.join(name));
        hung.push(
            hang(
                server,
                "all",
                &[&journal, &events, &server.log.with_extension("audit")],
            )
            .await,
        );
    }
    cluster.servers[leader].kill();
    for server in others.map(|at| &cluster.servers[at]) {
        wait_for("a call on each file", async || {
            put(server).await;
            let trace = fs::read_to_string(server.log.with_extension("trace")).unwrap();
            (trace.lines().filter(|line| line.contains('(')).count() >= 3).then_some(())
        })
        .await;
        put(server).await;
    }
}

#[tokio::test]
async fn a_query_for_free_space_that_hangs_delays_only_its_own_request() {
    if !can_hang_calls() {
        return;
    }
    let dir = fresh_dir("blocked-statfs");
    let mut server = Server::single(dir.path(), &["--quota-backend-bytes=-1"]);
    server.start_and_serve().await;
    let _hung = hang(&server, "statfs", &[&server.data_dir]).await;
    assert!(server.status().await.is_none());
    put(&server).await;
    assert_eq!(
        quorate_ok(&["get", "k", "--print-value-only", "--endpoints", &server.url()]).trim(),
        "v"
    );
}
