//! Conventions that the commands share: what one prints another accepts, and an option means the same everywhere.

use std::fs::File;
use std::process::Command;

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use serde_json::Value;

use crate::common::{QUORATE, Server, ends, fresh_dir, quorate, quorate_ok, says, single, wait_for, words};

fn run(server: &Server, line: &str) -> String {
    quorate_ok(&words(&format!("{line} --endpoints {}", server.url())))
}

fn fails(server: &Server, line: &str, code: i32, message: &str) {
    ends(
        &quorate(&words(&format!("{line} --endpoints {}", server.url())), None),
        code,
        &[message],
    );
}

#[tokio::test]
async fn ids_from_json_are_accepted_and_members_are_named() {
    let server = single("json-ids", &[]).await;
    // A rare short ID would be read as hexadecimal.
    let lease = wait_for("a long lease ID", async || {
        let granted: Value = serde_json::from_str(&run(&server, "lease grant 600 -o json")).unwrap();
        granted["ID"]
            .as_str()
            .filter(|id| id.len() > 16)
            .map(str::to_owned)
    })
    .await;
    run(&server, &format!("put k v --lease {lease}"));
    says(&run(&server, "get k -o json"), &[&lease]);
    run(&server, &format!("lease revoke {lease}"));
    fails(&server, "get k", 4, "");

    let id = server.status().await.unwrap().leader;
    let update = format!("member update n1 --peer-urls {}", server.peer_url());
    says(&run(&server, &update), &["Member n1 updated"]);
    says(
        &run(&server, &format!("{update} -w simple")),
        &[&format!("{id:x} updated")],
    );
}

#[tokio::test]
async fn prefixes_revisions_and_times_are_written_alike() {
    let server = single("alike", &[]).await;
    for key in ["/first", "/app/a", "/other/b"] {
        run(&server, &format!("put {key} v"));
    }
    for prefix in [
        "--prefix /app/",
        "/app/ --prefix",
        "--prefix=/app/",
        "--prefix -o table /app/",
    ] {
        for command in ["get", "history --before 1,000", "du", "revert --to 2 --dry-run"] {
            let text = run(&server, &format!("{command} {prefix}"));
            assert!(
                text.contains("/app/a") && !text.contains("/other"),
                "{command} {prefix}: {text}"
            );
        }
        run(&server, &format!("locks {prefix}"));
    }
    // An unset shell variable must not select every key.
    fails(&server, "revert --prefix --to 2 --yes", 2, "exactly one prefix");
    fails(
        &server,
        "revert --prefix /a /b --to 2 --yes",
        2,
        "exactly one prefix",
    );
    fails(
        &server,
        "revert /app/ --to 2 --yes",
        2,
        "--prefix /app/ selects that key",
    );
    fails(&server, "get k --rev 1,000", 1, "future revision");

    let since = |time| quorate_ok(&["events", "--since", time, "--endpoints", &server.url()]);
    assert_eq!(since("2999-01-01 00:00:00 +01:00"), "No events\n");
    wait_for("an event", async || since("2d").contains("n1").then_some(())).await;
}

#[tokio::test]
async fn a_missing_key_suggests_prefix_only_on_a_terminal() {
    let server = single("suggest-prefix", &[]).await;
    run(&server, "put /app/a v");
    let screen = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&screen).and_then(|()| unlockpt(&screen)).unwrap();
    let terminal = ptsname(&screen, Vec::new()).unwrap().into_string().unwrap();
    for (key, stdout, suggests) in [
        ("/app/", &*terminal, true),
        ("/app", &terminal, true),
        ("/b", &terminal, false),
        ("/app/", "/dev/null", false),
    ] {
        let output = Command::new(QUORATE)
            .args([
                "get",
                key,
                "--endpoints",
                &server.url(),
                "--dial-timeout=60s",
                "--command-timeout=100s",
            ])
            .stdout(File::options().write(true).open(stdout).unwrap())
            .output()
            .unwrap();
        assert_eq!(
            ends(&output, 4, &[]).contains("add --prefix"),
            suggests,
            "{key} to {stdout}"
        );
    }
}

#[tokio::test]
async fn values_are_decoded_from_the_store_and_from_a_backup() {
    const HELLO_GZIP: &[u8] =
        b"\x1f\x8b\x08\0\0\0\0\0\0\x03\xcb\x48\xcd\xc9\xc9\x07\0\x86\xa6\x10\x36\x05\0\0\0";
    let dir = fresh_dir("decode-backup");
    let backup = dir.path().display();
    let server = single("decode", &[&format!("--backup-to={backup}")]).await;
    let saved = async |part: &str| {
        wait_for("the backup", async || {
            let output = quorate(&words(&format!("history k --decode --from {backup}")), None);
            String::from_utf8(output.stdout)
                .ok()
                .filter(|text| text.contains(part))
        })
        .await
    };
    let put = ["put", "k", "--endpoints", &server.url(), "--command-timeout=100s"];
    ends(&quorate(&put, Some(HELLO_GZIP)), 0, &[]);
    says(&run(&server, "get k --decode"), &["k\n  ", "hello"]);
    saved("hello").await;
    run(&server, "put k plain\x1b");
    assert_eq!(
        run(&server, "get k --decode --print-value-only"),
        "plain\\u{1b}\n"
    );
    says(
        &run(&server, "history k --decode"),
        &["  | plain\\u{1b}\n2 ", "hello"],
    );
    for line in [
        "get k --decode -o json",
        "get k --decode -w json",
        "history k --decode -o json",
    ] {
        fails(&server, line, 2, "--decode prints text");
    }
    run(&server, "compaction 3");
    run(&server, "put k latest");
    says(&saved("| latest").await, &["| plain", "hello"]);
}
