//! The pairs and triples of faults, and their numbering.

use std::fmt;

use quorate_test_cluster::parts::rng::{Rng, mix};

use super::cluster::VOTERS;

/// What happens to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Its process ends.
    Down,
    /// Its data directory is deleted.
    Wiped,
    /// It starts without its volume, which is mounted again later.
    Unmounted,
    /// Its directory is replaced by an older copy.
    RolledBack,
    /// A copy of it runs at another address.
    Cloned,
    /// It starts on the directory of another cluster's member.
    Foreign,
    /// Its address leads to a running cluster with the same flags.
    Twin,
    /// Bits of its store flip, or the file is deleted.
    CorruptStore,
    /// Bits of its log or its identity flip.
    CorruptLog,
    /// Its store has a wrong value and valid checksums.
    Diverged,
    /// Its disk fills up.
    FullDisk,
    /// Its power fails during a disk operation.
    PowerFailure,
    /// An operator recovers the cluster from it.
    Recovery,
    /// It is upgraded, in a cluster that the previous release has created. The upgrade is not finalized.
    Upgrade,
    /// Its disk hangs, and sometimes its half is then cut off. Only cases with a witness have this, in place of `Upgrade`.
    HungDisk,
}

impl Fault {
    /// All faults of a cluster without a witness.
    pub const ALL: [Fault; 14] = {
        use Fault::*;
        [
            Down,
            Wiped,
            Unmounted,
            RolledBack,
            Cloned,
            Foreign,
            Twin,
            CorruptStore,
            CorruptLog,
            Diverged,
            FullDisk,
            PowerFailure,
            Recovery,
            Upgrade,
        ]
    };

    /// Whether the member forgets what it has acknowledged.
    pub(super) fn loses_data(self) -> bool {
        use Fault::*;
        matches!(
            self,
            Wiped | Unmounted | RolledBack | Foreign | CorruptLog | Diverged
        )
    }
}

/// Which members a fault strikes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The leader, or any voter while there is none.
    Leader,
    /// Another voter.
    Follower,
    /// The learner. Only such cases have one.
    Learner,
    /// Two voters, or sometimes three.
    Majority,
    /// The members that the previous fault has struck.
    Same,
}

impl Target {
    const ALL: [Target; 5] = [
        Target::Leader,
        Target::Follower,
        Target::Learner,
        Target::Majority,
        Target::Same,
    ];
}

/// One combination. The seed of a run chooses the rest, such as the order of starts and the corrupted bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Case {
    /// The faults, in order.
    pub faults: [(Fault, Target); 2],
    /// One more fault after those.
    pub third: Option<(Fault, Target)>,
    /// Partitions come and go during the faults. A cluster with a witness has its own instead.
    pub has_partitions: bool,
    /// Each fault strikes while the members react to the previous one.
    pub overlaps: bool,
    /// Whether the members have `--auto-rejoin`.
    pub auto_rejoin: bool,
    /// The number of voters. An even number has a witness, whose store and whose network are disturbed meanwhile.
    pub voters: usize,
}

impl Case {
    /// The number of ordered pairs of faults. As many consecutive seeds have each of them.
    pub const PAIRS: u64 = 14 * 14;
    /// The combinations for each pair: two targets, of which the first is never `Same`, and two flags.
    const VARIANTS: u64 = 4 * 5 * 2 * 2;
    /// The number of cases. The seeds from 0 up to this have each of them once.
    pub const COUNT: u64 = Case::PAIRS * Case::VARIANTS;

    /// The case of a seed.
    pub fn of(seed: u64) -> Case {
        // The factor is coprime to the number of pairs, so that a few consecutive seeds differ in both faults.
        let pair = seed % Case::PAIRS * 45 % Case::PAIRS;
        let variant = ((seed / Case::PAIRS + mix(pair) % Case::VARIANTS) % Case::VARIANTS) as usize;
        let fault = |number: u64| Fault::ALL[number as usize];
        Case {
            faults: [
                (fault(pair / 14), Target::ALL[variant % 4]),
                (fault(pair % 14), Target::ALL[variant / 4 % 5]),
            ],
            third: None,
            has_partitions: mix(!seed).is_multiple_of(4),
            overlaps: variant / 20 % 2 == 1,
            auto_rejoin: variant / 40 == 1,
            voters: VOTERS,
        }
    }

    /// The case of a seed with two or four voters. An unfinalized cluster has no witness, so a disk hangs instead.
    pub fn with_witness(seed: u64) -> Case {
        let replace = |(fault, target)| {
            (
                if fault == Fault::Upgrade {
                    Fault::HungDisk
                } else {
                    fault
                },
                target,
            )
        };
        Case {
            faults: Case::of(seed).faults.map(replace),
            has_partitions: false,
            voters: if mix(seed).is_multiple_of(3) { 4 } else { 2 },
            ..Case::of(seed)
        }
    }

    /// A random case with three faults.
    pub fn triple(seed: u64) -> Case {
        let mut rng = Rng::new(mix(seed));
        Case {
            third: Some((rng.pick(&Fault::ALL), rng.pick(&Target::ALL))),
            ..Case::of(rng.word())
        }
    }

    pub(super) fn all_faults(&self) -> impl Iterator<Item = (Fault, Target)> {
        self.faults.into_iter().chain(self.third)
    }

    pub(super) fn has_witness(&self) -> bool {
        self.voters.is_multiple_of(2)
    }

    pub(super) fn has(&self, fault: Fault) -> bool {
        self.all_faults().any(|(own, _)| own == fault)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults = Vec::from_iter(self.all_faults().map(|(fault, on)| format!("{fault:?}({on:?})")));
        let when = if self.overlaps { "meanwhile" } else { "later" };
        let flag = if self.auto_rejoin { "with" } else { "without" };
        let faults = faults.join(&format!(", {when} "));
        let partitions = if self.has_partitions { ", partitions" } else { "" };
        write!(
            f,
            "{faults}, {flag} --auto-rejoin, {} voters{partitions}",
            self.voters
        )
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_seeds_enumerate_all_cases() {
        let case = |seed| Case {
            has_partitions: false,
            ..Case::of(seed)
        };
        let cases: BTreeSet<String> = (0..Case::COUNT).map(|seed| case(seed).to_string()).collect();
        assert_eq!(cases.len() as u64, Case::COUNT);
        let pairs = (1000..1000 + Case::PAIRS).map(|seed| Case::of(seed).faults.map(|(fault, _)| fault));
        assert_eq!(BTreeSet::from_iter(pairs).len() as u64, Case::PAIRS);
    }
}
