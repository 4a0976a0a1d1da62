//! Creates a record, and tests on the way what safety needs from its store.
//!
//! | Property | Test |
//! | --- | --- |
//! | A deleted record cannot be replaced. | A replacement at the location, if it is empty, and at `LOCATION.absent`, which a sound store never creates |
//! | Conditions are atomic. | Concurrent creations, if the location is empty, and concurrent replacements |
//! | A false condition is refused. | A replacement of an outdated version, and another creation |
//! | Reads are current. | A read of the last write |
//! | The store is not this cluster. | A lookup in this cluster's own data |
//!
//! Every write has another identity, so one that arrives late can never pass for the record. The first two tests may not
//! fail twice: the location is no longer empty, and a race needs luck. So their verdict is stored in place of the record.

use std::io::{self, ErrorKind};

use quorate_dir::random;
use quorate_node::witness::{Problem, Reply, Stored};

use super::{Place, unreachable};
use crate::group::witness::is_retired_by;

/// The history ID of the record that an audit uses. No cluster has it.
const SCRATCH: u64 = 0;
/// The number of concurrent writes.
const RIVALS: u32 = 4;

/// A stored verdict: the nonce of a first version without an identity.
#[derive(Clone, Copy)]
enum Flaw {
    MatchesMissing = 1,
    NotAtomic = 2,
}

impl Flaw {
    fn record(self, history: u64) -> Stored {
        let mut stored = Stored::new(history, 1);
        (stored.record.id, stored.nonce) = (0, self as u64);
        stored
    }

    fn of(stored: &Stored) -> Option<Flaw> {
        let mut all = [Flaw::MatchesMissing, Flaw::NotAtomic].into_iter();
        all.find(|flaw| flaw.record(stored.history) == *stored)
    }

    fn at(self, place: &Place) -> Failure {
        Failure::Found(match self {
            Flaw::MatchesMissing => Problem::MatchesMissing(place.location.clone()),
            Flaw::NotAtomic => Problem::NotAtomic(place.location.clone()),
        })
    }
}

/// Unlike a [`Problem`], this keeps the kind of a store's error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Request(#[from] io::Error),
    /// The store does not serve a location that a test needs. The problem names it.
    #[error(transparent)]
    Untested(Problem),
    #[error(transparent)]
    Found(#[from] Problem),
}

impl Failure {
    fn problem(self) -> Problem {
        match self {
            Failure::Request(error) => unreachable(error),
            Failure::Untested(problem) | Failure::Found(problem) => problem,
        }
    }

    /// Why the store must not be trusted. `None` if the test was only disturbed.
    pub(crate) fn verdict(self) -> Option<Problem> {
        match self {
            Failure::Untested(problem) => Some(problem),
            Failure::Found(problem) => problem.is_unsafe_store().then_some(problem),
            Failure::Request(_) => None,
        }
    }

    /// For a failure at a location beside the record's.
    fn at(self, place: &Place) -> Failure {
        match self {
            Failure::Request(error) if is_off_limits(&error) => {
                let why = format!(
                    "the store's conditional writes cannot be tested: allow reading and writing every location that \
                     extends the record's by a suffix, such as {} ({error})",
                    place.location
                );
                Failure::Untested(unreachable(io::Error::other(why)))
            }
            other => other,
        }
    }
}

/// Whether the store will never serve this location, for example because the credentials cover only the record.
fn is_off_limits(error: &io::Error) -> bool {
    use ErrorKind::{InvalidInput, NotFound, PermissionDenied, Unsupported};
    matches!(
        error.kind(),
        PermissionDenied | InvalidInput | NotFound | Unsupported
    )
}

/// For a request that a sound store may reject with any error. `None` if it does so twice, which is no longer chance.
/// A missing permission says nothing about the request's condition, so it is an error.
async fn unless_rejected<T, F>(request: impl Fn() -> F) -> io::Result<Option<T>>
where
    F: Future<Output = io::Result<T>>,
{
    for _ in 0..2 {
        match request().await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Err(error),
            Err(error) if is_off_limits(&error) => break,
            Err(error) if error.kind() != ErrorKind::TimedOut => {}
            answer => return answer.map(Some),
        }
    }
    Ok(None)
}

type Versioned = (Stored, String);

impl Place {
    /// Writes a record with a new identity. It replaces nothing but an earlier record of this cluster, or one that it has retired.
    pub(super) async fn create(&self, history: u64) -> Reply {
        let earlier = match self.read().await {
            Ok(found) if Some(found.0.record.id) == self.lost => return Err(Problem::Conflict),
            Ok(found) if found.0.history == history || is_retired_by(&found.0, &self.removed) => Some(found),
            Ok(_) => return Err(Problem::Foreign),
            Err(Problem::Missing) => None,
            Err(problem) => return Err(problem),
        };
        self.probe(history, earlier).await.map_err(Failure::problem)
    }

    /// Tests the store of the live record with this identity. A bad store could lose a vote to any write of that record,
    /// so this writes only `LOCATION.probe`, and skips the tests of writes if that holds another record.
    ///
    /// # Errors
    /// The audit was inconclusive unless there is a [`Failure::verdict`].
    pub(crate) async fn audit(&self, id: u64) -> Result<(), Failure> {
        let scratch = self.beside("probe");
        // In this order, an empty scratch location proves that the store tells the two apart.
        let found = scratch.try_read().await;
        let (live, _) = self.read().await?;
        if live.record.id != id {
            return Err(Problem::Foreign.into());
        }
        self.check_independence(&live).await?;
        let probed = match found {
            Ok(None) => scratch.probe(SCRATCH, None).await,
            Ok(Some((Some(stored), version))) if stored.history == SCRATCH => {
                scratch.probe(SCRATCH, Some((stored, version))).await
            }
            Ok(Some(_)) => return Ok(()),
            Err(error) => Err(error.into()),
        };
        probed.map(drop).map_err(|failure| failure.at(&scratch))
    }

    async fn probe(&self, history: u64, earlier: Option<Versioned>) -> Result<Versioned, Failure> {
        // A store may serve concurrent requests one by one, and may need several requests to explain a refusal.
        let patient = Place {
            timeout: RIVALS * self.timeout,
            ..self.clone()
        };
        if let Some((stored, _)) = &earlier {
            if let Some(flaw) = Flaw::of(stored) {
                return Err(flaw.at(self));
            }
            self.check_independence(stored).await?;
        } else if let Some(version) = patient.replace_nothing(history).await? {
            self.check_refusal(history, Some(version)).await?;
            return Err(Flaw::MatchesMissing.at(self));
        }
        let (replaced, version) = earlier.unzip();
        let (first, outdated) = patient.race(history, version.as_deref()).await?;
        self.check_independence(&first).await?;
        let (created, _) = patient.race(history, Some(&outdated)).await?;
        self.check_refusal(history, Some(&outdated)).await?;
        self.check_refusal(history, None).await?;
        // Even if the location was empty: only a successful replacement shows a client how the store wants a version to
        // be written, so the first attempt may have been refused for its form alone.
        let absent = patient.beside("absent");
        absent
            .check_absence(history)
            .await
            .map_err(|failure| failure.at(&absent))?;
        // A cache in front of the store would make members take the record for missing or rolled back.
        match self.read().await? {
            found if found.0 == created => Ok(found),
            (found, _) if found == first || Some(&found) == replaced.as_ref() => {
                Err(Problem::RolledBack.into())
            }
            _ => Err(Problem::Conflict.into()),
        }
    }

    fn beside(&self, suffix: &str) -> Place {
        Place {
            location: format!("{}.{suffix}", self.location),
            ..self.clone()
        }
    }

    async fn write_new(&self, history: u64, expected: Option<&str>) -> io::Result<Option<Versioned>> {
        let stored = Stored::new(history, random()?);
        let version = self.try_write(expected, &stored).await?;
        Ok(version.map(|version| (stored, version)))
    }

    /// `expected` is a false condition.
    async fn check_refusal(&self, history: u64, expected: Option<&str>) -> Result<(), Failure> {
        match self.write_new(history, expected).await? {
            Some(_) => Err(Problem::Unconditional.into()),
            None => Ok(()),
        }
    }

    /// Tries to replace a record at this empty location by the verdict. Returns the version that has matched, if it did.
    async fn replace_nothing(&self, history: u64) -> io::Result<Option<&'static str>> {
        let (version, verdict) = (
            self.store()?.unused_version(),
            Flaw::MatchesMissing.record(history),
        );
        let written = unless_rejected(|| self.try_write(Some(version), &verdict)).await?;
        Ok(written.flatten().map(|_| version))
    }

    /// The same at a location that may be taken, or only another name for the record.
    async fn check_absence(&self, history: u64) -> Result<(), Failure> {
        let flaw = match self.try_read().await? {
            None => self.replace_nothing(history).await?.map(|_| Flaw::MatchesMissing),
            Some((stored, _)) => stored.as_ref().and_then(Flaw::of),
        };
        flaw.map_or(Ok(()), |flaw| Err(flaw.at(self)))
    }

    /// Sends concurrent writes with one true condition, and returns the winner.
    async fn race(&self, history: u64, expected: Option<&str>) -> Result<Versioned, Failure> {
        let write = || self.write_new(history, expected);
        let outcomes: [_; RIVALS as usize] = tokio::join!(write(), write(), write(), write()).into();
        let (mut winners, mut timeout) = (Vec::new(), None);
        for outcome in outcomes {
            match outcome {
                Ok(written) => winners.extend(written),
                Err(error) if error.kind() == ErrorKind::TimedOut => timeout = Some(error),
                // A sound store may abort concurrent writes, even all of them.
                Err(_) => {}
            }
        }
        if winners.len() > 1 {
            if let Ok(Some(_)) = write().await {
                return Err(Problem::Unconditional.into());
            }
            if let Ok((_, version)) = self.read().await {
                // The verdict holds even if it cannot be stored.
                let _ = self
                    .try_write(Some(&version), &Flaw::NotAtomic.record(history))
                    .await;
            }
            return Err(Flaw::NotAtomic.at(self));
        }
        match (winners.pop(), timeout) {
            (Some(winner), _) => Ok(winner),
            (None, Some(error)) => Err(error.into()),
            (None, None) => Ok(write().await?.ok_or(Problem::Conflict)?),
        }
    }

    /// Names and cluster IDs prove nothing, but only the store itself has a version as new as the one just `seen`.
    async fn check_independence(&self, seen: &Stored) -> Result<(), Failure> {
        let own = self.send(|store| store.read_own(&self.location)).await?;
        match own.and_then(|content| Stored::decode(&content)) {
            Some(own) if own.record.id == seen.record.id && own.sequence >= seen.sequence => {
                Err(Problem::OwnCluster.into())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
