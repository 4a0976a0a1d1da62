//! Each replica's part of the host's directory: the files whose names begin with its group and replica ID. A
//! replica that returns to a host has a new ID, so it never finds its predecessor's files.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_base::disk::{OUTVOTED, keep_outvoted};
use quorate_base::{Damage, DamageKind, Disk, DiskFile, GroupId, NodeId};
use quorate_dir::displaced::state::{StateDisk, is_spare, keep_spare, remove_if_present};
use quorate_dir::dispute;
use quorate_dir::names::{Owner, prefix, split_owner};
use quorate_node::repair::{LEDGER, Ledger};
use quorate_node::staging::STAGING;

/// The files of all replicas.
#[derive(Debug)]
pub(crate) struct Files {
    disk: StateDisk,
    /// Their names. Listing the directory for each replica would take quadratic time. A spare stays listed after it
    /// has given way.
    names: Mutex<BTreeSet<String>>,
}

/// The files of one replica.
#[derive(Debug)]
pub(crate) struct ReplicaDisk {
    files: Arc<Files>,
    owner: Owner,
}

impl Files {
    /// Removes the files of replicas that are not in the log. A crash during a creation or a deletion leaves such
    /// files.
    pub(crate) fn open(
        disk: StateDisk,
        is_in_log: impl Fn(GroupId, NodeId) -> bool,
    ) -> io::Result<Arc<Files>> {
        let mut names = BTreeSet::from_iter(disk.list()?);
        names.retain(|name| split_owner(name).is_some());
        let deletable = names.iter().filter(|name| !name.contains(OUTVOTED));
        let mut orphans = BTreeSet::from_iter(deletable.filter_map(|name| Some(split_owner(name)?.0)));
        orphans.retain(|(group, replica)| !is_in_log(*group, *replica));
        let names = Mutex::new(names);
        let files = Arc::new(Files { disk, names });
        for (group, replica) in &orphans {
            files.of(*group, *replica).clear()?;
        }
        if !orphans.is_empty() {
            files.disk.sync_dir()?;
        }
        Ok(files)
    }

    pub(crate) fn of(self: &Arc<Self>, group: GroupId, replica: NodeId) -> Arc<ReplicaDisk> {
        let (files, owner) = (self.clone(), (group, replica));
        Arc::new(ReplicaDisk { files, owner })
    }

    fn names(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReplicaDisk {
    /// The disk for the replica's machine and flusher, which must share it.
    pub(crate) fn state_disk(self: &Arc<Self>) -> StateDisk {
        self.files.disk.for_replica(self.owner, self.clone())
    }

    /// Removes all files but outvoted and diverged states, which only an operator deletes. That need not be durable, since the next
    /// start would remove them again.
    pub(crate) fn clear(&self) -> io::Result<()> {
        self.keep_disputed_spare()?;
        self.keep_diverged_state()?;
        self.list()?
            .iter()
            .filter(|name| !name.contains(OUTVOTED))
            .try_for_each(|name| remove_if_present(self, name).map(drop))
    }

    /// Renames all files to those of another replica, durably.
    pub(crate) fn move_to(&self, other: &ReplicaDisk) -> io::Result<()> {
        self.list()?
            .iter()
            .try_for_each(|name| self.rename_to(name, other.full(name)))?;
        self.sync_dir()
    }

    /// Renames the files of a damaged state, so that its machine opens empty. They stay until the replica is deleted. The
    /// ledger is written first and removed last, so that a crash cannot leave a part of the state that looks intact.
    pub(crate) fn set_aside(&self, damage: Damage, nonce: u64) -> io::Result<()> {
        const ASIDE: &str = "damaged-";
        self.keep_disputed_spare()?;
        let mut ledger = Ledger::default();
        ledger.open(damage);
        ledger.save(self)?;
        for name in self.list()? {
            if name != LEDGER && !is_spare(&name) && !name.starts_with(ASIDE) {
                self.rename(&name, &format!("{ASIDE}{nonce:x}-{name}"))?;
            }
        }
        self.sync_dir()?;
        self.remove(LEDGER)?;
        self.sync_dir()
    }

    fn is_disputed(&self) -> io::Result<bool> {
        Ok(self.files.disk.is_disputed(Some(self.owner)) || dispute::is_recorded(self)?)
    }

    fn keep_disputed_spare(&self) -> io::Result<()> {
        if self.is_disputed()? {
            keep_spare(self)?;
        }
        Ok(())
    }

    /// A state that differs from the others may be the only right one. The files that record this are left in place,
    /// so the next start continues after a crash.
    fn keep_diverged_state(&self) -> io::Result<()> {
        let is_diverged = |damage: &Damage| damage.kind() == DamageKind::Diverged;
        if !(self.is_disputed()? || Ledger::load(self)?.damage().is_some_and(is_diverged)) {
            return Ok(());
        }
        for name in self.list()? {
            let is_record = [LEDGER, dispute::FILE, STAGING].contains(&&*name);
            if !is_record && !is_spare(&name) && !name.contains(OUTVOTED) {
                keep_outvoted(self, &name, &name)?;
                tracing::warn!(
                    "keeping the diverged state of a deleted replica as `{}{OUTVOTED}N`",
                    self.full(&name)
                );
            }
        }
        Ok(())
    }

    fn rename_to(&self, from: &str, to: String) -> io::Result<()> {
        let from = self.existing(from)?;
        self.files.disk.rename(&from, &to)?;
        let mut names = self.files.names();
        names.remove(&from);
        names.insert(to);
        Ok(())
    }

    pub(crate) fn full(&self, name: &str) -> String {
        prefix(self.owner) + name
    }

    fn existing(&self, name: &str) -> io::Result<String> {
        let full = self.full(name);
        let exists = self.files.names().contains(&full);
        exists.then_some(full).ok_or(io::ErrorKind::NotFound.into())
    }
}

impl Disk for ReplicaDisk {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let full = if create {
            self.full(name)
        } else {
            self.existing(name)?
        };
        let file = self.files.disk.open(&full, create)?;
        self.files.names().insert(full);
        Ok(file)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let (prefix, names) = (prefix(self.owner), self.files.names());
        let own = names
            .range(prefix.clone()..)
            .map_while(|name| name.strip_prefix(&prefix));
        Ok(own.map(str::to_owned).collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.rename_to(from, self.full(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let full = self.existing(name)?;
        let was_present = remove_if_present(&self.files.disk, &full)?;
        self.files.names().remove(&full);
        was_present.then_some(()).ok_or(io::ErrorKind::NotFound.into())
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.files.disk.sync_dir()
    }

    fn is_shared(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::disk::MemDisk;

    use super::*;

    #[test]
    fn a_replica_does_not_miss_a_spare_that_has_given_way_to_the_log_or_another_replica() {
        for is_log in [false, true] {
            let medium = MemDisk::of(&[("group-1.1-checkpoint.spare".to_owned(), vec![1; 64 << 10])].into());
            medium.set_capacity(Some(96 << 10));
            let host = StateDisk::new(medium.shared());
            let files = Files::open(host.clone(), |_, _| true).unwrap();
            let [owner, other] = [1, 2].map(|group| files.of(GroupId(group), NodeId(1)));
            let writer = if is_log { host } else { other.state_disk() };
            writer
                .open("data", true)
                .unwrap()
                .write_at(0, &vec![2; 64 << 10])
                .unwrap();
            owner
                .set_aside(Damage::new(DamageKind::Corrupt, "injected"), 0)
                .unwrap();
            owner.clear().unwrap();
            assert!(owner.list().unwrap().is_empty());
        }
    }

    #[test]
    fn any_file_of_a_diverged_replica_survives_its_removal_even_after_a_crash() {
        for (kind, kept) in [
            (DamageKind::Diverged, &["group-1.1-table.outvoted-1"][..]),
            (DamageKind::Corrupt, &[]),
        ] {
            for has_crashed in [false, true] {
                let disk = MemDisk::of(&[("group-1.1-table".to_owned(), vec![1])].into()).shared();
                let open =
                    |is_in_log| Files::open(StateDisk::new(disk.clone()), move |_, _| is_in_log).unwrap();
                let (replica, mut ledger) = (open(true).of(GroupId(1), NodeId(1)), Ledger::default());
                ledger.open(Damage::new(kind, "injected"));
                ledger.save(&*replica).unwrap();
                if !has_crashed {
                    replica.clear().unwrap();
                }
                open(false);
                assert_eq!(disk.list().unwrap(), kept);
            }
        }
    }

    #[test]
    fn the_spare_of_a_disputed_replica_survives_its_removal() {
        for is_in_log in [false, true] {
            let names = ["checkpoint.spare", dispute::FILE];
            let disk = MemDisk::of(&names.map(|name| (format!("group-1.1-{name}"), vec![1])).into()).shared();
            let files = Files::open(StateDisk::new(disk.clone()), |_, _| is_in_log).unwrap();
            files.of(GroupId(1), NodeId(1)).clear().unwrap();
            assert_eq!(disk.list().unwrap(), ["group-1.1-checkpoint.outvoted-1"]);
        }
    }
}
