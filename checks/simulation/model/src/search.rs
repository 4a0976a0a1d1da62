//! Runs one search with Stateright's checkers, within limits of time, memory and states, and reports why it
//! ended.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use stateright::{Checker, HasDiscoveries, Model};

use crate::cluster::{Cluster, Sizes};

/// The limits at which a search ends early.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The longest time.
    pub time: Duration,
    /// The most memory of the process in bytes.
    pub memory: u64,
    /// The most unique states.
    pub states: usize,
    /// Search depth first. That takes far less memory and gives longer paths.
    pub depth_first: bool,
}

/// Why a search ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Every state within the bounds was seen.
    Exhausted,
    /// An invariant is broken.
    Violation,
    /// The time is used up.
    Time,
    /// The memory is used up.
    Memory,
    /// The limit of states was reached.
    States,
}

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The message.
    pub invariant: Arc<str>,
    /// The actions that led there.
    pub path: Vec<String>,
}

/// The result of a search.
#[derive(Clone, Debug)]
pub struct Report {
    /// The number of distinct states, by their 64-bit fingerprints.
    pub unique: usize,
    /// The number of states reached, repetitions included.
    pub generated: usize,
    /// The longest path.
    pub depth: usize,
    /// The duration.
    pub time: Duration,
    /// Why it ended.
    pub end: End,
    /// The most memory that the process had during the search, in bytes; 0 if unknown. It includes what the
    /// allocator kept from earlier searches.
    pub memory: u64,
    /// The broken invariant, if there is one.
    pub violation: Option<Violation>,
    /// The number of events, by kind.
    pub seen: std::collections::BTreeMap<&'static str, u64>,
    /// The sizes of the tables.
    pub sizes: Sizes,
}

/// Searches from all starting states of `cluster`.
pub fn search(cluster: Cluster, limits: Limits) -> Report {
    let halt = cluster.halt();
    let builder = cluster.checker().finish_when(HasDiscoveries::AnyFailures);
    match limits.depth_first {
        true => watch(builder.spawn_dfs(), &halt, limits),
        false => watch(builder.spawn_bfs(), &halt, limits),
    }
}

fn watch(mut checker: impl Checker<Cluster>, halt: &std::sync::atomic::AtomicBool, limits: Limits) -> Report {
    let begun = Instant::now();
    let mut memory = resident();
    let mut end = End::Exhausted;
    let handles = checker.handles();
    while !handles.iter().all(std::thread::JoinHandle::is_finished) {
        std::thread::sleep(
            Duration::from_millis(2)
                .max(begun.elapsed() / 50)
                .min(Duration::from_millis(100)),
        );
        memory = memory.max(resident());
        let over = [
            (begun.elapsed() >= limits.time, End::Time),
            (memory >= limits.memory, End::Memory),
            (checker.unique_state_count() >= limits.states, End::States),
        ];
        if end == End::Exhausted
            && let Some((_, why)) = over.into_iter().find(|over| over.0)
        {
            end = why;
            halt.store(true, Ordering::Relaxed);
        }
    }
    let time = begun.elapsed();
    for handle in handles {
        if let Err(panic) = handle.join() {
            std::panic::resume_unwind(panic);
        }
    }
    halt.store(false, Ordering::Relaxed);
    let violation = violation(&checker);
    Report {
        unique: checker.unique_state_count(),
        generated: checker.state_count(),
        depth: checker.max_depth(),
        time,
        end: if violation.is_some() { End::Violation } else { end },
        memory,
        violation,
        seen: checker.model().seen(),
        sizes: checker.model().sizes(),
    }
}

fn violation(checker: &impl Checker<Cluster>) -> Option<Violation> {
    let (_, path) = checker.discoveries().into_iter().next()?;
    let cluster = checker.model();
    let found = path.last_state().violation.clone()?;
    let start = checker.model().init_states().into_iter().next()?;
    let actions = path.into_actions();
    // The path uses the node ids of the start, so that a cluster without symmetry can follow it.
    let (invariant, actions) = match cluster.with_initial_ids(&start, actions.clone()) {
        Some((end, actions)) => (end.violation.unwrap_or(found), actions),
        None => (found, actions),
    };
    Some(Violation {
        invariant,
        path: actions.iter().map(|action| cluster.write(action)).collect(),
    })
}

/// The memory of this process in bytes; 0 if the system does not tell.
pub fn resident() -> u64 {
    let Ok(text) = std::fs::read_to_string("/proc/self/statm") else {
        return 0;
    };
    let pages = text
        .split_whitespace()
        .nth(1)
        .and_then(|pages| pages.parse::<u64>().ok());
    pages.unwrap_or(0) * 4096
}
