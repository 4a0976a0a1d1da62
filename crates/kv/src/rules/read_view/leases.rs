//! Reads the leases and their keys in bounded pages, for diagnostics.

use std::ops::Bound;

use bytes::Bytes;

use super::ReadView;
use crate::error::Error;
use crate::store::row::{Attached, LeaseRow, Leases};
use crate::types::Lease;

/// A page of keys ends when they have this many bytes.
const PAGE_BYTES: usize = 1 << 20;

/// The ID of a lease, and a key that is attached to it.
type LeasedKey = (i64, Bytes);

impl ReadView {
    /// The first `limit` leases with IDs from `from` on, in order.
    pub fn leases_from(&self, from: i64, limit: usize) -> Result<Vec<Lease>, Error> {
        let bounds = (Bound::Included(from), Bound::Unbounded);
        let mut leases = Vec::new();
        for row in self.reader().layers.range::<Leases>(&bounds)?.take(limit) {
            let row = row?;
            let id = row.key;
            let LeaseRow { ttl, grant, .. } = row.value()?;
            leases.push(Lease { id, ttl, grant });
        }
        Ok(leases)
    }

    /// The first `limit` keys of a lease, in order. They end early once they exceed `max_bytes`.
    pub fn first_lease_keys(&self, id: i64, limit: usize, max_bytes: usize) -> Result<Vec<Bytes>, Error> {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        for row in self
            .reader()
            .layers
            .range::<Attached>(&Attached::bounds(id, Bytes::new()))?
            .take(limit)
        {
            let (_, key) = row?.key;
            bytes += key.len();
            keys.push(key);
            if bytes > max_bytes {
                break;
            }
        }
        Ok(keys)
    }

    /// Up to `limit` pairs of a lease's ID and one of its keys, in order from `from` on, and the pair at which the
    /// next page begins.
    pub fn leased_keys(
        &self,
        from: LeasedKey,
        limit: usize,
    ) -> Result<(Vec<LeasedKey>, Option<LeasedKey>), Error> {
        let bounds = (Bound::Included(from), Bound::Unbounded);
        let (mut page, mut bytes) = (Vec::new(), 0);
        for row in self.reader().layers.range::<Attached>(&bounds)? {
            let leased = row?.key;
            if page.len() >= limit || bytes >= PAGE_BYTES {
                return Ok((page, Some(leased)));
            }
            bytes += leased.1.len();
            page.push(leased);
        }
        Ok((page, None))
    }
}
