//! Writes a bbolt file and reads it back. Then corrupts it, or a file that etcd wrote, recomputes the checksums
//! of the meta pages, and reads every bucket. That must end, with rows or an error.
#![no_main]

use std::collections::BTreeMap;

use arbitrary::Arbitrary;
use libfuzzer_sys::fuzz_target;
use quorate_fuzz::Edit;

const PAGE: usize = 4096;
/// It has inline buckets, which our writer does not produce.
const ETCD_FILE: &[u8] =
    include_bytes!("../../../../../crates/cli/tests/fixtures/restored-by-etcd/used/member/snap/db");

type Database = BTreeMap<Vec<u8>, Vec<(Vec<u8>, Vec<u8>)>>;

#[allow(dead_code)]
#[path = "../../../../../crates/backup/src"]
mod backup {
    mod bbolt;

    use std::io::{self, Cursor};

    use super::Database;

    pub fn write(database: &Database) -> io::Result<Vec<u8>> {
        let fill = |out: &mut bbolt::Buckets<'_>| {
            for (name, rows) in database {
                out.begin(str::from_utf8(name).expect("generated as text"));
                rows.iter().try_for_each(|(key, value)| out.put(key, value))?;
                out.end()?;
            }
            Ok(())
        };
        let (layout, mut file) = (bbolt::Layout::of(fill)?, Vec::new());
        layout.write(fill, &mut file)?;
        assert_eq!(file.len() as u64, layout.len());
        Ok(file)
    }

    pub fn read(file: &[u8]) -> io::Result<Database> {
        let mut reader = bbolt::Reader::open(Cursor::new(file))?;
        assert!(reader.len() <= file.len() as u64);
        let mut database = Database::new();
        for name in reader.buckets()? {
            let rows = reader.rows(&name)?;
            let rows = rows.map(|row| row.map(|(key, value)| (key.into(), value.into())));
            database.insert(name.to_vec(), rows.collect::<io::Result<_>>()?);
        }
        Ok(database)
    }
}

#[derive(Arbitrary, Debug)]
struct Input {
    edits: Vec<Edit>,
    /// The lengths of keys and values by bucket. `None` selects the file of etcd.
    buckets: Option<BTreeMap<String, Vec<(u16, u16)>>>,
}

fuzz_target!(|input: Input| {
    let mut file = match input.buckets {
        None => ETCD_FILE.to_vec(),
        Some(buckets) => {
            let buckets = buckets.into_iter().filter(|(name, _)| !name.is_empty()).take(3);
            let database = buckets
                .map(|(name, lengths)| (name.into(), rows(&lengths)))
                .collect();
            let file = backup::write(&database).expect("a vector grows");
            assert!(backup::read(&file).expect("our own file") == database);
            file
        }
    };
    for edit in &input.edits {
        edit.apply(&mut file, PAGE);
    }
    for page in file.as_chunks_mut::<PAGE>().0.iter_mut().take(2) {
        let fnv1a = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        let checksum = page[16..72].iter().fold(0xcbf2_9ce4_8422_2325, fnv1a);
        page[72..80].copy_from_slice(&checksum.to_le_bytes());
    }
    let read = backup::read(&file);
    assert!(read.is_ok() || !input.edits.is_empty(), "{read:?}");
});

/// Rows in key order. Long keys make a deep tree out of few rows, and long values need overflow pages.
fn rows(lengths: &[(u16, u16)]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let fill = |byte, length: u16| vec![byte; usize::from(length) % (PAGE + PAGE / 2)];
    let row = |(number, (key, value)): (u8, &(u16, u16))| (fill(number, *key | 1), fill(!number, *value));
    (0..24).zip(lengths).map(row).collect()
}
