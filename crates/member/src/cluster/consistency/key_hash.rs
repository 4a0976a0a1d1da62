//! Answers members up to version 0.2.0, which compare the hash of the keys at one revision.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, WeakShared};
use quorate_kv::{HashKv, Kv};

use crate::store::blocking_read;
use crate::{Cluster, Error};

type PendingHash = BoxFuture<'static, Result<HashKv, Error>>;

/// The hashes that are being computed, by revision.
#[derive(Debug, Default)]
pub(crate) struct KeyHashes(Mutex<BTreeMap<i64, WeakShared<PendingHash>>>);

/// The hash of this member's keys at a revision (0: the latest), after everything that was committed before. A
/// repeated request joins the computation that the first one began.
///
/// # Errors
/// If this member lacks the revision. Any number would count as a vote, and such members could form a majority.
pub(crate) async fn hash(cluster: &Cluster, revision: i64) -> Result<HashKv, Error> {
    let view = cluster.read_unchecked(false, Kv::read_view).await?;
    let computation = {
        let KeyHashes(running) = &cluster.state.hashing.keys;
        let mut all = running.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, running| running.upgrade().is_some());
        let running = all.get(&revision).filter(|_| revision > 0);
        running.and_then(WeakShared::upgrade).unwrap_or_else(|| {
            let new = blocking_read(move || quorate::at_low_priority(|| view.hash_kv(revision)))
                .boxed()
                .shared();
            all.extend(new.downgrade().map(|weak| (revision, weak)));
            new
        })
    };
    computation.await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::*;

    #[test]
    fn a_request_joins_a_running_computation_only_for_a_fixed_revision() {
        simulate(async |machine| {
            let members = Members::new(machine, 1).ready().await;
            let KeyHashes(all) = &members[1].state.hashing.keys;
            let running = async { Err(Error::Stopped) }.boxed().shared();
            *all.lock().unwrap() = [0, 1]
                .map(|revision| (revision, running.downgrade().unwrap()))
                .into();
            assert!(
                hash(&members[1], 0).await.is_ok(),
                "the latest revision may have changed"
            );
            assert_eq!(hash(&members[1], 1).await.err(), Some(Error::Stopped));
            assert!(!all.lock().unwrap().contains_key(&0), "it has ended");
        });
    }
}
