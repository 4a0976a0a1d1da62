//! Threads that give way to those that answer requests.

/// Lowers the priority of this thread, so that threads that answer requests come first if cores are few.
#[cfg(target_os = "linux")]
pub fn lower_thread_priority() {
    const NICE: i32 = 5;
    if quorate_env::is_simulated() {
        return;
    }
    // On Linux, `None` means this thread only. Every process may lower its priority, and a failure would do
    // no harm.
    if let Err(error) = rustix::process::setpriority_process(None, NICE) {
        tracing::debug!(%error, "cannot lower a thread's priority");
    }
}

/// Does nothing: on other systems this would concern the whole process.
#[cfg(not(target_os = "linux"))]
pub fn lower_thread_priority() {}
