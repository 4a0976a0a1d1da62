//! The clients, and the record of what they were told. Each write creates a key of its own, whose value is a
//! [marker]. One more key is overwritten and read, for the linearizability search.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quorate_kv::{PutRequest, RangeRequest};
use quorate_member::Caller;
use quorate_testkit::linearizability::{Call, Op};

use super::cluster::{Cluster, HOME, PATIENCE};
use super::forgeries::Forgeries;
use super::machine::Machine;
use crate::Excuse;
use crate::marker::{self, Markers};

const REGISTER: &str = "register";

/// The values of the keys that the writes have created, by their numbers.
pub type Rows = BTreeMap<u32, Bytes>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Read {
    Linearizable,
    Local,
}

/// The time in which a clone ran that could not be refused, so that two histories may exist.
pub struct Fork {
    pub proof: String,
    /// The writes that were acknowledged before it.
    pub common: Markers,
    /// In the numbers of the calls.
    pub span: Range<u64>,
}

#[derive(Default)]
pub struct Ledger {
    /// Numbers the writes, and orders the calls.
    counter: Cell<u32>,
    /// The acknowledged writes of both clusters.
    pub acknowledged: RefCell<Markers>,
    /// Those of the cluster under test.
    pub acknowledged_at_home: RefCell<Markers>,
    /// The writes whose last copy a fault has destroyed.
    pub destroyed: RefCell<Markers>,
    /// The writes that [`Excuse::RolledBackHalf`] covers, including those of the register.
    pub rolled_back: RefCell<Markers>,
    /// The writes that a fault has replaced in some store.
    pub falsified: RefCell<Markers>,
    pub forgeries: RefCell<Forgeries>,
    /// The calls on the register.
    pub calls: RefCell<Vec<Call<Bytes>>>,
    pub fork: RefCell<Option<Fork>>,
    /// A clone began while no voter ran, so only the witness's record tells the voters about its writes.
    pub fork_unless_recorded: RefCell<Option<Fork>>,
}

pub fn put(number: u32, value: Bytes) -> PutRequest {
    PutRequest {
        key: format!("key/{number:06}").into(),
        value,
        ..PutRequest::default()
    }
}

/// A request for all keys that [`put`] creates.
pub fn all_keys() -> RangeRequest {
    RangeRequest {
        key: "key/".into(),
        range_end: "key0".into(),
        ..RangeRequest::default()
    }
}

pub fn number_of(key: &[u8]) -> u32 {
    let number = std::str::from_utf8(&key["key/".len()..])
        .ok()
        .and_then(|number| number.parse().ok());
    number.expect("only `put` creates keys")
}

async fn send(machine: &Machine<'_>, put: PutRequest) -> Result<(), String> {
    let response = machine.call(PATIENCE, |replica| async move {
        replica.etcd().put(&Caller::default(), put).await
    });
    response
        .await
        .ok_or("no response")?
        .map(drop)
        .map_err(|error| error.to_string())
}

async fn fetch(machine: &Machine<'_>, range: RangeRequest, read: Read) -> Option<Vec<quorate_kv::KeyValue>> {
    let response = machine.call(PATIENCE, |replica| async move {
        replica
            .etcd()
            .range(&Caller::default(), range, read == Read::Local)
            .await
    });
    Some(response.await?.ok()?.kvs)
}

impl Ledger {
    fn next(&self) -> u32 {
        self.counter.replace(self.counter.get() + 1)
    }

    /// A fork that begins now.
    pub fn new_fork(&self, proof: String) -> Fork {
        let common = self.acknowledged.borrow().clone();
        let span = self.counter.get().into()..u64::MAX;
        Fork { proof, common, span }
    }

    pub fn begin_fork(&self, proof: String) {
        self.add_fork(self.new_fork(proof));
    }

    pub fn add_fork(&self, fork: Fork) {
        self.fork.borrow_mut().get_or_insert(fork).span.end = u64::MAX;
    }

    pub async fn read(&self, machine: &Machine<'_>, read: Read) -> Option<Rows> {
        let rows = fetch(machine, all_keys(), read).await?.into_iter();
        Some(rows.map(|row| (number_of(&row.key), row.value)).collect())
    }
}

impl Cluster<'_> {
    async fn use_register(&self, machine: &Machine<'_>, writes: bool) {
        let (ledger, key) = (&self.ledger, Bytes::from(REGISTER));
        let number = ledger.next();
        let begin = number.into();
        let record = |op, end| ledger.calls.borrow_mut().push(Call { begin, end, op });
        let range = RangeRequest {
            key: key.clone(),
            ..RangeRequest::default()
        };
        if writes {
            // Only with a witness can the fault of one disk destroy a value.
            let value = if self.has_witness() {
                marker::value(number)
            } else {
                number.to_string().into()
            };
            let at = ledger.calls.borrow().len();
            record(Op::Write(value.clone()), None);
            if send(machine, PutRequest { key, ..put(0, value) }).await.is_ok() {
                ledger.calls.borrow_mut()[at].end = Some(ledger.next().into());
                self.note_if_rolled_back(number);
            }
        } else if let Some(rows) = fetch(machine, range, Read::Linearizable).await {
            let value = rows.into_iter().next().map(|row| row.value);
            record(Op::Read(value), Some(ledger.next().into()));
        }
    }

    /// A running member writes to its former files until it notices a rollback.
    fn note_if_rolled_back(&self, number: u32) {
        let is_covered = |it: &Machine| it.replica().and_then(|it| it.node().witness()?.copies).is_some();
        let mut voters = self.voters().iter();
        if voters.any(|it| it.is_rolled_back.get() && it.has_just_lost_files() && is_covered(it))
            && !self.markers().contains(&number)
        {
            self.ledger.rolled_back.borrow_mut().insert(number);
        }
    }

    /// Creates a key, and returns its number.
    pub async fn write(&self, machine: &Machine<'_>) -> Result<u32, String> {
        let ledger = &self.ledger;
        let number = ledger.next();
        if let Some(fork) = &mut *ledger.fork.borrow_mut()
            && !self.clones.borrow().iter().any(|clone| clone.is_running())
        {
            fork.span.end = fork.span.end.min(number.into());
        }
        send(machine, put(number, marker::value(number))).await?;
        ledger.acknowledged.borrow_mut().insert(number);
        ledger
            .acknowledged_at_home
            .borrow_mut()
            .extend((machine.site == HOME && !self.has_joined_twin(machine)).then_some(number));
        self.note_if_rolled_back(number);
        // A member takes a moment to notice that its open files were deleted.
        let writes_to_deleted_files = self.members.iter().any(|member| member.has_just_lost_files());
        if writes_to_deleted_files && !self.markers().contains(&number) {
            self.world.excuse(
                Excuse::DeletedFiles,
                format!("write {number} has followed a deletion within 2 s"),
            );
            ledger.destroyed.borrow_mut().insert(number);
        }
        Ok(number)
    }

    /// A client that uses random voters for as long as it is polled.
    pub async fn client<T>(&self) -> T {
        loop {
            self.world.pause(20..1500).await;
            let (machine, kind) = {
                let rng = &mut *self.world.rng();
                (rng.pick(self.voters()), rng.below(4))
            };
            match kind {
                // Any failure is allowed, and leaves the outcome unknown.
                0 | 1 => drop(self.write(&machine).await),
                _ if machine.replica().is_none() => {}
                // The route to the twin may open during the call.
                _ if self.is_foreign(&machine) => {}
                _ => self.use_register(&machine, kind == 2).await,
            }
        }
    }
}
