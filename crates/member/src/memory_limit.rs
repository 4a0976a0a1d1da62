//! [`MemoryLimit`], and its default from the control group or the machine.

#![allow(clippy::disallowed_methods, reason = "a simulation sets the limit itself")]

use std::fmt;
use std::path::Path;

const MIB: usize = 1 << 20;

/// Assumed if the system does not report its memory.
const FALLBACK: u64 = 1 << 30;

/// How much memory a member may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit(usize);

/// The limit is below [`MemoryLimit::MIN`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the memory limit must be at least {}", MemoryLimit::MIN)]
pub struct LimitTooSmall;

impl MemoryLimit {
    /// The smallest limit, under which a request of the default maximum size still fits.
    pub const MIN: MemoryLimit = MemoryLimit(192 * MIB);

    /// A limit in bytes.
    ///
    /// # Errors
    /// If it is too small.
    pub fn new(bytes: u64) -> Result<MemoryLimit, LimitTooSmall> {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX / 2);
        if bytes < MemoryLimit::MIN.0 {
            return Err(LimitTooSmall);
        }
        Ok(MemoryLimit(bytes))
    }

    /// The limit in bytes.
    pub fn bytes(self) -> usize {
        self.0
    }

    /// The default, and where it comes from: three quarters of the control group's limit, which also covers the
    /// kernel's page cache and socket buffers, or else a quarter of the machine's memory.
    pub fn detect() -> (MemoryLimit, &'static str) {
        let read = |path: &Path| std::fs::read_to_string(path).ok();
        let machine = machine_memory();
        let group = cgroup_limit(read).filter(|group| machine.is_none_or(|machine| *group < machine));
        let (bytes, source) = match (group, machine) {
            (Some(group), _) => (group / 4 * 3, "cgroup"),
            (None, Some(machine)) => (machine / 4, "machine"),
            (None, None) => {
                tracing::warn!("cannot determine the available memory: set --memory-limit");
                (FALLBACK, "fallback")
            }
        };
        let limit = MemoryLimit::new(bytes / MIB as u64 * MIB as u64).unwrap_or_else(|error| {
            tracing::warn!(%error, "little memory is available: the process may run out of it under load");
            MemoryLimit::MIN
        });
        (limit, source)
    }
}

impl fmt::Display for MemoryLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [("GiB", 1 << 30), ("MiB", MIB), ("", 1)];
        let exact = units.into_iter().find(|(_, unit)| self.0.is_multiple_of(*unit));
        let (name, unit) = exact.expect("every size is a multiple of 1");
        write!(f, "{}{name}", self.0 / unit)
    }
}

fn machine_memory() -> Option<u64> {
    if cfg!(target_os = "macos") {
        let mut sysctl = std::process::Command::new("/usr/sbin/sysctl");
        let output = sysctl.args(["-n", "hw.memsize"]).output().ok()?;
        return str::from_utf8(&output.stdout).ok()?.trim().parse().ok();
    }
    let info = std::fs::read_to_string("/proc/meminfo").ok()?;
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total
        .split_whitespace()
        .next()?
        .parse::<u64>()
        .ok()?
        .checked_mul(1024)
}

/// The lowest limit of this process's control group and its ancestors. In a container, the mount may begin below
/// the root of the hierarchy. Version 1 then reports the limit of the hidden ancestors in `memory.stat`.
fn cgroup_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (mount, files): (_, &[&str]) = if controllers.is_empty() {
            ("/sys/fs/cgroup", &["memory.max", "memory.high"])
        } else if controllers.split(',').any(|controller| controller == "memory") {
            ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes", "memory.stat"])
        } else {
            return None;
        };
        let directories = Path::new(group.trim_start_matches('/')).ancestors();
        let paths = directories.flat_map(|group| {
            files
                .iter()
                .map(move |file| Path::new(mount).join(group).join(file))
        });
        paths.filter_map(|path| parse_limit(&read(&path)?)).min()
    };
    groups.lines().filter_map(of_line).min()
}

/// Reads a file that holds only a limit, or `memory.stat`. The absence of a limit reads as "max".
fn parse_limit(file: &str) -> Option<u64> {
    let inherited = file
        .lines()
        .find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    inherited.unwrap_or(file).trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_with(files: &[(&str, &str)]) -> Option<u64> {
        cgroup_limit(|path| {
            let file = files.iter().find(|(name, _)| Path::new(name) == path);
            file.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn the_lowest_limit_of_the_hierarchy_counts() {
        let mut files = vec![
            ("/proc/self/cgroup", "0::/a/b/c\n"),
            ("/sys/fs/cgroup/a/b/c/memory.max", "max\n"),
        ];
        assert_eq!(limit_with(&files), None);
        files.push(("/sys/fs/cgroup/a/b/memory.max", "900\n"));
        files.push(("/sys/fs/cgroup/a/memory.max", "700\n"));
        assert_eq!(limit_with(&files), Some(700));
    }

    #[test]
    fn a_version_1_container_finds_its_limit_at_the_mount() {
        let files = [
            (
                "/proc/self/cgroup",
                "5:cpu,cpuacct:/docker/x\n4:memory:/docker/x\n",
            ),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "500\n"),
        ];
        assert_eq!(limit_with(&files), Some(500));
    }

    #[test]
    fn a_version_1_container_finds_the_limit_of_a_parent_that_is_not_mounted() {
        let stat = "cache 1\nhierarchical_memory_limit 500\nhierarchical_memsw_limit 400\n";
        let files = [
            ("/proc/self/cgroup", "4:memory:/ecs/task/container\n"),
            (
                "/sys/fs/cgroup/memory/memory.limit_in_bytes",
                "9223372036854771712\n",
            ),
            ("/sys/fs/cgroup/memory/memory.stat", stat),
        ];
        assert_eq!(limit_with(&files), Some(500));
    }
}
