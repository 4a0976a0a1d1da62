//! Ranges of keys, which etcd names by `key` and `range_end`.

use std::ops::Bound;

use bytes::{BufMut, Bytes, BytesMut};

/// The end of a range. An empty `range_end` means the single key, `"\0"` means everything from `key` on, and
/// any other means `[key, range_end)`.
pub(crate) fn end<'a>(key: &'a [u8], range_end: &'a [u8]) -> Bound<&'a [u8]> {
    match range_end {
        [] => Bound::Included(key),
        [0] => Bound::Unbounded,
        end => Bound::Excluded(end),
    }
}

/// Whether the range goes to the end of all keys.
pub(crate) fn is_open(range_end: &[u8]) -> bool {
    range_end == [0]
}

/// The `range_end` that selects all keys with this prefix. If no key follows them, that is one zero byte.
///
/// ```
/// assert_eq!(quorate_kv::prefix_end(b"a\xff"), &b"b"[..]);
/// assert_eq!(quorate_kv::prefix_end(b"\xff\xff"), &b"\0"[..]);
/// ```
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let Some(last) = prefix.iter().rposition(|byte| *byte < 0xff) else {
        return Bytes::from_static(&[0]);
    };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end.into()
}

/// Whether the range contains no key at all.
pub(crate) fn is_empty(key: &[u8], range_end: &[u8]) -> bool {
    !range_end.is_empty() && !is_open(range_end) && range_end <= key
}

/// The end of a range, never included. The range of a single key ends at the next possible key. So adjacent
/// ranges touch, and a `RangeSet` joins them.
pub(crate) fn exclusive_end(key: &[u8], range_end: &Bytes) -> Bound<Bytes> {
    match &range_end[..] {
        [] => {
            let mut next = BytesMut::with_capacity(key.len() + 1);
            next.put_slice(key);
            next.put_u8(0);
            Bound::Excluded(next.freeze())
        }
        [0] => Bound::Unbounded,
        _ => Bound::Excluded(range_end.clone()),
    }
}
