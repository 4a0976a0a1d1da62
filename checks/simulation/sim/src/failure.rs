//! The ways in which a run can fail. A panic of the code under test becomes such a failure, and does not end
//! the simulator.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use thiserror::Error;

use crate::checker::Violation;
use crate::history;

/// Why a run failed. Each kind has its own exit code.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Failure {
    /// The code under test panicked, or refused to start after a crash that it must survive.
    #[error("crash: {0}")]
    Crash(String),
    /// Nothing wrong happened, but something necessary did not happen either.
    #[error("liveness: {0}")]
    Liveness(String),
    /// An invariant or the history is broken.
    #[error("correctness: {0}")]
    Correctness(String),
}

impl Failure {
    /// The exit code of `quorate-sim`.
    pub fn exit_code(&self) -> u8 {
        match self {
            Failure::Crash(_) => 10,
            Failure::Liveness(_) => 11,
            Failure::Correctness(_) => 12,
        }
    }
}

impl From<Violation> for Failure {
    fn from(violation: Violation) -> Failure {
        Failure::Correctness(violation.to_string())
    }
}

impl From<history::Violation> for Failure {
    fn from(violation: history::Violation) -> Failure {
        Failure::Correctness(violation.to_string())
    }
}

thread_local! {
    static CATCHING: Cell<bool> = const { Cell::new(false) };
    static MESSAGE: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Runs `code`. If it panics, this returns the message. Panics elsewhere are reported as usual.
pub fn catch<T>(code: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if CATCHING.get() {
                MESSAGE.set(info.to_string().replace('\n', " "));
            } else {
                usual(info);
            }
        }));
    });
    let before = CATCHING.replace(true);
    // A panic may leave data half changed. No one uses that data, since the run is over.
    let result = panic::catch_unwind(AssertUnwindSafe(code));
    CATCHING.set(before);
    result.map_err(|_| MESSAGE.take())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_becomes_its_message() {
        assert_eq!(catch(|| 3), Ok(3));
        let message = catch(|| panic!("the reason is {}", 7)).unwrap_err();
        assert!(
            message.contains("the reason is 7") && message.contains("failure.rs"),
            "{message}"
        );
    }
}
