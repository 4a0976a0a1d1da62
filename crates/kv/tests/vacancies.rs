//! Scans skip long runs of deleted keys, and still agree with the model at every revision and from every view.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_base::{Job, LogId, StateMachine};
use quorate_kv::*;
use quorate_testkit::Random;
use quorate_testkit::campaign::short_or_full;
use quorate_testkit::disk::MemDisk;
use quorate_testkit::store::Model;

use crate::support::{apply, jobs, put};

fn key(number: u64) -> Bytes {
    format!("key{number:08}").into()
}

fn range(from: u64, to: u64) -> RangeRequest {
    RangeRequest {
        key: key(from),
        range_end: key(to),
        ..RangeRequest::default()
    }
}

fn delete(from: u64, to: u64) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key(from),
        range_end: key(to),
        prev_kv: false,
    }
}

/// Holds if no key of the range exists.
fn is_empty(from: u64, to: u64) -> Compare {
    Compare {
        key: key(from),
        range_end: key(to),
        target: CompareTarget::Version(0),
        op: CompareOp::Equal,
    }
}

fn txn(compare: Vec<Compare>, success: impl IntoIterator<Item = RequestOp>) -> TxnRequest {
    TxnRequest {
        compare,
        success: success.into_iter().collect(),
        failure: Vec::new(),
    }
}

#[test]
fn only_the_first_scan_visits_the_deleted_keys() {
    const DELETED: u64 = 30_000;
    let (disk, cache_bytes) = (MemDisk::default(), 64 << 10);
    let options = Options {
        cache_bytes,
        ..Options::default()
    };
    let mut kv = Kv::open(disk.shared(), options).unwrap();
    let (head, rest) = (range(0, u64::from(u16::MAX)), DELETED - 2);
    for number in 0..DELETED {
        apply(&mut kv, &Command::Put(put(key(number + 1), "v"))).unwrap();
        apply(&mut kv, &Command::DeleteRange(delete(number, number + 1))).unwrap();
        // Two thirds of the tombstones are on disk, and the others in memory.
        if number == DELETED / 3 * 2 {
            jobs(&mut kv, true);
        }
    }
    assert_eq!(kv.quick_range(&head), Ok(None), "the first scan is long");
    assert_eq!(kv.range(&head).unwrap().count, 1);

    for _ in 0..2 {
        for (revision, first) in [(0, DELETED), (kv.revision() - 4, rest)] {
            let request = RangeRequest {
                revision,
                ..head.clone()
            };
            // The keys that were deleted later are visited, and so are their changes.
            disk.take_reads();
            assert_eq!(kv.range(&request).unwrap().kvs[0].key, key(first));
            assert!(disk.take_reads().len() < 40, "at revision {revision}");
        }
        assert!(kv.quick_range(&head).unwrap().is_some());
        let compare = txn(
            vec![is_empty(0, DELETED)],
            [RequestOp::DeleteRange(delete(0, DELETED))],
        );
        disk.take_reads();
        apply(&mut kv, &Command::Txn(compare)).unwrap();
        assert!(disk.take_reads().len() < 10);
        jobs(&mut kv, true);
    }
}

const KEYS: u64 = 1500;

struct World {
    random: Random,
    kv: Kv,
    model: Model,
    job: Option<Job>,
    /// Earlier views, each with its compacted and its latest revision.
    views: VecDeque<(ReadView, i64, i64)>,
}

impl World {
    fn apply(&mut self, command: Command) {
        let at = LogId::new(1, self.kv.applied().index.next().get());
        let found = self.kv.apply(at, &command.encode());
        assert!(found == self.model.apply(at, &command), "{command:?}: {found:?}");
    }

    fn bounds(&mut self, lengths: &[u64]) -> (u64, u64) {
        let from = self.random.below(KEYS) * self.random.below(4).min(1);
        let length = self.random.pick(lengths);
        (from, from + 1 + self.random.below(length))
    }

    fn request(&mut self, compacted: i64, latest: i64) -> RangeRequest {
        let (from, to) = self.bounds(&[50, KEYS, KEYS]);
        let oldest = compacted.max(1);
        let any = oldest + self.random.below((latest - oldest + 1) as u64) as i64;
        RangeRequest {
            revision: self.random.pick(&[0, 0, any, oldest.max(latest - 3)]),
            limit: self.random.pick(&[0, 1, 20]),
            count_only: self.random.one_in(5),
            keys_only: self.random.one_in(4),
            sort_target: self.random.pick(&[
                SortTarget::Key,
                SortTarget::Key,
                SortTarget::Create,
                SortTarget::Value,
            ]),
            sort_order: SortOrder::Ascend,
            ..range(from, to)
        }
    }

    fn write(&mut self) {
        let (from, to) = self.bounds(&[1, 1, 30, 600]);
        let lease = self.random.pick(&[0, 1, 2]);
        let puts = (from..to).map(|number| {
            RequestOp::Put(PutRequest {
                lease,
                ..put(key(number), (number % 7).to_string())
            })
        });
        let (compare, read) = (self.bounds(&[30, KEYS]), RequestOp::Range(range(0, KEYS)));
        let command = match self.random.below(8) {
            0..2 => {
                for puts in Vec::from_iter(puts).chunks(100) {
                    self.apply(Command::Txn(txn(Vec::new(), puts.to_vec())));
                }
                return;
            }
            2 => Command::Txn(txn(vec![is_empty(compare.0, compare.1)], puts.take(100))),
            // The reads see the writes of their own transaction.
            3 => Command::Txn(txn(
                Vec::new(),
                [read.clone()].into_iter().chain(puts.take(2)).chain([read]),
            )),
            4 => Command::Txn(txn(Vec::new(), [RequestOp::DeleteRange(delete(from, to)), read])),
            _ => Command::DeleteRange(delete(from, to + 2 * (to - from))),
        };
        self.apply(command);
    }

    fn step(&mut self) {
        let (compacted, latest) = (self.model.compacted(), self.model.revision());
        match self.random.below(40) {
            0..10 => self.write(),
            10 => {
                let revision = latest - self.random.below(20) as i64;
                let physical = self.random.one_in(2);
                self.apply(Command::Compact { revision, physical });
            }
            11..17 => match self.job.take() {
                Some(job) => job().unwrap(),
                None => self.job = self.kv.job(self.random.one_in(3)),
            },
            17 => {
                self.views.push_front((self.kv.read_view(), compacted, latest));
                self.views.truncate(3);
            }
            18..26 if !self.views.is_empty() => {
                let at = self.random.below(self.views.len() as u64) as usize;
                let (_, compacted, latest) = self.views[at];
                let request = self.request(compacted, latest);
                let found = self.views[at].0.range(&request).unwrap();
                let revision = if request.revision > 0 {
                    request.revision
                } else {
                    latest
                };
                let expected = Vec::from_iter(self.model.read(&request, revision));
                assert_eq!(found.count, expected.len() as i64, "an earlier view: {request:?}");
            }
            _ => {
                let request = self.request(compacted, latest);
                let found = match self.kv.read_view_for(&request).filter(|_| self.random.one_in(2)) {
                    Some(view) => view.range(&request),
                    None => self.kv.range(&request),
                };
                assert!(found == self.model.range(&request), "{request:?}");
            }
        }
    }
}

#[test]
fn reads_among_deleted_keys_agree_with_the_model() {
    for seed in 1..=short_or_full(6, 200) {
        let mut random = Random(seed);
        let options = Options {
            // With the smaller size, long deletes are bulk deletes.
            flush_bytes: random.pick(&[100 << 10, 8 << 20]),
            recent_from: 200,
            ..Options::default()
        };
        let mut world = World {
            random,
            kv: Kv::open(MemDisk::default().shared(), options).unwrap(),
            model: Model::default(),
            job: None,
            views: VecDeque::new(),
        };
        for id in [1, 2] {
            let (ttl, named) = (60, true);
            world.apply(Command::LeaseGrant { id, ttl, named });
        }
        (0..1500).for_each(|_| world.step());
    }
}
