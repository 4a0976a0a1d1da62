//! Stores that are wrong under valid checksums, as versions 0.2.0 and 0.3.0 could leave them. A scrub finds the damage,
//! any use of the store reports it instead of panicking, and a salvage keeps each key or names it.

use std::io::Read;

use quorate_testkit::Random;
use quorate_testkit::campaign::short_or_full;

use super::repair::{is_reported, open_with_peers, scrub, source};
use super::salvage::{keys, salvaged};
use super::*;
use crate::support::apply;

/// Whether a page is a leaf with the test's keys or filler, and so has no numbers of other pages.
fn is_data_leaf(page: &[u8]) -> bool {
    let is_key = |bytes: &[u8]| bytes[0] == b'k' && bytes[1..].iter().all(u8::is_ascii_digit);
    page[0] == 1 && (page[4] == b'x' || page.windows(4).any(is_key))
}

/// Overwrites a block of the first group of a first store, and its checksum.
fn forge(file: &mut [u8], block: usize, content: &[u8]) {
    let identity = [1, (block - HEADER) as u64].map(u64::to_le_bytes);
    let sum = crc32c::crc32c_append(crc32c::crc32c(identity.as_flattened()), content);
    let at = layout::checksum_of((block * BLOCK) as u64).unwrap().start as usize;
    file[at..at + 4].copy_from_slice(&sum.to_le_bytes());
    file[block * BLOCK..][..BLOCK].copy_from_slice(content);
}

/// Reads or writes as a member would, and rebuilds the store if that reports damage. Returns the report.
fn use_and_repair(
    disk: &MemDisk,
    reads: bool,
    (at, snapshot, digest): &(LogId, Vec<u8>, u64),
) -> Option<String> {
    let (mut kv, request) = open_with_peers(disk).unwrap();
    let report = request.or_else(|| {
        let has_failed = reads && (answers(&kv).iter().any(Result::is_err) || kv.hash().is_err());
        let revision = kv.revision();
        let commands = (0..60).map(command).chain([Command::Compact {
            revision,
            physical: true,
        }]);
        for command in commands.filter(|_| !reads) {
            if let Err(Error::Storage(_)) = apply(&mut kv, &command) {
                break;
            }
        }
        let error = std::iter::from_fn(|| kv.job(true)).find_map(|job| job().err());
        assert!(error.as_ref().map_or(!has_failed, is_reported), "{error:?}");
        error.map(|error| error.to_string())
    })?;
    kv.rebuild(*at, &mut &snapshot[..]).unwrap();
    assert_eq!(kv.digest().unwrap()().unwrap(), *digest);
    scrub(&kv).unwrap();
    Some(report)
}

#[test]
fn a_page_in_the_wrong_place_is_found_reported_and_salvaged() {
    let disk = store(400);
    let (original, source) = (open(&disk).unwrap(), source());
    let (whole, right, hash) = (bytes(&disk), keys(&original), original.hash());
    let pages: Vec<usize> = (HEADER + 1..whole.len() / BLOCK)
        .filter(|block| whole[block * BLOCK] != 0)
        .collect();
    let (mut random, mut reports) = (Random(1), Vec::new());
    for (round, &block) in
        (0..short_or_full(4, 60)).flat_map(|round| pages.iter().map(move |block| (round, block)))
    {
        let other = pages[random.below(pages.len() as u64) as usize];
        println!("block {other} instead of block {block}");
        let (mut damaged, mut content) = (whole.clone(), whole[other * BLOCK..][..BLOCK].to_vec());
        if round % 4 == 3 {
            // The middle of a long page has no header.
            content[4..].fill(b'x');
        }
        forge(&mut damaged, block, &content);
        match Kv::open_verified(disk_of(&damaged).shared(), Options::default()) {
            Ok(kv) => assert_eq!(kv.hash(), hash),
            Err(error) => {
                assert!(is_reported(&error), "{error}");
                reports.extend(use_and_repair(&disk_of(&damaged), true, &source));
                // A member does not write into such a store, but repairs it at its start. redb reports a wrong leaf
                // even so; a page that names free ones can make it abort the process.
                if is_data_leaf(&content) && is_data_leaf(&whole[block * BLOCK..][..BLOCK]) {
                    reports.extend(use_and_repair(&disk_of(&damaged), false, &source));
                }
                // An outdated list of tables leads to an earlier commit, from which the log continues.
                if let Ok(salvage) = StoreSalvage::inspect(disk_of(&damaged).shared()) {
                    let applied = salvage.applied().index.get() as usize;
                    let earlier = (applied < 400).then(|| keys(&open(&store(applied)).unwrap()));
                    salvaged(&disk_of(&damaged), earlier.as_ref().unwrap_or(&right));
                }
            }
        }
    }
    for symptom in [
        "the storage engine panicked",
        "cannot decode a row",
        "is missing",
        "out of order",
    ] {
        assert!(reports.iter().any(|report| report.contains(symptom)), "{symptom}");
    }
}

/// `fixtures/README.md` says how these stores were made.
#[test]
fn the_stores_that_0_3_0_has_damaged_are_found_salvaged_and_repaired() {
    for (name, lost) in [("changes", 11), ("index", 0), ("system", 0)] {
        let path = format!("{}/tests/fixtures/c74afaf/{name}.gz", env!("CARGO_MANIFEST_DIR"));
        let mut whole = Vec::new();
        flate2::read::GzDecoder::new(std::fs::File::open(path).unwrap())
            .read_to_end(&mut whole)
            .unwrap();
        let (disk, new) = (
            MemDisk::of(&[("store".to_owned(), whole)].into()),
            MemDisk::default(),
        );
        let options = Options {
            slack_bytes: 0,
            ..Options::default()
        };
        let error = Kv::open_verified(disk.shared(), options.clone()).unwrap_err();
        assert!(
            is_reported(&error) && !error.to_string().contains("checksum"),
            "{name}: {error}"
        );

        let salvage = StoreSalvage::inspect(disk.shared()).unwrap();
        salvage.write(disk.shared(), &new, &options).unwrap();
        let (loss, kept) = (
            salvage.loss(),
            keys(&Kv::open_verified(new.shared(), options).unwrap()),
        );
        assert_eq!(loss.keys.len(), lost, "{name}");
        for number in 0..6000 {
            let key = Bytes::from(format!("/k/{number}"));
            let is_right = |pair: &KeyValue| {
                let tag = if pair.mod_revision <= 241 { 'v' } else { 'w' };
                pair.value == format!("{:x<2100}", format!("<{tag} {number}>"))
            };
            assert!(
                kept.get(&key).map_or(loss.keys.contains(&key), is_right),
                "{name}: {key:?}"
            );
        }
        assert!(use_and_repair(&disk, true, &source()).is_some(), "{name}");
    }
}
