//! The engine against a model of the store, in which other clients write between any two of its calls, leases
//! expire, and transactions end with an unknown outcome.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt;
use quorate_admin::Id;
use quorate_admin::history::{Changed, RevertRequest, Skipped};
use quorate_kv::{CompareTarget, RequestOp, convert};
use quorate_testkit::Random;

use super::keys::write::digest;
use super::*;

const KEYS: u64 = 12;
const MAX_KEYS: usize = 5;

#[derive(Debug)]
enum Failed {
    Interrupted,
    Refused(Refusal),
}

impl From<Refusal> for Failed {
    fn from(refusal: Refusal) -> Failed {
        Failed::Refused(refusal)
    }
}

#[derive(Default)]
struct Store {
    revision: i64,
    changes: BTreeMap<Bytes, Vec<(i64, Option<Content>)>>,
    leases: BTreeSet<i64>,
    /// What other clients last wrote to each key after the preview.
    foreign: BTreeMap<Bytes, Option<Content>>,
}

impl Store {
    fn at(&self, key: &Bytes, revision: i64) -> Option<(i64, Content)> {
        let (revision, content) = self
            .changes
            .get(key)?
            .iter()
            .rfind(|change| change.0 <= revision)?;
        Some((*revision, content.clone()?))
    }

    fn content(&self, key: &Bytes, revision: i64) -> Option<Content> {
        self.at(key, revision).map(|(_, content)| content)
    }

    fn set(&mut self, key: Bytes, content: Option<Content>) {
        self.changes
            .entry(key)
            .or_default()
            .push((self.revision, content));
    }

    fn foreign_write(&mut self, key: Bytes, content: Option<Content>) {
        if content.is_some() || self.at(&key, self.revision).is_some() {
            self.revision += 1;
            self.foreign.insert(key.clone(), content.clone());
            self.set(key, content);
        }
    }

    /// Puts a key, deletes it, or does both.
    fn random_write(&mut self, random: &mut Random) {
        let key = key(random.below(KEYS));
        let lease = random.below(8) as i64;
        let content = Content {
            value: Bytes::from(vec![b'v'; random.below(3) as usize * 100]),
            lease: if self.leases.contains(&lease) { lease } else { 0 },
        };
        let kind = random.below(3);
        if kind != 0 {
            self.foreign_write(key.clone(), Some(content));
        }
        if kind != 1 {
            self.foreign_write(key, None);
        }
    }

    fn expire(&mut self, lease: i64) {
        self.leases.remove(&lease);
        for key in (0..KEYS).map(key) {
            if self
                .content(&key, self.revision)
                .is_some_and(|content| content.lease == lease)
            {
                self.foreign_write(key, None);
            }
        }
    }
}

fn key(number: u64) -> Bytes {
    Bytes::from(vec![b'a' + number as u8])
}

struct Model {
    state: RefCell<(Store, Random)>,
    revert: RevertRequest,
    /// Either other clients write, or transactions are interrupted.
    is_busy: bool,
}

impl Model {
    fn interfere(&self) {
        let (store, random) = &mut *self.state.borrow_mut();
        if self.is_busy && random.one_in(3) {
            store.random_write(random);
        }
        if self.is_busy && random.one_in(20) {
            store.expire(1 + random.below(2) as i64);
        }
    }
}

impl Backend for Model {
    type Error = Failed;

    async fn pairs(&self, start: Option<Bytes>) -> Result<(Vec<Pair>, Option<Bytes>), Failed> {
        let store = &self.state.borrow().0;
        let mut keys = (0..KEYS).map(key).filter(|key| Some(key) >= start.as_ref());
        let pair = |key| Pair {
            earlier: store.content(&key, self.revert.to_revision),
            previewed: store.at(&key, self.revert.preview_revision),
            key,
        };
        Ok((keys.by_ref().take(3).map(pair).collect(), keys.next()))
    }

    async fn check(&self, request: CheckRequest) -> Result<Check, Failed> {
        self.interfere();
        let store = &self.state.borrow().0;
        let through = request.through_revision.unwrap_or(store.revision);
        let changed = request.keys.into_iter().filter(|key| {
            let mut changes = store.changes.get(&key.0).into_iter().flatten();
            changes.any(|change| request.preview_revision < change.0 && change.0 <= through)
        });
        let changed = changed.map(|key| Changed {
            digest: store.content(&key.0, through).as_ref().map(digest),
            key,
        });
        let is_missing = |lease: &Id| !store.leases.contains(&lease.0.cast_signed());
        Ok(Check {
            revision: store.revision,
            changed: changed.collect(),
            missing_leases: request.leases.into_iter().filter(is_missing).collect(),
            max_keys: MAX_KEYS as u64,
            max_bytes: 700,
            has_reserved_keys: false,
        })
    }

    async fn commit(&self, txn: TxnRequest) -> Result<Option<i64>, Failed> {
        self.interfere();
        let (store, random) = &mut *self.state.borrow_mut();
        assert!(prost::Message::encoded_len(&txn) <= 700);
        let txn = convert::txn(txn);
        txn.check_with(MAX_KEYS).expect("a valid transaction");
        let modified = |key| store.at(key, store.revision).map_or(0, |(revision, _)| revision);
        let holds = txn
            .compare
            .iter()
            .all(|it| it.target == CompareTarget::Mod(modified(&it.key)));
        if !holds {
            return Ok(None);
        }
        store.revision += 1;
        for op in txn.success {
            match op {
                RequestOp::Put(put) => {
                    let (value, lease) = (put.value, put.lease);
                    assert_eq!(lease, 0, "a revert must not hand out ownership");
                    store.set(put.key, Some(Content { value, lease }));
                }
                RequestOp::DeleteRange(delete) => store.set(delete.key, None),
                other => panic!("a revert does not need {other:?}"),
            }
        }
        if !self.is_busy && random.one_in(2) {
            return Err(Failed::Interrupted);
        }
        Ok(Some(store.revision))
    }

    fn progress(&self, _: &str, _: u64) {}
}

#[test]
fn a_revert_restores_everything_but_later_changes() {
    let (mut atomic_conflicts, mut taken_back, mut resumed) = (0, 0, 0);
    for seed in 0..1500 {
        let mut random = Random(seed);
        let mut store = Store {
            leases: [1, 2, 3].into(),
            ..Store::default()
        };
        (0..30).for_each(|_| store.random_write(&mut random));
        let to_revision = store.revision;
        (0..random.below(40)).for_each(|_| store.random_write(&mut random));
        store.expire(3);
        store.foreign.clear();
        let model = Model {
            revert: RevertRequest {
                to_revision,
                preview_revision: store.revision,
                ..RevertRequest::default()
            },
            is_busy: !random.one_in(3),
            state: RefCell::new((store, random)),
        };
        let shown = preview(&model, &model.revert)
            .now_or_never()
            .expect("no waits")
            .expect("a preview");
        let result = loop {
            match apply(&model, &model.revert).now_or_never().expect("no waits") {
                Ok(result) => break result,
                Err(Failed::Interrupted) => resumed += 1,
                Err(Failed::Refused(refusal)) => panic!("seed {seed}: {refusal}"),
            }
        };
        let store = &model.state.borrow().0;
        let is_aborted = result.atomic && result.conflicts.count > 0 && result.transactions == 0;
        assert_eq!(shown.atomic, result.atomic, "seed {seed}");
        for key in (0..KEYS).map(key) {
            let previewed = store.content(&key, model.revert.preview_revision);
            let earlier = store.content(&key, to_revision);
            let listed = |skipped: &Skipped| skipped.keys.iter().any(|listed| listed.0 == key);
            let lease = |content: &Option<Content>| content.as_ref().map_or(0, |it| it.lease);
            let is_leased = previewed != earlier && (lease(&previewed) != 0 || lease(&earlier) != 0);
            for (leased, gone) in [
                (&shown.leased, &shown.lease_gone),
                (&result.leased, &result.lease_gone),
            ] {
                let lists = u8::from(listed(leased)) + u8::from(listed(gone));
                assert_eq!(lists, u8::from(is_leased), "seed {seed}");
                assert!(
                    !(listed(gone) && store.leases.contains(&lease(&earlier))),
                    "seed {seed}"
                );
                assert!(
                    listed(gone) || lease(&earlier) != 3 || lease(&previewed) != 0,
                    "seed {seed}"
                );
            }
            let expected = match store.foreign.get(&key) {
                Some(foreign) => foreign.clone(),
                None if is_aborted || is_leased => previewed,
                None => earlier.clone(),
            };
            assert_eq!(
                store.content(&key, store.revision),
                expected,
                "seed {seed}, key {key:?}"
            );
            assert!(
                !listed(&result.conflicts) || store.foreign.contains_key(&key),
                "seed {seed}"
            );
        }
        if !is_aborted {
            let written = result.created + result.updated + result.deleted + result.already_restored;
            assert_eq!(
                written + result.conflicts.count,
                shown.creates + shown.updates + shown.deletes,
                "seed {seed}"
            );
        }
        atomic_conflicts += u32::from(is_aborted);
        if result.atomic && result.transactions > 1 {
            assert!(result.conflicts.count >= result.transactions - 1, "seed {seed}");
            taken_back += 1;
        }
    }
    assert!(atomic_conflicts > 0 && taken_back > 0 && resumed > 0);
}
