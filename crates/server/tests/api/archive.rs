//! Continuous backups: any moment comes back, and another member goes on where the leader has ended.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use quorate_backup::Bump;
use quorate_backup::archive::{Archive, BackupOptions, Moment, Place, fetch, status};
use quorate_proto::etcdserverpb as pb;
use quorate_server::ServerConfig;
use quorate_testkit::Random;

use crate::cluster::Three;
use crate::gateway::metric_if_there;
use crate::support::{Kv, One, Scratch, channel, get, in_time, ok, put, refused, with_lease};

/// A configuration that keeps an archive in this directory.
pub fn archived(dir: &Path) -> impl Fn(&mut ServerConfig) {
    let place = Place::new(dir.to_str().expect("text")).expect("a directory");
    move |config| {
        config.backup = Some(BackupOptions {
            place: place.clone(),
            retention: Duration::from_secs(3600),
        });
    }
}

/// A new cluster with the state of a moment.
pub async fn restored(dir: &Path, moment: Moment, bump: Bump) -> One {
    let archive = Archive::open(dir.to_str().expect("text")).expect("a directory");
    let scratch = Scratch::new();
    let copy = scratch.0.join("copy.db");
    let fetched = fetch(&archive, None, moment, &copy).await;
    let mut snapshot = fetched.expect("the moment is saved").snapshot;
    One::start_with(|config| {
        snapshot.restore(config, bump).expect("restored");
    })
    .await
}

/// Waits until the backup has everything that was applied before now.
pub async fn saved(address: SocketAddr) {
    let asked = Instant::now();
    let saved = async {
        loop {
            // This is taken before the request. Otherwise a slow answer would count a round that began before
            // `asked`. The server counts in milliseconds, so one is taken off.
            let since = asked.elapsed().saturating_sub(Duration::from_millis(1));
            let behind = metric_if_there(address, "quorate_backup_seconds_behind").await;
            let behind = behind.map(|behind| Duration::from_secs_f64(behind.parse().expect("a number")));
            if behind.is_some_and(|behind| behind < since) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    in_time(saved).await;
}

/// How many attempts to write the backup have failed.
pub async fn failures(address: SocketAddr) -> u64 {
    let said = metric_if_there(address, "quorate_backup_failures_total").await;
    said.map_or(0, |said| said.parse().expect("a number"))
}

/// Waits until there are more than these.
pub async fn fails_again(address: SocketAddr, before: u64) {
    let counted = async { while failures(address).await == before {} };
    in_time(counted).await;
}

/// The time in milliseconds since 1970. Everything before this call is earlier, everything after it later.
pub fn now() -> u64 {
    let millis = || {
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .expect("after 1970")
            .as_millis() as u64
    };
    let now = millis();
    while millis() == now {
        std::thread::yield_now();
    }
    now
}

pub async fn value(one: &One, key: &str) -> (i64, Option<String>) {
    let found = ok(one.kv().range(get(key))).await;
    let value = found
        .kvs
        .first()
        .map(|kv| String::from_utf8_lossy(&kv.value).into_owned());
    (found.header.expect("a header").revision, value)
}

#[tokio::test]
async fn any_moment_comes_back() {
    let scratch = Scratch::new();
    let dir = scratch.0.join("backups");
    let one = One::start_with(archived(&dir)).await;
    let mut kv = one.kv();
    // The first snapshot is older than these.
    saved(one.address).await;
    let lease = pb::LeaseGrantRequest { id: 7, ttl: 1000 };
    one.lease().lease_grant(lease).await.expect("a lease");
    for n in 1..=5 {
        let leased = with_lease(7, put("k", &n.to_string()));
        kv.put(leased).await.expect("a put");
    }
    let between = now();
    one.lease()
        .lease_revoke(pb::LeaseRevokeRequest { id: 7 })
        .await
        .expect("revoked");
    saved(one.address).await;

    let time = Moment::Time(between);
    for (moment, expected) in [
        (Moment::Revision(4), (4, Some("3".to_owned()))),
        (time, (6, Some("5".to_owned()))),
        (Moment::Latest, (7, None)),
    ] {
        let new = restored(&dir, moment, Bump::default()).await;
        assert_eq!(value(&new, "k").await, expected, "{moment:?}");
    }
    let bump = Bump {
        revisions: 1000,
        mark_compacted: true,
    };
    let new = restored(&dir, Moment::Revision(4), bump).await;
    assert_eq!(value(&new, "k").await, (1004, Some("3".to_owned())));
    let before = pb::RangeRequest {
        revision: 1003,
        ..get("k")
    };
    let (_, why) = refused(new.kv().range(before).await);
    assert_eq!(why, "etcdserver: mvcc: required revision has been compacted");
    let archive = Archive::open(dir.to_str().expect("text")).expect("a directory");
    let copy = scratch.0.join("copy.db");
    let too_early = fetch(&archive, None, Moment::Time(1), &copy).await.err();
    assert!(
        too_early
            .expect("not saved")
            .to_string()
            .contains("earlier than the oldest snapshot")
    );
    let saved = status(&archive).await.expect("readable")[0];
    assert_eq!(
        (saved.snapshots, saved.from_revision, saved.to_revision),
        (1, 1, Some(7))
    );
    for (backup, revision, expected) in [
        (None, 8, "the nearest earlier revision is 7".to_owned()),
        (Some(1), 7, format!("available backups: {:016x}", saved.history)),
    ] {
        let copy = scratch.0.join(format!("copy-{revision}.db"));
        let fetched = fetch(&archive, backup, Moment::Revision(revision), &copy).await;
        let why = fetched.err().expect("it is not there").to_string();
        assert!(why.contains(&expected), "{why}");
    }
    // It says that nothing is missing while nobody writes.
    let later = async {
        while status(&archive).await.expect("readable")[0].complete_until <= saved.to {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    in_time(later).await;

    let changes = dir.join(format!("{:016x}/changes", saved.history));
    for piece in fs::read_dir(changes).expect("a folder") {
        let piece = piece.expect("an entry").path();
        let mut bytes = fs::read(&piece).expect("readable");
        bytes[0] ^= 1;
        fs::write(&piece, bytes).expect("written");
    }
    let damaged = fetch(&archive, None, Moment::Latest, &copy).await.err();
    let why = damaged.expect("it is damaged").to_string();
    assert!(why.contains("/changes/") && why.contains("is corrupt: "), "{why}");
}

#[tokio::test]
async fn each_restored_revision_is_as_it_was() {
    const COMPACTED: i64 = 20;
    let scratch = Scratch::new();
    let dir = scratch.0.join("backups");
    let one = One::start_with(archived(&dir)).await;
    saved(one.address).await;
    let (mut kv, mut draw) = (one.kv(), Random(7));
    // What clients were told, by revision.
    let mut history = vec![BTreeMap::new(); 2];
    while history.len() < 60 {
        let mut now: BTreeMap<String, String> = history.last().expect("a state").clone();
        let (key, value) = (format!("k{}", draw.below(8)), history.len().to_string());
        let answer = if now.remove(&key).is_some() && draw.below(3) == 0 {
            let delete = pb::DeleteRangeRequest {
                key: key.into(),
                ..Default::default()
            };
            kv.delete_range(delete)
                .await
                .expect("deleted")
                .into_inner()
                .header
        } else {
            let put = put(&key, &value);
            now.insert(key, value);
            kv.put(put).await.expect("a put").into_inner().header
        };
        assert_eq!(answer.expect("a header").revision, history.len() as i64);
        history.push(now);
        if history.len() == 40 {
            let revision = COMPACTED;
            let physical = true;
            let compact = pb::CompactionRequest { revision, physical };
            kv.compact(compact).await.expect("compacted");
        }
    }
    saved(one.address).await;
    for (last, first) in [(10, 1), (30, 1), (59, COMPACTED)] {
        let new = restored(&dir, Moment::Revision(last), Bump::default()).await;
        for revision in first..=last {
            let all = pb::RangeRequest {
                range_end: "l".into(),
                revision,
                ..get("k")
            };
            let found = new.kv().range(all).await.expect("readable").into_inner().kvs;
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let found: BTreeMap<_, _> = found.iter().map(|kv| (text(&kv.key), text(&kv.value))).collect();
            assert_eq!(found, history[revision as usize], "revision {revision} of {last}");
        }
    }
}

#[tokio::test]
async fn a_cluster_that_stops_in_order_has_everything_in_its_backup() {
    let scratch = Scratch::new();
    let dir = scratch.0.join("backups");
    let one = One::start_with(archived(&dir)).await;
    saved(one.address).await;
    let last = ok(one.kv().put(put("k", "last"))).await;
    one.server.shutdown().await.expect("in order");
    let new = restored(&dir, Moment::Latest, Bump::default()).await;
    let revision = last.header.expect("a header").revision;
    assert_eq!(value(&new, "k").await, (revision, Some("last".to_owned())));
}

#[tokio::test]
async fn another_member_goes_on_where_the_leader_has_ended() {
    let scratch = Scratch::new();
    let dir = scratch.0.join("backups");
    let mut three = Three::start_with(archived(&dir)).await;
    let address = three.leading().addresses()[0];
    let mut kv = Kv::new(channel(address).await);
    for n in 0..50 {
        kv.put(put("k", &n.to_string())).await.expect("a put");
    }
    saved(address).await;
    three.end_leader().await;
    let address = three.leading().addresses()[0];
    let mut kv = Kv::new(channel(address).await);
    kv.put(put("k", "last")).await.expect("a put");
    saved(address).await;
    let new = restored(&dir, Moment::Latest, Bump::default()).await;
    assert_eq!(value(&new, "k").await, (52, Some("last".to_owned())));
    let archive = Archive::open(dir.to_str().expect("text")).expect("a directory");
    assert_eq!(
        status(&archive).await.expect("readable")[0].snapshots,
        1,
        "no new one was needed"
    );
}

#[tokio::test]
async fn changes_made_while_nothing_was_mounted_are_saved_later() {
    let scratch = Scratch::new();
    let (dir, away) = (scratch.0.join("backups"), scratch.0.join("away"));
    let one = One::start_with(archived(&dir)).await;
    let put_and_save = async |value: &str| {
        one.kv().put(put(value, value)).await.expect("a put");
        saved(one.address).await;
    };
    put_and_save("before").await;
    fs::rename(&dir, &away).expect("unmounted");
    one.kv().put(put("meanwhile", "meanwhile")).await.expect("a put");
    fails_again(one.address, failures(one.address).await).await;
    // A write that was under way may have created the directory again.
    while fs::rename(&away, &dir).is_err() {
        let _ = fs::remove_dir_all(&dir);
    }
    put_and_save("after").await;
    let new = restored(&dir, Moment::Latest, Bump::default()).await;
    assert_eq!(value(&new, "meanwhile").await, (4, Some("meanwhile".to_owned())));

    put_and_save("lost").await;
    put_and_save("last").await;
    let archive = Archive::open(dir.to_str().expect("text")).expect("a directory");
    let history = status(&archive).await.expect("readable")[0].history;
    let changes = dir.join(format!("{history:016x}/changes"));
    let pieces = fs::read_dir(changes).expect("a folder");
    let mut pieces: Vec<_> = pieces.map(|piece| piece.expect("an entry").path()).collect();
    pieces.sort();
    fs::remove_file(&pieces[pieces.len() - 2]).expect("removed");
    let found = status(&archive).await.expect("readable")[0];
    assert_eq!((found.to_revision, found.has_gap), (Some(4), true));
    let copy = scratch.0.join("copy.db");
    let refused = fetch(&archive, None, Moment::Latest, &copy).await.err();
    let why = refused.expect("it is not the latest").to_string();
    assert!(why.contains("after revision 4 are missing"), "{why}");
}

#[tokio::test]
async fn what_comes_before_a_damaged_or_missing_end_can_be_restored() {
    let scratch = Scratch::new();
    let dir = scratch.0.join("backups");
    let one = One::start_with(archived(&dir)).await;
    for n in 2..=4 {
        saved(one.address).await;
        one.kv().put(put("k", &n.to_string())).await.expect("a put");
    }
    one.server.shutdown().await.expect("in order");
    let archive = Archive::open(dir.to_str().expect("text")).expect("a directory");
    let is_refused = async |moment| {
        let copy = scratch.0.join("copy.db");
        let fetched = fetch(&archive, None, moment, &copy).await;
        fetched.err().expect("it is not there").to_string()
    };
    let history = status(&archive).await.expect("readable")[0].history;
    let pieces = fs::read_dir(dir.join(format!("{history:016x}/changes"))).expect("a folder");
    let last = pieces.map(|piece| piece.expect("an entry").path()).max();
    let last = last.expect("a piece");

    let mut bytes = fs::read(&last).expect("readable");
    bytes[9] ^= 1;
    fs::write(&last, bytes).expect("written");
    for moment in [Moment::Revision(4), Moment::Latest] {
        let why = is_refused(moment).await;
        let expected = "is corrupt: the last restorable revision before it is 3; use --at 3 to restore it";
        assert!(why.contains(expected), "{why}");
    }
    for revision in [2, 3] {
        let new = restored(&dir, Moment::Revision(revision), Bump::default()).await;
        assert_eq!(value(&new, "k").await, (revision, Some(revision.to_string())));
    }

    for (revision, may_lack_users) in [(2, false), (3, true)] {
        let (scratch, moment) = (Scratch::new(), Moment::Revision(revision));
        std::fs::create_dir_all(&scratch.0).expect("a directory");
        let copy = scratch.0.join("copy.db");
        let recovery = quorate_backup::archive::Recovery::fetch(&archive, None, moment, true, &copy).await;
        let recovery = recovery.expect("it is saved");
        One::start_with(|config| {
            let (_, proof) = recovery.restore(config, Bump::default()).expect("restored");
            assert_eq!(proof.may_lack_users, may_lack_users, "revision {revision}");
        })
        .await;
    }

    // An incomplete copy of the archive lacks it.
    fs::remove_file(&last).expect("removed");
    let found = status(&archive).await.expect("readable")[0];
    assert_eq!((found.to_revision, found.has_gap), (Some(3), true));
    assert_eq!(found.complete_until, found.to);
    let why = is_refused(Moment::Latest).await;
    assert!(why.contains("after revision 3 are missing"), "{why}");
    let new = restored(&dir, Moment::Revision(3), Bump::default()).await;
    assert_eq!(value(&new, "k").await.0, 3);
}

#[tokio::test]
async fn a_directory_that_cannot_be_made_stops_no_member() {
    let scratch = Scratch::new();
    // A file is in the way, as when something is not mounted.
    let way = scratch.0.join("mounted");
    fs::write(&way, "").expect("a file");
    let dir = way.join("backups");
    let one = One::start_with(archived(&dir)).await;
    one.kv().put(put("k", "v")).await.expect("a put");
    fails_again(one.address, 0).await;
    fs::remove_file(&way).expect("removed");
    saved(one.address).await;
    let new = restored(&dir, Moment::Latest, Bump::default()).await;
    assert_eq!(value(&new, "k").await, (2, Some("v".to_owned())));
}

/// Programs spawn these futures, so they must stay `Send`.
#[tokio::test]
async fn an_archive_can_be_read_on_another_task() {
    let scratch = Scratch::new();
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/archives/format-1-intact");
    let (archive, copy) = (
        Archive::open(fixture).expect("a directory"),
        scratch.0.join("copy.db"),
    );
    let read = tokio::spawn(async move {
        let saved = status(&archive).await.expect("readable")[0];
        let fetched = fetch(&archive, None, Moment::Latest, &copy).await.expect("saved");
        (saved.complete_until, fetched.until)
    });
    let (listed, fetched) = read.await.expect("no panic");
    assert_eq!(listed, fetched);
}
