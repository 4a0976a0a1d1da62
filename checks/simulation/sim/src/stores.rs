//! Disks that corrupt a store silently: bits flip in its file, at rest or in use, and confirmed writes to it
//! are lost or land in another place. As with logs ([`media`](crate::media)), such faults strike only disks
//! that the cluster can do without.
//!
//! The process reports the damage when it reads it, or never reads it. Its answers must be right all the
//! time. After some time the operator stops the member. If all corrupt data was overwritten since, the member
//! goes on. Otherwise everything that its store can still answer is compared once more. Then the member is
//! replaced, even if it never met the damage, since it may need the damaged data later.

use std::ops::Range;

use quorate_base::{Index, NodeId, StateMachine};
use quorate_kv::{Kv, RangeRequest, layout};

use crate::coverage::Kind;
use crate::disk::STORE;
use crate::failure::{Failure, catch};
use crate::host::kv_options;
use crate::params::{MS, SEC};
use crate::picture::Topic;
use crate::plan::Fault;
use crate::world::{Happening, World};

/// How many earlier revisions are compared in a store that may be damaged.
const REVISIONS: i64 = 24;

impl World {
    /// Corrupts this node's store. Returns false if it had no write yet that could be lost.
    pub(crate) fn corrupt_store(&mut self, number: usize, id: NodeId) -> bool {
        let disk = self.hosts[&id].disk.clone();
        match self.params.plan[number].fault {
            Fault::StoreRot { flips, at_rest } => {
                self.doubt(id, number);
                self.host(id).in_store = true;
                self.corrupted(Kind::StoreRot, id);
                if at_rest {
                    self.end(id, true, 200 * MS);
                }
                for _ in 0..flips {
                    disk.rot(STORE);
                }
            }
            Fault::StoreLostWrite { cached, astray } => {
                // A lost write of the header cannot be detected (docs/internals/store.md).
                let header = layout::header().start as usize;
                if !disk.lose_write(STORE, header, cached, astray) {
                    return false;
                }
                self.doubt(id, number);
                self.host(id).in_store = true;
                self.corrupted(Kind::StoreLostWrite, id);
            }
            _ => unreachable!("only stores are spoilt here"),
        }
        true
    }

    /// Examines the store of a member that the operator has stopped.
    pub(crate) fn examine_store(&mut self, id: NodeId) -> Result<(), Failure> {
        if !self.hosts[&id].disk.is_corrupt(STORE) {
            let host = self.host(id);
            (host.rotten, host.rotted_by, host.in_store) = (false, None, false);
            host.disk.forget_corrupt();
            self.checker.trust(id)?;
            return Ok(());
        }
        let met = self.read_corrupt_store(id)?;
        self.coverage.hit(match met {
            true => Kind::StoreDamageFound,
            false => Kind::StoreDamageUnmet,
        });
        self.give_up_disk(id)
    }

    /// Opens a copy of a corrupt store and reads everything in it. Each answer must be right, or an error
    /// that names the damage. Returns whether there was such an error.
    fn read_corrupt_store(&mut self, id: NodeId) -> Result<bool, Failure> {
        let copy = self.hosts[&id].disk.durable_copy();
        let opened =
            catch(|| Kv::open(copy.mount(), kv_options(&self.params)).map_err(|error| error.to_string()));
        let kv = match opened.and_then(|opened| opened) {
            Ok(kv) => kv,
            Err(why) => return self.names_damage(id, &why),
        };
        self.check_stored(id, kv.durable())?;
        if let Err(why) = self.compare_store(id, &kv, REVISIONS)? {
            return self.names_damage(id, &why);
        }
        match catch(|| kv.hash().map_err(|error| error.to_string())).and_then(|hash| hash) {
            Ok(hash) => {
                let index = kv.applied().index;
                self.checker.machines.compare_hash(id, index, hash)?;
                Ok(false)
            }
            Err(why) => self.names_damage(id, &why),
        }
    }

    /// Checks that a store holds what the model holds: all keys, now and at up to `revisions` earlier
    /// revisions (S14, S15). Leases are compared if the model is at the same index. The inner error is one
    /// that the store returned instead of an answer.
    pub(crate) fn compare_store(
        &self,
        id: NodeId,
        kv: &Kv,
        revisions: i64,
    ) -> Result<Result<(), String>, Failure> {
        let (applied, machines) = (kv.applied().index, &self.checker.machines);
        let (first, last) = (kv.compacted_revision().max(1), kv.revision());
        let step = ((last - first) / revisions.max(1)).max(1) as usize;
        let earlier = (first..last).step_by(step).take(revisions as usize);
        for revision in earlier.chain([0]) {
            let all = RangeRequest {
                key: "a".into(),
                range_end: "z".into(),
                revision,
                ..RangeRequest::default()
            };
            let found = catch(|| kv.range(&all)).map_err(Failure::Crash)?;
            if let Err(quorate_kv::Error::Storage(why)) = found {
                return Ok(Err(why));
            }
            machines.check_answer(id, applied, &all, &found)?;
            let at = if revision == 0 { last } else { revision };
            let right = machines.model().read(&all, at);
            if !found.as_ref().is_ok_and(|found| found.kvs.iter().eq(right)) {
                let what = format!("S14: the store of n{id} is not the model's at revision {at}: {found:?}");
                return Err(Failure::Correctness(what));
            }
        }
        if applied != machines.applied() {
            return Ok(Ok(()));
        }
        match catch(|| kv.leases()).map_err(Failure::Crash)? {
            Err(quorate_kv::Error::Storage(why)) => Ok(Err(why)),
            Ok(leases) if leases.iter().eq(machines.model().leases().values()) => Ok(Ok(())),
            leases => {
                let what = format!("S14: the leases of n{id} are not the model's: {leases:?}");
                Err(Failure::Correctness(what))
            }
        }
    }

    /// A store holds everything that its node was told is durable (S14, S19), whatever happened to its disk.
    pub(crate) fn check_stored(&self, id: NodeId, durable: Index) -> Result<(), Failure> {
        let stored = self.hosts[&id].stored;
        if durable >= stored || self.params.lying_disks {
            return Ok(());
        }
        let what = format!("S19: the store of n{id} holds {durable}, and was durable up to {stored}");
        Err(Failure::Correctness(what))
    }

    /// An error from a store that may be damaged must say where the damage is. The data there must be
    /// corrupt, or its checksum (S19). Returns true, or fails.
    pub(crate) fn names_damage(&self, id: NodeId, why: &str) -> Result<bool, Failure> {
        let Some(bytes) = damaged_bytes(why) else {
            let what = format!("S19: n{id}, whose store is spoilt, does not say where: {why}");
            return Err(Failure::Correctness(what));
        };
        let disk = &self.hosts[&id].disk;
        let sum = layout::checksum_of(bytes.start);
        let there = disk.was_corrupt(STORE, bytes) || sum.is_some_and(|sum| disk.was_corrupt(STORE, sum));
        if !there {
            let what = format!("S19: n{id} takes for damaged what nobody spoilt: {why}");
            return Err(Failure::Correctness(what));
        }
        Ok(true)
    }

    /// A running node has read damage in its store. Its next job, within a second, ends the process.
    pub(crate) fn read_store_damage(&mut self, id: NodeId, why: &str) {
        self.trace.mark(
            Topic::Fault,
            self.now,
            Some(id),
            format_args!("finds its store damaged: {why}"),
        );
        if let Some(process) = self.process(id) {
            process.met_damage = true;
        }
        let (run, delay) = (self.hosts[&id].run, self.rng.within(0..SEC));
        self.after(delay, Happening::MachineTurn { id, run });
    }
}

/// The damaged bytes of the store that an error names.
pub(crate) fn damaged_bytes(why: &str) -> Option<Range<u64>> {
    let (_, place) = why.split_once("the file `store` is corrupt at bytes ")?;
    let (first, rest) = place.split_once(" to ")?;
    let (last, _) = rest.split_once(':')?;
    Some(first.parse().ok()?..last.parse::<u64>().ok()? + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_that_names_the_damage_is_understood() {
        let damage = quorate_kv::error::Damage {
            file: STORE.to_owned(),
            bytes: 8192..8704,
            why: "checksum mismatch".to_owned(),
        };
        let message = format!("flushing: {damage}");
        assert_eq!(damaged_bytes(&message), Some(8192..8704));
        assert_eq!(damaged_bytes("Not a redb database"), None);
    }
}
