//! The file format of bbolt, in which etcd keeps its data: pages of a B+ tree for each bucket, and two copies
//! of a page that says where the tree begins. `write` makes a file front to back, `read` reads one.
//!
//! All numbers are little-endian. A page begins with its id (8 bytes), its kind (2), the number of its
//! elements (2) and the number of further pages that belong to it (4). Then come the elements, then their
//! keys and values.

mod read;
mod write;

pub(super) use read::Reader;
pub(super) use write::{Buckets, Layout};

/// Pages of this size are written. Other sizes can be read.
const PAGE: usize = 4096;
const PAGE_HEADER: usize = 16;
const ELEMENT: usize = 16;

const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
const FREE: u16 = 16;

/// Marks an element whose value is a bucket.
const IS_BUCKET: u32 = 1;
/// The first page of a bucket and a counter that etcd does not use.
const BUCKET_HEADER: usize = 16;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The bytes of the first page's content that its checksum covers.
const CHECKED: usize = 56;

/// The checksum of a meta page: 64-bit FNV-1a.
fn checksum(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

#[cfg(test)]
mod tests {
    use std::io::{self, Cursor, Write};

    use super::*;

    type Rows = Vec<(Vec<u8>, Vec<u8>)>;

    fn file(buckets: &[(&str, Rows)]) -> Vec<u8> {
        let fill = |out: &mut Buckets<'_>| {
            for (name, rows) in buckets {
                out.begin(name);
                for (key, value) in rows {
                    out.put(key, value)?;
                }
                out.end()?;
            }
            Ok(())
        };
        let layout = Layout::of(fill).unwrap();
        let mut file = Vec::new();
        layout.write(fill, &mut file).unwrap();
        assert_eq!(file.len() as u64, layout.len());
        file
    }

    fn rows(file: &[u8], bucket: &str) -> io::Result<Rows> {
        Reader::open(Cursor::new(file))?
            .rows(bucket.as_bytes())?
            .map(|row| row.map(|(key, value)| (key.into(), value.into())))
            .collect()
    }

    /// Enough rows for three levels, some of them longer than a page.
    fn many() -> Rows {
        let value = |n: u64| vec![n as u8; if n.is_multiple_of(1000) { 20_000 } else { 60 }];
        (0..40_000u64)
            .map(|n| (n.to_be_bytes().to_vec(), value(n)))
            .collect()
    }

    #[test]
    fn what_was_written_is_read() {
        let few = vec![(b"a".to_vec(), b"1".to_vec()), (b"b".to_vec(), Vec::new())];
        let file = file(&[("key", many()), ("few", few.clone()), ("none", Rows::new())]);
        assert_eq!(rows(&file, "key").unwrap(), many());
        assert_eq!(rows(&file, "few").unwrap(), few);
        assert_eq!(rows(&file, "none").unwrap(), Rows::new());
        assert_eq!(rows(&file, "absent").unwrap(), Rows::new());
    }

    #[test]
    fn long_values_need_little_padding() {
        for len in [1400, 2100, 4096, 10_000] {
            let long = Rows::from_iter((0..=255).map(|n| (vec![n], vec![n; len])));
            let file = file(&[("key", long.clone())]);
            assert!(
                file.len() < long.len() * len * 11 / 10 + 6 * PAGE,
                "{len}: {}",
                file.len()
            );
            assert_eq!(rows(&file, "key").unwrap(), long);
        }
    }

    #[test]
    fn damage_is_an_error_or_harmless_and_never_a_panic() {
        let whole = file(&[("key", many()[..300].to_vec())]);
        for at in (0..whole.len()).step_by(31) {
            let mut damaged = whole.clone();
            damaged[at] ^= 0xff;
            let _ = rows(&damaged, "key");
        }
        for len in (0..whole.len()).step_by(511) {
            assert!(rows(&whole[..len], "key").is_err(), "{len} bytes");
        }
        let text = io::Read::bytes(&b"no database at all"[..])
            .map(Result::unwrap)
            .collect::<Vec<_>>();
        assert!(rows(&text, "key").is_err());
    }

    #[test]
    fn a_failed_write_is_reported() {
        struct Full;
        impl Write for Full {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(io::ErrorKind::StorageFull.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let fill = |out: &mut Buckets<'_>| {
            out.begin("key");
            out.put(b"a", b"1")?;
            out.end()
        };
        let error = Layout::of(fill).unwrap().write(fill, &mut Full).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }
}
