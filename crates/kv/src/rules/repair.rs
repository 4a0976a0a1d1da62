//! How a [`Kv`] reports damage and is rebuilt from a peer. One from [`Kv::open_repairable`] reports every failed read
//! as a [`quorate_base::Damage`]. One from [`Kv::open`] has no peers to ask, and ends the process.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Damage, DamageKind, Disk, SnapshotReader};

use crate::options::Options;
use crate::rules::kv::Kv;
use crate::store::Store;
use crate::store::rebuild::{as_damage, corrupt};
use crate::store::scrub::Scrubber;

/// In this file, version 0.1.2 recorded that a CORRUPT alarm named its member.
const SUSPECT_MARKER: &str = "store.suspect";

/// What a repairable store needs besides its state.
#[derive(Debug)]
pub(crate) struct Repairable {
    /// Where the rebuilt store belongs. The present one may be a placeholder in memory.
    pub disk: Arc<dyn Disk>,
    pub options: Options,
    /// Why a command was applied only in part. That state must never be flushed.
    pub failure: Option<String>,
}

impl Kv {
    /// Like [`open`](Kv::open), for the state machine of a node. If the store is damaged, or an earlier process
    /// found it so, this [requests a repair](Disk::request_repair) and returns an empty store in memory. If a
    /// command cannot read the store, its result is [`Error::Storage`](crate::Error::Storage), and
    /// [`failure`](quorate_base::StateMachine::failure) reports the damage.
    ///
    /// # Errors
    /// As [`open`](Kv::open), except for damage that will be repaired.
    pub fn open_repairable(disk: Arc<dyn Disk>, options: Options) -> io::Result<Kv> {
        let earlier = || {
            Damage::new(
                DamageKind::Corrupt,
                "a read hit a corrupt block before the last restart",
            )
        };
        let mut kv = match Kv::open(disk.clone(), options.clone()).map_err(as_damage) {
            Ok(kv) if kv.was_damaged() && disk.request_repair(&earlier()) => Kv::of(Store::placeholder()?)?,
            Ok(kv) => kv,
            Err(error) => match Damage::of(&error) {
                Some(damage) if disk.request_repair(damage) => Kv::of(Store::placeholder()?)?,
                Some(damage) => {
                    let text = format!(
                        "{damage}. It cannot be repaired from other members. If the cluster serves without this member, \
                         move its data directory aside and let it rejoin. Otherwise restore a backup, or try \
                         `quorate salvage`"
                    );
                    return Err(Damage::new(damage.kind(), text).into());
                }
                None => return Err(error),
            },
        };
        kv.repairable = Some(Repairable {
            disk,
            options,
            failure: None,
        });
        Ok(kv)
    }

    /// Like [`open`](Kv::open), for the store with which a new cluster begins. It reads every block in use, including
    /// those of the index, which a snapshot does not read.
    ///
    /// # Errors
    /// As [`open`](Kv::open). A [`Damage`] if a block is corrupt, or an earlier process has marked the store.
    pub fn open_verified(disk: Arc<dyn Disk>, options: Options) -> io::Result<Kv> {
        let is_suspect = disk.list()?.iter().any(|name| name == SUSPECT_MARKER);
        let kv = Kv::open(disk, options).map_err(as_damage)?;
        kv.store.verify()?;
        if kv.was_damaged() {
            return Err(corrupt("an earlier read hit a corrupt block of `store`"));
        }
        if is_suspect {
            let why = "the keys in `store` differed from those of the other members";
            return Err(Damage::new(DamageKind::Diverged, why).into());
        }
        Ok(kv)
    }

    /// An empty store that writes no files.
    pub fn in_memory() -> io::Result<Kv> {
        Kv::of(Store::placeholder()?)
    }

    /// Verifies the store's file, on another thread.
    pub fn scrubber(&self) -> Scrubber {
        self.store.scrubber()
    }

    /// Whether the store has been the source or the result of a copy by pages since the last call. Both have the same index,
    /// so without a third member only a scrub can tell that it is wrong.
    pub fn take_scrub_request(&self) -> bool {
        self.store.want_scrub(false)
    }

    /// Gives up the state after a command could not read it. Other members may have applied that command, so going on
    /// without it would make the members diverge.
    #[cold]
    pub(super) fn fail(&mut self, why: &str) {
        let Some(repairable) = &mut self.repairable else {
            panic!("cannot apply entries because the store cannot be read: {why}");
        };
        repairable.failure.get_or_insert_with(|| why.to_owned());
    }
}

/// A snapshot of a repairable store.
pub(super) struct ReportingDamage<R>(pub R);

impl<R: SnapshotReader> SnapshotReader for ReportingDamage<R> {
    fn read_chunk(&mut self, max: usize) -> io::Result<Bytes> {
        self.0.read_chunk(max).map_err(as_damage)
    }
}
