//! The command of `quorate lock`: all its processes end with the lock, and it has the terminal.

use std::io::{BufRead, BufReader, Read};
use std::process::{ChildStdout, Command, Stdio};

use rustix::process::Signal;

use crate::common::{Process, QUORATE, Server, quorate_ok, says, single, wait_for};

/// A `quorate lock` whose script has said that it runs.
struct Holder {
    process: Process,
    stdout: BufReader<ChildStdout>,
}

impl Holder {
    fn start(server: &Server, script: &str) -> Holder {
        let mut command = Command::new(QUORATE);
        command.args([
            "lock",
            "l",
            "--endpoints",
            &server.url(),
            "--",
            "sh",
            "-c",
            script,
        ]);
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut stdout, mut line) = (BufReader::new(child.stdout.take().unwrap()), String::new());
        stdout.read_line(&mut line).unwrap();
        assert_eq!(line, "running\n");
        let process = Process(child);
        Holder { process, stdout }
    }

    /// Checks that no process of the script outlives `quorate`. Returns the exit code and the rest of the output.
    async fn end(mut self) -> (Option<i32>, String) {
        let status = wait_for("the end", async || self.process.0.try_wait().unwrap()).await;
        // A pipe has its end only if no process has it open.
        rustix::io::ioctl_fionbio(self.stdout.get_ref(), true).unwrap();
        let mut text = String::new();
        self.stdout.read_to_string(&mut text).expect("no process is left");
        self.process
            .0
            .stderr
            .take()
            .unwrap()
            .read_to_string(&mut text)
            .unwrap();
        (status.code(), text)
    }
}

#[tokio::test]
async fn a_lost_lock_ends_every_process_of_the_command() {
    let server = single("lock-lost", &[]).await;
    let mut scripts = vec![
        "sh -c 'sleep 200 & echo running; wait'; echo done",
        "sh -c 'trap \"\" TERM; echo running; sleep 200'; echo done",
    ];
    if cfg!(target_os = "linux") {
        scripts.push("(setsid sleep 200 &); echo running; sleep 200");
    }
    for script in scripts {
        let holder = Holder::start(&server, script);
        let leases = quorate_ok(&["lease", "list", "--endpoints", &server.url()]);
        let lease = leases.lines().nth(1).unwrap();
        quorate_ok(&["lease", "revoke", lease, "--endpoints", &server.url()]);
        let (code, text) = holder.end().await;
        assert!(code == Some(1) && !text.contains("done"), "{code:?}: {text}");
        says(&text, &["the command was stopped"]);
    }
}

#[tokio::test]
async fn a_signal_lets_the_whole_command_clean_up_and_a_second_one_kills_it() {
    let server = single("lock-signals", &[]).await;
    let count = format!(
        "{QUORATE} get --prefix l/ --count-only --endpoints {}",
        server.url()
    );
    let script = format!("sh -c 'trap \"{count}; exit\" TERM; sleep 200 & echo running; wait'; echo done");
    let holder = Holder::start(&server, &script);
    holder.process.signal(Signal::TERM);
    let (code, text) = holder.end().await;
    assert_eq!(code, Some(143));
    assert!(
        text.starts_with("1\n"),
        "the lock is held during the cleanup: {text}"
    );

    let holder = Holder::start(&server, "trap '' INT TERM; sleep 200 & echo running; wait");
    // Two equal signals may arrive as one.
    holder.process.signal(Signal::INT);
    holder.process.signal(Signal::TERM);
    assert_eq!(holder.end().await.0, Some(1));
}

/// Only util-linux has a program that gives a process a controlling terminal.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_command_reads_the_terminal_and_ends_at_ctrl_c() {
    use std::fs::File;
    use std::io::Write;

    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

    let server = single("lock-terminal", &[]).await;
    let screen = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&screen).unwrap();
    unlockpt(&screen).unwrap();
    let name = ptsname(&screen, Vec::new()).unwrap().into_string().unwrap();
    // A shell's background job ignores Ctrl-C. This one also survives the terminal's hangup.
    let script = "trap '' HUP; sleep 200 & read word </dev/tty; echo \"got $word\"; sleep 200";
    let mut child = Command::new("setsid")
        .args([
            "--ctty",
            QUORATE,
            "lock",
            "l",
            "--endpoints",
            &server.url(),
            "--",
            "sh",
            "-c",
            script,
        ])
        .stdin(File::options().read(true).write(true).open(name).unwrap())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut stdout, mut line) = (BufReader::new(child.stdout.take().unwrap()), String::new());
    let (process, mut keyboard) = (Process(child), File::from(screen));
    keyboard.write_all(b"hello\n").unwrap();
    stdout.read_line(&mut line).unwrap();
    assert_eq!(line, "got hello\n");
    keyboard.write_all(b"\x03").unwrap();
    let (code, text) = Holder { process, stdout }.end().await;
    // The shell ends by the terminal's SIGINT, or by the SIGTERM that follows it.
    assert!(matches!(code, Some(130 | 143)), "{code:?}: {text}");
    let count = [
        "get",
        "--prefix",
        "l/",
        "--count-only",
        "--endpoints",
        &server.url(),
    ];
    assert_eq!(quorate_ok(&count), "0\n");
}
