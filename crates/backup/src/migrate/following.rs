//! The copy of the old cluster: it takes all changes from a watch, and is compared with the old cluster by
//! hashes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use quorate_base::Backoff;
use quorate_client::{WatchError, follow};
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::old::{LIMIT, Member, Seen, SourceCluster, State};
use super::{Error, Event, SourceTraits};
use crate::{Granted, LiveCopy};

/// Writes do not wait longer than this for the old cluster's last hash, which takes seconds for a large
/// store.
const WAIT_FOR_HASH: Duration = Duration::from_millis(300);

/// The TTL, in seconds, of a lease that has ended before the copy could read its TTL. The copy needs it until
/// the watch reports that its keys are deleted.
const ENDED: i64 = 60;

/// The state of the copy at a revision.
pub struct Contents {
    pub revision: i64,
    compacted: i64,
    hash: u32,
    /// Whether the old cluster gave the same hash while writes were paused.
    pub is_confirmed: bool,
}

impl Contents {
    /// Fails if the old cluster has another hash at this revision. Returns false if it cannot tell any more.
    pub async fn compare(&self, member: &Member) -> Result<bool, Error> {
        match member.hash(self.revision, self.compacted).await? {
            None => Ok(false),
            Some(hash) if hash == self.hash => Ok(true),
            Some(hash) => Err(Error::HashMismatch {
                revision: self.revision,
                copy: self.hash,
                endpoint: member.endpoint.clone(),
                theirs: hash,
            }),
        }
    }
}

/// A copy that follows the old cluster.
pub struct Following<'a> {
    old: &'a SourceCluster,
    copy: RefCell<&'a mut LiveCopy>,
    /// The latest revision that the old cluster has reported.
    latest: Cell<i64>,
    grown: Notify,
    /// The copy keeps of the compacted revision only what this source keeps; `None` keeps everything.
    trims_to: Option<&'a SourceTraits>,
}

impl<'a> Following<'a> {
    pub fn new(
        old: &'a SourceCluster,
        copy: &'a mut LiveCopy,
        trims_to: Option<&'a SourceTraits>,
    ) -> Following<'a> {
        Following {
            old,
            copy: RefCell::new(copy),
            latest: Cell::new(0),
            grown: Notify::new(),
            trims_to,
        }
    }

    /// Makes the copy equal to those of founders that began after the latest compaction.
    pub fn trim(&self) -> Result<(), Error> {
        let Some(source) = self.trims_to else {
            return Ok(());
        };
        let mut copy = self.copy.borrow_mut();
        copy.trim_compacted_revision(source.keeps_deletions)
            .map_err(Error::Copy)
    }

    /// The latest revision of the copy.
    pub fn revision(&self) -> i64 {
        self.copy.borrow().revision()
    }

    /// The revision of the old cluster, and whether it takes writes.
    pub async fn status(&self) -> Result<Seen, Error> {
        let seen = self.old.insist(Member::status).await?;
        self.latest.set(seen.revision);
        Ok(seen)
    }

    /// Compares the copy with the old cluster. Returns false if the old cluster can no longer tell its hash
    /// at that revision.
    pub async fn equals_old(&self) -> Result<bool, Error> {
        let mut contents = self.contents()?;
        let compared = self
            .old
            .insist(async |member| contents.compare(member).await)
            .await;
        if compared.is_err() {
            let hash = self.copy.borrow().hash_of_quorate(contents.revision);
            contents.hash = hash.map_err(Error::Copy)?;
            if let Ok(true) = self.old.ask(async |member| contents.compare(member).await).await {
                return Err(Error::SourceIsQuorate);
            }
        }
        compared
    }

    /// Applies all changes of the old cluster. If one member fails or lags behind, the next one is watched.
    /// Returns only when the copy cannot go on.
    pub async fn watch(&self) -> Error {
        // A member may take arbitrarily long to find the first changes in its history.
        let mut backoff = Backoff::new(LIMIT, Duration::MAX / 2);
        let never = Notify::new();
        for member in self.old.members.iter().cycle() {
            let (before, patience) = (self.revision(), backoff.advance());
            let request = WatchCreateRequest {
                key: "\0".into(),
                range_end: "\0".into(),
                start_revision: before + 1,
                ..WatchCreateRequest::default()
            };
            let changes = follow(&member.cluster, request, &never, async |answer| {
                self.take(answer).await
            });
            tokio::select! {
                ended = changes => {
                    match ended {
                        WatchError::Compacted { .. } => return Error::Compacted,
                        WatchError::Handler(error) => return error,
                        WatchError::Request(error) if error.is_unreachable() => {}
                        reason => self.old.report(Event::WatchRejected {
                            endpoint: &member.endpoint,
                            reason: &reason,
                        }),
                    }
                    sleep(patience / 10).await;
                }
                () = self.left_behind(patience) => {}
            }
            if self.revision() > before {
                backoff.reset();
            }
        }
        unreachable!("there is a member")
    }

    /// Completes when the copy has been behind the old cluster for `patience`, and has got no change.
    async fn left_behind(&self, patience: Duration) {
        loop {
            let (revision, latest) = (self.revision(), self.latest.get());
            sleep(patience).await;
            if revision < latest && self.revision() == revision {
                return;
            }
        }
    }

    /// Applies what the watch reports.
    async fn take(&self, answer: &WatchResponse) -> Result<(), Error> {
        let leases = answer.events.iter().filter_map(|event| event.kv.as_ref());
        let mut leases: Vec<i64> = leases.map(|kv| kv.lease).filter(|lease| *lease != 0).collect();
        leases.sort_unstable();
        leases.dedup();
        leases.retain(|lease| !self.copy.borrow().leases().contains_key(lease));
        let last = answer.events.last().and_then(|event| event.kv.as_ref());
        let revision = last.map_or(0, |kv| kv.mod_revision);
        self.old
            .insist(async |member| self.grant(member, &leases, revision).await)
            .await?;
        self.copy
            .borrow_mut()
            .apply(&answer.events)
            .map_err(Error::Copy)?;
        self.grown.notify_one();
        Ok(())
    }

    /// Copies the TTLs of these leases. The old cluster has reached the revision `asked_at`.
    async fn grant(&self, member: &Member, leases: &[i64], asked_at: i64) -> Result<(), Error> {
        for (id, ttl) in member.ttls(leases).await? {
            let mut copy = self.copy.borrow_mut();
            let granted = match ttl {
                1.. => Granted { ttl, asked_at },
                _ if copy.leases().contains_key(&id) => continue,
                _ => Granted {
                    ttl: ENDED,
                    asked_at: 0,
                },
            };
            copy.grant(id, granted).map_err(Error::Copy)?;
        }
        Ok(())
    }

    /// Copies leases and compactions, which a watch does not report, and reads the copy's new contents for
    /// the hash, so that the switch has little to do. Returns false after a compaction, since that may have
    /// taken long.
    pub async fn tend(&self, member: &Member) -> Result<bool, Error> {
        self.check_users(member).await?;
        self.copy_leases(member).await?;
        let is_compacted = self.copy_compaction(member).await?;
        self.contents()?;
        self.copy.borrow_mut().flush().map_err(Error::Copy)?;
        Ok(!is_compacted)
    }

    /// Takes the last changes of the old cluster, which is paused. After a compaction that is not copied yet,
    /// the whole store must be read again. If the caller `may_resume` writes, this returns `None` instead.
    pub async fn finish(&self, member: &Member, may_resume: bool) -> Result<Option<Contents>, Error> {
        let seen = member.status().await?;
        if seen.state != State::Paused {
            return Err(Error::NotPaused(member.endpoint.clone()));
        }
        self.latest.set(seen.revision);
        while self.revision() < seen.revision {
            self.grown.notified().await;
        }
        self.copy_leases(member).await?;
        let doubtful = self.copy.borrow().doubtful_leases().map_err(Error::Copy)?;
        self.grant(member, &doubtful, seen.revision).await?;
        if !may_resume {
            self.copy_compaction(member).await?;
        } else if self.new_compaction(member).await?.is_some() {
            return Ok(None);
        }
        self.check_users(member).await?;
        let mut contents = self.contents()?;
        if contents.revision != seen.revision {
            return Err(Error::RevisionMismatch {
                copy: contents.revision,
                theirs: seen.revision,
            });
        }
        contents.is_confirmed = match timeout(WAIT_FOR_HASH, contents.compare(member)).await {
            Ok(Err(failure)) if !failure.is_unreachable() => return Err(failure),
            answer => matches!(answer, Ok(Ok(true))),
        };
        Ok(Some(contents))
    }

    /// The latest revision of the copy, and its hash. This reads only what is new, except the first time and
    /// after a compaction.
    fn contents(&self) -> Result<Contents, Error> {
        let mut copy = self.copy.borrow_mut();
        let hash = copy.hash().map_err(Error::Copy)?;
        Ok(Contents {
            revision: copy.revision(),
            compacted: copy.compacted(),
            hash,
            is_confirmed: false,
        })
    }

    async fn check_users(&self, member: &Member) -> Result<(), Error> {
        let copied = self.copy.borrow().auth().clone();
        if member.has_changed_auth(&copied).await? {
            return Err(Error::AuthChanged);
        }
        Ok(())
    }

    async fn copy_leases(&self, member: &Member) -> Result<(), Error> {
        let theirs = member.leases().await?;
        let own: BTreeSet<i64> = self.copy.borrow().leases().keys().copied().collect();
        let unknown: Vec<i64> = theirs.difference(&own).copied().collect();
        self.grant(member, &unknown, self.revision()).await?;
        for id in own.difference(&theirs) {
            // A lease with keys stays: the watch has yet to report that they are deleted, or this member does
            // not know the lease yet.
            self.copy.borrow_mut().revoke(*id).map_err(Error::Copy)?;
        }
        Ok(())
    }

    /// The revision of the latest compaction, unless the copy has it.
    async fn new_compaction(&self, member: &Member) -> Result<Option<i64>, Error> {
        let (known, latest) = {
            let copy = self.copy.borrow();
            (copy.compacted(), copy.revision())
        };
        let compacted = member.compacted(known, latest).await?;
        Ok((compacted > known).then_some(compacted))
    }

    /// Copies the latest compaction. Returns whether there was a new one.
    async fn copy_compaction(&self, member: &Member) -> Result<bool, Error> {
        let Some(compacted) = self.new_compaction(member).await? else {
            return Ok(false);
        };
        self.copy.borrow_mut().compact(compacted).map_err(Error::Copy)?;
        self.trim()?;
        Ok(true)
    }
}
