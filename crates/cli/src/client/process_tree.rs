//! The command that `lock` runs, with all processes that it starts.
//!
//! The command stays in this program's process group, so the terminal, Ctrl-C, job control and pipelines work as
//! they do without `lock`. Its processes are found through their parents instead, which also finds those in a group
//! of their own. On Linux this program adopts the orphans among them. Elsewhere, a process is missed if its parent
//! ended before the command was stopped.

use std::collections::HashSet;
use std::io;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};

/// A running process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Process {
    id: Pid,
    parent: Pid,
}

/// See the module. This program must have no other code that waits for children.
pub struct ProcessTree {
    command: Option<Pid>,
    /// The command's exit code as a shell reports it, once the command has ended.
    exit_code: Option<i32>,
    /// Children that this program had before, such as the shell's process for `> >(tee log)`.
    inherited: HashSet<Pid>,
    /// The processes of the last listing. They belong to the tree even after they have lost their parents.
    known: HashSet<Pid>,
    terminated: HashSet<Pid>,
}

impl ProcessTree {
    /// An empty tree. Fails if its processes could not be found later.
    pub fn new() -> io::Result<ProcessTree> {
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(getpid()))?;
        let children = list()?.into_iter().filter(|it| it.parent == getpid());
        let inherited = children.map(|it| it.id).collect();
        Ok(ProcessTree {
            command: None,
            exit_code: None,
            inherited,
            known: HashSet::new(),
            terminated: HashSet::new(),
        })
    }

    /// Starts the command.
    pub fn spawn(&mut self, command: &mut Command) -> io::Result<()> {
        self.command = Some(Pid::from_child(&command.spawn()?));
        Ok(())
    }

    /// Reaps the children that have ended, including adopted ones. Returns the command's exit code if it has one.
    pub fn reap(&mut self) -> Option<i32> {
        self.reap_any();
        self.exit_code
    }

    /// Whether any child had ended.
    fn reap_any(&mut self) -> bool {
        let mut has_reaped = false;
        // An error means that there is no child.
        while let Ok(Some((id, status))) = wait(WaitOptions::NOHANG) {
            has_reaped = true;
            self.inherited.remove(&id);
            if Some(id) == self.command && self.exit_code.is_none() {
                let by_signal = status.terminating_signal().map(|signal| 128 + signal);
                self.exit_code = status.exit_status().or(by_signal);
            }
        }
        has_reaped
    }

    /// Sends SIGTERM to the processes that have not had it, and returns all that were running. A process that a
    /// terminating parent starts to clean up is spared while that parent lives.
    pub fn terminate(&mut self) -> io::Result<Vec<Pid>> {
        let (running, mut now) = (self.running()?, HashSet::new());
        for &Process { id, parent } in &running {
            let is_spared = self.known.contains(&parent) && !now.contains(&parent);
            if !is_spared && self.terminated.insert(id) {
                now.insert(id);
                // A suspended process acts on the signal only when it continues.
                send(id, Signal::TERM);
                send(id, Signal::CONT);
            }
        }
        Ok(running.iter().map(|it| it.id).collect())
    }

    /// Sends SIGKILL to all processes, and returns those that were running.
    pub fn kill(&mut self) -> io::Result<Vec<Pid>> {
        let running = Vec::from_iter(self.running()?.iter().map(|it| it.id));
        running.iter().for_each(|id| send(*id, Signal::KILL));
        Ok(running)
    }

    fn running(&mut self) -> io::Result<Vec<Process>> {
        loop {
            // A listing is not atomic: a process that ended meanwhile may have started one that the listing lacks.
            let found = self.find()?;
            if !found.is_empty() || !self.reap_any() {
                return Ok(found);
            }
        }
    }

    /// Parents come before their children, so that a shell does not run its next command when a child is signaled.
    fn find(&mut self) -> io::Result<Vec<Process>> {
        let (all, own) = (list()?, getpid());
        let is_known = |id| self.known.contains(&id) && all.iter().any(|it| it.id == id);
        let is_root = |it: &&Process| {
            (it.parent == own && !self.inherited.contains(&it.id))
                || (is_known(it.id) && !is_known(it.parent))
        };
        let mut found = Vec::from_iter(all.iter().filter(is_root).copied());
        let mut ids: HashSet<Pid> = found.iter().map(|it| it.id).collect();
        let mut next = 0;
        while let Some(&Process { id, .. }) = found.get(next) {
            found.extend(all.iter().filter(|it| it.parent == id && ids.insert(it.id)));
            next += 1;
        }
        self.known = ids;
        Ok(found)
    }
}

fn send(id: Pid, signal: Signal) {
    // The process has just ended, or belongs to another user. The next listing shows which.
    let _ = kill_process(id, signal);
}

/// All processes but zombies.
fn list() -> io::Result<Vec<Process>> {
    let listed = if cfg!(target_os = "linux") {
        list_proc()
    } else {
        list_ps()
    };
    listed.map_err(|error| io::Error::other(format!("cannot list the running processes: {error}")))
}

fn list_proc() -> io::Result<Vec<Process>> {
    let read = |entry: std::fs::DirEntry| {
        let name = entry.file_name();
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        // The state and the parent follow the program's name, which is in parentheses and may contain anything.
        let stat = String::from_utf8_lossy(&stat);
        process(name.to_str()?, stat.rsplit_once(')')?.1)
    };
    let all = Vec::from_iter(std::fs::read_dir("/proc")?.flatten().filter_map(read));
    if all.is_empty() {
        return Err(io::Error::other("/proc is not mounted"));
    }
    Ok(all)
}

fn list_ps() -> io::Result<Vec<Process>> {
    let mut ps = Command::new("/bin/ps");
    ps.args(["-A", "-o", "pid=", "-o", "state=", "-o", "ppid="]);
    let ps = ps.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let own = Pid::from_child(&ps);
    let output = ps.wait_with_output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("ps: {}", output.status)));
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let lines = text.lines().filter_map(|line| line.trim_start().split_once(' '));
    let all = lines.filter_map(|(id, rest)| process(id, rest));
    Ok(all.filter(|it| it.id != own).collect())
}

/// `fields` begins with the state and the parent's ID.
fn process(id: &str, fields: &str) -> Option<Process> {
    let pid = |text: &str| Pid::from_raw(text.parse().ok()?);
    let mut fields = fields.split_whitespace();
    fields.next().filter(|state| !state.starts_with('Z'))?;
    Some(Process {
        id: pid(id)?,
        parent: pid(fields.next()?)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_listing_has_a_child_with_its_parent() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let expected = Process {
            id: Pid::from_child(&child),
            parent: getpid(),
        };
        assert!(list().unwrap().contains(&expected));
        // Linux does not need `ps`, and may not have it.
        if std::path::Path::new("/bin/ps").exists() {
            assert!(list_ps().unwrap().contains(&expected));
        }
        child.wait().unwrap();
    }
}
