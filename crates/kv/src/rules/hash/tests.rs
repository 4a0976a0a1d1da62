//! The digest changes with every field of the replicated state, and with nothing else. Repairs copy a state whose
//! digest a majority confirms, so a field that it leaves out could spread from a diverged member.
//!
//! Commands change several fields at once, so these tests write the fields directly. They name all fields of each
//! type in a pattern, so that a new field does not compile until it is considered here.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Index, LogId, StateMachine};
use quorate_proto::authpb;
use quorate_proto::quoratepb::AuthState;
use quorate_testkit::disk::MemDisk;

use crate::store::chain::Place;
use crate::store::meta::Meta;
use crate::store::row::{Attached, Change, Changes, Keys, Latest, LeaseRow, Leases, Row, Version};
use crate::{Alarm, AlarmAction, AlarmKind, Auth, Command, DeleteRangeRequest, Kv, Options, PutRequest};

const LEASE: i64 = 7;
const KEY: Bytes = Bytes::from_static(b"key");
/// The last put before the compacted revision.
const COMPACTED: Place = (3, 0);
/// A put that a later one has superseded.
const PAST: Place = (6, 0);
const CURRENT: Place = (7, 0);
const DELETION: Place = (8, 0);

fn commands() -> Vec<Command> {
    let put = |key: &'static str, value: Vec<u8>, lease| {
        Command::Put(PutRequest {
            key: key.into(),
            value: value.into(),
            lease,
            ..PutRequest::default()
        })
    };
    vec![
        Command::grant(LEASE, 60),
        put("key", vec![2], 0),
        put("key", vec![3], 0),
        put("deleted", vec![4], 0),
        put("long", vec![5; 10_000], 0),
        put("key", vec![6], 0),
        put("key", vec![7], LEASE),
        Command::DeleteRange(DeleteRangeRequest {
            key: "deleted".into(),
            ..DeleteRangeRequest::default()
        }),
        put("__quorate/key", vec![9], 0),
        Command::Compact {
            revision: 5,
            physical: false,
        },
        Command::history_marker(5),
        Command::Alarm {
            action: AlarmAction::Activate,
            member: 2,
            kind: Some(AlarmKind::NoSpace),
        },
    ]
}

fn apply(kv: &mut Kv, command: &Command) {
    let at = LogId::new(1, kv.applied().index.next().get());
    kv.apply(at, &command.encode()).unwrap();
}

fn flush(kv: &mut Kv) {
    while let Some(job) = kv.job(true) {
        job().unwrap();
    }
}

/// The store after [`commands`], with a flush after every `flush_every` of them.
fn store_on(disk: &MemDisk, options: Options, flush_every: usize) -> Kv {
    let mut kv = Kv::open(disk.shared(), options).unwrap();
    for (count, command) in (1..).zip(commands()) {
        apply(&mut kv, &command);
        if count % flush_every == 0 {
            flush(&mut kv);
        }
    }
    kv
}

fn digest(kv: &Kv) -> u64 {
    kv.digest().unwrap()().unwrap()
}

/// The digests of stores that each differ from the original in one field. No two may be equal.
struct Variants(BTreeMap<u64, String>);

impl Variants {
    fn new() -> Variants {
        let mut variants = Variants(BTreeMap::new());
        variants.add("the original", |_| {});
        variants
    }

    fn add(&mut self, what: &str, change: impl FnOnce(&mut Kv)) {
        let mut kv = store_on(&MemDisk::default(), Options::default(), 6);
        change(&mut kv);
        let equal = self.0.insert(digest(&kv), what.to_owned());
        assert_eq!(equal, None, "the digest does not cover {what}");
    }

    fn edit<R: Row>(&mut self, what: &str, key: &R::Key, change: impl FnOnce(&mut R::Value)) {
        self.add(&format!("{what} of {key:?}"), |kv| {
            let mut row = kv.store.layers().get::<R>(key).unwrap().expect("the row exists");
            change(&mut row);
            kv.store.active_mut().put::<R>(key.clone(), row);
        });
    }

    /// Deletes a row, and also moves it to each of `others`.
    fn relocate<R: Row>(&mut self, key: &R::Key, others: &[R::Key]) {
        for other in others.iter().map(Some).chain([None]) {
            self.add(&format!("the move of {key:?} to {other:?}"), |kv| {
                let row = kv.store.layers().get::<R>(key).unwrap().expect("the row exists");
                kv.store.active_mut().delete::<R>(key.clone());
                if let Some(other) = other {
                    kv.store.active_mut().put::<R>(other.clone(), row);
                }
            });
        }
    }
}

/// A field's name, and a change of it.
type Edit<T> = (&'static str, fn(&mut T));

#[test]
fn the_digest_covers_the_state_record() {
    // Users and roles have their own test. `own` and `dormant` are derived from rows.
    let Meta {
        applied: _,
        revision: _,
        compacted: _,
        alarms: _,
        auth: _,
        own: _,
        dormant: _,
    } = Meta::default();
    let edits: [Edit<Meta>; 4] = [
        ("the applied term", |meta| {
            meta.applied.term = meta.applied.term.next()
        }),
        ("the applied index", |meta| {
            meta.applied.index = meta.applied.index.next()
        }),
        ("the revision", |meta| meta.revision += 1),
        ("the compacted revision", |meta| meta.compacted -= 1),
    ];
    let mut variants = Variants::new();
    for (what, edit) in edits {
        variants.add(what, |kv| edit(&mut kv.meta));
    }
    variants.add("a missing alarm", |kv| kv.meta.alarms.clear());
    for (member, kind) in [(3, AlarmKind::NoSpace), (2, AlarmKind::Corrupt)] {
        let alarm = Alarm { member, kind };
        variants.add(&format!("{alarm:?}"), |kv| kv.meta.alarms = [alarm].into());
    }
}

#[test]
fn the_digest_covers_users_and_roles() {
    let state = AuthState {
        enabled: false,
        revision: 4,
        history: 5,
        users: vec![authpb::User {
            name: "ann".into(),
            password: "hash".into(),
            roles: vec!["reader".to_owned()],
            options: Some(authpb::UserAddOptions { no_password: false }),
        }],
        roles: vec![authpb::Role {
            name: "reader".into(),
            key_permission: vec![authpb::Permission {
                perm_type: 0,
                key: "a".into(),
                range_end: "c".into(),
            }],
        }],
    };
    let edits: [Edit<AuthState>; 15] = [
        ("users and roles", |_| {}),
        ("whether authentication is on", |auth| auth.enabled = true),
        ("the revision of users and roles", |auth| auth.revision += 1),
        ("the backup history", |auth| auth.history += 1),
        ("a missing user", |auth| auth.users.clear()),
        ("a user's name", |auth| auth.users[0].name = "bob".into()),
        ("a password", |auth| auth.users[0].password = "other".into()),
        ("a user's roles", |auth| auth.users[0].roles.clear()),
        ("a user's options", |auth| {
            auth.users[0].options = Some(authpb::UserAddOptions { no_password: true })
        }),
        ("a missing role", |auth| auth.roles.clear()),
        ("a role's name", |auth| auth.roles[0].name = "writer".into()),
        ("a missing permission", |auth| {
            auth.roles[0].key_permission.clear()
        }),
        ("a permission's type", |auth| {
            auth.roles[0].key_permission[0].perm_type = 1
        }),
        ("a permission's key", |auth| {
            auth.roles[0].key_permission[0].key = "b".into()
        }),
        ("a permission's end", |auth| {
            auth.roles[0].key_permission[0].range_end = "d".into()
        }),
    ];
    let mut variants = Variants::new();
    for (what, edit) in edits {
        let mut state = state.clone();
        edit(&mut state);
        variants.add(what, |kv| kv.meta.auth = Arc::new(Auth::from_proto(state)));
    }
    let Command::Auth(marker) = Command::encryption_marker(true) else {
        unreachable!("a marker is encoded as a change of users");
    };
    let marked = Auth::from_proto(state).after(&marker.0).unwrap().unwrap();
    variants.add("the backup's encryption", |kv| kv.meta.auth = Arc::new(marked));
}

#[test]
fn the_digest_covers_every_version_that_can_be_read() {
    fn version(change: &mut Change) -> &mut Version {
        // The links are an index, which a restore builds again.
        let Change {
            key: _,
            put,
            links: _,
        } = change;
        let put = put.as_mut().expect("a put");
        let Version {
            create: _,
            modified: _,
            version: _,
            lease: _,
            value: _,
        } = put;
        put
    }
    let edits: [Edit<Change>; 5] = [
        ("the create revision", |change| version(change).create += 1),
        ("the mod revision", |change| version(change).modified += 1),
        ("the version", |change| version(change).version += 1),
        ("the lease", |change| version(change).lease += 1),
        ("the value's last byte", |change| {
            let mut value = version(change).value.to_vec();
            *value.last_mut().unwrap() ^= 1;
            version(change).value = value.into();
        }),
    ];
    let mut variants = Variants::new();
    let (long_value, reserved_key) = ((5, 0), (9, 0));
    for place in [COMPACTED, PAST, CURRENT, long_value, reserved_key] {
        for (what, edit) in edits {
            variants.edit::<Changes>(what, &place, edit);
        }
    }
    for place in [PAST, CURRENT, DELETION] {
        variants.edit::<Changes>("the key", &place, |change| change.key = "other".into());
    }
    variants.edit::<Changes>("the kind", &PAST, |change| change.put = None);
}

#[test]
fn the_digest_covers_which_version_of_a_key_is_current() {
    let mut variants = Variants::new();
    variants.edit::<Keys>("the latest change", &KEY, |latest| {
        // The chain depends on when a member has compacted.
        let Latest {
            at,
            create: _,
            version: _,
            lease: _,
            chain: _,
            existed: _,
        } = latest;
        *at = PAST;
    });
    variants.edit::<Keys>("another key's long value", &KEY, |latest| latest.at = (5, 0));
    for key in [KEY, "long".into()] {
        variants.edit::<Keys>("the create revision", &key, |latest| latest.create += 1);
        variants.edit::<Keys>("the version", &key, |latest| latest.version += 1);
        variants.edit::<Keys>("the lease", &key, |latest| latest.lease += 1);
    }
    variants.edit::<Keys>("the existence", &KEY, |latest| latest.version = 0);
    variants.relocate::<Keys>(&"long".into(), &["longer".into()]);
}

#[test]
fn the_digest_covers_leases_and_their_keys() {
    let LeaseRow {
        ttl: _,
        grant: _,
        resets: _,
        remaining: _,
    } = LeaseRow::new(1, Index::ZERO);
    let edits: [Edit<LeaseRow>; 4] = [
        ("the TTL", |lease| lease.ttl += 1),
        ("the grant", |lease| lease.grant = lease.grant.next()),
        ("the resets", |lease| lease.resets += 1),
        ("the checkpoint", |lease| lease.remaining += 1),
    ];
    let mut variants = Variants::new();
    for (what, edit) in edits {
        variants.edit::<Leases>(what, &LEASE, edit);
    }
    variants.relocate::<Leases>(&LEASE, &[LEASE + 1, -LEASE, *crate::reserved::LEASES.start()]);
    variants.relocate::<Attached>(&(LEASE, KEY), &[(LEASE + 1, KEY), (LEASE, "long".into())]);
}

#[test]
fn the_digest_does_not_depend_on_how_the_state_is_stored() {
    let original = store_on(&MemDisk::default(), Options::default(), usize::MAX);
    let (at, expected) = (original.applied(), digest(&original));
    let mut reader = original.snapshot().unwrap();
    let chunks = std::iter::from_fn(|| Some(reader.read_chunk(10_000).unwrap()));
    let snapshot: Vec<u8> = chunks.take_while(|chunk| !chunk.is_empty()).flatten().collect();
    let deferring = Options {
        recent_from: 0,
        recent_share: 1,
        compact_chunk: 1,
        cache_bytes: 0,
        ..Options::default()
    };
    for options in [Options::default(), deferring] {
        for flush_every in [1, 5, usize::MAX] {
            let check = |kv: &Kv, what| {
                assert_eq!(
                    digest(kv),
                    expected,
                    "{what}, a flush every {flush_every}, {options:?}"
                );
            };
            let disk = MemDisk::default();
            let mut kv = store_on(&disk, options.clone(), flush_every);
            check(&kv, "as applied");
            flush(&mut kv);
            assert!(kv.physically_compacted(5));
            check(&kv, "after physical compaction");
            kv.defragment();
            flush(&mut kv);
            check(&kv, "after a defragmentation");
            drop(kv);
            let mut kv = Kv::open(disk.shared(), options.clone()).unwrap();
            check(&kv, "after a restart");
            for level in 0..8 {
                kv.level(level);
                check(&kv, "at another feature level");
            }
            kv.rebuild(at, &mut &snapshot[..]).unwrap();
            check(&kv, "after a rebuild");
            let mut kv = Kv::open(MemDisk::default().shared(), options.clone()).unwrap();
            kv.restore(at, &mut &snapshot[..]).unwrap();
            check(&kv, "after a restore");
        }
    }
}

#[test]
fn the_shortcuts_give_the_hashes_of_whole_rows() {
    use super::{Sums, current, fold, fold_current, hash_changes, wire};

    for flush_every in [1, 5, usize::MAX] {
        let kv = store_on(&MemDisk::default(), Options::default(), flush_every);
        let (reader, mut sums, mut expected) = (kv.reader(), Sums::default(), 0);
        let whole = |place: &Place, change| {
            let (mut key, mut value) = (Vec::new(), Vec::new());
            Changes::put_key(place, &mut key);
            wire::put_event(&change, &mut value);
            expected = fold(expected, wire::EVENTS, &key, &value);
        };
        current(reader, reader.horizons(), reader.latest, whole).unwrap();
        assert_eq!(hash_changes(reader, 0, Some(&mut sums)).unwrap().hash, expected);
        assert!(
            sums.append(0, (5, 0)).is_some(),
            "the long value is read only once"
        );
        let [with, without] = [sums, Sums::default()].map(|sums| fold_current(reader, &sums, 1).unwrap());
        assert_eq!(with, without);
    }
}

/// Members compare digests of the same entry, while they continue to apply later ones.
#[test]
fn the_digest_is_that_of_the_state_when_it_was_requested() {
    let mut kv = store_on(&MemDisk::default(), Options::default(), 5);
    let (expected, pending) = (digest(&kv), kv.digest().unwrap());
    let (id, expiry) = (LEASE, None);
    apply(&mut kv, &Command::LeaseRevoke { id, expiry });
    flush(&mut kv);
    assert_ne!(digest(&kv), expected);
    assert_eq!(pending().unwrap(), expected);
}
