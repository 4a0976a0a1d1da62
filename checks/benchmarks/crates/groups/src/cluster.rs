//! Three host processes of one system, and the commands that the harness sends them. `host` lists the commands.
//! Every wait is bounded by the step timeout and the memory limit.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;

use crate::children::Process;
use crate::options::{Options, Part, System};
use crate::process::Usage;
use crate::watch::Peaks;

pub const HOSTS: [usize; 3] = [0, 1, 2];
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Lines of each host's log that are shown after a failure.
const LOG_TAIL: usize = 8;

/// What all cases of a run share.
pub struct Setup {
    pub options: Options,
    pub executable: PathBuf,
    pub dragonboat: PathBuf,
    pub dir: PathBuf,
}

struct Host {
    process: Process,
    /// The host's own id, which differs from the child's under some profilers.
    pid: u32,
    answers: Receiver<String>,
}

pub struct Cluster<'a> {
    pub system: System,
    pub groups: u64,
    pub peaks: Arc<Peaks>,
    setup: &'a Setup,
    part: Part,
    dir: PathBuf,
    peers: String,
    hosts: Vec<Host>,
}

impl<'a> Cluster<'a> {
    /// Runs a case on a new cluster without groups, then ends the hosts and removes their data.
    pub fn with<T>(
        setup: &'a Setup,
        part: Part,
        system: System,
        groups: u64,
        case: impl FnOnce(&mut Cluster) -> Result<T>,
    ) -> Result<T> {
        let mut names = (1..).map(|number| setup.dir.join(format!("{system}-{groups}-{number}")));
        let dir = names.find(|dir| !dir.exists()).expect("the names are endless");
        fs::create_dir(&dir)?;
        let mut cluster = Cluster {
            system,
            groups,
            peaks: Arc::default(),
            setup,
            part,
            dir,
            peers: free_addresses()?,
            hosts: Vec::new(),
        };
        let result = cluster.start().and_then(|()| case(&mut cluster));
        if result.is_err() {
            cluster.show_logs();
        }
        cluster.stop()?;
        result
    }

    fn start(&mut self) -> Result<()> {
        for host in HOSTS {
            let spawned = self.spawn(host)?;
            self.hosts.push(spawned);
        }
        for host in HOSTS {
            self.await_start(host)?;
        }
        if self.system.is_quorate() {
            self.ask_all("elected")?;
        }
        Ok(())
    }

    fn spawn(&self, host: usize) -> Result<Host> {
        let program = if self.system.is_quorate() {
            &self.setup.executable
        } else {
            &self.setup.dragonboat
        };
        let mut wrapper = self.wrapper(host).unwrap_or_default().split_whitespace();
        let mut command = Command::new(program);
        if let Some(profiler) = wrapper.next() {
            command = Command::new(profiler);
            command.args(wrapper).arg(program);
        }
        command.args::<_, &&str>(match self.system {
            System::Quorate => &["host"][..],
            System::QuorateTokio => &["host", "--tokio"],
            System::Dragonboat => &[],
            System::DragonboatTuned => &["--tuned"],
        });
        if !self.system.is_quorate() && self.part == Part::Scale {
            command.arg("--quiesce");
        }
        command
            .args(["--id", &(host + 1).to_string(), "--peers", &self.peers])
            .args(["--groups", &self.groups.to_string(), "--dir"])
            .arg(self.data(host))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::options().create(true).append(true).open(self.log(host))?);
        let process = if self.system.is_quorate() {
            Process::start_member(&mut command, &self.log(host))
        } else {
            Process::start(&mut command)
        };
        let mut process =
            process.with_context(|| format!("cannot start {}", command.get_program().display()))?;
        let output = BufReader::new(process.child().stdout.take().expect("it is piped"));
        let (sender, answers) = mpsc::channel();
        std::thread::spawn(move || {
            output
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(line))
        });
        Ok(Host {
            pid: process.id(),
            process,
            answers,
        })
    }

    fn wrapper(&self, host: usize) -> Option<&'a str> {
        let wrapper = self.setup.options.wrap.as_deref();
        wrapper.filter(|_| host == 0 && self.part == Part::Writes)
    }

    fn await_start(&mut self, host: usize) -> Result<()> {
        let answer = self.answer(host, Instant::now()).context("start")?;
        let pid = u32::try_from(*answer.first().context("no process id")?)?;
        self.hosts[host].pid = pid;
        self.peaks.watch(pid);
        Ok(())
    }

    fn stop(mut self) -> Result<()> {
        if self.wrapper(0).is_some()
            && let Some(host) = self.hosts.first_mut()
        {
            // A profiler writes its results when the host exits by itself.
            host.process.close_input();
            host.process.wait(self.setup.options.timeout)?;
        }
        let verdicts: Vec<_> = self
            .hosts
            .drain(..)
            .map(|mut host| host.process.kill().and_then(|()| host.process.verdict()))
            .collect();
        if !self.setup.options.keep {
            fs::remove_dir_all(&self.dir)?;
        }
        Ok(verdicts.into_iter().collect::<Result<(), _>>()?)
    }

    pub fn pid(&self, host: usize) -> u32 {
        self.hosts[host].pid
    }

    pub fn data(&self, host: usize) -> PathBuf {
        self.dir.join(format!("host-{}", host + 1))
    }

    fn log(&self, host: usize) -> PathBuf {
        self.data(host).with_extension("log")
    }

    pub fn show_logs(&self) {
        for host in HOSTS {
            let log = fs::read_to_string(self.log(host)).unwrap_or_default();
            for line in log.lines().skip(log.lines().count().saturating_sub(LOG_TAIL)) {
                eprintln!("  host {}: {line}", host + 1);
            }
        }
    }

    pub fn signal(&mut self, host: usize, signal: Signal) -> Result<()> {
        Ok(self.hosts[host].process.signal(signal)?)
    }

    /// Kills the host if it still runs, and starts it on the same data.
    pub fn restart(&mut self, host: usize) -> Result<()> {
        self.hosts[host].process.kill()?;
        self.hosts[host] = self.spawn(host)?;
        self.await_start(host)
    }

    pub fn usage(&self) -> Result<Vec<Usage>> {
        self.hosts.iter().map(|host| Usage::of(host.pid)).collect()
    }

    /// The CPU time of each host since `before`, in microseconds.
    pub fn cpu_since(&self, before: &[Usage]) -> Result<Vec<f64>> {
        let pairs = self.usage()?.into_iter().zip(before);
        Ok(pairs.map(|(now, before)| now.since(before).cpu_us).collect())
    }

    /// Sends a command to all hosts at once and returns their answers.
    pub fn ask_all(&mut self, command: &str) -> Result<Vec<Vec<u64>>> {
        self.ask(&HOSTS, |_| command.to_owned())
    }

    /// Sends all hosts a command that is answered with one number.
    pub fn count(&mut self, command: &str) -> Result<Vec<u64>> {
        Ok(self.ask_all(command)?.concat())
    }

    /// Writes to every group. The given hosts divide the groups among them.
    pub fn touch(&mut self, hosts: &[usize]) -> Result<()> {
        self.ask(hosts, |share| format!("touch {share} {}", hosts.len()))?;
        Ok(())
    }

    /// Waits until every group has a leader and the leaders are spread evenly.
    pub fn await_even_leaders(&mut self) -> Result<()> {
        let begun = Instant::now();
        loop {
            let leaders = self.count("leaders")?;
            if is_even(&leaders, self.groups) {
                return Ok(());
            }
            self.check_limits(begun)
                .with_context(|| format!("the hosts lead {leaders:?} groups"))?;
            if !self.system.is_quorate() {
                self.ask_all("balance")?;
                // A transfer that has begun refuses another for one election timeout.
                self.pause(Duration::from_secs(1))?;
            }
            self.pause(POLL_INTERVAL)?;
        }
    }

    /// Sleeps, but enforces the memory limit.
    pub fn pause(&self, duration: Duration) -> Result<()> {
        let begun = Instant::now();
        while let Some(left) = duration.checked_sub(begun.elapsed()) {
            self.check_memory()?;
            std::thread::sleep(left.min(POLL_INTERVAL));
        }
        Ok(())
    }

    fn ask(&mut self, hosts: &[usize], command: impl Fn(usize) -> String) -> Result<Vec<Vec<u64>>> {
        let begun = Instant::now();
        let describe = |share| format!("`{}` on host {}", command(share), hosts[share] + 1);
        for (share, &host) in hosts.iter().enumerate() {
            let input = self.hosts[host].process.child().stdin.as_mut();
            let line = command(share) + "\n";
            let sent = input.expect("it is piped").write_all(line.as_bytes());
            sent.with_context(|| describe(share))?;
        }
        (0..hosts.len())
            .map(|share| self.answer(hosts[share], begun).with_context(|| describe(share)))
            .collect()
    }

    fn answer(&self, host: usize, begun: Instant) -> Result<Vec<u64>> {
        loop {
            match self.hosts[host].answers.recv_timeout(POLL_INTERVAL) {
                Ok(line) => {
                    let numbers = line.strip_prefix("ok");
                    let numbers = numbers.with_context(|| format!("unexpected output: {line}"))?;
                    return numbers.split_whitespace().map(|word| Ok(word.parse()?)).collect();
                }
                Err(RecvTimeoutError::Timeout) => self.check_limits(begun)?,
                Err(RecvTimeoutError::Disconnected) => bail!("the process has ended"),
            }
        }
    }

    fn check_limits(&self, begun: Instant) -> Result<()> {
        let timeout = self.setup.options.timeout;
        ensure!(begun.elapsed() < timeout, "not done after {timeout:?}");
        self.check_memory()
    }

    fn check_memory(&self) -> Result<()> {
        let limit = self.setup.options.max_memory;
        ensure!(
            self.peaks.mebibytes() <= f64::from(limit),
            "a host exceeded {limit} MiB"
        );
        Ok(())
    }
}

/// Whether all groups are led, and the hosts differ by at most one group or 1 % of all groups.
fn is_even(leaders: &[u64], groups: u64) -> bool {
    let tolerance = (groups / 100).max(1);
    let close = |a: &u64| leaders.iter().all(|b| a.abs_diff(*b) <= tolerance);
    leaders.iter().sum::<u64>() == groups && leaders.iter().all(close)
}

/// The ports lie below the ephemeral range, so that no outgoing connection takes one while its host restarts.
fn free_addresses() -> Result<String> {
    let first = 20_000 + (std::process::id() % 1000) as u16 * 10;
    let addresses: Vec<String> = (first..32_768)
        .filter_map(|port| {
            TcpListener::bind((Ipv4Addr::LOCALHOST, port))
                .ok()?
                .local_addr()
                .ok()
        })
        .take(HOSTS.len())
        .map(|address| address.to_string())
        .collect();
    ensure!(addresses.len() == HOSTS.len(), "no free ports");
    Ok(addresses.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_are_even_only_if_all_groups_are_led_in_equal_shares() {
        assert!(is_even(&[34, 33, 33], 100));
        assert!(is_even(&[3300, 3300, 3400], 10_000));
        assert!(!is_even(&[33, 33, 33], 100));
        assert!(!is_even(&[15, 16, 17], 48));
        assert!(!is_even(&[0, 5000, 5000], 10_000));
    }
}
