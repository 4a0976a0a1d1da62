//! Fails a check if a member's process exits, panics, repairs itself or logs an error, and no injected fault explains
//! it. The rules are in `checks/support/harness/symptoms.txt`, which the judge of the Python checks reads too.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek, SeekFrom};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, ExitStatus};
use std::sync::LazyLock;

const SIGKILL: i32 = 9;

static RULES: LazyLock<String> =
    LazyLock::new(|| include_str!("../../harness/symptoms.txt").replace("\\t", "\t"));

fn patterns(section: &str) -> Vec<&'static str> {
    let Some((_, rest)) = RULES.split_once(&format!("\n[{section}]\n")) else {
        panic!("symptoms.txt has no section {section}");
    };
    rest.lines()
        .take_while(|line| !line.is_empty())
        .filter(|line| !line.starts_with('#'))
        .flat_map(|line| line.strip_prefix("+ ").map_or_else(|| vec![line], patterns))
        .collect()
}

fn matches(patterns: &[&str], line: &str) -> bool {
    patterns.iter().any(|pattern| {
        let mut parts = pattern.split('*');
        parts
            .try_fold(line, |rest, part| Some(rest.split_once(part)?.1))
            .is_some()
    })
}

/// Follows one member across its restarts. Dropping it panics if there is a finding that no
/// [verdict](Judge::verdict) has reported.
#[derive(Debug)]
pub struct Judge {
    name: String,
    /// It stays readable if the check deletes its directory.
    log: Option<BufReader<File>>,
    partial_line: Vec<u8>,
    explained: Vec<&'static str>,
    /// The signals by which the check is ending the current process.
    signals: Vec<i32>,
    has_started: bool,
    findings: Vec<String>,
}

impl Judge {
    /// A judge for a member without faults.
    pub fn new(name: &str) -> Judge {
        Judge {
            name: name.to_owned(),
            log: None,
            partial_line: Vec::new(),
            explained: Vec::new(),
            signals: Vec::new(),
            has_started: false,
            findings: Vec::new(),
        }
    }

    /// Follows a log from its current end, and returns the file to which the next process appends.
    pub fn follow(&mut self, log: &Path) -> io::Result<File> {
        self.catch_up();
        let output = File::options().create(true).append(true).open(log)?;
        let mut input = File::open(log)?;
        input.seek(SeekFrom::End(0))?;
        self.log = Some(BufReader::new(input));
        Ok(output)
    }

    /// Declares a fault before it is injected. It explains its symptoms from now on, but no earlier ones.
    pub fn explain(&mut self, fault: &str) {
        self.catch_up();
        self.explained.extend(patterns(fault));
    }

    /// Notes that the check ends the process with this signal.
    pub fn signalled(&mut self, signal: i32) {
        self.signals.push(signal);
    }

    /// Judges the end of the process.
    pub fn exited(&mut self, status: ExitStatus) {
        self.catch_up();
        self.log = None;
        let signals = std::mem::take(&mut self.signals);
        match (status.code(), status.signal()) {
            (Some(0), _) if signals.iter().any(|signal| *signal != SIGKILL) => {}
            (_, Some(signal)) if signals.contains(&signal) => {}
            (Some(code), _) => self.observe(&format!("exit with code {code}.")),
            (None, signal) => self.observe(&format!("exit by signal {}.", signal.unwrap_or_default())),
        }
    }

    /// Kills the process, unless it has already exited, and judges its end.
    pub fn kill(&mut self, child: &mut Child) {
        if child.try_wait().expect("the process is a child").is_none() {
            self.signalled(SIGKILL);
            child.kill().expect("a child can be killed");
        }
        self.exited(child.wait().expect("the process is a child"));
    }

    /// Judges lines of the member's output.
    pub fn read(&mut self, text: &str) {
        let [panic, symptom, started, joining] = ["panic", "symptom", "started", "joining"].map(patterns);
        for line in text.lines() {
            if matches(&panic, line) {
                self.findings.push(line.to_owned());
            } else if matches(&symptom, line) {
                self.observe(line);
            } else if self.has_started && matches(&joining, line) {
                self.observe("rejoin with a new ID.");
            }
            self.has_started |= matches(&started, line);
        }
    }

    /// Fails with what has been found since the last verdict.
    pub fn verdict(&mut self) -> io::Result<()> {
        self.catch_up();
        if self.findings.is_empty() {
            return Ok(());
        }
        let (name, findings) = (&self.name, std::mem::take(&mut self.findings).join("\n  "));
        let text = format!("no injected fault explains this on {name}:\n  {findings}");
        Err(io::Error::other(text))
    }

    fn observe(&mut self, symptom: &str) {
        if !matches(&self.explained, symptom) {
            self.findings.push(symptom.to_owned());
        }
    }

    fn catch_up(&mut self) {
        let Some(log) = &mut self.log else { return };
        let mut lines = Vec::new();
        while log
            .read_until(b'\n', &mut self.partial_line)
            .expect("a readable log")
            > 0
        {
            if self.partial_line.ends_with(b"\n") {
                lines.append(&mut self.partial_line);
            }
        }
        self.read(&String::from_utf8_lossy(&lines));
    }
}

impl Drop for Judge {
    fn drop(&mut self) {
        match self.verdict() {
            Err(findings) if std::thread::panicking() => eprintln!("{findings}"),
            Err(findings) => panic!("{findings}"),
            Ok(()) => {}
        }
    }
}
