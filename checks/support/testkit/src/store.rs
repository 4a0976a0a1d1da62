//! A key-value store with etcd's revisions, written as simply as possible. It keeps every version of every
//! key in memory and does nothing fast. It shares only the types and the checks of single requests with the
//! real store. The tests of `quorate-kv` compare all answers with it. The simulator applies every committed
//! command to it once, and compares the answers and watch events of the nodes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_base::{Index, LogId};
use quorate_kv::{
    Alarm, AlarmAction, AlarmKind, Applied, Command, Compare, CompareOp, CompareTarget, DeleteRangeRequest,
    DeleteRangeResponse, Error, Event, EventKind, Expiry, KeyValue, Lease, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, Response, ResponseOp, SortOrder, SortTarget, TxnRequest,
    TxnResponse, lease,
};

/// The changes of one revision: keys with their new values. `None` is a deletion.
pub type Change = Vec<(Bytes, Option<Bytes>)>;

/// All versions of a key, oldest first. `None` is a deletion.
type Versions = Vec<(i64, Option<KeyValue>)>;

/// The store.
#[derive(Clone, Debug)]
pub struct Model {
    revision: i64,
    compacted: i64,
    keys: BTreeMap<Bytes, Versions>,
    changes: BTreeMap<i64, Change>,
    /// The events of each revision for a watcher of all keys, with the previous versions.
    events: BTreeMap<i64, Vec<Event>>,
    leases: BTreeMap<i64, Lease>,
    alarms: BTreeSet<Alarm>,
}

impl Default for Model {
    fn default() -> Model {
        Model {
            revision: 1,
            compacted: -1,
            keys: BTreeMap::new(),
            changes: BTreeMap::new(),
            events: BTreeMap::new(),
            leases: BTreeMap::new(),
            alarms: BTreeSet::new(),
        }
    }
}

/// Whether a range in etcd's form contains a key.
pub fn covers(from: &[u8], end: &[u8], key: &[u8]) -> bool {
    match end {
        [] => key == from,
        [0] => key >= from,
        end => key >= from && key < end,
    }
}

impl Model {
    /// The latest revision. A new store has 1, as in etcd.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The compacted revision; -1 before the first compaction.
    pub fn compacted(&self) -> i64 {
        self.compacted
    }

    /// The changes, by revision.
    pub fn changes(&self) -> &BTreeMap<i64, Change> {
        &self.changes
    }

    /// The events from revision `first` to `last` for a watcher of all keys.
    pub fn events(&self, first: i64, last: i64) -> impl Iterator<Item = &Event> {
        let revisions = (first <= last).then(|| self.events.range(first..=last));
        revisions.into_iter().flatten().flat_map(|(_, events)| events)
    }

    /// The leases, by id.
    pub fn leases(&self) -> &BTreeMap<i64, Lease> {
        &self.leases
    }

    /// The keys attached to a lease.
    pub fn lease_keys(&self, id: i64) -> Vec<Bytes> {
        let attached = |key: &&Bytes| self.at(key, i64::MAX).is_some_and(|kv| kv.lease == id);
        self.keys.keys().filter(attached).cloned().collect()
    }

    /// The alarms.
    pub fn alarms(&self) -> &BTreeSet<Alarm> {
        &self.alarms
    }

    /// The version of `key` at `revision`.
    pub fn at(&self, key: &Bytes, revision: i64) -> Option<&KeyValue> {
        in_force(self.keys.get(key)?, revision)
    }

    /// The keys in a request's range at `revision`, regardless of compaction.
    pub fn read<'a>(
        &'a self,
        request: &'a RangeRequest,
        revision: i64,
    ) -> impl Iterator<Item = &'a KeyValue> {
        self.range_at(&request.key, &request.range_end, revision)
    }

    fn range_at<'a>(
        &'a self,
        from: &'a Bytes,
        end: &'a Bytes,
        revision: i64,
    ) -> impl Iterator<Item = &'a KeyValue> {
        let covered = self.keys.iter().filter(move |(key, _)| covers(from, end, key));
        covered.filter_map(move |(_, versions)| in_force(versions, revision))
    }

    /// The answer that a read must get.
    pub fn range(&self, range: &RangeRequest) -> Result<RangeResponse, Error> {
        range.check()?;
        self.check_revision(range.revision)?;
        let at = if range.revision > 0 {
            range.revision
        } else {
            self.revision
        };
        Ok(answer(self.read(range, at), range, self.revision))
    }

    fn check_revision(&self, revision: i64) -> Result<(), Error> {
        match revision {
            n if n > self.revision => Err(Error::FutureRevision),
            n if n > 0 && n < self.compacted => Err(Error::Compacted),
            _ => Ok(()),
        }
    }

    /// Applies the command of entry `at`. Returns the answer that it must get.
    pub fn apply(&mut self, at: LogId, command: &Command) -> Result<Applied, Error> {
        self.check_alarms(command)?;
        let response = self.respond(at, command)?;
        let changed = self.changes.keys().next_back().copied();
        self.revision = self.revision.max(changed.unwrap_or(0));
        Ok(Applied {
            revision: self.revision,
            response,
        })
    }

    fn check_alarms(&self, command: &Command) -> Result<(), Error> {
        let raised = |kind| self.alarms.iter().any(|alarm| alarm.kind == kind);
        let adds = match command {
            Command::Alarm { .. } => return Ok(()),
            Command::Put(_) | Command::LeaseGrant { .. } => true,
            Command::Txn(txn) => txn.has_put(),
            _ => false,
        };
        if raised(AlarmKind::Corrupt) {
            return Err(Error::Corrupt);
        }
        if adds && raised(AlarmKind::NoSpace) {
            return Err(Error::NoSpace);
        }
        Ok(())
    }

    fn respond(&mut self, at: LogId, command: &Command) -> Result<Response, Error> {
        Ok(match command {
            Command::Auth(_) => panic!("this model has no users"),
            Command::Put(put) => {
                put.check()?;
                self.check_lease(put)?;
                self.check_put(put, &self.present())?;
                Response::Put(self.writer().put(put))
            }
            Command::DeleteRange(delete) => {
                delete.check()?;
                Response::DeleteRange(self.writer().delete(delete))
            }
            Command::Txn(txn) => {
                txn.check()?;
                self.check_branches(txn, &mut self.present())?;
                Response::Txn(self.writer().txn(txn))
            }
            Command::Compact { revision, .. } => {
                if *revision <= self.compacted {
                    return Err(Error::Compacted);
                }
                self.check_revision(*revision)?;
                self.compacted = *revision;
                Response::Compact
            }
            Command::LeaseGrant { id, ttl, named } => {
                let grant = if *named { at.index } else { Index::ZERO };
                let (id, ttl) = (*id, *ttl);
                self.grant(Lease { id, ttl, grant })?
            }
            Command::LeaseRevoke { id, expiry } => {
                let void = self.revoke(at, *id, *expiry)?;
                Response::LeaseRevoke { void }
            }
            Command::Alarm { action, member, kind } => Response::Alarm(self.alarm(*action, *member, *kind)),
        })
    }

    fn grant(&mut self, lease: Lease) -> Result<Response, Error> {
        let Lease { id, ttl, .. } = lease;
        match id {
            0 => return Err(Error::LeaseNotFound),
            _ if ttl > lease::MAX_TTL => return Err(Error::LeaseTtlTooLarge),
            id if self.leases.contains_key(&id) => return Err(Error::LeaseExists),
            id => self.leases.insert(id, lease),
        };
        Ok(Response::LeaseGrant { id, ttl })
    }

    /// Deletes all keys of a lease in one revision. Returns whether the command is void: the expiry was seen
    /// in another term, or is of another grant.
    fn revoke(&mut self, at: LogId, id: i64, expiry: Option<Expiry>) -> Result<bool, Error> {
        if expiry.is_some_and(|expiry| expiry.term != at.term) {
            return Ok(true);
        }
        let lease = *self.leases.get(&id).ok_or(Error::LeaseNotFound)?;
        let named = expiry.and_then(|expiry| expiry.grant);
        if named.is_some_and(|grant| grant != lease.grant) {
            return Ok(true);
        }
        for key in self.lease_keys(id) {
            self.writer().set(&key, None);
        }
        self.leases.remove(&id);
        Ok(false)
    }

    fn alarm(&mut self, action: AlarmAction, member: u64, kind: Option<AlarmKind>) -> Vec<Alarm> {
        let concerned = |alarm: &&Alarm| {
            let everybody = member == 0 || action == AlarmAction::Get;
            kind.is_none_or(|kind| kind == alarm.kind) && (everybody || alarm.member == member)
        };
        let found: Vec<Alarm> = self.alarms.iter().filter(concerned).copied().collect();
        match (action, kind) {
            (AlarmAction::Get, _) => found,
            (_, None) => Vec::new(),
            (AlarmAction::Activate, Some(kind)) => {
                self.alarms.insert(Alarm { member, kind });
                vec![Alarm { member, kind }]
            }
            (AlarmAction::Deactivate, Some(_)) => {
                self.alarms.retain(|alarm| !found.contains(alarm));
                found
            }
        }
    }

    fn present(&self) -> BTreeSet<Bytes> {
        let is_there = |key: &&Bytes| self.at(key, self.revision).is_some();
        self.keys.keys().filter(is_there).cloned().collect()
    }

    fn check_lease(&self, put: &PutRequest) -> Result<(), Error> {
        match put.lease == 0 || self.leases.contains_key(&put.lease) {
            true => Ok(()),
            false => Err(Error::LeaseNotFound),
        }
    }

    fn check_put(&self, put: &PutRequest, present: &BTreeSet<Bytes>) -> Result<(), Error> {
        if (put.ignore_lease || put.ignore_value) && !present.contains(&put.key) {
            return Err(Error::KeyNotFound);
        }
        self.check_lease(put)
    }

    /// The branch that a transaction takes. The state before the command decides.
    fn branch<'t>(&self, txn: &'t TxnRequest) -> (bool, &'t [RequestOp]) {
        match txn.compare.iter().all(|compare| self.holds(compare)) {
            true => (true, &txn.success),
            false => (false, &txn.failure),
        }
    }

    /// Checks a transaction, which fails before its first write or succeeds as a whole. `present` are the
    /// existing keys, before this transaction and then after it.
    fn check_branches(&self, txn: &TxnRequest, present: &mut BTreeSet<Bytes>) -> Result<(), Error> {
        for op in self.branch(txn).1 {
            match op {
                RequestOp::Put(put) => {
                    self.check_put(put, present)?;
                    present.insert(put.key.clone());
                }
                RequestOp::DeleteRange(delete) => {
                    present.retain(|key| !covers(&delete.key, &delete.range_end, key));
                }
                RequestOp::Range(range) => self.check_revision(range.revision)?,
                RequestOp::Txn(txn) => self.check_branches(txn, present)?,
                RequestOp::Refused(_) => unreachable!("checked"),
            }
        }
        Ok(())
    }

    fn holds(&self, compare: &Compare) -> bool {
        let covered = self.range_at(&compare.key, &compare.range_end, self.revision);
        let mut found: Vec<Option<&KeyValue>> = covered.map(Some).collect();
        if found.is_empty() {
            found.push(None);
        }
        found.into_iter().all(|kv| {
            let number = |of: fn(&KeyValue) -> i64| kv.map_or(0, of);
            let order = match &compare.target {
                CompareTarget::Version(given) => number(|kv| kv.version).cmp(given),
                CompareTarget::Create(given) => number(|kv| kv.create_revision).cmp(given),
                CompareTarget::Mod(given) => number(|kv| kv.mod_revision).cmp(given),
                CompareTarget::Lease(given) => number(|kv| kv.lease).cmp(given),
                CompareTarget::Value(given) => match kv {
                    Some(kv) => kv.value.cmp(given),
                    None => return false,
                },
            };
            match compare.op {
                CompareOp::Equal => order.is_eq(),
                CompareOp::NotEqual => order.is_ne(),
                CompareOp::Greater => order.is_gt(),
                CompareOp::Less => order.is_lt(),
            }
        })
    }

    fn writer(&mut self) -> Writer<'_> {
        Writer {
            revision: self.revision + 1,
            model: self,
        }
    }
}

/// The version of a key at `revision`.
fn in_force(versions: &Versions, revision: i64) -> Option<&KeyValue> {
    let after = versions.partition_point(|version| version.0 <= revision);
    versions[..after].last()?.1.as_ref()
}

/// A command being applied. Its changes get `revision`.
struct Writer<'a> {
    model: &'a mut Model,
    revision: i64,
}

impl Writer<'_> {
    /// The latest revision as the command sees it.
    fn current(&self) -> i64 {
        self.revision - i64::from(!self.model.changes.contains_key(&self.revision))
    }

    fn set(&mut self, key: &Bytes, value: Option<KeyValue>) {
        let (kind, kv) = match &value {
            Some(kv) => (EventKind::Put, kv.clone()),
            None => {
                let (key, mod_revision) = (key.clone(), self.revision);
                let gone = KeyValue {
                    key,
                    mod_revision,
                    ..KeyValue::default()
                };
                (EventKind::Delete, gone)
            }
        };
        let before = self.model.at(key, self.revision - 1);
        let prev_kv = before.filter(|_| kv.create_revision != self.revision).cloned();
        let events = self.model.events.entry(self.revision).or_default();
        let sub = events.len() as u32;
        events.push(Event {
            kind,
            sub,
            kv,
            prev_kv,
        });
        let bytes = value.as_ref().map(|kv| kv.value.clone());
        let changes = self.model.changes.entry(self.revision).or_default();
        changes.push((key.clone(), bytes));
        let versions = self.model.keys.entry(key.clone()).or_default();
        versions.push((self.revision, value));
    }

    fn put(&mut self, put: &PutRequest) -> PutResponse {
        let before = self.model.at(&put.key, self.revision).cloned();
        let old = before.clone().unwrap_or_default();
        let kv = KeyValue {
            key: put.key.clone(),
            create_revision: before.as_ref().map_or(self.revision, |kv| kv.create_revision),
            mod_revision: self.revision,
            version: old.version + 1,
            value: if put.ignore_value {
                old.value
            } else {
                put.value.clone()
            },
            lease: if put.ignore_lease { old.lease } else { put.lease },
        };
        self.set(&put.key, Some(kv));
        PutResponse {
            revision: self.revision,
            prev_kv: before.filter(|_| put.prev_kv),
        }
    }

    fn delete(&mut self, delete: &DeleteRangeRequest) -> DeleteRangeResponse {
        let covered = self.model.range_at(&delete.key, &delete.range_end, self.revision);
        let gone: Vec<KeyValue> = covered.cloned().collect();
        for kv in &gone {
            self.set(&kv.key, None);
        }
        DeleteRangeResponse {
            revision: self.current(),
            deleted: gone.len() as i64,
            prev_kvs: if delete.prev_kv { gone } else { Vec::new() },
        }
    }

    fn txn(&mut self, txn: &TxnRequest) -> TxnResponse {
        let (succeeded, branch) = self.model.branch(txn);
        let responses = branch.iter().map(|op| self.op(op)).collect();
        TxnResponse {
            revision: self.current(),
            succeeded,
            responses,
        }
    }

    fn op(&mut self, op: &RequestOp) -> ResponseOp {
        match op {
            RequestOp::Put(put) => ResponseOp::Put(self.put(put)),
            RequestOp::DeleteRange(delete) => ResponseOp::DeleteRange(self.delete(delete)),
            RequestOp::Txn(txn) => ResponseOp::Txn(Box::new(self.txn(txn))),
            RequestOp::Range(range) => {
                let at = if range.revision > 0 {
                    range.revision
                } else {
                    self.revision
                };
                ResponseOp::Range(answer(self.model.read(range, at), range, self.current()))
            }
            RequestOp::Refused(_) => unreachable!("checked"),
        }
    }
}

/// Filters, sorts and limits the keys of a range.
fn answer<'a>(
    covered: impl Iterator<Item = &'a KeyValue>,
    range: &RangeRequest,
    revision: i64,
) -> RangeResponse {
    let mut kvs: Vec<KeyValue> = covered.cloned().collect();
    let count = kvs.len() as i64;
    if range.count_only {
        kvs.clear();
    }
    let within = |n: i64, min: i64, max: i64| (min == 0 || n >= min) && (max == 0 || n <= max);
    kvs.retain(|kv| {
        within(kv.mod_revision, range.min_mod_revision, range.max_mod_revision)
            && within(
                kv.create_revision,
                range.min_create_revision,
                range.max_create_revision,
            )
    });
    // Without an order or a filter the limit comes before the sort, and one key beyond it shows that there
    // are more.
    let filters = [
        range.min_mod_revision,
        range.max_mod_revision,
        range.min_create_revision,
        range.max_create_revision,
    ];
    if range.sort_order == SortOrder::None && range.limit > 0 && filters == [0; 4] {
        kvs.truncate(range.limit as usize + 1);
    }
    let order = |a: &KeyValue, b: &KeyValue| match range.sort_target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    };
    // Equal keys stay in key order, in both directions.
    match range.sort_order {
        SortOrder::Descend => kvs.sort_by(|a, b| order(b, a)),
        _ => kvs.sort_by(order),
    }
    let more = range.limit > 0 && kvs.len() as i64 > range.limit;
    if more {
        kvs.truncate(range.limit as usize);
    }
    if range.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
    }
    RangeResponse {
        revision,
        kvs,
        more,
        count,
    }
}
