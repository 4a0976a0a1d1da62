//! How many files this process may have open. Every client connection is one.

use tokio::sync::Semaphore;

use crate::{MemoryLimit, ServerConfig};

/// Open files that are not for clients: log, store, peers, and some to spare. A member that could not open
/// the next segment of its log would have to end, and its clients would go on to the next one.
const RESERVED_FILES: u64 = 150;

/// How many clients may be connected when so many files may be open.
pub(crate) fn max_connections(limit: Option<u64>) -> usize {
    let most = Semaphore::MAX_PERMITS;
    limit.map_or(most, |limit| {
        let left = limit.saturating_sub(RESERVED_FILES.min(limit / 2));
        usize::try_from(left).map_or(most, |left| left.min(most))
    })
}

/// How many of these connections may be those of service checks instead. Each also needs up to 64 KiB.
pub(crate) fn max_probes(connections: usize, config: &ServerConfig) -> usize {
    if config.consul.check_networks.is_empty() {
        return 0;
    }
    let memory = config
        .member
        .memory_limit
        .unwrap_or_else(|| MemoryLimit::detect().0);
    (connections / 4).min(memory.bytes() >> 21).clamp(1, 4096)
}

/// Raises the soft limit of open files to the hard one, since every client connection is one, and returns it;
/// `None` if there is none.
pub fn raise_descriptor_limit() -> Option<u64> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        let raised = Rlimit {
            current: limit.maximum,
            ..limit
        };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            tracing::debug!(%error, "cannot raise the open file limit");
            return limit.current;
        }
    }
    limit.maximum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_open_files_are_not_for_clients() {
        let limits = [None, Some(20_000), Some(1024), Some(256), Some(10)];
        assert_eq!(
            limits.map(max_connections),
            [Semaphore::MAX_PERMITS, 19_850, 874, 128, 5]
        );
    }
}
