//! Chooses among the possible outcomes of a crash. The simulators' recorded seeds depend on the sequence of draws.

use crate::rng::Rng;

/// How much of the unsynced data a random crash keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// It keeps nothing.
    Nothing,
    /// It keeps everything.
    Everything,
    /// It keeps each change with this chance, per million. A kept sector has its first, second or last unsynced version.
    Some(u32),
    /// Each version of a sector or a name is equally likely.
    Any,
}

/// The source of a crash's decisions.
pub enum Crash<'a> {
    /// They are drawn. Lengths and sectors may also be left in an intermediate state.
    Random(Keep, &'a mut Rng),
    /// The function says whether the new state survives or the synced one. It is called only where they differ, so a
    /// test can enumerate the combinations.
    Chosen(&'a mut dyn FnMut() -> bool),
}

impl Crash<'_> {
    /// One of `n` such crashes keeps nothing, one keeps everything, and the others keep a random share.
    pub fn draw(n: usize, rng: &mut Rng) -> Crash<'_> {
        let keep = match rng.below(n) {
            0 => Keep::Nothing,
            1 => Keep::Everything,
            _ => Keep::Some(rng.within(50_000..950_000) as u32),
        };
        Crash::Random(keep, rng)
    }

    /// Whether the next change survives.
    pub(crate) fn keeps(&mut self) -> bool {
        match self {
            Crash::Random(Keep::Some(chance), rng) => rng.chance(*chance),
            Crash::Random(Keep::Any, rng) => rng.coin(),
            Crash::Random(keep, _) => *keep == Keep::Everything,
            Crash::Chosen(keeps) => keeps(),
        }
    }

    pub(crate) fn length(&mut self, old: usize, between: &[usize], new: usize) -> usize {
        let Crash::Random(Keep::Some(_) | Keep::Any, rng) = self else {
            return if old != new && self.keeps() { new } else { old };
        };
        match rng.below(3) {
            0 => old,
            1 => new,
            _ => *between.get(rng.below(between.len() + 1)).unwrap_or(&new),
        }
    }

    /// The version of a sector that replaces `old`, if any.
    pub(crate) fn sector<'a, T: Eq>(&mut self, old: &T, between: &'a [T], new: &'a T) -> Option<&'a T> {
        match self {
            Crash::Chosen(keeps) => (old != new && keeps()).then_some(new),
            Crash::Random(Keep::Nothing, _) => None,
            Crash::Random(Keep::Any, rng) => between.iter().chain([new]).nth(rng.below(between.len() + 2)),
            Crash::Random(Keep::Everything, rng) => {
                // Recorded seeds depend on this draw.
                rng.word();
                Some(new)
            }
            Crash::Random(Keep::Some(chance), rng) => rng.chance(*chance).then(|| {
                let early = &between[..between.len().min(2)];
                early.get(rng.below(early.len() + 1)).unwrap_or(new)
            }),
        }
    }
}

/// Counts unsynced sectors, or changes of directories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Those that a crash kept.
    pub kept: u64,
    /// Those that it lost.
    pub lost: u64,
}
