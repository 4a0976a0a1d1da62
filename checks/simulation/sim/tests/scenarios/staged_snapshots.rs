//! The staging file of a snapshot after a failed sync. A later run finds data in memory that may never have
//! reached the medium.

use std::io::Read;

use bytes::Bytes;
use crc32c::crc32c;
use quorate_node::Staging;
use quorate_node::event::{Event, StageOp};
use quorate_node::staging::StagingReader;
use quorate_sim::disk::{Blow, SimDisk};
use quorate_sim::rng::Rng;

#[test]
fn pages_of_a_failed_sync_are_written_again_before_they_count() {
    for seed in 0..40 {
        let disk = SimDisk::new(Rng::new(seed));
        let (first, second) = (vec![7; 3000], vec![8; 2000]);
        let mut staging = Staging::new(disk.mount());
        let about = Bytes::from_static(b"a snapshot");
        staging.carry_out(StageOp::Begin { stream: 1, about }).unwrap();
        let piece = |stream, offset, crc, bytes: &[u8]| StageOp::Write {
            stream,
            offset,
            crc,
            bytes: Bytes::copy_from_slice(bytes),
        };
        staging.carry_out(piece(1, 0, crc32c(&first), &first)).unwrap();
        disk.arm(0, Blow::SyncError);
        staging.carry_out(StageOp::Sync { stream: 1 }).unwrap_err();
        disk.kill();
        let mut staging = Staging::new(disk.mount());
        let found = staging.carry_out(StageOp::Check).unwrap();
        assert!(matches!(
            found,
            Some(Event::StageChecked {
                len: 3000,
                end: true,
                ..
            })
        ));
        let whole = [first, second.clone()].concat();
        staging.carry_out(StageOp::Resume { stream: 2 }).unwrap();
        staging
            .carry_out(piece(2, 3000, crc32c(&whole), &second))
            .unwrap();
        staging.carry_out(StageOp::Finish { stream: 2 }).unwrap();
        disk.crash();
        let mut read = Vec::new();
        let mut reader = StagingReader::open(&*disk.mount()).unwrap();
        reader.read_to_end(&mut read).unwrap();
        assert!(read == whole, "seed {seed}");
    }
}
