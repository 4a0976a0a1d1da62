//! The committed entries, each with the state and the output that the first member had there. Every later
//! observation at the same index is compared with these, so members need not be at one index at one time.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::io;

use bytes::Bytes;
use quorate_base::{Index, NodeId, StateMachine};
use quorate_node::ToApply;

use crate::failure::{Failure, FailureKind};
use crate::parts::rng::hash;
use crate::report::Report;

/// A message shows this many characters of a value.
const SHOWN: usize = 240;
/// This many bytes of each snapshot are kept for messages. A hash covers all of them.
const KEPT: usize = 4096;

/// A value of the user's type that can be compared and printed.
pub(crate) trait Value: Any + Debug {
    fn equals(&self, other: &dyn Value) -> bool;
}

impl<T: Any + Debug + PartialEq> Value for T {
    fn equals(&self, other: &dyn Value) -> bool {
        (other as &dyn Any).downcast_ref() == Some(self)
    }
}

/// Turns a state or an output into the value that is compared.
pub(crate) type Projection<T> = dyn Fn(&T) -> Box<dyn Value>;

#[derive(PartialEq)]
struct Snapshot {
    head: Bytes,
    len: usize,
    hash: u64,
}

impl Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "snapshot {:?}", self.head)?;
        if self.len > self.head.len() {
            write!(f, "... ({} bytes, hash {:016x})", self.len, self.hash)?;
        }
        Ok(())
    }
}

/// What is compared of a state.
pub(crate) struct Fingerprint {
    hash: Option<u64>,
    value: Option<Box<dyn Value>>,
}

impl Fingerprint {
    pub(crate) fn of<S: StateMachine>(machine: &S, projection: Option<&Projection<S>>) -> io::Result<Self> {
        let hash = machine.state_hash();
        let value = match (projection, hash) {
            (Some(projection), _) => Some(projection(machine)),
            (None, Some(_)) => None,
            (None, None) => Some(Box::new(read_snapshot(machine)?) as Box<dyn Value>),
        };
        Ok(Fingerprint { hash, value })
    }

    /// Both as text, if they differ.
    fn difference(&self, other: &Fingerprint) -> Option<[String; 2]> {
        if let (Some(a), Some(b)) = (&self.value, &other.value)
            && !Value::equals(&**a, &**b)
        {
            return Some([format!("{a:?}"), format!("{b:?}")]);
        }
        let (a, b) = self.hash.zip(other.hash).filter(|(a, b)| a != b)?;
        Some([a, b].map(|hash| format!("state hash {hash:016x}")))
    }

    fn is_snapshot(&self) -> bool {
        let value = self.value.as_deref();
        value.is_some_and(|value| (value as &dyn Any).is::<Snapshot>())
    }
}

fn read_snapshot(machine: &impl StateMachine) -> io::Result<Snapshot> {
    let mut reader = machine.snapshot()?;
    let mut bytes = Vec::new();
    loop {
        let chunk = reader.read_chunk(64 << 10)?;
        if chunk.is_empty() {
            return Ok(Snapshot {
                head: Bytes::copy_from_slice(&bytes[..bytes.len().min(KEPT)]),
                len: bytes.len(),
                hash: hash(0, &bytes),
            });
        }
        bytes.extend_from_slice(&chunk);
    }
}

/// Where a member's state came from, before the entries that it has applied since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Initial,
    Restart(Index),
    Snapshot(Index),
    /// The initial state of the member that applies the whole log at the end of a run.
    Replay,
}

/// A member that makes an observation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Witness {
    pub id: NodeId,
    pub origin: Origin,
}

impl fmt::Display for Witness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member {}", self.id)?;
        match self.origin {
            Origin::Initial => Ok(()),
            Origin::Restart(index) => write!(f, " (restarted at entry {index})"),
            Origin::Snapshot(index) => write!(f, " (restored a snapshot at entry {index})"),
            Origin::Replay => write!(f, " (applied the log a second later in real time)"),
        }
    }
}

#[derive(Default)]
struct Slot {
    entry: Option<ToApply>,
    state: Option<(Witness, Fingerprint)>,
    output: Option<(Witness, Box<dyn Value>)>,
    /// The state was observed twice.
    confirmed: bool,
}

#[derive(Default)]
pub(crate) struct History {
    slots: BTreeMap<Index, Slot>,
    /// A table of sessions has passed a command on to the state under test.
    pub has_executed: bool,
}

impl History {
    /// Notes an entry before a member applies it.
    pub(crate) fn record(&mut self, entry: &ToApply, report: &mut Report) {
        let slot = self.slots.entry(entry.at.index).or_default();
        if slot.entry.is_none() {
            report.commands += u64::from(entry.command.is_some());
            slot.entry = Some(ToApply {
                token: None,
                ..entry.clone()
            });
        }
    }

    /// All committed entries, in order.
    pub(crate) fn entries(&self) -> Vec<ToApply> {
        self.slots
            .values()
            .filter_map(|slot| slot.entry.clone())
            .collect()
    }

    pub(crate) fn is_confirmed(&self, index: Index) -> bool {
        self.slots.get(&index).is_some_and(|slot| slot.confirmed)
    }

    /// Compares a state at `index`. `batch` is the number of entries that the member has applied since its
    /// last observation.
    pub(crate) fn check_state(
        &mut self,
        witness: Witness,
        (index, batch): (Index, u64),
        state: Fingerprint,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let slot = self.slots.entry(index).or_default();
        let Some((first, expected)) = &slot.state else {
            slot.state = Some((witness, state));
            return Ok(());
        };
        report.state_comparisons += 1;
        slot.confirmed = true;
        let Some(values) = expected.difference(&state) else {
            return Ok(());
        };
        let (kind, what, hint) = match (batch, witness.origin) {
            _ if index == Index::ZERO => (
                FailureKind::InitialStateDiffers,
                "the initial states differ".to_owned(),
                "every member must start with the same state",
            ),
            (0, Origin::Snapshot(_)) => (
                FailureKind::SnapshotDiffers,
                format!("the state restored from a snapshot differs at entry {index}"),
                "a snapshot must hold the whole state at its index, and replace the whole state",
            ),
            (0, _) => (
                FailureKind::RestartDiffers,
                format!("the state opened after a crash differs at entry {index}"),
                "the whole state must be saved and loaded, atomically with its applied index",
            ),
            (1, _) => (
                FailureKind::StateDiffers,
                format!("the states differ after entry {index}"),
                APPLY_HINT,
            ),
            _ => (
                FailureKind::StateDiffers,
                format!("the states differ after a batch of {batch} entries that ends at entry {index}"),
                APPLY_HINT,
            ),
        };
        let mut message = describe(&what, [*first, witness], &values, hint);
        if state.is_snapshot() {
            message.push_str(
                "\nif equal states can have different snapshot bytes, as with a `HashMap`, use `compare_by` \
                 or implement `state_hash`",
            );
        }
        Err(Failure::new(kind, &[first.id, witness.id], message).at(index, slot.command()))
    }

    pub(crate) fn check_output(
        &mut self,
        witness: Witness,
        index: Index,
        output: Box<dyn Value>,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let slot = self.slots.entry(index).or_default();
        let Some((first, expected)) = &slot.output else {
            slot.output = Some((witness, output));
            return Ok(());
        };
        report.output_comparisons += 1;
        if Value::equals(&**expected, &*output) {
            return Ok(());
        }
        let what = format!("the outputs of entry {index} differ");
        let values = [format!("{expected:?}"), format!("{output:?}")];
        let message = describe(&what, [*first, witness], &values, APPLY_HINT);
        let failure = Failure::new(FailureKind::OutputDiffers, &[first.id, witness.id], message);
        Err(failure.at(index, slot.command()))
    }

    pub(crate) fn command(&self, index: Index) -> Option<Bytes> {
        self.slots.get(&index)?.command()
    }
}

impl Slot {
    fn command(&self) -> Option<Bytes> {
        self.entry.as_ref()?.command.clone()
    }
}

const APPLY_HINT: &str = "`apply` must depend only on the command and on state that is saved and loaded";

/// Long values are cut to the part around their first difference.
fn describe(what: &str, witnesses: [Witness; 2], values: &[String; 2], hint: &str) -> String {
    let pairs = values[0].chars().zip(values[1].chars());
    let common = pairs.take_while(|(a, b)| a == b).count();
    let skip = if common < SHOWN / 2 { 0 } else { common - SHOWN / 4 };
    let [a, b] = values.each_ref().map(|value| {
        let shown: String = value.chars().skip(skip).take(SHOWN).collect();
        let before = if skip > 0 { "..." } else { "" };
        let after = value.chars().nth(skip + SHOWN).map_or("", |_| "...");
        format!("{before}{shown}{after}")
    });
    let [first, second] = witnesses;
    format!("{what}\n  {first}: {a}\n  {second}: {b}\n{hint}")
}
