//! The order in which the disk thread reports to the driver.

use std::io::ErrorKind;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc;

use quorate_testkit::{Call, TempDir, hooked};

use super::*;
use crate::{DirDisk, Executor};

/// Otherwise a client could respond to the acknowledgement with a command that the leader accepts, although
/// its followers already refuse it.
#[test]
fn an_exhausted_reserve_is_reported_before_the_write_that_exhausted_it() {
    let dir = TempDir::new();
    let full = Arc::new(AtomicBool::new(false));
    let is_full = full.clone();
    let disk = hooked(DirDisk::open(dir.path()).unwrap(), move |_, call| match call {
        Call::Create if is_full.load(Relaxed) => Err(ErrorKind::StorageFull.into()),
        _ => Ok(()),
    });
    let wal = Wal::open(disk.clone(), quorate_wal::Options::new(1), &mut |_| ()).unwrap();
    full.store(true, Relaxed);
    let (sender, received) = mpsc::channel();
    let reports: Reports = Arc::new(move |report| drop(sender.send(report)));
    let executor = Executor::start().unwrap();
    let (thread, gone) = DiskThread::spawn(
        wal,
        Staging::new(disk),
        None,
        Arc::default(),
        reports,
        executor.spawner(),
    )
    .unwrap();

    let mut reported = Space::Ok;
    for id in 1.. {
        let (index, body) = (Index(id), Bytes::from(vec![0; 1 << 20]));
        let records = vec![Record::Entry { index, body }];
        thread.write(vec![LogOp::Write { id, records }]);
        loop {
            match received.recv().unwrap() {
                Report::Space(space) => reported = space,
                Report::Events(_) => break,
                _ => panic!("write {id} failed"),
            }
        }
        if thread.log.lock().as_ref().unwrap().space() == Space::Out {
            break;
        }
    }
    assert_eq!(reported, Space::Out);
    drop(thread);
    let _ = gone.blocking_recv();
}
