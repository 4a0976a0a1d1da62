//! The faults that a run may plan, how each is counted, and how a seed draws its plan. What a fault does is
//! in `nemesis`, `cuts` and `media`. How a fault waits for a state is in `triggers`, and which faults wait
//! for rare states in `rare_states`.

use crate::coverage::Kind;
use crate::fault_matrix::{State, impossible};
use crate::params::{MS, SEC};
use crate::rng::Rng;
use crate::trace::Nanos;

/// A planned fault and its moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Strike {
    /// The fault does not strike earlier.
    pub at: Nanos,
    /// The state that it waits for.
    pub when: When,
    /// The fault.
    pub fault: Fault,
}

/// What a planned fault waits for once it is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Nothing.
    Now,
    /// It waits for this state, but only for some seconds.
    Soon(State),
    /// It strikes only a machine that is in this state. If there never is one, it does not strike.
    Only(State),
}

/// One planned fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Cut the cluster into two parts for a while.
    Partition(Nanos),
    /// Messages from some nodes to the others are lost. Those in the other direction arrive.
    OneWay(Nanos),
    /// Cut the leader off from everyone.
    IsolateLeader(Nanos),
    /// Cut one follower from the leader only.
    CutFollower(Nanos),
    /// Lose all messages in one direction between two nodes.
    OneLink(Nanos),
    /// Every node reaches only one node, which is the same for all and does not lead.
    Hub {
        /// How long.
        lasts: Nanos,
        /// The leader reaches nobody.
        without_leader: bool,
    },
    /// The nodes form a line, and reach only their neighbours.
    Chain(Nanos),
    /// Links go up and down at random moments.
    Flap {
        /// How long.
        lasts: Nanos,
        /// The longest time between two changes.
        rhythm: Nanos,
        /// All links of one node, instead of one link in one direction.
        all: bool,
    },
    /// Break a random link.
    Reset,
    /// Cut a node's power, and start it again after a while.
    PowerLoss {
        /// Whether it strikes the leader.
        leader: bool,
        /// How long the node is down.
        down: Nanos,
    },
    /// Kill the process.
    Kill {
        /// Whether it strikes the leader.
        leader: bool,
        /// How long the node is down.
        down: Nanos,
    },
    /// Power fails or the process ends inside a disk operation.
    CrashInDisk {
        /// The number of operations before that one.
        operations: u64,
        /// How long the node is down.
        down: Nanos,
    },
    /// A sync returns an error.
    SyncError,
    /// A write returns an error, and nothing is written.
    WriteError {
        /// The number of operations before that one.
        operations: u64,
    },
    /// A write returns an error, and a part is written.
    ShortWrite {
        /// The number of operations before that one.
        operations: u64,
    },
    /// A sync of the directory returns an error.
    DirSyncError,
    /// A read returns an error.
    ReadError {
        /// The number of reads before that one.
        reads: u64,
    },
    /// Kill a node, start it at once, and cut its power in one of the first disk operations.
    CrashInRecovery {
        /// The number of operations between the start and that one.
        operations: u64,
    },
    /// Cut the power of all nodes.
    AllDown(Nanos),
    /// Slow one disk down by a factor.
    SlowDisk {
        /// How long.
        lasts: Nanos,
        /// By how much.
        factor: u64,
    },
    /// Operations of one disk do not return, and report no error.
    StallDisk {
        /// Whether it strikes the leader.
        leader: bool,
        /// How long.
        lasts: Nanos,
    },
    /// One state machine does no work, as during a long command. The rest of its node continues.
    StallMachine {
        /// Whether it strikes the leader.
        leader: bool,
        /// How long.
        lasts: Nanos,
    },
    /// Pause one node.
    Pause(Nanos),
    /// One node's clock leaps ahead.
    ClockLeap(Nanos),
    /// Suspend one machine. Its clock stops too.
    Suspend(Nanos),
    /// Pause the leader, and cut it off. When it goes on it does not know yet that it was replaced.
    Stall(Nanos),
    /// One disk has no free space.
    FullDisk(Nanos),
    /// Ask the leader to transfer leadership.
    Transfer,
    /// Tell some or all nodes that the leader's process is gone, although it runs.
    FalseHint,
    /// A member comes back with older data.
    Impostor(ImpostorKind),
    /// A node of another cluster connects.
    OtherCluster,
    /// Bits of a log flip while the node is down.
    BitRot {
        /// How many.
        flips: u64,
    },
    /// Bits of a log flip while the node runs.
    RotInUse {
        /// How many.
        flips: u64,
    },
    /// The disk confirms a write to the log and loses it.
    LostWrite {
        /// The number of operations before that one.
        operations: u64,
        /// Reads show the write as long as the machine has power.
        cached: bool,
    },
    /// The disk confirms a write to the log, and puts it in another place of the log.
    MisdirectedWrite {
        /// The number of operations before that one.
        operations: u64,
        /// Reads show the write in its right place as long as the machine has power.
        cached: bool,
    },
    /// Bits of a store flip.
    StoreRot {
        /// How many.
        flips: u64,
        /// The bits flip while the node is down.
        at_rest: bool,
    },
    /// The disk loses a write to the store that it has confirmed.
    StoreLostWrite {
        /// Reads show the write as long as the machine has power.
        cached: bool,
        /// The write is in another place of the store.
        astray: bool,
    },
    /// A message is dropped, delayed, duplicated or garbled.
    Message(Kind),
}

/// What an impostor has for a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImpostorKind {
    /// An empty disk. The impostor replaces the member.
    Wiped,
    /// An older copy of the member's disk. The impostor replaces the member.
    Backup,
    /// An older copy of the member's disk. The impostor runs beside the member.
    Duplicate,
}

impl Fault {
    /// The kind to count when it strikes.
    pub fn kind(&self) -> Kind {
        match self {
            Fault::Partition(_) => Kind::Partition,
            Fault::OneWay(_) => Kind::OneWay,
            Fault::IsolateLeader(_) => Kind::IsolateLeader,
            Fault::CutFollower(_) => Kind::CutFollower,
            Fault::OneLink(_) => Kind::OneLink,
            Fault::Hub { .. } => Kind::Hub,
            Fault::Chain(_) => Kind::Chain,
            Fault::Flap { .. } => Kind::Flap,
            Fault::Reset => Kind::Reset,
            Fault::PowerLoss { .. } => Kind::PowerLoss,
            Fault::Kill { .. } => Kind::Kill,
            Fault::CrashInDisk { .. } => Kind::CrashInDisk,
            Fault::SyncError => Kind::SyncError,
            Fault::WriteError { .. } => Kind::WriteError,
            Fault::ShortWrite { .. } => Kind::ShortWrite,
            Fault::DirSyncError => Kind::DirSyncError,
            Fault::ReadError { .. } => Kind::ReadError,
            Fault::CrashInRecovery { .. } => Kind::CrashInRecovery,
            Fault::AllDown(_) => Kind::AllDown,
            Fault::SlowDisk { .. } => Kind::SlowDisk,
            Fault::StallDisk { .. } => Kind::StallDisk,
            Fault::StallMachine { .. } => Kind::StallMachine,
            Fault::Pause(_) => Kind::Pause,
            Fault::ClockLeap(_) => Kind::ClockLeap,
            Fault::Suspend(_) => Kind::Suspend,
            Fault::Stall(_) => Kind::Stall,
            Fault::FullDisk(_) => Kind::FullDisk,
            Fault::Transfer => Kind::Transfer,
            Fault::FalseHint => Kind::FalseHint,
            Fault::Impostor(ImpostorKind::Wiped) => Kind::WipedRefused,
            Fault::Impostor(ImpostorKind::Backup) => Kind::BackupRefused,
            Fault::Impostor(ImpostorKind::Duplicate) => Kind::DuplicateRefused,
            Fault::OtherCluster => Kind::OtherCluster,
            Fault::BitRot { .. } => Kind::BitRotFound,
            Fault::RotInUse { .. } => Kind::RotInUse,
            Fault::LostWrite { .. } => Kind::LostWrite,
            Fault::MisdirectedWrite { .. } => Kind::MisdirectedWrite,
            Fault::StoreRot { .. } => Kind::StoreRot,
            Fault::StoreLostWrite { .. } => Kind::StoreLostWrite,
            Fault::Message(kind) => *kind,
        }
    }
}

/// The parameters that decide which faults a seed may plan.
pub(crate) struct Setting {
    pub nodes: u64,
    /// The founders' feature level.
    pub features: u32,
    pub leases: bool,
    /// The membership changes.
    pub churn: bool,
    pub duration: Nanos,
}

pub(crate) fn draw_plan(rng: &mut Rng, setting: &Setting) -> Vec<Strike> {
    let mut plan = Vec::new();
    // Now and then a seed has hardly any faults. This shows that nothing depends on them.
    let pause = if rng.chance(50_000) {
        setting.duration
    } else {
        rng.log_within(SEC..10 * SEC)
    };
    // Each seed has its own mixture.
    let choices: Vec<Kind> = Kind::PLANNED
        .iter()
        .copied()
        .filter(|_| rng.chance(600_000))
        .collect();
    let (steered, bursts) = (rng.pick(&[0, 500_000, 800_000]), rng.pick(&[0, 100_000, 400_000]));
    let mut at = rng.within(1..4) * SEC;
    while at < setting.duration * 9 / 10 {
        let kind = rng.pick(&choices);
        let fault = draw_fault(rng, kind, setting).unwrap_or_else(|| draw_crash(rng));
        let when = rng.chance(steered).then(|| rng.pick(&State::ALL));
        let when = when.filter(|state| impossible(fault.kind(), *state).is_none() && setting.knows(*state));
        let when = when.map_or(When::Now, When::Soon);
        plan.push(Strike { at, when, fault });
        // The next fault strikes at about the same moment, or before or after the end of this one.
        at += if rng.chance(bursts) {
            rng.within(0..500 * MS)
        } else {
            rng.within(pause / 4..pause * 2)
        };
    }
    plan
}

impl Setting {
    /// Whether a member can be replaced. Old software does not identify itself, and a single node has no peer
    /// to refuse or replace it.
    pub fn can_replace(&self) -> bool {
        self.nodes > 2 && self.features > 1
    }

    /// Whether a run with these parameters can be in this state.
    pub fn knows(&self, state: State) -> bool {
        match state {
            State::Leasing => self.leases,
            State::Learning | State::Joint => self.churn,
            _ => self.nodes > 1,
        }
    }
}

/// A fault that can strike any cluster.
fn draw_crash(rng: &mut Rng) -> Fault {
    let (operations, down) = (rng.within(0..60), rng.within(1..4_000) * MS);
    match rng.below(4) {
        0 => Fault::SyncError,
        1 => Fault::PowerLoss {
            leader: rng.coin(),
            down,
        },
        _ => Fault::CrashInDisk { operations, down },
    }
}

/// A fault of this kind; `None` if such a cluster cannot have it.
pub(crate) fn draw_fault(rng: &mut Rng, kind: Kind, setting: &Setting) -> Option<Fault> {
    let (several, many) = (setting.nodes > 1, setting.nodes > 2);
    let (lasts, down) = (rng.log_within(20..8_000) * MS, rng.log_within(1..5_000) * MS);
    let replaceable = setting.can_replace();
    let operations = rng.log_within(1..80);
    let leader = rng.coin();
    Some(match kind {
        Kind::Partition if several => Fault::Partition(lasts),
        Kind::OneWay if several => Fault::OneWay(lasts),
        Kind::IsolateLeader if several => Fault::IsolateLeader(lasts),
        Kind::CutFollower if many => Fault::CutFollower(lasts),
        Kind::OneLink if several => Fault::OneLink(lasts),
        Kind::Hub if many => Fault::Hub {
            lasts,
            without_leader: leader,
        },
        Kind::Chain if many => Fault::Chain(lasts),
        Kind::Flap if several => Fault::Flap {
            lasts,
            rhythm: rng.log_within(5..1_000) * MS,
            all: rng.coin(),
        },
        Kind::Reset if several => Fault::Reset,
        Kind::Transfer if several => Fault::Transfer,
        Kind::FalseHint if several => Fault::FalseHint,
        Kind::Stall if several => Fault::Stall(lasts),
        Kind::PowerLoss => Fault::PowerLoss { leader, down },
        Kind::Kill => Fault::Kill { leader, down },
        Kind::AllDown => Fault::AllDown(down),
        Kind::StallMachine => Fault::StallMachine {
            leader,
            lasts: lasts * rng.pick(&[1, 4, 16]),
        },
        Kind::Pause => Fault::Pause(lasts),
        // Leases need clocks with about the same rate.
        Kind::ClockLeap if !setting.leases => Fault::ClockLeap(rng.log_within(1..20_000) * MS),
        Kind::Suspend if !setting.leases => Fault::Suspend(lasts),
        Kind::OtherCluster => Fault::OtherCluster,
        Kind::WipedRefused if replaceable => Fault::Impostor(ImpostorKind::Wiped),
        Kind::BackupRefused if replaceable => Fault::Impostor(ImpostorKind::Backup),
        Kind::DuplicateRefused if replaceable => Fault::Impostor(ImpostorKind::Duplicate),
        _ => return draw_disk_fault(rng, kind, replaceable, (lasts, down, operations)),
    })
}

fn draw_disk_fault(
    rng: &mut Rng,
    kind: Kind,
    replaceable: bool,
    (lasts, down, operations): (Nanos, Nanos, u64),
) -> Option<Fault> {
    let (flips, cached) = (rng.within(1..4), rng.coin());
    Some(match kind {
        Kind::CrashInDisk => Fault::CrashInDisk { operations, down },
        Kind::CrashInRecovery => Fault::CrashInRecovery {
            operations: rng.within(0..12),
        },
        Kind::SyncError => Fault::SyncError,
        Kind::WriteError => Fault::WriteError { operations },
        Kind::ShortWrite => Fault::ShortWrite { operations },
        Kind::DirSyncError => Fault::DirSyncError,
        Kind::ReadError => Fault::ReadError { reads: operations },
        Kind::SlowDisk => Fault::SlowDisk {
            lasts,
            factor: rng.log_within(3..600),
        },
        Kind::StallDisk => Fault::StallDisk {
            leader: rng.coin(),
            lasts: lasts * rng.pick(&[1, 4, 16]),
        },
        Kind::FullDisk => Fault::FullDisk(lasts),
        Kind::BitRotFound if replaceable => Fault::BitRot { flips },
        Kind::RotInUse if replaceable => Fault::RotInUse {
            flips: rng.log_within(1..60),
        },
        Kind::LostWrite if replaceable => Fault::LostWrite { operations, cached },
        Kind::MisdirectedWrite if replaceable => Fault::MisdirectedWrite { operations, cached },
        Kind::StoreRot if replaceable => Fault::StoreRot {
            flips: rng.log_within(1..60),
            at_rest: rng.coin(),
        },
        Kind::StoreLostWrite if replaceable => Fault::StoreLostWrite {
            cached,
            astray: rng.coin(),
        },
        _ => return None,
    })
}
