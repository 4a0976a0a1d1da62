//! The launcher fails a test in which a member exits, panics, repairs itself or logs an error without a declared fault.

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};

use crate::common::{Cluster, Server, fresh_dir, quorate, quorate_until_ok, says, single, wait_for};

async fn until_logged(server: &Server, text: &str) {
    wait_for(text, async || server.log_text().contains(text).then_some(())).await;
}

/// The message with which the end of the server fails its test.
fn failure(server: Server) -> String {
    let panic = std::panic::catch_unwind(|| drop(server)).expect_err("the judge objects");
    *panic.downcast().expect("a message")
}

#[tokio::test]
async fn an_exit_fails_even_if_the_member_comes_back() {
    let mut server = single("judge-exit", &[]).await;
    for signal in [Signal::KILL, Signal::TERM] {
        kill_process(Pid::from_raw(server.pid() as i32).unwrap(), signal).unwrap();
        server.wait_for_end().await;
        server.start_and_serve().await;
    }
    says(&failure(server), &["exit by signal 9.", "exit with code 0."]);
}

#[tokio::test]
async fn no_fault_explains_a_panic() {
    let dir = fresh_dir("judge-panic");
    let mut server = Server::single(dir.path(), &[]);
    server.explain("full-disk");
    let mut command = Command::new("sh");
    command.args(["-c", "echo thread panicked at: disk is full >&2; exec sleep 600"]);
    server.start_by(command);
    until_logged(&server, "full\n").await;
    says(&failure(server), &["panicked at"]);
}

#[tokio::test]
async fn neither_another_fault_nor_a_later_one_explains_an_error() {
    for format in ["--log-format=console", "--log-format=json"] {
        let server = single("judge-error", &[format, "--quota-backend-bytes=2000000"]).await;
        server.explain("full-disk");
        wait_for("the quota", async || {
            quorate(
                &["put", "k", "--endpoints", &server.url()],
                Some(&vec![1; 1 << 20]),
            );
            server.log_text().contains("until space is freed").then_some(())
        })
        .await;
        server.explain("full-quota");
        says(&failure(server), &["has reached --quota-backend-bytes"]);
    }
}

#[tokio::test]
async fn each_kind_of_repair_fails_even_if_it_succeeds() {
    const MARK: &str = "<a value in the log>";
    let mut cluster = Cluster::start("judge-repairs", 3, &["--auto-rejoin"]).await;
    let mut server = cluster.servers.remove(2);
    let url = server.url();
    let put = ["put", "k", MARK, "--endpoints", &url];
    quorate_until_ok(&put).await;
    quorate_until_ok(&["put", "later", "v", "--endpoints", &url]).await;

    let segment = server.data_dir.join("wal-0000000000000001");
    let bytes = fs::read(&segment).unwrap();
    let at = bytes.windows(MARK.len()).position(|it| it == MARK.as_bytes());
    let file = fs::File::options().write(true).open(segment).unwrap();
    file.write_all_at(b"#", at.unwrap() as u64).unwrap();
    wait_for("the repair of the log", async || {
        quorate(&["scrub", "--endpoints", &url], None);
        server.log_text().contains("the log is repaired").then_some(())
    })
    .await;

    server.kill();
    fs::write(server.data_dir.join("store"), "damaged".repeat(4096)).unwrap();
    server.start();
    quorate_until_ok(&put).await;

    server.kill();
    fs::remove_dir_all(&server.data_dir).unwrap();
    server.start_and_serve().await;
    let repairs = [
        "the log is damaged",
        "the state machine is damaged",
        "rejoin with a new ID",
    ];
    says(&failure(server), &repairs);
}
