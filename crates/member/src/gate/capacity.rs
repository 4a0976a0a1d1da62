//! The decisions about full disks, without I/O: whether the cluster can still write, and whether a member with a
//! full disk should turn its clients away.

use std::collections::BTreeMap;

use quorate::Membership;
use quorate_base::NodeId;

/// The state of a member's disk, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Disk {
    #[default]
    Room,
    /// It has space again, but not for long yet, or the member has not caught up.
    Recovering,
    /// The member writes to its reserves.
    Full,
    /// The member takes no commands.
    Exhausted,
}

/// What the members that can be reached are able to commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Capacity {
    /// A quorum has space.
    Enough,
    /// A quorum has space again. This is no reason to raise the alarm, nor to clear it.
    Recovering,
    /// Every quorum needs a member's reserves, which must be kept for deletions.
    Short,
    /// Every quorum needs a member that takes no commands, so not even the alarm can be committed.
    Stalled,
    /// Space would not help.
    NoQuorum,
}

impl Capacity {
    /// `disks` has the members that can be reached. With a usable witness, half of the voters are a quorum.
    pub(crate) fn of(membership: &Membership, disks: &BTreeMap<NodeId, Disk>, has_witness: bool) -> Capacity {
        let is_quorum = |worst: Disk| {
            let halves = [&membership.voters, &membership.outgoing];
            halves.into_iter().filter(|half| !half.is_empty()).all(|half| {
                let is_able = |id: &&NodeId| disks.get(id).is_some_and(|disk| *disk <= worst);
                2 * half.iter().filter(is_able).count() + usize::from(has_witness) > half.len()
            })
        };
        let levels = [
            (Disk::Room, Capacity::Enough),
            (Disk::Recovering, Capacity::Recovering),
            (Disk::Full, Capacity::Short),
            (Disk::Exhausted, Capacity::Stalled),
        ];
        let best = levels.into_iter().find(|(disk, _)| is_quorum(*disk));
        best.map_or(Capacity::NoQuorum, |(_, capacity)| capacity)
    }

    /// Whether the cluster must refuse puts for lack of space.
    pub(crate) fn is_short(self) -> bool {
        matches!(self, Capacity::Short | Capacity::Stalled)
    }
}

/// What decides whether a member withdraws.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Situation {
    pub disk: Disk,
    pub capacity: Capacity,
    pub is_voter: bool,
    pub was_withdrawn: bool,
    pub has_caught_up: bool,
    /// The leader's disk, if there is a leader.
    pub leader: Option<Disk>,
}

impl Situation {
    /// Whether the member turns its clients away. It does if another member serves them better. If the cluster is
    /// short of space as a whole, it serves the deletions that end the shortage.
    pub(crate) fn withdraws(self) -> bool {
        let is_dispensable = !self.is_voter || self.capacity == Capacity::Enough;
        match self.disk {
            Disk::Room => false,
            Disk::Recovering => self.was_withdrawn && (is_dispensable || !self.has_caught_up),
            Disk::Full => is_dispensable || self.was_withdrawn && self.capacity == Capacity::NoQuorum,
            // It falls behind any leader that still takes commands.
            Disk::Exhausted => {
                is_dispensable
                    || self
                        .leader
                        .map_or(self.was_withdrawn, |disk| disk < Disk::Exhausted)
            }
        }
    }
}

/// What members tell each other, in requests and responses alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub disk: Disk,
    /// Its store is at or near its quota, so its alarm must stay whatever the disks say.
    pub at_quota: bool,
    /// The result of its last survey, while it makes any.
    pub capacity: Option<Capacity>,
}

const DISKS: [Disk; 4] = [Disk::Room, Disk::Recovering, Disk::Full, Disk::Exhausted];
const CAPACITIES: [Capacity; 5] = [
    Capacity::Enough,
    Capacity::Recovering,
    Capacity::Short,
    Capacity::Stalled,
    Capacity::NoQuorum,
];

impl Report {
    pub(crate) fn encode(self) -> [u8; 3] {
        let capacity = self.capacity.map_or(u8::MAX, |capacity| capacity as u8);
        [self.disk as u8, u8::from(self.at_quota), capacity]
    }

    /// Later versions may append bytes.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Report> {
        let [disk, at_quota, capacity] = *bytes.first_chunk()?;
        Some(Report {
            disk: *DISKS.get(usize::from(disk))?,
            at_quota: at_quota != 0,
            capacity: CAPACITIES.get(usize::from(capacity)).copied(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Disk::{Exhausted, Full, Recovering, Room};
    use super::*;

    fn capacity(membership: &Membership, disks: &[Disk]) -> Capacity {
        Capacity::of(
            membership,
            &(1..).map(NodeId).zip(disks.iter().copied()).collect(),
            false,
        )
    }

    #[test]
    fn only_voters_that_answer_count_for_the_capacity() {
        let mut three = Membership::default();
        three.voters.extend([1, 2, 3].map(NodeId));
        for (disks, expected) in [
            (&[Room, Room, Exhausted][..], Capacity::Enough),
            (&[Room, Recovering, Full], Capacity::Recovering),
            (&[Room, Full, Exhausted, Room], Capacity::Short),
            (&[Room, Full], Capacity::Short),
            (&[Room, Exhausted], Capacity::Stalled),
            (&[Full], Capacity::NoQuorum),
        ] {
            assert_eq!(capacity(&three, disks), expected, "{disks:?}");
        }
        three.outgoing = [2, 3, 4].map(NodeId).into();
        assert_eq!(capacity(&three, &[Room, Room, Full, Full]), Capacity::Short);
    }

    #[test]
    fn a_member_withdraws_unless_the_cluster_needs_it() {
        let withdraws = |change: fn(&mut Situation)| {
            let mut situation = Situation {
                disk: Full,
                capacity: Capacity::Short,
                is_voter: true,
                was_withdrawn: false,
                has_caught_up: false,
                leader: Some(Full),
            };
            change(&mut situation);
            situation.withdraws()
        };
        assert!(!withdraws(|it| it.was_withdrawn = true));
        assert!(withdraws(|it| it.capacity = Capacity::Enough));
        assert!(withdraws(|it| it.is_voter = false));
        assert!(withdraws(|it| it.disk = Exhausted));
        assert!(!withdraws(
            |it| (it.disk, it.leader) = (Exhausted, Some(Exhausted))
        ));
        assert!(!withdraws(
            |it| (it.disk, it.capacity) = (Recovering, Capacity::Enough)
        ));
        assert!(withdraws(|it| (it.disk, it.was_withdrawn) = (Recovering, true)));
    }

    #[test]
    fn reports_are_decoded_and_garbage_is_not() {
        for (disk, capacity) in DISKS
            .into_iter()
            .cycle()
            .zip(CAPACITIES.map(Some).into_iter().chain([None]))
        {
            let at_quota = disk == Full;
            let report = Report {
                disk,
                at_quota,
                capacity,
            };
            assert_eq!(Report::decode(&report.encode()), Some(report));
        }
        assert_eq!(
            [Report::decode(&[0, 0]), Report::decode(&[9, 0, 0])],
            [None, None]
        );
    }
}
