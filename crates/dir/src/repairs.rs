//! Finds out at startup whether the state machine needs a repair: from the file `repairs`, or from the machine
//! itself while it is opened.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use quorate_base::{Damage, DamageKind, Disk, DiskFile};
use quorate_node::repair::{LEDGER, Ledger, RepairLimit, RepairSetup};
use quorate_node::staging;

use super::identity::is_bad_sector;
use crate::StartError;

/// The disk on which a state machine is opened. It accepts a request for a repair.
#[derive(Debug)]
pub struct MachineDisk {
    disk: Arc<dyn Disk>,
    request: Mutex<Request>,
}

#[derive(Debug)]
enum Request {
    Impossible,
    Possible,
    Made(Damage),
}

impl MachineDisk {
    /// Without `can_repair`, the disk declines a request for a repair.
    pub fn new(disk: Arc<dyn Disk>, can_repair: bool) -> Arc<MachineDisk> {
        let request = Mutex::new(if can_repair {
            Request::Possible
        } else {
            Request::Impossible
        });
        Arc::new(MachineDisk { disk, request })
    }

    /// Called once the machine is open. `None` if repair is off. `path` gives a file's path, for errors.
    pub fn setup(
        &self,
        path: &dyn Fn(&str) -> PathBuf,
        limit: RepairLimit,
    ) -> Result<Option<RepairSetup>, StartError> {
        let request = std::mem::replace(
            &mut *self.request.lock().unwrap_or_else(PoisonError::into_inner),
            Request::Impossible,
        );
        let file = path(LEDGER);
        let ledger = match Ledger::load(&*self.disk) {
            // As with a corrupt file: it may have recorded damage.
            Err(error) if is_bad_sector(&error) => {
                let mut ledger = Ledger::default();
                ledger.open(Damage::new(
                    DamageKind::Corrupt,
                    format!("the file `{LEDGER}` cannot be read: {error}"),
                ));
                ledger
            }
            loaded => loaded.map_err(StartError::io(format!("read {}", file.display())))?,
        };
        if let (Some(damage), Request::Impossible) = (ledger.damage(), &request) {
            let why = format!(
                "it is damaged ({damage}), and a repair needs another voter and a repair limit above 0. Restore \
                 a backup, or remove {} to use the state as it is",
                file.display()
            );
            return Err(StartError::Machine(Damage::new(damage.kind(), why).into()));
        }
        if limit.count == 0 {
            return Ok(None);
        }
        let since_epoch = quorate_env::wall_clock().duration_since(SystemTime::UNIX_EPOCH);
        let epoch = since_epoch.unwrap_or_default().as_secs();
        let mut setup = RepairSetup::new(ledger, limit, epoch);
        let read = format!("read {}", path(staging::STAGING).display());
        setup.staged = staging::staged(&*self.disk).map_err(StartError::io(read))?;
        if let Request::Made(damage) = request {
            setup.damage = Some(damage);
        }
        Ok(Some(setup))
    }
}

impl Disk for MachineDisk {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(name, create)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }

    fn is_shared(&self) -> bool {
        self.disk.is_shared()
    }

    fn request_repair(&self, damage: &Damage) -> bool {
        let mut request = self.request.lock().unwrap_or_else(PoisonError::into_inner);
        if matches!(*request, Request::Possible) {
            *request = Request::Made(damage.clone());
        }
        matches!(*request, Request::Made(_))
    }
}
