//! What the system says of this process: the series `process_…` that Prometheus' libraries have.

use std::fs;
use std::time::SystemTime;

use quorate::MetricsText;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// Adds the series that this system knows.
pub(super) fn render(page: &mut MetricsText, started: SystemTime) {
    let cpu = clock_gettime(ClockId::ProcessCPUTime);
    let seconds = cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9;
    page.family("process_cpu_seconds_total", "counter", "CPU time in seconds.");
    page.sample("process_cpu_seconds_total", "", seconds);
    let about = "When this process started, in seconds since 1970.";
    let started = started.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    page.gauge("process_start_time_seconds", about, started.as_secs_f64());
    if let Some(limit) = getrlimit(Resource::Nofile).current {
        for name in ["process_max_fds", "os_fd_limit"] {
            page.gauge(name, "Files that may be open.", limit);
        }
    }
    // Prometheus' libraries give the largest number where there is no limit.
    let space = getrlimit(Resource::As).current.unwrap_or(u64::MAX);
    let about = "Bytes of address space that may be taken.";
    page.gauge("process_virtual_memory_max_bytes", about, space as f64);
    // The rest is there on Linux.
    if let Ok(counters) = fs::read_to_string("/proc/self/net/netstat") {
        for (name, about, column) in [
            (
                "process_network_receive_bytes_total",
                "Bytes that came over the network.",
                "InOctets",
            ),
            (
                "process_network_transmit_bytes_total",
                "Bytes that went over the network.",
                "OutOctets",
            ),
        ] {
            if let Some(bytes) = octets(&counters, column) {
                page.counter(name, about, bytes);
            }
        }
    }
    if let Some(open) = open_files() {
        for name in ["process_open_fds", "os_fd_used"] {
            page.gauge(name, "Open files.", open);
        }
    }
    let Ok(pages) = fs::read_to_string("/proc/self/statm") else {
        return;
    };
    let page_size = rustix::param::page_size() as u64;
    let mut sizes = pages
        .split(' ')
        .map(|pages| pages.parse::<u64>().unwrap_or(0) * page_size);
    let (total, resident) = (sizes.next().unwrap_or(0), sizes.next().unwrap_or(0));
    page.gauge("process_virtual_memory_bytes", "Bytes of address space.", total);
    page.gauge("process_resident_memory_bytes", "Bytes in memory.", resident);
}

/// Since Linux 6.2, the directory's size is its number of entries. Listing it takes a microsecond for each.
fn open_files() -> Option<u64> {
    const DIRECTORY: &str = "/proc/self/fd";
    match fs::metadata(DIRECTORY).ok()?.len() {
        0 => Some(fs::read_dir(DIRECTORY).ok()?.count() as u64),
        count => Some(count),
    }
}

/// A column of the lines `IpExt:`, the first of which has the names.
fn octets(counters: &str, column: &str) -> Option<u64> {
    let mut lines = counters.lines().filter(|line| line.starts_with("IpExt:"));
    let (names, values) = (lines.next()?, lines.next()?);
    let mut pairs = names.split(' ').zip(values.split(' '));
    pairs.find(|(name, _)| *name == column)?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_read_from_their_column() {
        let counters = "TcpExt: A\nTcpExt: 1\nIpExt: InNoRoutes InOctets OutOctets\nIpExt: 0 12 34\n";
        assert_eq!(octets(counters, "InOctets"), Some(12));
        assert_eq!(octets(counters, "OutOctets"), Some(34));
        assert_eq!(octets(counters, "A"), None);
        assert_eq!(octets("", "InOctets"), None);
    }
}
