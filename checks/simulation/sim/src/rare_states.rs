//! Faults for rare states. On most seeds, some faults wait for states that are rare or short, and strike in
//! that state or not at all. By chance alone, only one in some hundred clusters would have a fault that
//! strikes a leader during a transfer. This file decides which pairs of fault and state a seed draws, and
//! which other faults it plans to cause such states. How faults wait is in [`triggers`](crate::triggers).
//!
//! The other seeds have no such faults, so their faults meet states only by chance.

use crate::coverage::Kind;
use crate::fault_matrix::{State, impossible};
use crate::params::{MS, NetParams, SEC};
use crate::plan::{Fault, Setting, Strike, When, draw_fault};
use crate::rng::Rng;
use crate::trace::Nanos;

/// The share of seeds with faults for rare states, per million.
const SHARE: u32 = 800_000;

/// The share of those seeds that have impostors, per million. Impostors and corrupting disks block each other
/// for some time, so a seed has one or the other.
const SHARE_WITH_IMPOSTORS: u32 = 400_000;

/// How often a fault waits for each state. The weight is higher if faults seldom meet the state by chance.
const STATES: [(State, u64); 22] = [
    (State::HandingOver, 24),
    (State::Truncating, 30),
    (State::Full, 22),
    (State::Rivals, 26),
    (State::ColdReading, 12),
    (State::Candidate, 15),
    (State::NewLeader, 14),
    (State::Compacting, 8),
    (State::Joint, 12),
    (State::Paused, 8),
    (State::Slow, 9),
    (State::Learning, 9),
    (State::Installing, 6),
    (State::Leasing, 6),
    (State::PreCandidate, 8),
    (State::Flushing, 3),
    (State::Leaderless, 4),
    (State::Sending, 6),
    (State::Cut, 2),
    (State::Short, 3),
    (State::Recovering, 4),
    (State::Reading, 2),
];

/// The same weights for corrupting disks. Only one disk at a time may be corrupt, and the other faults wait
/// until it is replaced. With equal weights, the faults for frequent states would always strike first.
const STATES_OF_CORRUPTIONS: [(State, u64); 19] = [
    (State::Rivals, 54),
    (State::PreCandidate, 26),
    (State::NewLeader, 20),
    (State::Full, 38),
    (State::Candidate, 22),
    (State::HandingOver, 26),
    (State::Truncating, 60),
    (State::Slow, 25),
    (State::ColdReading, 15),
    (State::Recovering, 13),
    (State::Paused, 16),
    (State::Leasing, 5),
    (State::Sending, 6),
    (State::Installing, 18),
    (State::Cut, 2),
    (State::Leaderless, 2),
    (State::Compacting, 4),
    (State::Flushing, 3),
    (State::Reading, 1),
];

/// The faults that corrupt a disk silently.
const CORRUPTIONS: [Kind; 6] = [
    Kind::LostWrite,
    Kind::MisdirectedWrite,
    Kind::BitRotFound,
    Kind::RotInUse,
    Kind::StoreRot,
    Kind::StoreLostWrite,
];

/// The weight of each of them. It is higher if the fault often waits in vain.
fn weight_of_corruption(kind: Kind, state: State) -> u64 {
    match kind {
        // A node that is about to ask for votes has nothing left to write.
        Kind::LostWrite | Kind::MisdirectedWrite if state == State::PreCandidate => 160,
        Kind::LostWrite => 60,
        Kind::MisdirectedWrite => 56,
        Kind::StoreLostWrite => 62,
        Kind::StoreRot | Kind::RotInUse => 42,
        _ => 44,
    }
}

/// The share of faults for rare states that corrupt a disk, per million, in seeds that have such faults.
const SHARE_OF_CORRUPTIONS: u32 = 550_000;

/// The weight of every other fault. It is lower if the fault strikes many machines at once, and higher if it
/// often waits in vain.
fn weight_of(kind: Kind, state: State, impostors: bool) -> u64 {
    match kind {
        // While a log is truncated, hardly any file is read or renamed.
        Kind::ReadError if state == State::Truncating => 24,
        Kind::ReadError if state == State::Candidate => 9,
        Kind::DirSyncError if state == State::Truncating => 60,
        Kind::Garbled | Kind::Hub if state == State::Truncating => 10,
        Kind::LostWrite | Kind::MisdirectedWrite | Kind::BitRotFound | Kind::RotInUse => 0,
        Kind::StoreRot | Kind::StoreLostWrite => 0,
        Kind::WipedRefused | Kind::BackupRefused | Kind::DuplicateRefused if !impostors => 0,
        Kind::WipedRefused if state == State::Learning => 44,
        Kind::DuplicateRefused if matches!(state, State::Learning | State::Joint) => 36,
        Kind::WipedRefused | Kind::BackupRefused | Kind::DuplicateRefused => 24,
        // Few states are possible for it.
        Kind::CrashInRecovery => 8,
        // Clocks leap only in clusters without leases, and only messages that travel as bytes can be garbled.
        Kind::ClockLeap | Kind::Suspend | Kind::Garbled => 5,
        Kind::ShortWrite | Kind::ReadError => 5,
        // Directory syncs are rare, and most states end before the next one.
        Kind::DirSyncError => 12,
        Kind::SyncError | Kind::WriteError | Kind::SlowDisk | Kind::StallDisk | Kind::StallMachine => 4,
        Kind::CutFollower | Kind::OneLink | Kind::Hub | Kind::Flap | Kind::OtherCluster => 3,
        Kind::Chain | Kind::Kill if state == State::Truncating => 4,
        Kind::IsolateLeader | Kind::FalseHint | Kind::Drop | Kind::Delay | Kind::Duplicate => 1,
        _ => 2,
    }
}

/// The share of faults for rare states that come with another fault to cause the state, per million.
const SHARE_WITH_CAUSE: u32 = 700_000;

/// Message faults, each of which can strike a single message.
const MESSAGES: [Kind; 4] = [Kind::Drop, Kind::Delay, Kind::Duplicate, Kind::Garbled];

/// Adds the faults for rare states to a seed's plan. They use their own random numbers, so everything else is
/// the same as without them.
pub(crate) fn plan_faults(seed: u64, setting: &Setting, net: &NetParams, plan: &mut Vec<Strike>) {
    let rng = &mut Rng::new(seed ^ 0x7761_6974_6572);
    if !rng.chance(SHARE) {
        return;
    }
    let (count, impostors) = (rng.within(24..70), rng.chance(SHARE_WITH_IMPOSTORS));
    let corrupts = !impostors && setting.can_replace();
    // These seeds have fewer of the other faults, so that they are not merely worse.
    plan.retain(|strike| rng.chance(470_000) && !(corrupts && strike.fault.wants_dispensable()));
    for _ in 0..count {
        let corruption = corrupts && rng.chance(SHARE_OF_CORRUPTIONS);
        let state = match corruption {
            true => draw_weighted(rng, &STATES_OF_CORRUPTIONS),
            false => draw_weighted(rng, &STATES),
        };
        let kinds = match corruption {
            true => CORRUPTIONS
                .map(|kind| (kind, weight_of_corruption(kind, state)))
                .to_vec(),
            false => others(state, impostors),
        };
        let Some(fault) = draw_rare_fault(rng, state, &kinds, setting, net) else {
            continue;
        };
        let at = rng.within(SEC..setting.duration * 7 / 10);
        let writes = matches!(fault, Fault::LostWrite { .. } | Fault::MisdirectedWrite { .. });
        let when = When::Only(state);
        plan.push(Strike { at, when, fault });
        let at = at + rng.within(MS..4 * SEC);
        if setting.nodes > 1 && rng.chance(SHARE_WITH_CAUSE) {
            plan.extend(match state {
                State::PreCandidate if writes => repeat_hints(rng, at),
                _ => draw_cause(rng, state, at).into_iter().collect(),
            });
        }
    }
}

/// The faults other than corrupting disks that may wait for this state, with their weights.
fn others(state: State, impostors: bool) -> Vec<(Kind, u64)> {
    let kinds = Kind::PLANNED.iter().copied().chain(MESSAGES);
    kinds
        .map(|kind| (kind, weight_of(kind, state, impostors)))
        .collect()
}

fn draw_weighted<T: Copy>(rng: &mut Rng, items: &[(T, u64)]) -> T {
    let sum: u64 = items.iter().map(|(_, weight)| weight).sum();
    let mut drawn = rng.within(0..sum);
    for (item, weight) in items {
        match drawn.checked_sub(*weight) {
            Some(left) => drawn = left,
            None => return *item,
        }
    }
    unreachable!("the weights were summed")
}

/// Draws a fault that can strike in this state; `None` if this seed cannot have the state or the fault.
fn draw_rare_fault(
    rng: &mut Rng,
    state: State,
    kinds: &[(Kind, u64)],
    setting: &Setting,
    net: &NetParams,
) -> Option<Fault> {
    for _ in 0..4 {
        let kind = draw_weighted(rng, kinds);
        if impossible(kind, state).is_some() || !setting.knows(state) {
            continue;
        }
        let can = match kind {
            Kind::Drop | Kind::Duplicate => !net.stream && setting.nodes > 1,
            Kind::Garbled => net.bytes && setting.nodes > 1,
            Kind::Delay => setting.nodes > 1,
            _ => false,
        };
        let fault = match can {
            true => Some(Fault::Message(kind)),
            false => draw_fault(rng, kind, setting),
        };
        if let Some(mut fault) = fault {
            fault.at_next_operation();
            return Some(fault);
        }
    }
    None
}

/// Draws a fault that causes this state or makes it last. `None` if the state is frequent, or no fault causes
/// it.
pub(crate) fn draw_cause(rng: &mut Rng, state: State, at: Nanos) -> Option<Strike> {
    let lasts: Nanos = rng.log_within(500..8_000) * MS;
    let down: Nanos = rng.log_within(100..4_000) * MS;
    let fault = match state {
        State::HandingOver => Fault::Transfer,
        State::NewLeader if rng.coin() => Fault::Transfer,
        State::NewLeader | State::Candidate | State::PreCandidate | State::Leaderless => match rng.coin() {
            true => Fault::FalseHint,
            false => Fault::Kill { leader: true, down },
        },
        State::Truncating => Fault::IsolateLeader(lasts),
        State::Rivals if rng.chance(300_000) => Fault::FalseHint,
        State::Rivals => Fault::Stall(SEC + lasts / 4),
        State::Full => Fault::FullDisk(lasts),
        State::Slow => Fault::SlowDisk {
            lasts,
            factor: rng.log_within(3..100),
        },
        State::Paused => Fault::Pause(lasts),
        State::ColdReading | State::Installing | State::Recovering | State::Short => {
            Fault::PowerLoss { leader: false, down }
        }
        State::Cut => Fault::OneLink(lasts),
        _ => return None,
    };
    // An idle leader transfers leadership at once, so the fault waits for a busy one.
    let when = match fault {
        Fault::Transfer => When::Only(State::Writing),
        _ => When::Now,
    };
    Some(Strike { at, when, fault })
}

/// Draws hints that let a node ask for votes while it still has something to write. Otherwise a node asks
/// only after a long silence, and has nothing left to write then. A node that is told that its leader is gone
/// asks at once, until it hears from the leader again. So it gets several hints, each while it writes.
fn repeat_hints(rng: &mut Rng, at: Nanos) -> Vec<Strike> {
    let hint = |at| Strike {
        at,
        when: When::Only(State::Writing),
        fault: Fault::FalseHint,
    };
    let hints = 0..rng.within(3..8);
    hints.map(|_| hint(at + rng.within(0..10 * SEC))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::params::Params;

    #[test]
    fn most_seeds_plan_faults_for_rare_states_and_some_plan_none() {
        let plans: Vec<Vec<Strike>> = (0..400).map(|seed| Params::draw(seed).plan).collect();
        let waits = |strike: &&Strike| matches!(strike.when, When::Only(_));
        let with = plans
            .iter()
            .filter(|plan| plan.iter().any(|strike| waits(&strike)));
        let with = with.count();
        assert!((270..370).contains(&with), "{with} of 400 seeds");
        let rare: Vec<&Strike> = plans.iter().flatten().filter(waits).collect();
        for (state, _) in STATES {
            let when = When::Only(state);
            let count = rare.iter().filter(|strike| strike.when == when).count();
            assert!(count > 5, "{count} ambushes for {state:?}");
        }
        for kind in Kind::PLANNED.iter().copied().chain(MESSAGES) {
            let count = rare.iter().filter(|strike| strike.fault.kind() == kind).count();
            assert!(count > 20, "{count} ambushes of {kind:?}");
        }
    }

    #[test]
    fn no_fault_waits_for_an_impossible_state() {
        for strike in (0..400).flat_map(|seed| Params::draw(seed).plan) {
            if let When::Only(state) = strike.when {
                assert_eq!(impossible(strike.fault.kind(), state), None);
            }
        }
    }

    #[test]
    fn items_are_drawn_as_often_as_their_weights_say() {
        let mut rng = Rng::new(1);
        let items = [('a', 1), ('b', 3)];
        let drawn = (0..4_000).filter(|_| draw_weighted(&mut rng, &items) == 'b');
        let drawn = drawn.count();
        assert!((2_800..3_200).contains(&drawn), "{drawn}");
    }
}
