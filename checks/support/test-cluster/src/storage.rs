//! Opens the log on a member's disk.

use quorate_base::NodeId;
use quorate_wal::{OpenError, Options, Record, Wal};

use crate::parts::disk::SimDisk;

/// Small segments are cheap to allocate and to scan at a restart.
const SEGMENT_BYTES: u32 = 16 << 10;

pub(crate) fn open_log(id: NodeId, disk: &SimDisk, visit: &mut dyn FnMut(Record)) -> Result<Wal, OpenError> {
    let options = Options {
        segment_bytes: SEGMENT_BYTES,
        ..Options::new(id.0)
    };
    Wal::open(disk.mount(), options, visit)
}

#[cfg(test)]
mod tests {
    use quorate_base::Index;

    use super::*;
    use crate::parts::disk::Blow;
    use crate::parts::rng::Rng;

    const ID: NodeId = NodeId(1);

    /// A disk with an unsynced entry, one of whose sectors has a single bit set.
    fn writing(seed: u64) -> SimDisk {
        let disk = SimDisk::new(Rng::new(seed));
        let mut wal = open_log(ID, &disk, &mut drop).unwrap();
        let mut body = vec![0; 2000];
        body[1000] = 1;
        let (index, body) = (Index(1), body.into());
        disk.arm(0, Blow::PowerLoss);
        assert!(wal.append(&[vec![Record::Entry { index, body }]]).is_err());
        disk
    }

    #[test]
    fn a_power_failure_never_leaves_a_log_that_is_refused() {
        for seed in 0..200 {
            let disk = writing(seed);
            disk.crash();
            open_log(ID, &disk, &mut drop).unwrap();
        }
    }
}
