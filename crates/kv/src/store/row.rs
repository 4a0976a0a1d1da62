//! The rows of the store: its tables, their keys and values, and the bytes of both on disk. Encoded keys
//! sort like the keys themselves. Encoded values are varints and byte strings as in [`codec`](crate::codec).
//!
//! | table | key | value |
//! | --- | --- | --- |
//! | `keys` | key | the place of its latest change, its create revision, version and lease, the end of its [chain](crate::store::chain) |
//! | `changes` | revision, position in it | the key, [links](crate::store::chain) to its earlier changes, and the version written, which a deletion lacks |
//! | `leases` | lease id | TTL, and the index of the grant if it was [named](crate::Command::LeaseGrant::named) |
//! | `attached` | lease id, key | nothing |
//! | `pieces` | revision, position, number | what a row of `changes` lacks of a long value: see [`pieces`](crate::store::pieces) |
//! | `recent` | a number | rows on their way to `keys`: see [`recent`](crate::store::recent) |
//!
//! So a put writes its value once, at the end of `changes`, and a small row somewhere in `keys`. The row of a
//! deleted key stays until compaction removes the deletion. [`wire`](crate::store::wire) has the rows of
//! snapshots and hashes.

use std::fmt::Debug;
use std::ops::Bound;

use bytes::{BufMut, Bytes};
use quorate_base::Index;
use redb::TableDefinition;

use crate::codec::{DecodeError, Reader, put_bytes, put_int, put_varint};
use crate::store::chain::{Chain, Links, Place, get_place, put_place};
use crate::store::chunked_map::ChunkedMap;
use crate::store::pieces::Pieces;
use crate::store::recent::Parts;
use crate::store::table::Table;
use crate::store::view::{Bounds, Deleted, DerivedRows, ReadError, View};
use crate::types::KeyValue;

/// One table in memory. `None` marks a row as deleted that may exist in a lower layer.
pub(crate) type Layer<R> = ChunkedMap<<R as Row>::Key, Option<<R as Row>::Value>>;

/// The definition of a redb table. Keys and values are bytes that this crate encodes.
pub(crate) type Definition = TableDefinition<'static, &'static [u8], &'static [u8]>;

/// All tables, in the order of [`OnDisk::SLOT`].
pub(crate) const TABLES: [Definition; 6] = [
    Keys::TABLE,
    Changes::TABLE,
    Leases::TABLE,
    Attached::TABLE,
    Parts::TABLE,
    Pieces::TABLE,
];

/// One of the tables on disk.
pub(crate) trait OnDisk: 'static {
    /// Its redb table.
    const TABLE: Definition;
    /// Its position in [`TABLES`].
    const SLOT: usize;
}

/// One of the tables that are also in memory.
pub(crate) trait Row: OnDisk {
    /// The decoded key.
    type Key: Ord + Clone + Debug;
    /// The decoded value.
    type Value: Clone + Debug;

    /// Appends the key's bytes. They sort like the keys.
    fn put_key(key: &Self::Key, out: &mut Vec<u8>);
    /// Calls `read` with the key's bytes. The tables that every read uses do this without an allocation.
    fn with_key<T>(key: &Self::Key, read: impl FnOnce(&[u8]) -> T) -> T {
        let mut bytes = Vec::with_capacity(64);
        Self::put_key(key, &mut bytes);
        read(&bytes)
    }
    /// Decodes a key from all of `bytes`.
    fn get_key(bytes: &[u8]) -> Result<Self::Key, DecodeError>;
    /// Appends the value's bytes.
    fn put_value(value: &Self::Value, out: &mut Vec<u8>);
    /// Decodes a value from all of `bytes`.
    fn get_value(bytes: &[u8]) -> Result<Self::Value, DecodeError>;
    /// Decodes the value of a row in a view, with what stands in other tables.
    fn read_value(_: &Self::Key, bytes: &[u8], view: &View) -> Result<Self::Value, ReadError> {
        Self::get_value(bytes).map_err(|error| view.undecodable::<Self>(error))
    }
    /// The rows within the bounds after a bulk delete.
    fn derive<'a>(
        deleted: Deleted<'a>,
        bounds: &Bounds<Self::Key>,
    ) -> Result<DerivedRows<'a, Self>, ReadError>
    where
        Self: Sized;
    /// The memory that a row takes beyond its fixed part.
    fn weight(key: &Self::Key, value: Option<&Self::Value>) -> usize;

    /// The same table in memory.
    fn layer(table: &Table) -> &Layer<Self>
    where
        Self: Sized;
    /// The same table in memory, to write to.
    fn layer_mut(table: &mut Table) -> &mut Layer<Self>
    where
        Self: Sized;
}

/// A version of a key: what one put wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    pub create: i64,
    pub modified: i64,
    pub version: i64,
    pub lease: i64,
    pub value: Bytes,
}

impl Version {
    /// The version with its key, for an answer.
    pub(crate) fn with_key(self, key: Bytes) -> KeyValue {
        KeyValue {
            key,
            create_revision: self.create,
            mod_revision: self.modified,
            version: self.version,
            value: self.value,
            lease: self.lease,
        }
    }

    /// Appends the version's bytes. The value comes last and without its length.
    pub(crate) fn put_fields(&self, out: &mut Vec<u8>) {
        self.put_numbers(out);
        out.extend_from_slice(&self.value);
    }

    /// Appends the bytes before the value.
    pub(crate) fn put_numbers(&self, out: &mut Vec<u8>) {
        put_int(out, self.create);
        put_int(out, self.modified);
        put_int(out, self.version);
        put_int(out, self.lease);
    }

    /// Decodes a version from the rest of `input`.
    pub(crate) fn get_fields(mut input: Reader<&[u8]>) -> Result<Version, DecodeError> {
        let numbers = Version::get_numbers(&mut input)?;
        let value = Bytes::copy_from_slice(input.0);
        Ok(Version { value, ..numbers })
    }

    /// Decodes the bytes before the value, and leaves the value empty.
    fn get_numbers(input: &mut Reader<&[u8]>) -> Result<Version, DecodeError> {
        Ok(Version {
            create: input.int("create revision")?,
            modified: input.int("mod revision")?,
            version: input.int("version")?,
            lease: input.int("lease")?,
            value: Bytes::new(),
        })
    }
}

/// A row of the table `keys`: the latest change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Latest {
    /// Its place in `changes`.
    pub at: Place,
    pub create: i64,
    /// 0 if it deleted the key.
    pub version: i64,
    pub lease: i64,
    pub chain: Chain,
    /// In a memory table: whether the key exists in the layers below. This is not stored.
    pub existed: bool,
}

impl Latest {
    /// Whether the key is deleted.
    pub(crate) fn is_tombstone(&self) -> bool {
        self.version == 0
    }

    /// The row after a change at `at`.
    pub(crate) fn of(at: Place, put: Option<&Version>, chain: Chain) -> Latest {
        Latest {
            at,
            create: put.map_or(0, |version| version.create),
            version: put.map_or(0, |version| version.version),
            lease: put.map_or(0, |version| version.lease),
            chain,
            existed: false,
        }
    }

    /// Whether this row describes the change at `place`.
    pub(crate) fn names(&self, place: Place, change: &Change) -> bool {
        let numbers = change
            .put
            .as_ref()
            .map_or((0, 0, 0), |put| (put.create, put.version, put.lease));
        self.at == place && (self.create, self.version, self.lease) == numbers
    }

    /// Links a new change at `place` to the latest one, if there is one. Returns the new end of the chain,
    /// and the links.
    pub(crate) fn follow(latest: Option<Latest>, place: Place) -> (Chain, Links) {
        let before = latest.as_ref().map(|latest| latest.at);
        let mut chain = latest.map(|latest| latest.chain).unwrap_or_default();
        let links = chain.add(before, place);
        (chain, links)
    }
}

/// A row of the table `keys` without its chain.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Summary {
    pub at: Place,
    pub create: i64,
    /// 0 if the key is deleted.
    pub version: i64,
    pub lease: i64,
    /// Whether the key has no earlier change that a read can reach.
    pub is_first: bool,
}

impl Summary {
    #[inline]
    pub(crate) fn decode(row: &[u8]) -> Result<Summary, DecodeError> {
        Summary::get(&mut Reader(row))
    }

    #[inline]
    fn get(input: &mut Reader<&[u8]>) -> Result<Summary, DecodeError> {
        let at = get_place(input)?.ok_or(DecodeError::Short("latest change"))?;
        let version = input.int("version")?;
        let (create, lease) = match version {
            0 => (0, 0),
            _ => (input.int("create revision")?, input.int("lease")?),
        };
        Ok(Summary {
            at,
            create,
            version,
            lease,
            is_first: Chain::encodes_single(input.0),
        })
    }
}

impl From<&Latest> for Summary {
    fn from(latest: &Latest) -> Summary {
        Summary {
            at: latest.at,
            create: latest.create,
            version: latest.version,
            lease: latest.lease,
            is_first: latest.chain.is_single(),
        }
    }
}

/// Table `keys`.
pub(crate) enum Keys {}

impl OnDisk for Keys {
    const TABLE: Definition = TableDefinition::new("keys");
    const SLOT: usize = 0;
}

impl Row for Keys {
    type Key = Bytes;
    type Value = Latest;

    fn put_key(key: &Bytes, out: &mut Vec<u8>) {
        out.extend_from_slice(key);
    }

    fn with_key<T>(key: &Bytes, read: impl FnOnce(&[u8]) -> T) -> T {
        read(key)
    }

    fn get_key(bytes: &[u8]) -> Result<Bytes, DecodeError> {
        Ok(Bytes::copy_from_slice(bytes))
    }

    fn put_value(latest: &Latest, out: &mut Vec<u8>) {
        put_place(out, latest.at);
        put_int(out, latest.version);
        if !latest.is_tombstone() {
            put_int(out, latest.create);
            put_int(out, latest.lease);
        }
        latest.chain.put(out);
    }

    fn get_value(bytes: &[u8]) -> Result<Latest, DecodeError> {
        let mut input = Reader(bytes);
        let Summary {
            at,
            create,
            version,
            lease,
            ..
        } = Summary::get(&mut input)?;
        let chain = Chain::get(&mut input)?;
        input.end()?;
        Ok(Latest {
            at,
            create,
            version,
            lease,
            chain,
            existed: false,
        })
    }

    fn weight(key: &Bytes, latest: Option<&Latest>) -> usize {
        key.len() + latest.map_or(0, |latest| latest.chain.weight())
    }

    fn derive<'a>(deleted: Deleted<'a>, bounds: &Bounds<Bytes>) -> Result<DerivedRows<'a, Self>, ReadError> {
        deleted.keys(bounds)
    }

    fn layer(table: &Table) -> &Layer<Self> {
        &table.keys
    }

    fn layer_mut(table: &mut Table) -> &mut Layer<Self> {
        &mut table.keys
    }
}

/// A row of the table `changes`. `put` is `None` for a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub key: Bytes,
    pub put: Option<Version>,
    pub links: Links,
}

/// A row of the table `changes` without its key and its value.
pub(crate) struct Head {
    /// The key's row in `keys` while this was its latest change.
    pub row: Summary,
    pub links: Links,
}

impl Head {
    pub(crate) fn new(at: Place, put: Option<&Version>, links: Links) -> Head {
        let row = Summary {
            is_first: links.before.is_none(),
            ..Summary::from(&Latest::of(at, put, Chain::default()))
        };
        Head { row, links }
    }
}

/// Table `changes`: all changes in order.
pub(crate) enum Changes {}

impl OnDisk for Changes {
    const TABLE: Definition = TableDefinition::new("changes");
    const SLOT: usize = 1;
}

impl Row for Changes {
    type Key = Place;
    type Value = Change;

    fn put_key(place: &Place, out: &mut Vec<u8>) {
        Self::with_key(place, |bytes| out.extend_from_slice(bytes));
    }

    fn with_key<T>((main, sub): &Place, read: impl FnOnce(&[u8]) -> T) -> T {
        let mut bytes = [0; 12];
        let mut out = &mut bytes[..];
        put_ordered(*main, &mut out);
        out.put_u32(*sub);
        read(&bytes)
    }

    fn get_key(bytes: &[u8]) -> Result<(i64, u32), DecodeError> {
        let (main, rest) = get_ordered(bytes)?;
        Ok((main, get_sub(rest)?))
    }

    fn put_value(change: &Change, out: &mut Vec<u8>) {
        change.put_with(
            out,
            &change.links,
            0,
            change.put.as_ref().map_or(&[], |version| &version.value),
        );
    }

    /// Of a long value there is only what stands in this row.
    fn get_value(bytes: &[u8]) -> Result<Change, DecodeError> {
        Ok(Change::decode(bytes)?.0)
    }

    fn read_value(place: &Place, bytes: &[u8], view: &View) -> Result<Change, ReadError> {
        let (mut change, pieces) = Change::decode(bytes).map_err(|error| view.undecodable::<Self>(error))?;
        view.complete(place, &mut change.put, pieces)?;
        Ok(change)
    }

    fn weight(_: &Place, change: Option<&Change>) -> usize {
        // The key's bytes are shared with the row of `keys`, which counts them.
        change.map_or(0, |change| {
            let value = change.put.as_ref().map_or(0, |version| version.value.len());
            value + change.links.weight()
        })
    }

    fn derive<'a>(deleted: Deleted<'a>, bounds: &Bounds<Place>) -> Result<DerivedRows<'a, Self>, ReadError> {
        deleted.changes(bounds)
    }

    fn layer(table: &Table) -> &Layer<Self> {
        &table.changes
    }

    fn layer_mut(table: &mut Table) -> &mut Layer<Self> {
        &mut table.changes
    }
}

impl Change {
    /// Appends the row's bytes, with these links. Rows of the table `pieces` hold the value except its
    /// `rest`. If there are any, a 0 stands where the create revision would begin, since no version was
    /// created at revision 0.
    pub(crate) fn put_with(&self, out: &mut Vec<u8>, links: &Links, pieces: u32, rest: &[u8]) {
        put_bytes(out, &self.key);
        links.put(out);
        let Some(version) = &self.put else { return };
        if pieces > 0 {
            put_int(out, 0);
            put_varint(out, u64::from(pieces));
        }
        version.put_numbers(out);
        out.extend_from_slice(rest);
    }

    /// Decodes a row. Also returns how many pieces hold the value except its rest.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Change, u32), DecodeError> {
        let mut input = Reader(bytes);
        let key = Bytes::copy_from_slice(input.slice("key")?);
        let links = Links::get(&mut input)?;
        let (put, pieces) = Change::get_put(input)?;
        Ok((Change { key, put, links }, pieces))
    }

    /// Decodes only what a put wrote. Most reads need nothing else.
    pub(crate) fn decode_put(bytes: &[u8]) -> Result<(Option<Version>, u32), DecodeError> {
        let mut input = Reader(bytes);
        input.slice("key")?;
        Links::get(&mut input)?;
        Change::get_put(input)
    }

    /// Decodes a row without its key and its value.
    pub(crate) fn decode_head(at: Place, bytes: &[u8]) -> Result<Head, DecodeError> {
        let mut input = Reader(bytes);
        input.slice("key")?;
        let links = Links::get(&mut input)?;
        Change::get_pieces(&mut input)?;
        let put = (!input.0.is_empty()).then(|| Version::get_numbers(&mut input));
        Ok(Head::new(at, put.transpose()?.as_ref(), links))
    }

    fn get_pieces(input: &mut Reader<&[u8]>) -> Result<u32, DecodeError> {
        if input.0.first() != Some(&0) {
            return Ok(0);
        }
        input.byte("mark of a long value")?;
        let (what, value) = ("number of pieces", input.varint("number of pieces")?);
        u32::try_from(value).map_err(|_| DecodeError::Undefined { what, value })
    }

    fn get_put(mut input: Reader<&[u8]>) -> Result<(Option<Version>, u32), DecodeError> {
        let pieces = Change::get_pieces(&mut input)?;
        let put = match input.0.is_empty() {
            true => None,
            false => Some(Version::get_fields(input)?),
        };
        Ok((put, pieces))
    }
}

/// A row of the table `leases`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseRow {
    pub ttl: i64,
    /// The index of the grant's log entry; zero if the grant was not named.
    pub grant: Index,
    /// How often its [checkpoint](crate::lease::Checkpoint) was reset.
    pub resets: u64,
    /// The seconds that it had left at its checkpoint; zero without one.
    pub remaining: i64,
}

impl LeaseRow {
    /// A lease that has never had a checkpoint.
    pub(crate) fn new(ttl: i64, grant: Index) -> LeaseRow {
        LeaseRow {
            ttl,
            grant,
            resets: 0,
            remaining: 0,
        }
    }
}

/// Table `leases`.
pub(crate) enum Leases {}

impl OnDisk for Leases {
    const TABLE: Definition = TableDefinition::new("leases");
    const SLOT: usize = 2;
}

impl Row for Leases {
    type Key = i64;
    type Value = LeaseRow;

    fn put_key(id: &i64, out: &mut Vec<u8>) {
        put_ordered(*id, out);
    }

    fn get_key(bytes: &[u8]) -> Result<i64, DecodeError> {
        let (id, rest) = get_ordered(bytes)?;
        Reader(rest).end()?;
        Ok(id)
    }

    /// A grant that was not named has no second number. Stores, snapshots and hashes of all releases agree on
    /// that. Only a lease that has had a checkpoint, and so feature level 5, has all four numbers.
    fn put_value(granted: &LeaseRow, out: &mut Vec<u8>) {
        let is_checkpointed = (granted.resets, granted.remaining) != (0, 0);
        put_int(out, granted.ttl);
        if granted.grant > Index::ZERO || is_checkpointed {
            put_varint(out, granted.grant.get());
        }
        if is_checkpointed {
            put_varint(out, granted.resets);
            put_int(out, granted.remaining);
        }
    }

    fn get_value(bytes: &[u8]) -> Result<LeaseRow, DecodeError> {
        let mut input = Reader(bytes);
        let ttl = input.int("TTL")?;
        let grant = match input.0.is_empty() {
            true => Index::ZERO,
            false => Index(input.varint("grant")?),
        };
        let mut row = LeaseRow::new(ttl, grant);
        if !input.0.is_empty() {
            (row.resets, row.remaining) = (input.varint("resets")?, input.int("remaining TTL")?);
        }
        input.end()?;
        Ok(row)
    }

    fn weight(_: &i64, _: Option<&LeaseRow>) -> usize {
        0
    }

    fn derive<'a>(deleted: Deleted<'a>, bounds: &Bounds<i64>) -> Result<DerivedRows<'a, Self>, ReadError> {
        deleted.leases(bounds)
    }

    fn layer(table: &Table) -> &Layer<Self> {
        &table.leases
    }

    fn layer_mut(table: &mut Table) -> &mut Layer<Self> {
        &mut table.leases
    }
}

/// Table `attached`: the keys of each lease.
pub(crate) enum Attached {}

impl Attached {
    /// The bounds of a lease's rows, from the key `from` on.
    pub(crate) fn bounds(lease: i64, from: Bytes) -> Bounds<(i64, Bytes)> {
        let end = match lease.checked_add(1) {
            Some(next) => Bound::Excluded((next, Bytes::new())),
            None => Bound::Unbounded,
        };
        (Bound::Included((lease, from)), end)
    }
}

impl OnDisk for Attached {
    const TABLE: Definition = TableDefinition::new("attached");
    const SLOT: usize = 3;
}

impl Row for Attached {
    type Key = (i64, Bytes);
    type Value = ();

    fn put_key((id, key): &(i64, Bytes), out: &mut Vec<u8>) {
        put_ordered(*id, out);
        out.extend_from_slice(key);
    }

    fn get_key(bytes: &[u8]) -> Result<(i64, Bytes), DecodeError> {
        let (id, rest) = get_ordered(bytes)?;
        Ok((id, Bytes::copy_from_slice(rest)))
    }

    fn put_value((): &(), _: &mut Vec<u8>) {}

    fn get_value(_: &[u8]) -> Result<(), DecodeError> {
        Ok(())
    }

    fn weight(key: &(i64, Bytes), _: Option<&()>) -> usize {
        key.1.len()
    }

    fn derive<'a>(
        deleted: Deleted<'a>,
        bounds: &Bounds<(i64, Bytes)>,
    ) -> Result<DerivedRows<'a, Self>, ReadError> {
        deleted.attached(bounds)
    }

    fn layer(table: &Table) -> &Layer<Self> {
        &table.attached
    }

    fn layer_mut(table: &mut Table) -> &mut Layer<Self> {
        &mut table.attached
    }
}

/// Appends a signed number as bytes that sort like it: big-endian with the sign flipped.
pub(crate) fn put_ordered(n: i64, out: &mut impl BufMut) {
    out.put_u64(n as u64 ^ 1 << 63);
}

fn get_ordered(bytes: &[u8]) -> Result<(i64, &[u8]), DecodeError> {
    let (number, rest) = bytes
        .split_first_chunk::<8>()
        .ok_or(DecodeError::Short("number"))?;
    Ok(((u64::from_be_bytes(*number) ^ 1 << 63) as i64, rest))
}

fn get_sub(bytes: &[u8]) -> Result<u32, DecodeError> {
    let bytes = <[u8; 4]>::try_from(bytes).map_err(|_| DecodeError::Short("position"))?;
    Ok(u32::from_be_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encoded<R: Row>(key: &R::Key) -> Vec<u8> {
        let mut out = Vec::new();
        R::put_key(key, &mut out);
        out
    }

    /// Checks that the encoded keys sort like the keys, and that the first decodes.
    fn order_kept<R: Row>(a: &R::Key, b: &R::Key) {
        let (left, right) = (encoded::<R>(a), encoded::<R>(b));
        assert_eq!(left.cmp(&right), a.cmp(b), "{a:?} against {b:?}");
        assert_eq!(R::get_key(&left).as_ref(), Ok(a));
    }

    fn key() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(
            prop_oneof![Just(0u8), Just(1), Just(254), Just(255), any::<u8>()],
            0..6,
        )
        .prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn encoded_keys_sort_like_keys(a in key(), b in key(), m in any::<i64>(), n in any::<i64>(), s in 0u32..3, t in 0u32..3) {
            order_kept::<Keys>(&a, &b);
            order_kept::<Changes>(&(m, s), &(n, t));
            order_kept::<Leases>(&m, &n);
            order_kept::<Attached>(&(m, a.clone()), &(n, b.clone()));
            order_kept::<Attached>(&(m, a), &(m, b));
        }

        #[test]
        fn values_come_back(key in key(), value in key(), create in 1i64.., version in 1i64.., lease in any::<i64>(), put in any::<bool>()) {
            let row = Version { create, modified: version, version, lease, value };
            let put = put.then_some(row);
            let before = Latest::of((7, 2), None, Chain::default());
            let (chain, links) = Latest::follow(Some(before), (9, 1));
            let latest = Latest::of((9, 1), put.as_ref(), chain);
            let mut out = Vec::new();
            Keys::put_value(&latest, &mut out);
            prop_assert_eq!(&Keys::get_value(&out).unwrap(), &latest);
            let change = Change { key, put, links };
            let mut out = Vec::new();
            Changes::put_value(&change, &mut out);
            prop_assert_eq!(Changes::get_value(&out).unwrap(), change);
        }

        #[test]
        fn grants_come_back_with_and_without_a_name(ttl in any::<i64>(), index in prop_oneof![Just(0), any::<u64>()]) {
            let row = LeaseRow::new(ttl, Index(index));
            let mut out = Vec::new();
            Leases::put_value(&row, &mut out);
            prop_assert_eq!(Leases::get_value(&out).unwrap(), row);
            out.push(0);
            prop_assert!(index == 0 || Leases::get_value(&out).is_err(), "more than a grant");
        }

        #[test]
        fn garbage_rows_are_errors_not_panics(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let _ = (Keys::get_value(&bytes), Changes::get_key(&bytes), Changes::get_value(&bytes));
            let _ = (Leases::get_key(&bytes), Leases::get_value(&bytes), Attached::get_key(&bytes));
        }
    }
}
