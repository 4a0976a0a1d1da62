//! Faults at every disk call while a member receives and installs a store by its pages. The staging file and the store
//! are the real ones, and are called in the drivers' order.

use std::io::{self, ErrorKind};

use bytes::Bytes;
use quorate_base::{Disk, LogId, StateMachine};
use quorate_kv::{Command, Kv, Options, PutRequest, ScrubPosition};
use quorate_node::event::{Event, StageOp};
use quorate_node::staging::{self, STAGING, Staging};
use quorate_testkit::disk::{Fault, MemDisk};

fn open(disk: &MemDisk) -> io::Result<Kv> {
    // With this cache, the tail takes several commits.
    let options = Options {
        cache_bytes: 128 << 10,
        slack_bytes: 0,
        recent_from: 0,
        recent_share: 1,
        ..Options::default()
    };
    Kv::open_repairable(disk.shared(), options)
}

struct Transfer {
    source: Kv,
    about: Bytes,
    chunks: Vec<Bytes>,
}

/// What the member has promised, which outlives a crash.
#[derive(Clone, Copy, Default)]
struct Promised {
    staged: u64,
    is_logged: bool,
}

impl Transfer {
    fn new(filler: u8) -> Transfer {
        let mut source = open(&MemDisk::default()).unwrap();
        source.level(7);
        for n in 1..50 {
            let (key, value) = (format!("{}", n % 17).into(), vec![filler; 130 * n].into());
            let command = match n {
                1 | 40 => Command::grant(n as i64, 60),
                35 => Command::LeaseRevoke { id: 1, expiry: None },
                _ => Command::Put(PutRequest {
                    key,
                    value,
                    lease: (n < 35).into(),
                    ..PutRequest::default()
                }),
            };
            source.apply(LogId::new(1, n as u64), &command.encode()).unwrap();
            while n == 30
                && let Some(job) = source.job(true)
            {
                job().unwrap();
            }
        }
        let mut reader = source.snapshot_for_peer().unwrap();
        let chunks = std::iter::from_fn(|| Some(reader.read_chunk(1 << 20).unwrap()));
        let stream: Vec<u8> = chunks.take_while(|chunk| !chunk.is_empty()).flatten().collect();
        let chunks = stream.chunks(11_000).map(Bytes::copy_from_slice).collect();
        Transfer {
            source,
            about: vec![filler].into(),
            chunks,
        }
    }

    /// Continues the transfer, or begins it.
    fn stage(&self, staging: &mut Staging, promised: &mut Promised) -> io::Result<()> {
        let found = loop {
            if let Some(Event::StageChecked {
                about,
                len,
                end: true,
                ..
            }) = staging.carry_out(StageOp::Check)?
            {
                break if about.as_ref() == Some(&self.about) {
                    len
                } else {
                    0
                };
            }
        };
        assert!(found >= promised.staged, "acknowledged bytes are lost");
        let (stream, about) = (1, self.about.clone());
        let mut ops = vec![if found > 0 {
            StageOp::Resume { stream }
        } else {
            StageOp::Begin { stream, about }
        }];
        let (mut offset, mut crc) = (0, 0);
        for (number, chunk) in self.chunks.iter().enumerate() {
            crc = crc32c::crc32c_append(crc, chunk);
            if offset >= found {
                ops.push(StageOp::Write {
                    stream,
                    offset,
                    crc,
                    bytes: chunk.clone(),
                });
                ops.extend((number % 2 == 0).then_some(StageOp::Sync { stream }));
            }
            offset += chunk.len() as u64;
        }
        for op in ops.into_iter().chain([StageOp::Finish { stream }]) {
            match staging.carry_out(op)? {
                Some(Event::Staged { len, .. }) => promised.staged = len,
                Some(_) => {
                    promised.staged = 0;
                    return staging
                        .carry_out(StageOp::Discard)
                        .and(Err(ErrorKind::StorageFull.into()));
                }
                None => {}
            }
        }
        Ok(())
    }

    /// One run of the receiving process.
    fn run(&self, disk: &MemDisk, promised: &mut Promised, rebuilds: bool) -> io::Result<Kv> {
        let (mut kv, at) = (open(disk)?, self.source.applied());
        let mut staging = Staging::new(disk.shared()).with_sink(kv.snapshot_sink());
        if !promised.is_logged {
            self.stage(&mut staging, promised)?;
            promised.is_logged = true;
        }
        if kv.applied() != at {
            assert_eq!(kv.applied(), LogId::ZERO, "the state is the old or the new one");
            let mut restore = || {
                staging::restore(disk, |staged| {
                    if rebuilds {
                        kv.rebuild(at, staged)
                    } else {
                        kv.restore(at, staged)
                    }
                })
            };
            match restore() {
                Err(error) if error.kind() == ErrorKind::StorageFull && !rebuilds => restore(),
                restored => restored,
            }?;
        }
        staging.carry_out(StageOp::Discard).map(|_| kv)
    }

    fn finish(&self, disk: &MemDisk, mut promised: Promised, rebuilds: bool) {
        let kv = self.run(disk, &mut promised, rebuilds).unwrap();
        assert_eq!(kv.hash(), self.source.hash());
        kv.scrubber().step(&ScrubPosition::default(), |_| false).unwrap();
        assert!(!disk.list().unwrap().iter().any(|name| name.contains("incoming")));
    }
}

fn empty_store() -> MemDisk {
    let disk = MemDisk::default();
    open(&disk).unwrap();
    disk
}

#[test]
fn a_fault_at_any_call_loses_nothing_that_was_acknowledged() {
    let (transfer, empty) = (Transfer::new(1), empty_store());
    for (rebuilds, fault) in [
        (false, Fault::Crash),
        (true, Fault::Crash),
        (false, Fault::Short(ErrorKind::Other)),
        (false, Fault::Short(ErrorKind::StorageFull)),
    ] {
        let whole = empty.copy();
        let before = whole.calls();
        transfer.finish(&whole, Promised::default(), rebuilds);
        for call in 0..whole.calls() - before {
            println!("{fault:?} at call {call}");
            let (disk, mut promised) = (empty.copy(), Promised::default());
            disk.fail_at(call, fault);
            drop(transfer.run(&disk, &mut promised, rebuilds));
            transfer.finish(&disk.after_crash(&mut || false), promised, rebuilds);
            // The next run meets a second fault. After an error, it also sees what is not durable.
            let disk = if disk.is_down() {
                disk.after_random_crash(call)
            } else {
                disk
            };
            disk.fail_at(call * 7 % 60, Fault::Crash);
            drop(transfer.run(&disk, &mut promised, rebuilds));
            transfer.finish(&disk.after_random_crash(call), promised, rebuilds);
        }
    }
}

#[test]
fn pages_are_not_staged_and_never_mix_with_those_of_another_transfer() {
    let (first, second, disk) = (Transfer::new(1), Transfer::new(2), empty_store());
    let staging = |disk: &MemDisk| Staging::new(disk.shared()).with_sink(open(disk).unwrap().snapshot_sink());
    first
        .stage(&mut staging(&disk), &mut Promised::default())
        .unwrap();
    assert!(disk.files()[STAGING].len() + 30_000 < first.chunks.concat().len());
    for call in 0..40 {
        let disk = disk.copy();
        let mut staging = staging(&disk);
        disk.fail_at(call, Fault::Crash);
        second.stage(&mut staging, &mut Promised::default()).unwrap_err();
        first.finish(&disk.after_crash(&mut || false), Promised::default(), false);
    }
}
