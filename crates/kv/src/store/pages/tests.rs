//! This reader agrees with redb, and survives any bytes.

use proptest::prelude::*;
use quorate_base::{Disk, LogId, StateMachine};
use quorate_testkit::Random;
use quorate_testkit::disk::MemDisk;
use redb::ReadableDatabase;

use super::*;
use crate::store::file::{File, NEW_FILE, begin};
use crate::store::row::TABLES;
use crate::{Command, Kv, Options, PutRequest, ScrubPosition};

const TABLE: Definition = TABLES[0];

/// A file after random commits, some of them beside a reader, and the rows of its first table.
fn example(seed: u64, writes: usize) -> (Arc<dyn DiskFile>, BTreeMap<Bytes, Bytes>) {
    let (disk, mut random, mut rows) = (MemDisk::default(), Random(seed), BTreeMap::new());
    let file = File::begin(&disk, &Options::default(), None).unwrap();
    let mut readers = Vec::new();
    for _ in 0..5 {
        readers.extend((random.below(3) == 0).then(|| file.db.begin_read().unwrap()));
        let txn = begin(&file.db).unwrap();
        let mut table = txn.open_table(TABLE).unwrap();
        for _ in 0..writes {
            let key = Bytes::from(format!("{:0200}", random.below(2 * writes as u64)));
            if random.below(4) == 0 {
                table.remove(&key[..]).unwrap();
                rows.remove(&key);
            } else {
                let value = Bytes::from(vec![7; (1 << random.below(15)) - 1]);
                table.insert(&key[..], &value[..]).unwrap();
                rows.insert(key, value);
            }
        }
        drop(table);
        txn.commit().unwrap();
    }
    (disk.copy().open(NEW_FILE, false).unwrap(), rows)
}

#[test]
fn it_finds_the_rows_that_redb_wrote_and_accounts_for_every_block() {
    for seed in 1..6 {
        let (file, rows) = example(seed, 300);
        let pages = Pages::open(file, Checks::All).unwrap();
        assert!(pages.rows(TABLE, &[]).map(Result::unwrap).eq(rows.clone()));
        assert_eq!(pages.row_count(TABLE), rows.len() as u64);

        let mut header = [0; HEADER_BYTES];
        pages.file.read_at(0, &mut header).unwrap();
        let root = |at| Link::of_root(&header, 64 + 128 * usize::from(header[9] & 1) + at);
        pages.read_tables(root(8)).unwrap();
        FreeSpace::read(&pages).unwrap();
        let used = (1..pages.blocks).filter(|block| !pages.free.overlaps(*block..block + 1));
        assert_eq!(used.count() as u64, pages.bytes_read() / BLOCK);

        for (key, value) in rows {
            assert_eq!(pages.get(TABLE, &[&key[..], b"x"].concat()).unwrap(), None);
            assert_eq!(pages.get(TABLE, &key).unwrap(), Some(value.clone()));
            assert_eq!(
                pages.rows(TABLE, &key).next().unwrap().unwrap(),
                (key.clone(), value)
            );
        }
    }
}

/// Lists and audits the pages of the tables.
fn listed(pages: &Pages) -> io::Result<Vec<Range<u64>>> {
    let (mut list, mut audit) = (PageList::new(pages)?, Audit::default());
    while !list.extend(pages, 7)? {}
    for blocks in list.from(0) {
        audit.add(pages, &blocks, pages.read_blocks(&blocks)?)?;
    }
    audit.finish(pages).map(|()| list.from(0).collect())
}

#[test]
fn a_copy_has_exactly_the_blocks_that_redb_has_allocated() {
    for (seed, writes) in [(1, 0), (2, 3), (3, 40), (4, 300), (5, 1500)] {
        let file = ChecksummedFile::open(FILE, example(seed, writes).0).unwrap();
        let (pages, preamble) = Pages::with_preamble(Arc::new(file)).unwrap();
        let own = preamble.pages.into_iter().map(|(blocks, _)| blocks);
        let mut copied = Vec::from_iter(own.chain(listed(&pages).unwrap()).flatten());
        copied.sort_unstable();
        let allocated = (1..pages.blocks).filter(|block| !pages.free.overlaps(*block..block + 1));
        assert_eq!(copied, Vec::from_iter(allocated), "seed {seed}");
    }
}

#[test]
fn an_audit_refuses_a_page_that_overlaps_another_or_counts_as_free() {
    let pages = Pages::open(example(1, 50).0, Checks::All).unwrap();
    let blocks = listed(&pages).unwrap().remove(0);
    let (bytes, mut audit) = (pages.read_blocks(&blocks).unwrap(), Audit::default());
    audit.add(&pages, &blocks, bytes.clone()).unwrap();
    let free = (blocks.end..)
        .find(|block| pages.free.overlaps(*block..block + 1))
        .unwrap();
    for blocks in [blocks, free..free + 1] {
        audit.add(&pages, &blocks, bytes.clone()).unwrap_err();
    }
}

#[test]
fn an_intact_page_that_counts_as_free_is_damage() {
    let (file, _) = example(1, 50);
    // This combines the tables of the previous commit with the free space of the last one.
    let (blocks, mut header) = (
        ChecksummedFile::open(FILE, file.clone()).unwrap(),
        [0; HEADER_BYTES],
    );
    blocks.read_at(0, &mut header).unwrap();
    let [last, previous] = [header[9], !header[9]].map(|flags| 64 + 128 * usize::from(flags & 1) + 8);
    header.copy_within(previous..previous + 32, last);
    blocks.write_at(0, &header).unwrap();
    let error = Pages::open(file, Checks::All).err().unwrap();
    assert!(error.to_string().contains("counts as free"), "{error}");
}

#[test]
fn a_scrub_counts_the_rows_of_each_table_and_the_leases_even_in_a_short_step() {
    for name in ["keys", "changes", "leases", "attached"] {
        let disk = MemDisk::default();
        let mut kv = Kv::open(disk.shared(), Options::default()).unwrap();
        let put = Command::Put(PutRequest {
            key: "a".into(),
            ..PutRequest::default()
        });
        kv.apply(LogId::new(1, 1), &put.encode()).unwrap();
        kv.job(true).unwrap()().unwrap();

        // This changes the count in the list of tables, and that page's checksum in the header.
        let pages = Pages::open(disk.open(FILE, false).unwrap(), Checks::All).unwrap();
        let mut header = [0; HEADER_BYTES];
        pages.file.read_at(0, &mut header).unwrap();
        let root = 64 + 128 * usize::from(header[9] & 1) + 8;
        let blocks = pages.blocks_of(Link::of_root(&header, root).unwrap().page);
        let page = pages.read_blocks(&blocks).unwrap();
        let (list, mut forged) = (Node::parse(page.clone(), [None; 2]).unwrap(), page.to_vec());
        let definition = list.value(list.search(name.as_bytes())).as_ptr().addr() - page.as_ptr().addr();
        forged[definition + 1] = 9;
        pages.file.write_at(blocks.start * BLOCK, &forged).unwrap();
        let checksum = Node::parse(forged.into(), [None; 2]).unwrap().checksum();
        header[root + 8..][..16].copy_from_slice(&checksum.to_le_bytes());
        pages.file.write_at(0, &header).unwrap();
        pages.file.sync().unwrap();

        let error = kv
            .scrubber()
            .step(&ScrubPosition::default(), |_| name == "leases")
            .unwrap_err();
        assert!(error.to_string().contains("rows instead of 9"), "{name}: {error}");
    }
}

proptest! {
    #[test]
    fn any_bytes_under_valid_checksums_give_sorted_rows_or_errors(
        changes in prop::collection::vec((0..64u64, prop_oneof![0..16usize, 0..300usize], any::<u8>()), 1..20),
    ) {
        let (file, rows) = example(1, 20);
        let blocks = ChecksummedFile::open(FILE, file.clone()).unwrap();
        for (block, at, byte) in changes {
            let mut bytes = [0; BLOCK as usize];
            if blocks.read_at(block * BLOCK, &mut bytes).is_ok() {
                bytes[at] = byte;
                blocks.write_at(block * BLOCK, &bytes).unwrap();
            }
        }
        blocks.sync().unwrap();
        for pages in [Checks::Structure, Checks::All].into_iter().flat_map(|checks| Pages::open(file.clone(), checks)) {
            prop_assert!(pages.rows(TABLE, &[]).flatten().is_sorted_by(|a, b| a.0 < b.0));
            rows.keys().for_each(|key| drop(pages.get(TABLE, key)));
            if listed(&pages).is_ok() && pages.checks == Checks::All {
                prop_assert!(pages.rows(TABLE, &[]).all(|row| row.is_ok()));
            }
        }
    }
}
