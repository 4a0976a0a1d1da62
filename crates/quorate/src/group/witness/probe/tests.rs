use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use self::Quirk::*;
use super::*;
use crate::group::witness::{TIMEOUT, WitnessRequest, WitnessStore};

const HISTORY: u64 = 7;
const LIVE: u64 = 9;
/// Just within the timeout.
const LATENCY: Duration = Duration::from_millis(2900);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Quirk {
    MatchesMissing,
    RacyCreation,
    RacyReplacement,
    Unconditional,
    OwnCluster,
    OnlyOneKey,
    WritesOnlyOneKey,
    // The rest is sound.
    /// Every other version is refused for its form until the client has replaced a record.
    BareTags,
    IgnoresLocation,
    RejectsMissing,
    OneByOne,
    AbortsRivals,
    /// This cluster's data has an old copy of the record.
    Copied,
    /// Another member rewrites the live record during each request.
    Busy,
}

#[derive(Debug, Default)]
struct State {
    quirks: Vec<Quirk>,
    objects: BTreeMap<String, String>,
    /// When each write began, and its key.
    writes: Vec<(Instant, String)>,
}

#[derive(Clone, Debug, Default)]
struct Store(Arc<Mutex<State>>, Arc<tokio::sync::Mutex<()>>);

impl Store {
    fn with(quirks: &[Quirk], has_record: bool) -> (Store, Place) {
        let store = Store::default();
        store.lock().quirks = quirks.to_vec();
        let mut record = Stored::new(HISTORY, LIVE);
        record.sequence = 1;
        store
            .lock()
            .objects
            .extend(has_record.then(|| ("w".into(), record.to_string())));
        let place = Place {
            store: Some(Arc::new(store.clone())),
            location: "w".into(),
            timeout: TIMEOUT,
            retired: Arc::default(),
            removed: Default::default(),
            lost: None,
        };
        (store, place)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn has(&self, quirk: Quirk) -> bool {
        self.lock().quirks.contains(&quirk)
    }

    fn get(&self, key: &str) -> Option<String> {
        self.lock().objects.get(key).cloned()
    }

    fn admit(&self, location: &str, is_write: bool) -> io::Result<String> {
        if self.has(Busy) {
            let mut live = Stored::decode(self.get("w").unwrap().as_bytes()).unwrap();
            live.sequence += 1;
            self.lock().objects.insert("w".into(), live.to_string());
        }
        if location != "w" && (self.has(OnlyOneKey) || (is_write && self.has(WritesOnlyOneKey))) {
            return Err(ErrorKind::PermissionDenied.into());
        }
        Ok(if self.has(IgnoresLocation) { "w" } else { location }.into())
    }
}

impl WitnessStore for Store {
    fn read(&self, location: &str) -> WitnessRequest<Option<(Bytes, String)>> {
        let found = self.admit(location, false).map(|key| self.get(&key));
        Box::pin(async move {
            sleep(LATENCY).await;
            Ok(found?.map(|it| (it.clone().into(), it)))
        })
    }

    fn write(
        &self,
        location: &str,
        expected: Option<&str>,
        content: Bytes,
    ) -> WitnessRequest<Option<String>> {
        let (store, key, expected) = (
            self.clone(),
            self.admit(location, true),
            expected.map(str::to_owned),
        );
        Box::pin(async move {
            let _turn = if store.has(OneByOne) {
                Some(store.1.lock().await)
            } else {
                None
            };
            let (key, began) = (key?, Instant::now());
            store.lock().writes.push((began, key.clone()));
            let before = store.get(&key);
            sleep(LATENCY).await;
            let is_racy = store.has(if expected.is_some() {
                RacyReplacement
            } else {
                RacyCreation
            });
            let found = if is_racy { before } else { store.get(&key) };
            let has_rivals = store.lock().writes.iter().filter(|it| it.0 == began).count() > 1;
            let is_missed = found.is_none() && expected.is_some();
            if (has_rivals && store.has(AbortsRivals)) || (is_missed && store.has(RejectsMissing)) {
                return Err(io::Error::other("rejected"));
            }
            if store.has(BareTags) && found != expected {
                return Ok(None);
            }
            if expected.is_some() {
                store.lock().quirks.retain(|it| *it != BareTags);
            }
            let holds =
                found == expected || store.has(Unconditional) || (is_missed && store.has(MatchesMissing));
            let written = holds.then(|| String::from_utf8(content.into()).unwrap());
            store.lock().objects.extend(written.clone().map(|it| (key, it)));
            Ok(written)
        })
    }

    fn read_own(&self, location: &str) -> WitnessRequest<Option<Bytes>> {
        self.admit("w", false).unwrap();
        let copy = self.has(Copied).then(|| Stored::new(HISTORY, LIVE).to_string());
        let own = self.get(location).filter(|_| self.has(OwnCluster)).or(copy);
        Box::pin(async { Ok(own.map(Bytes::from)) })
    }
}

async fn audit(place: &Place, id: u64) -> Result<(), Problem> {
    place.audit(id).await.map_err(Failure::problem)
}

fn flaws(location: &str) -> [(Quirk, Problem); 5] {
    [
        (MatchesMissing, Problem::MatchesMissing(location.into())),
        (RacyCreation, Problem::NotAtomic(location.into())),
        (RacyReplacement, Problem::NotAtomic(location.into())),
        (Unconditional, Problem::Unconditional),
        (OwnCluster, Problem::OwnCluster),
    ]
}

#[tokio::test(start_paused = true)]
async fn an_unsafe_store_is_refused_at_every_attempt() {
    for (flaw, problem) in flaws("w") {
        for quirks in [&[flaw][..], &[flaw, OnlyOneKey], &[flaw, IgnoresLocation]] {
            let (_, place) = Store::with(quirks, false);
            for _ in 0..3 {
                assert_eq!(place.create(HISTORY).await, Err(problem.clone()), "{quirks:?}");
            }
        }
        assert!(problem.is_unsafe_store());
    }
}

#[tokio::test(start_paused = true)]
async fn bare_tags_do_not_hide_a_match_on_a_missing_key() {
    let (_, place) = Store::with(&[MatchesMissing, BareTags], false);
    for _ in 0..2 {
        assert_eq!(
            place.create(HISTORY).await,
            Err(Problem::MatchesMissing("w.absent".into()))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_verdict_is_reached_despite_an_earlier_record_and_holds_until_it_is_deleted() {
    for (flaw, problem, key) in [
        (
            MatchesMissing,
            Problem::MatchesMissing("w.absent".into()),
            "w.absent",
        ),
        (RacyReplacement, Problem::NotAtomic("w".into()), "w"),
    ] {
        let (store, place) = Store::with(&[flaw], true);
        assert_eq!(place.create(HISTORY).await, Err(problem.clone()));
        store.lock().quirks.clear();
        assert_eq!(place.create(HISTORY).await, Err(problem));
        store.lock().objects.remove(key);
        place.create(HISTORY).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_sound_store_is_accepted_although_it_is_slow_or_unusual() {
    for quirk in [
        BareTags,
        IgnoresLocation,
        RejectsMissing,
        OneByOne,
        AbortsRivals,
        Copied,
    ] {
        for has_record in [false, true] {
            let (store, place) = Store::with(&[quirk], has_record);
            let created = place.create(HISTORY).await;
            assert_eq!(created, place.read().await, "{quirk:?}");
            assert_eq!(store.lock().objects.len(), 1);
            let id = created.as_ref().unwrap().0.record.id;
            for _ in 0..2 {
                assert_eq!(audit(&place, id).await, Ok(()), "{quirk:?}");
            }
            assert_eq!(created, place.read().await, "{quirk:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_creation_takes_few_round_trips() {
    for (has_record, round_trips) in [(false, 9), (true, 8)] {
        let began = Instant::now();
        Store::with(&[], has_record).1.create(HISTORY).await.unwrap();
        assert_eq!(began.elapsed().as_millis() / LATENCY.as_millis(), round_trips);
    }
}

#[tokio::test(start_paused = true)]
async fn an_audit_finds_each_flaw_and_never_writes_the_live_record() {
    for (flaw, problem) in flaws("w.probe") {
        for other in [Busy, IgnoresLocation] {
            let (store, place) = Store::with(&[flaw, other], true);
            let expected = (other == Busy || flaw == OwnCluster).then(|| problem.clone());
            for _ in 0..2 {
                assert_eq!(audit(&place, LIVE).await.err(), expected, "{flaw:?}, {other:?}");
            }
            assert!(store.lock().writes.iter().all(|it| it.1 != "w"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_audit_that_is_disturbed_raises_no_alarm() {
    for lead in 0..20 {
        let (_, place) = Store::with(&[Busy], true);
        let (first, second) = tokio::join!(audit(&place, LIVE), async {
            sleep(lead * LATENCY / 2).await;
            audit(&place, LIVE).await
        });
        for result in [first, second] {
            assert!(matches!(result, Ok(()) | Err(Problem::Conflict)), "{result:?}");
        }
        assert_eq!(audit(&place, LIVE).await, Ok(()));
    }
    let (store, place) = Store::with(&[IgnoresLocation], false);
    assert_eq!(audit(&place, LIVE).await, Err(Problem::Missing));
    assert!(store.lock().writes.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_record_that_only_seemed_lost_is_not_replaced() {
    let (store, mut place) = Store::with(&[], true);
    place.lost = Some(LIVE);
    assert_eq!(place.create(HISTORY).await, Err(Problem::Conflict));
    assert!(store.lock().writes.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_store_that_forbids_a_test_is_not_accepted() {
    let is_untested = |problem: &Problem| problem.to_string().contains("cannot be tested");
    for quirk in [OnlyOneKey, WritesOnlyOneKey] {
        for has_record in [false, true] {
            let (_, place) = Store::with(&[quirk], has_record);
            assert!(
                is_untested(&place.create(HISTORY).await.unwrap_err()),
                "{quirk:?}"
            );
        }
        let (_, place) = Store::with(&[quirk], true);
        assert!(
            is_untested(&place.audit(LIVE).await.unwrap_err().verdict().unwrap()),
            "{quirk:?}"
        );
    }
}
