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

/// Runs `work` at a low priority, and blocks until it has ended. A thread cannot raise its priority again, so this starts
/// one. If the system refuses that, the caller does the work. A panic reaches the caller.
#[allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a simulation starts no thread"
)]
pub fn at_low_priority<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let mut work = Some(work);
    let mut run = || work.take().expect("it runs once")();
    if quorate_env::is_simulated() {
        return run();
    }
    let ended = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("quorate-check".to_owned());
        let started = thread.spawn_scoped(scope, || {
            lower_thread_priority();
            run()
        });
        started.map(|thread| thread.join())
    });
    match ended {
        Ok(result) => result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(_) => run(),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    #[test]
    fn only_the_work_has_a_low_priority() {
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let before = nice();
        assert!(super::at_low_priority(nice) >= 5);
        assert_eq!(nice(), before);
    }
}
