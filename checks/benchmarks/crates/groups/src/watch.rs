//! Samples the threads and the memory of a host, to report their peaks and to enforce the memory limit.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(20);

/// The highest values that were seen, of all watched processes.
#[derive(Default)]
pub struct Peaks {
    threads: AtomicU64,
    kibibytes: AtomicU64,
}

impl Peaks {
    /// Samples a process until it ends or the peaks are dropped.
    pub fn watch(self: &Arc<Peaks>, pid: u32) {
        let peaks = Arc::downgrade(self);
        std::thread::spawn(move || {
            while let (Some(peaks), Some(threads), Some(kibibytes)) =
                (peaks.upgrade(), threads(pid), status(pid, "VmHWM:"))
            {
                peaks.threads.fetch_max(threads, Ordering::Relaxed);
                peaks.kibibytes.fetch_max(kibibytes, Ordering::Relaxed);
                std::thread::sleep(INTERVAL);
            }
        });
    }

    pub fn threads(&self) -> u64 {
        self.threads.load(Ordering::Relaxed)
    }

    pub fn mebibytes(&self) -> f64 {
        self.kibibytes.load(Ordering::Relaxed) as f64 / 1024.0
    }
}

pub fn threads(pid: u32) -> Option<u64> {
    status(pid, "Threads:")
}

fn status(pid: u32, name: &str) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    value.split_whitespace().next()?.parse().ok()
}
