//! Decides which recorded times can be trusted, and where a target time falls among them. It uses only a
//! listing: the time in each piece's name, and the time at which the store received the piece.
//!
//! Times that go back show that a clock was wrong, but not which one. The store's clock settles that where it
//! can. It is of no use in a copy of an archive, whose objects have the time of the copy.

use std::ops::RangeInclusive;

use crate::clock::TOLERANCE;
use crate::names::Piece;
use crate::timeline::Timeline;
use crate::{Error, Millis};

/// The store's clock confirms a time if it received the piece within this period of it.
const UPLOAD_DELAY: Millis = 10_000;
/// A head has the time at which its round began, so its last entries may be later by this much.
const ROUND: Millis = 30_000;

/// The time of the entry `index`, which is the last of a piece or a snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stamp {
    /// The position of its run. `None` in an earlier timeline.
    pub run: Option<usize>,
    pub index: u64,
    pub time: Millis,
    revision: i64,
    /// See [`Piece::durable`].
    durable: u64,
    /// By the store's clock.
    received: Millis,
    /// Shown to be wrong, whatever the other stamps say.
    is_wrong: bool,
    is_out_of_order: bool,
    is_out_of_order_with_confirmed: bool,
}

impl Stamp {
    fn of(piece: &Piece, run: Option<usize>) -> Stamp {
        Stamp {
            run,
            index: piece.to.index,
            time: piece.time,
            revision: piece.revision,
            durable: piece.durable,
            received: piece.modified.try_into().unwrap_or(0),
            ..Stamp::default()
        }
    }

    fn is_confirmed(&self) -> bool {
        self.time.abs_diff(self.received) <= UPLOAD_DELAY
    }

    fn is_reliable(&self, ignores_unconfirmed: bool) -> bool {
        let is_contradicted = if ignores_unconfirmed {
            self.is_out_of_order_with_confirmed
        } else {
            self.is_out_of_order
        };
        !self.is_wrong && !is_contradicted
    }
}

/// The stamps of a timeline, in the order of the log.
#[derive(Debug)]
pub(crate) struct Stamps {
    all: Vec<Stamp>,
    /// A time by which all entries had been applied.
    end: Option<Millis>,
}

impl Stamps {
    pub(crate) fn of(timeline: &Timeline) -> Stamps {
        let mut all = Vec::from_iter(timeline.before.iter().map(|piece| Stamp::of(piece, None)));
        for (at, run) in timeline.runs.iter().enumerate() {
            let first = &run.snapshots[0];
            let mut pieces = timeline.listing.pieces.iter();
            all.push(match pieces.find(|piece| piece.to == first.at) {
                Some(piece) => Stamp::of(piece, Some(at)),
                None => Stamp {
                    run: Some(at),
                    index: first.at.index,
                    time: first.time,
                    revision: first.revision,
                    received: first.modified.try_into().unwrap_or(0),
                    ..Stamp::default()
                },
            });
            all.extend(run.steps.iter().map(|step| Stamp {
                index: step.last,
                ..Stamp::of(&step.piece, Some(at))
            }));
        }
        let head = timeline.listing.head;
        Stamps::new(all, head.map(|head| (head.last.index, head.time)))
    }

    fn new(mut all: Vec<Stamp>, head: Option<(u64, Millis)>) -> Stamps {
        mark_refuted_by_store(&mut all);
        // The head has its time from the same clock as the last piece.
        let has_right_clock = all.last().is_none_or(|it| !it.is_wrong);
        mark_frozen(&mut all);
        mark_out_of_order(&mut all);
        if let Some((index, time)) = head {
            // The clock went back after the last of these.
            let covered = all.iter_mut().rev().skip_while(|it| it.index > index);
            let ahead = covered.take_while(|it| it.time > time.saturating_add(ROUND));
            ahead.for_each(|it| it.is_wrong = true);
        }
        let end = head.filter(|&(index, time)| all.iter().all(|it| it.index <= index && it.time <= time));
        Stamps {
            all,
            end: end.filter(|_| has_right_clock).map(|(_, time)| time),
        }
    }

    /// The last stamp up to `time`, or `None` if that is before the first.
    ///
    /// # Errors
    /// If the stamps around that time are not reliable.
    pub(crate) fn last_until(&self, time: Millis) -> Result<Option<Stamp>, Error> {
        if self.end.is_some_and(|end| end <= time) {
            return Ok(self.all.last().copied());
        }
        let mut unreliable = None;
        for (at, before) in self.all.iter().enumerate() {
            let after = self.all.get(at + 1);
            if before.time > time || after.is_some_and(|after| after.time <= time) {
                continue;
            }
            let around = || std::iter::once(before).chain(after);
            // In a copy, a single stamp may be confirmed by chance.
            let is_confirmed = around().all(Stamp::is_confirmed);
            if around().all(|it| it.is_reliable(is_confirmed)) {
                return Ok(Some(*before));
            }
            unreliable.get_or_insert(before.revision);
        }
        unreliable.map_or(Ok(None), |revision| Err(Error::ClockWrong(revision)))
    }

    /// The entries whose times are not reliable, in order.
    pub(crate) fn unreliable(&self) -> Vec<RangeInclusive<u64>> {
        let pairs = self.all.iter().zip(self.all.iter().skip(1));
        let pairs = pairs.filter(|(_, it)| !it.is_reliable(it.is_confirmed()));
        pairs
            .map(|(previous, it)| previous.index.saturating_add(1)..=it.index)
            .collect()
    }
}

/// A piece cannot be received before it was written. It may be received much later, after an outage, but
/// then its time does not go back.
fn mark_refuted_by_store(all: &mut [Stamp]) {
    if !all.iter().any(Stamp::is_confirmed) {
        return;
    }
    let (mut reached, mut is_behind): (Millis, _) = (0, false);
    for stamp in all {
        let is_ahead = !stamp.is_confirmed() && stamp.time > stamp.received;
        is_behind = !stamp.is_confirmed() && (is_behind || reached.saturating_sub(stamp.time) > TOLERANCE);
        stamp.is_wrong |= is_ahead || is_behind;
        if !is_ahead {
            reached = stamp.time;
        }
    }
}

/// When the clock went back, version 0.1.2 repeated the latest time until the clock had caught up. Pieces of
/// different rounds then have the same time.
fn mark_frozen(all: &mut [Stamp]) {
    for at in 1..all.len() {
        if all[at].time == all[at - 1].time && all[at].durable >= all[at - 1].index {
            (all[at - 1].is_wrong, all[at].is_wrong) = (true, true);
        }
    }
}

fn mark_out_of_order(all: &mut [Stamp]) {
    // With negated times, the backward pass is the same as the forward pass.
    fn pass<'a>(stamps: impl Iterator<Item = &'a mut Stamp>, sign: i128) {
        let (mut reached, mut confirmed) = (i128::MIN, i128::MIN);
        for stamp in stamps {
            let time = sign * i128::from(stamp.time);
            stamp.is_out_of_order |= time + i128::from(TOLERANCE) < reached;
            stamp.is_out_of_order_with_confirmed |= time + i128::from(TOLERANCE) < confirmed;
            reached = reached.max(time);
            if stamp.is_confirmed() {
                confirmed = confirmed.max(time);
            }
        }
    }
    pass(all.iter_mut(), 1);
    pass(all.iter_mut().rev(), -1);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The true times of five pieces, in seconds.
    const TRUE: [u64; 5] = [5000, 5020, 5040, 5060, 5080];
    const COPIED: [u64; 5] = [90_000; 5];
    const AHEAD: [u64; 5] = [5000, 5020, 8640, 5060, 5080];
    const BEHIND: [u64; 5] = [5000, 5020, 1440, 5060, 5080];

    /// For a time shortly after each piece, that piece's position, another one's, or `-` for a refusal.
    fn found(times: [u64; 5], received: [u64; 5], head: u64) -> String {
        let stamp = |at: usize| Stamp {
            index: at as u64 + 1,
            durable: at as u64,
            time: times[at] * 1000,
            received: received[at] * 1000,
            ..Stamp::default()
        };
        let stamps = Stamps::new((0..5).map(stamp).collect(), Some((5, head * 1000)));
        let find = |time: u64| match stamps.last_until((time + 5) * 1000) {
            Ok(Some(stamp)) => (stamp.index - 1).to_string(),
            Ok(None) | Err(_) => "-".to_owned(),
        };
        TRUE.map(find).concat()
    }

    #[test]
    fn consistent_times_need_no_confirmation() {
        for received in [TRUE, COPIED, [10; 5], [5000, 5080, 5080, 5080, 5080]] {
            assert_eq!(found(TRUE, received, 5100), "01234", "{received:?}");
        }
    }

    #[test]
    fn the_clock_of_the_store_confines_a_wrong_time() {
        assert_eq!(found(AHEAD, TRUE, 5100), "0--34");
        assert_eq!(found(BEHIND, TRUE, 5100), "0--34");
        assert_eq!(found([5000, 5020, 8640, 8660, 8680], TRUE, 8700), "0----");
        assert_eq!(found([5000, 4960, 4980, 5000, 5020], TRUE, 5040), "-----");
    }

    #[test]
    fn without_a_second_clock_all_contradicted_times_are_refused() {
        for (times, expected) in [(AHEAD, "0----"), (BEHIND, "---34")] {
            assert_eq!(found(times, COPIED, 5100), expected);
            assert_eq!(found(times, times, 5100), expected, "a local directory");
        }
        assert_eq!(found([5000, 5020, 5040, 5060, 8680], COPIED, 5100), "012--");
    }

    #[test]
    fn times_that_stood_still_are_refused() {
        assert_eq!(found([5000, 5020, 8640, 8640, 8640], COPIED, 9000), "0----");
        assert_eq!(found([5000, 5020, 5020, 5060, 5080], COPIED, 5100), "---34");
    }
}
