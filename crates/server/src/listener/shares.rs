//! Keeps one client address from taking all connection slots. An address may hold at most [`FACTOR`] times as many
//! connections to a port as there are free slots. So a single address can use most slots, but always leaves some
//! for others, and for the other ports.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

const FACTOR: usize = 16;

/// The connections of one port, by address. The clients of a Unix socket count as one address.
#[derive(Default)]
pub(super) struct Shares {
    held: HashMap<Option<IpAddr>, Weak<()>>,
    /// Addresses without connections are removed when the map reaches this size.
    sweep_at: usize,
}

/// Counts as a connection of its address until it is dropped.
pub(super) struct Share {
    _count: Arc<()>,
}

impl Shares {
    /// `None` if the address has too many connections while only `free` slots are left.
    pub fn take(&mut self, address: Option<IpAddr>, free: usize) -> Option<Share> {
        if self.held.len() >= self.sweep_at {
            self.held.retain(|_, held| held.strong_count() > 0);
            self.sweep_at = 2 * self.held.len() + 1;
        }
        let held = self.held.entry(address).or_default();
        if held.strong_count() > free.saturating_mul(FACTOR) {
            return None;
        }
        let count = held.upgrade().unwrap_or_default();
        *held = Arc::downgrade(&count);
        Some(Share { _count: count })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(n: u32) -> Option<IpAddr> {
        Some(IpAddr::V4(n.into()))
    }

    #[test]
    fn each_address_leaves_slots_for_the_next() {
        let (mut shares, mut free) = (Shares::default(), 1700);
        let mut fill = |address| {
            let take = || shares.take(address, free - 1).inspect(|_| free -= 1);
            std::iter::from_fn(take).collect::<Vec<_>>()
        };
        let (first, second) = (fill(host(1)), fill(host(2)));
        assert_eq!((first.len(), second.len(), free), (1600, 94, 6));
        assert!(
            shares.take(host(3), 0).is_some(),
            "a new address gets the last slot"
        );
        assert!(shares.take(host(1), free).is_none());
        drop(first);
        assert!(shares.take(host(1), free).is_some());
    }

    #[test]
    fn addresses_without_connections_are_forgotten() {
        let mut shares = Shares::default();
        let kept = shares.take(host(0), 0);
        (1..1000).for_each(|n| drop(shares.take(host(n), 0)));
        assert!(shares.held.len() <= 3);
        assert!(kept.is_some() && shares.take(host(0), 0).is_none());
    }
}
