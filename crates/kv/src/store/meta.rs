//! The state of the store as a whole, written with every flush: revisions, the last applied entry, alarms.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::LogId;

use crate::auth::Auth;
use crate::codec::{DecodeError, Reader, put_bytes, put_int, put_varint};
use crate::keyspace::horizons::Horizon;
use crate::keyspace::{Horizons, Keyspace};
use crate::store::chain::Place;
use crate::store::recent::Recent;
use crate::store::row::Definition;
use crate::types::{Alarm, AlarmKind};

/// The first number of a state record. It tells what the record belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// A snapshot with the rows of [`wire`](crate::store::wire).
    Snapshot = 1,
    /// A store with the tables of [`row`](crate::store::row), but without rows in `recent` and `pieces`.
    Store = 2,
    /// A store with rows there, which earlier releases would not look for.
    ExtendedStore = 3,
}

/// The table with the one state record.
pub(crate) const TABLE: Definition = Definition::new("meta");
/// Its key.
pub(crate) const KEY: &[u8] = b"meta";
/// The key of [`Flushed::swept`]: two big-endian numbers. It exists once the keyspaces are separate.
pub(crate) const SWEPT_KEY: &[u8] = b"swept";

/// The replicated part. Only `apply` changes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    /// The last entry applied.
    pub(crate) applied: LogId,
    /// The latest revision.
    pub(crate) revision: i64,
    /// The compacted revision: reads before it fail. −1 before the first compaction, like in etcd.
    pub(crate) compacted: i64,
    /// The raised alarms.
    pub(crate) alarms: BTreeSet<Alarm>,
    /// Users and roles.
    pub(crate) auth: Arc<Auth>,
    /// The horizons of the other keyspaces. They are stored in rows, not in the state record.
    pub(crate) own: [Option<Horizon>; 2],
    /// The horizons in those rows while the cluster's feature level keeps them from taking effect. `own` is then
    /// empty. See [`Kv::set_feature_level`](crate::Kv::set_feature_level).
    pub(crate) dormant: Option<[Option<Horizon>; 2]>,
}

impl Meta {
    #[inline]
    pub(crate) fn horizons(&self) -> Horizons {
        Horizons {
            etcd: self.compacted,
            has_reserved_keys: self.auth.has_reserved_keys(),
            own: self.own,
        }
    }

    /// Whether some history was compacted since `earlier`.
    pub(crate) fn has_compacted_since(&self, earlier: &Meta) -> bool {
        self.compacted > earlier.compacted || self.own != earlier.own
    }
}

impl Default for Meta {
    fn default() -> Meta {
        Meta {
            applied: LogId::ZERO,
            revision: 1,
            compacted: -1,
            alarms: BTreeSet::new(),
            auth: Arc::default(),
            own: [None; 2],
            dormant: None,
        }
    }
}

/// The state on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Flushed {
    /// The replicated part as of the last flush.
    pub(crate) meta: Meta,
    /// Physical compaction has removed all that the changes up to this revision superseded.
    pub(crate) physically_compacted: i64,
    /// The same for each keyspace with a horizon of its own.
    pub(crate) swept: [i64; 2],
    /// Where physical compaction continues if it has stopped inside a revision: for etcd's keys, then for each other
    /// keyspace. This is not stored, so after a restart it begins that revision again.
    pub(crate) unfinished: [Option<Unfinished>; 3],
    /// Bytes of keys and values in all tables.
    pub(crate) stored: i64,
    /// Whether there ever were rows in the table `recent` or `pieces`.
    pub(crate) extended: bool,
    /// Rows that have not reached the table `keys`. They have a table of their own.
    pub(crate) recent: Recent,
}

/// A revision that physical compaction has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unfinished {
    /// The first change that it has not looked at.
    pub(crate) next: Place,
    /// The [target](Flushed::compaction_target) at that time.
    pub(crate) target: i64,
}

impl Flushed {
    /// The index of a keyspace in [`unfinished`](Flushed::unfinished).
    pub(crate) fn slot(keyspace: Option<Keyspace>) -> usize {
        keyspace.map_or(0, |keyspace| keyspace as usize + 1)
    }

    /// Whether physical compaction may have removed deletions of this revision. It may have stopped inside the one
    /// after its progress.
    pub(crate) fn has_begun_to_compact(&self, keyspace: Option<Keyspace>, revision: i64) -> bool {
        let progress = self.progress(keyspace);
        revision <= progress || revision == progress + 1 && revision <= self.compaction_target(keyspace)
    }

    /// The last revision for which physical compaction may run now. Clients may still watch the changes *at*
    /// the compacted revision, so these stay until the next compaction.
    pub(crate) fn compaction_target(&self, keyspace: Option<Keyspace>) -> i64 {
        keyspace.map_or(self.meta.compacted, |keyspace| self.meta.horizons().of(keyspace)) - 1
    }

    /// How far physical compaction has come in a keyspace, or in etcd's.
    pub(crate) fn progress(&self, keyspace: Option<Keyspace>) -> i64 {
        keyspace.map_or(self.physically_compacted, |keyspace| {
            self.swept[keyspace as usize]
        })
    }

    /// The keyspaces that are compacted independently. `None` is etcd's.
    pub(crate) fn keyspaces(&self) -> impl Iterator<Item = Option<Keyspace>> + use<> {
        let own = self.meta.own;
        let separate = Keyspace::ALL
            .into_iter()
            .filter(move |keyspace| own[*keyspace as usize].is_some());
        [None].into_iter().chain(separate.map(Some))
    }

    /// Whether physical compaction has nothing to do.
    pub(crate) fn is_compacted(&self) -> bool {
        self.keyspaces()
            .all(|keyspace| self.progress(keyspace) >= self.compaction_target(keyspace))
    }

    /// Bytes of keys and values.
    pub(crate) fn live(&self) -> u64 {
        u64::try_from(self.stored).unwrap_or(0)
    }

    /// The format of a store with this state.
    pub(crate) fn store_format(&self) -> Format {
        match self.extended {
            true => Format::ExtendedStore,
            false => Format::Store,
        }
    }

    pub(crate) fn encode(&self, format: Format) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, format as u64);
        put_varint(&mut out, self.meta.applied.term.get());
        put_varint(&mut out, self.meta.applied.index.get());
        put_int(&mut out, self.meta.revision);
        put_int(&mut out, self.meta.compacted);
        put_int(&mut out, self.physically_compacted);
        put_int(&mut out, self.stored);
        put_varint(&mut out, self.meta.alarms.len() as u64);
        for alarm in &self.meta.alarms {
            put_varint(&mut out, alarm.member);
            put_varint(&mut out, alarm.kind as u64);
        }
        // Without users and roles the record is as the first release (4e30b4e) reads it. Commands about them
        // wait until no member runs that release.
        if *self.meta.auth != Auth::default() {
            put_bytes(&mut out, &self.meta.auth.encode());
        }
        out
    }

    /// Refuses any other format. Does not know the rows of the table `recent`.
    pub(crate) fn decode(bytes: &[u8], formats: &[Format]) -> Result<Flushed, DecodeError> {
        let mut input = Reader(Bytes::copy_from_slice(bytes));
        let value = input.varint("format")?;
        if !formats.iter().any(|format| value == *format as u64) {
            let what = "format";
            return Err(DecodeError::Undefined { what, value });
        }
        let applied = LogId::new(input.varint("term")?, input.varint("index")?);
        let revision = input.int("revision")?;
        let compacted = input.int("compacted revision")?;
        let physically_compacted = input.int("physically compacted revision")?;
        let stored = input.int("stored bytes")?;
        let mut alarms = BTreeSet::new();
        for _ in 0..input.varint("alarms")? {
            let member = input.varint("member")?;
            let kind = match input.varint("alarm kind")? {
                1 => AlarmKind::NoSpace,
                2 => AlarmKind::Corrupt,
                value => {
                    return Err(DecodeError::Undefined {
                        what: "alarm kind",
                        value,
                    });
                }
            };
            alarms.insert(Alarm { member, kind });
        }
        let auth = match input.end() {
            Ok(()) => Auth::default(),
            Err(_) => Auth::decode(input.bytes("users and roles")?)?,
        };
        input.end()?;
        let meta = Meta {
            applied,
            revision,
            compacted,
            alarms,
            auth: Arc::new(auth),
            own: [None; 2],
            dormant: None,
        };
        Ok(Flushed {
            meta,
            physically_compacted,
            stored,
            extended: value == Format::ExtendedStore as u64,
            recent: Recent::default(),
            swept: [0; 2],
            unfinished: [None; 3],
        })
    }
}
