//! Opens the log on a member's disk, and cuts that disk's power.

use quorate_base::NodeId;
use quorate_wal::{OpenError, Options, Record, Wal};

use crate::parts::disk::{CrashReport, SimDisk};

/// Small segments are cheap to allocate and to scan at a restart.
const SEGMENT_BYTES: u32 = 16 << 10;

pub(crate) fn open_log(id: NodeId, disk: &SimDisk, visit: &mut dyn FnMut(Record)) -> Result<Wal, OpenError> {
    let options = Options {
        segment_bytes: SEGMENT_BYTES,
        ..Options::new(id.0)
    };
    Wal::open(disk.mount(), options, visit)
}

fn is_refused(id: NodeId, disk: &SimDisk) -> bool {
    matches!(
        open_log(id, &disk.durable_copy(), &mut drop),
        Err(OpenError::Damaged(_))
    )
}

/// Keeps a random part of the unsynced writes.
///
/// The log refuses a torn write that lacks a single bit, because corruption looks the same. That would be no
/// fault of the state machine, so such a power failure loses all unsynced writes instead.
pub(crate) fn cut_power(id: NodeId, disk: &mut SimDisk) -> CrashReport {
    let synced = disk.durable_copy();
    let report = disk.crash();
    if report.is_torn() && is_refused(id, disk) {
        *disk = synced;
    }
    report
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
        let mut avoided = 0;
        for seed in 0..200 {
            let (plain, mut disk) = (writing(seed), writing(seed));
            plain.crash();
            avoided += u32::from(is_refused(ID, &plain));
            cut_power(ID, &mut disk);
            open_log(ID, &disk, &mut drop).unwrap();
        }
        assert!(avoided > 0);
    }
}
