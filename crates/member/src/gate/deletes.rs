//! Refuses a delete that can never fit in the memory limit. A command is atomic, so all of its changes are in memory
//! until the next flush.

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_kv::{RangeRequest, ReadView};

use super::budget::MemoryError;
use super::permit::Permit;
use super::workers::Work;
use crate::Error;

/// The memory for the deletion of a key, besides the key itself. Its rows take about half of this, but the next write
/// copies them if a view holds their table.
pub(crate) const KEY_BYTES: usize = 1200;

impl Permit<'_> {
    /// Counts the keys in these ranges, each given as a key and an end.
    pub async fn check_delete_fits(&self, ranges: Vec<(Bytes, Bytes)>) -> Result<(), Error> {
        let counting = |(key, range_end)| RangeRequest {
            key,
            range_end,
            count_only: true,
            ..RangeRequest::default()
        };
        let ranges = Vec::from_iter(disjoint(ranges).into_iter().map(counting));
        let mut bytes = 0;
        for range in ranges {
            let quick = self
                .store()
                .read_on_node(true, move |kv| (kv.quick_range(&range), range));
            let (found, range) = quick.await?;
            bytes += match found? {
                Some(found) => found.count as usize * KEY_BYTES,
                None => {
                    self.read_view(Work::Whole, move |view| memory(view, range))
                        .await?
                }
            };
        }
        let budget = &self.gate.budget;
        if bytes > budget.spare_bytes {
            return Err(budget.refuse(MemoryError::Delete).into());
        }
        Ok(())
    }
}

fn memory(view: &ReadView, range: RangeRequest) -> Result<usize, quorate_kv::Error> {
    let (end, mut bytes) = (Some(&range.range_end).filter(|end| end[..] != [0]), 0);
    view.walk_keys(&range.key, end, &mut { usize::MAX }, |found| {
        bytes += KEY_BYTES + found.key.len();
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(bytes)
}

/// Joins the ranges that overlap. An end of one zero byte means no end.
fn disjoint(mut ranges: Vec<(Bytes, Bytes)>) -> Vec<(Bytes, Bytes)> {
    let is_open = |end: &Bytes| end[..] == [0];
    ranges.sort_unstable();
    ranges.dedup_by(|(key, end), (_, kept_end)| {
        let overlaps = is_open(kept_end) || key < kept_end;
        if overlaps && !is_open(kept_end) && (is_open(end) || end > kept_end) {
            *kept_end = end.clone();
        }
        overlaps
    });
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_counted_once() {
        let of = |ranges: &[(&'static str, &'static str)]| {
            Vec::from_iter(
                ranges
                    .iter()
                    .map(|(key, end)| (Bytes::from(*key), Bytes::from(*end))),
            )
        };
        let ranges = of(&[
            ("y", "z"),
            ("b", "e"),
            ("a", "c"),
            ("c", "d"),
            ("m", "p"),
            ("n", "\0"),
        ]);
        assert_eq!(disjoint(ranges), of(&[("a", "e"), ("m", "\0")]));
    }
}
