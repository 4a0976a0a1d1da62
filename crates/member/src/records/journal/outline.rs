//! The times of a few revisions, for history that is older than the journal's records. A busy cluster fills the journal
//! in hours, but periodic compaction may need to know which revisions are days old.

use quorate_admin::Millis;

use super::block::{Record, Stamp};

/// Two points are at least this far apart.
const SPACING: Millis = 10 * 60 * 1000;
/// At that spacing, this covers four weeks. Beyond that, older points become sparser.
const MAX_POINTS: usize = 4096;

/// Revisions in ascending order, each with a time by which it was committed.
#[derive(Clone, Debug, Default)]
pub(super) struct Outline {
    points: Vec<(i64, Millis)>,
}

impl Outline {
    /// Keeps some of these records, which follow those that the outline has seen.
    pub fn extend<'a>(&mut self, records: impl Iterator<Item = Record<'a>>) {
        for Record { last, stamp, .. } in records {
            // The clock may have been set back.
            if self
                .points
                .last()
                .is_some_and(|(_, time)| time.abs_diff(stamp.time) < SPACING)
            {
                continue;
            }
            if self.points.len() == MAX_POINTS {
                let older = self.points.drain(..MAX_POINTS / 2).step_by(2).collect::<Vec<_>>();
                self.points.splice(..0, older);
            }
            self.points.push((last, stamp.time));
        }
    }

    /// The points as late records, so that none is mistaken for the exact time of a revision.
    pub fn records(&self) -> impl DoubleEndedIterator<Item = Record<'_>> {
        self.points.iter().map(|&(last, time)| Record {
            last,
            stamp: Stamp { time, late: Some(0) },
            user: &[],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outline_of_years_is_small_and_reaches_back_to_the_start() {
        let minutes = 0..2_000_000;
        let mut outline = Outline::default();
        outline.extend(minutes.clone().map(|minute| Record {
            last: minute,
            stamp: Stamp {
                time: minute as Millis * 60_000,
                late: None,
            },
            user: &[],
        }));
        let kept = Vec::from_iter(outline.records().map(|record| record.last));
        assert!(kept.len() <= MAX_POINTS && kept.is_sorted() && kept[0] == 0);
        let two_weeks = minutes.end - 14 * 24 * 60..minutes.end;
        assert!(two_weeks.step_by(10).all(|minute| kept.contains(&minute)));
    }
}
