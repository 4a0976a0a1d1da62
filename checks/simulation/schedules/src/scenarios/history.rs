//! A random log, and what a store must hold after each of its batches. Results come from the reference model. Digests
//! and snapshots come from a second store, which applies the log on one thread and never flushes.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{LogId, SnapshotReader, StateMachine};
use quorate_kv::{
    Applied, Command, DeleteRangeRequest, Error, Kv, Options, PutRequest, RangeRequest, RangeResponse,
    ReadView, RequestOp, TxnRequest,
};

use crate::disk::ScheduledDisk;
use crate::random::{below, magnitude, one_in, pick};
use crate::testkit::store::Model;

/// The size of a workload, and in one of how many batches its rare events happen.
pub struct Shape {
    /// From 12 to 128, which fit into one transaction.
    pub keys: usize,
    pub max_value: usize,
    pub batches: usize,
    pub readers: usize,
    pub restore_odds: usize,
    pub defragment_odds: usize,
    pub scrub_odds: usize,
    pub may_fill: bool,
}

pub struct Batch {
    pub entries: Vec<(LogId, Bytes, Result<Applied, Error>)>,
    pub last: LogId,
    revision: i64,
    compacted: i64,
    reference: ReadView,
    /// If there is one, the store gets it instead of the entries.
    pub snapshot: Option<Vec<u8>>,
}

pub struct History {
    pub batches: Vec<Batch>,
    model: Model,
    keys: usize,
    max_value: usize,
    /// Its views are in use.
    reference: Kv,
}

fn key(number: usize) -> Bytes {
    format!("{number:04}{}", "/path".repeat(number % 23)).into()
}

pub fn read_to_end(stream: &mut dyn SnapshotReader, mut bytes: Vec<u8>) -> Vec<u8> {
    loop {
        match stream.read_chunk(20_000).expect("a snapshot is readable") {
            chunk if chunk.is_empty() => return bytes,
            chunk => bytes.extend_from_slice(&chunk),
        }
    }
}

impl History {
    pub fn generate(shape: &Shape) -> History {
        let mut history = History {
            batches: Vec::new(),
            model: Model::default(),
            keys: shape.keys,
            max_value: shape.max_value,
            reference: Kv::open(Arc::new(ScheduledDisk::default()), Options::default()).unwrap(),
        };
        for number in 0..shape.batches {
            let mut entries = Vec::new();
            for _ in 0..1 + below(3) {
                let at = LogId::new(1, history.reference.applied().index.get() + 1);
                let command = if at.index.get() == 1 {
                    history.puts(1)
                } else {
                    history.command()
                };
                let bytes = command.encode();
                history.reference.apply_without_output(at, &bytes);
                entries.push((at, bytes, history.model.apply(at, &command)));
            }
            let (kv, is_restored) = (&history.reference, number > 0 && one_in(shape.restore_odds));
            history.batches.push(Batch {
                entries,
                last: kv.applied(),
                revision: history.model.revision(),
                compacted: history.model.compacted(),
                reference: kv.read_view(),
                snapshot: is_restored.then(|| read_to_end(&mut *kv.snapshot().unwrap(), Vec::new())),
            });
        }
        history
    }

    fn put(&self, number: usize) -> PutRequest {
        let len = below(if one_in(40) { 20_000 } else { self.max_value });
        PutRequest {
            key: key(number),
            value: below(usize::MAX).to_le_bytes().repeat(len / 8).into(),
            prev_kv: one_in(2),
            ..PutRequest::default()
        }
    }

    fn puts(&self, odds: usize) -> Command {
        let puts = (0..self.keys)
            .filter(|_| one_in(odds))
            .map(|number| RequestOp::Put(self.put(number)));
        Command::Txn(TxnRequest {
            success: puts.collect(),
            ..TxnRequest::default()
        })
    }

    fn command(&self) -> Command {
        let (number, id) = (below(self.keys), 1 + below(2) as i64);
        match below(20) {
            0 | 1 => Command::Compact {
                revision: (self.model.revision() - below(6) as i64).max(1),
                physical: one_in(2),
            },
            2 | 3 => Command::DeleteRange(DeleteRangeRequest {
                key: key(number / 2),
                range_end: key(number / 2 + magnitude(self.keys)),
                prev_kv: one_in(2),
            }),
            4 => Command::LeaseGrant {
                id,
                ttl: 60,
                named: true,
            },
            5 => Command::LeaseRevoke { id, expiry: None },
            6..10 => Command::Put(PutRequest {
                lease: pick(&[0, id]),
                ..self.put(number)
            }),
            _ => self.puts(self.keys / pick(&[3, 12])),
        }
    }

    pub fn batch_of(&self, kv: &Kv) -> &Batch {
        let batch = self.batches.iter().find(|batch| batch.last == kv.applied());
        batch.expect("the store is at the end of a batch")
    }

    pub fn request(&self, batch: &Batch) -> RangeRequest {
        let (first, oldest) = (below(self.keys), batch.compacted.max(1));
        RangeRequest {
            key: key(first),
            range_end: if one_in(3) {
                Bytes::new()
            } else {
                key(first + magnitude(2 * self.keys))
            },
            revision: pick(&[
                0,
                0,
                oldest + below((batch.revision - oldest + 1) as usize) as i64,
            ]),
            limit: pick(&[0, 0, 1, 5]),
            count_only: one_in(5),
            ..RangeRequest::default()
        }
    }

    /// Returns the request for the next page, if there is one.
    pub fn check_range(
        &self,
        batch: &Batch,
        request: &RangeRequest,
        found: Result<RangeResponse, Error>,
    ) -> Option<RangeRequest> {
        let found = found.expect("a read succeeds");
        let revision = if request.revision > 0 {
            request.revision
        } else {
            batch.revision
        };
        let all: Vec<_> = self.model.read(request, revision).collect();
        let limit = match request.limit {
            _ if request.count_only => 0,
            0 => all.len(),
            limit => limit as usize,
        };
        let expected = (
            batch.revision,
            all.len() as i64,
            !request.count_only && all.len() > limit,
        );
        assert_eq!((found.revision, found.count, found.more), expected, "{request:?}");
        assert!(
            found.kvs.iter().eq(all.into_iter().take(limit)),
            "wrong keys or values for {request:?}"
        );
        let last = found.kvs.last().filter(|_| found.more)?;
        Some(RangeRequest {
            key: [&last.key[..], &[0]].concat().into(),
            revision,
            ..request.clone()
        })
    }

    pub fn check_events(&self, kv: &Kv) {
        let batch = self.batch_of(kv);
        let from = (batch.revision - below(10) as i64)
            .max(batch.compacted + 1)
            .max(2);
        let found = kv.history(from, 5000, true).expect("the history is readable");
        assert!(
            found
                .events
                .iter()
                .map(|event| &**event)
                .eq(self.model.events(from, found.through)),
            "wrong events from revision {from}"
        );
    }

    pub fn check_all(&self, kv: &Kv) {
        let (batch, all) = (
            self.batch_of(kv),
            RangeRequest {
                key: key(0),
                range_end: key(self.keys),
                ..RangeRequest::default()
            },
        );
        self.check_range(batch, &all, kv.range(&all));
        batch.check_digest(kv.digest().unwrap());
    }
}

impl Batch {
    pub fn check_digest(&self, digest: quorate_base::Digest) {
        assert_eq!(
            digest().expect("a digest succeeds"),
            u64::from(self.reference.hash().unwrap()),
            "wrong digest at {}",
            self.last
        );
    }
}
