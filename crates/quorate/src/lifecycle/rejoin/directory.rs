//! What a data directory holds before a start.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::{Disk, LogId, NodeId};
use quorate_dir::identity::Identity;
use quorate_dir::kind::Kind;
use quorate_dir::lock::{Directory, open_directory};
use quorate_dir::log::{open_log, unusable};
use quorate_dir::names::{Role, is_segment};
use quorate_dir::{StartError, former_witness, history, refused};
use quorate_env::fs;
use quorate_node::history::{History, HistoryFile};
use quorate_node::rejoin::{Data, Files, View};
use quorate_node::repair::Ledger;
use quorate_node::supervisor::{Request, Source};
use quorate_node::{Boot, Survey};
use quorate_wal::Intact;

use super::{Cause, Fault};
use crate::config::Config;
use crate::host::work::blocking;
use crate::lifecycle::found::check_complete;
use crate::lifecycle::recover::{check_finished, is_interrupted};
use crate::membership::Membership;

/// The state of a data directory.
#[derive(Default)]
pub(super) struct Found {
    pub data: Data,
    /// Why the data is unusable.
    pub loss: Option<Fault>,
    /// The cluster and the member in its identity.
    pub owner: Option<(u64, NodeId)>,
    /// The addresses in its identity.
    pub members: BTreeMap<NodeId, Vec<String>>,
    /// The end of its log, if that was read and a recovery could use it.
    pub last: LogId,
    /// The cluster in its identity, or else in the file with its history.
    pub cluster: Option<u64>,
    pub history: History,
    /// Its state does not belong to its log, or has differed from another member's.
    pub is_mismatched: bool,
    /// It has a member's files, and not only data that was moved aside.
    pub has_data: bool,
    /// Its cluster is to be recovered from another member.
    pub awaits_recovery: bool,
    /// Its cluster is to be recovered from this directory.
    pub source: Option<Source>,
    /// That recovery was interrupted. Nothing else is examined then.
    pub resumes_recovery: bool,
    /// Held until the start, unless the directory has no member's files.
    pub locked: Option<Directory>,
    /// The directory that was locked.
    pub id: Option<fs::FileId>,
}

impl Found {
    /// Whether a member's data has since been mounted or put at this path.
    pub fn is_outdated(&self, dir: &Path) -> bool {
        fs::metadata(dir).is_ok_and(|now| Some(now.id) != self.id) && fs::exists(&dir.join("identity"))
    }
}

/// Waits until the directory's files have stopped changing, since an operator may still be copying them.
pub(super) async fn settled(dir: &Path) {
    const QUIET: Duration = Duration::from_secs(5);
    let mut before = None;
    loop {
        let dir = dir.to_owned();
        let files = blocking(move || {
            let names = list(&dir).unwrap_or_default().into_iter();
            BTreeMap::from_iter(names.map(|name| (name.clone(), fs::metadata(&dir.join(name)).ok())))
        });
        let files = Some(files.await);
        if files == before {
            return;
        }
        before = files;
        tokio::time::sleep(QUIET).await;
    }
}

/// What a process knows before it looks at its directory.
pub(super) struct Inspection {
    pub dir: PathBuf,
    pub features: u32,
    /// Why the data is unusable, if a start or a run has shown that.
    pub loss: Option<Fault>,
    /// The next start might not notice the loss.
    pub forbids_restart: bool,
    pub request: Option<Request>,
    /// The process carries out the request if that names its member.
    pub has_recoverer: bool,
    /// It has neither done nor declined that yet.
    pub may_recover: bool,
}

fn source(identity: &Identity, log: Survey, disk: &dyn Disk, dir: &Path) -> Option<Source> {
    let mut view = View::default();
    (view.cluster, view.member) = (identity.cluster(), identity.member());
    (view.config, view.last) = (log.config, log.last);
    let can_start = refused::check(disk, dir, identity.incarnation()).is_ok();
    (!view.config.voters.is_empty()).then_some(Source { view, can_start })
}

/// The addresses of the members that the log lists. This repairs nothing, so that the start finds and reports any damage.
pub(super) async fn logged_addresses(found: &Found, config: &Config) -> Vec<String> {
    let (locked, dir) = (found.locked.clone(), config.data_dir.clone());
    let membership = blocking(move || {
        let ((disk, _lock), mut log) = (locked?, Boot::new());
        let identity = Identity::read(&*disk, &dir).ok()??;
        let visit = &mut |intact| {
            if let Intact::Record(record) = intact {
                log.record(record);
            }
        };
        quorate_wal::read_intact(&*disk, identity.log(), visit).ok()?;
        Some(Membership::of(&log.survey().ok()?.config))
    });
    let members = membership
        .await
        .into_iter()
        .flat_map(|it| it.members.into_values());
    members.flat_map(|member| member.addresses).collect()
}

/// An error that no new ID would fix.
type Blocker = (Fault, Box<StartError>);

fn blocker(error: StartError) -> Blocker {
    let mut fault = error.fault();
    if fault.is_loss() {
        fault.cause = Cause::Failed;
    }
    (fault, Box::new(error))
}

impl Inspection {
    /// Says what the directory holds. The log is read only if the data is unusable, or its cluster is to be recovered.
    pub fn run(&self) -> Result<Found, Blocker> {
        let dir = &self.dir;
        let unreadable = StartError::io(format!("read the data directory {}", dir.display()));
        let mut names = match list(dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            names => names.map_err(unreadable).map_err(blocker)?,
        };
        names.retain(|name| Role::Evidence.includes(name));
        let mut found = Found {
            loss: self.loss.clone(),
            has_data: names.iter().any(|name| !fs::is_dir(&dir.join(name))),
            ..Found::default()
        };
        if crate::lifecycle::found::is_unfinished(dir) || !names.is_empty() {
            let (disk, lock) = open_directory(dir).map_err(blocker)?;
            found.id = fs::metadata(dir).ok().map(|it| it.id);
            self.read_files(&mut found, &disk)?;
            found.locked = Some((disk, lock));
        }
        if let Some(loss) = &found.loss {
            found.data = Data::Unusable;
            found.is_mismatched |= loss.cause == Cause::Mismatched;
        }
        Ok(found)
    }

    fn is_source(&self, identity: &Identity) -> bool {
        self.has_recoverer
            && self
                .request
                .as_ref()
                .is_some_and(|request| request.source == identity.name())
    }

    fn read_files(&self, found: &mut Found, disk: &Arc<dyn Disk>) -> Result<(), Blocker> {
        let dir = &self.dir;
        let identity = Identity::read(&**disk, dir);
        let readable = identity.as_ref().ok().and_then(Option::as_ref);
        // It may have the new cluster's ID already.
        if self.may_recover && is_interrupted(dir) && readable.is_some_and(|it| self.is_source(it)) {
            found.resumes_recovery = true;
            return Ok(());
        }
        // The operator must complete these.
        check_complete(&**disk, dir)
            .and_then(|()| check_finished(&**disk, dir))
            .and_then(|()| crate::lifecycle::salvage::check_finished(&**disk, dir))
            .map_err(|error| match error {
                StartError::Boot { .. } => (Fault::new(Cause::Unfinished, &error), Box::new(error)),
                error => blocker(error),
            })?;
        Kind::OneGroup.claim(&**disk, dir, false).map_err(blocker)?;
        // Without a readable history, nothing is proven about the data, and so it is kept.
        if let Ok(Some(file)) = HistoryFile::load(&**disk)
            && readable.is_none_or(|identity| history::belongs_to(&file, identity))
        {
            found.is_mismatched = file.provenance.is_disputed;
            (found.cluster, found.history) = (Some(file.cluster), file.provenance.history);
        }
        let loss = match identity {
            Ok(Some(identity)) => return self.read_member(found, identity, disk),
            Ok(None) if found.has_data => {
                let why = format!(
                    "the data directory {} contains member data, but its 'identity' file is missing (a copy of that \
                     file may be put back)",
                    dir.display()
                );
                Fault::new(Cause::Damaged, why)
            }
            Ok(None) => Fault::new(Cause::Damaged, format!("{} has no identity file", dir.display())),
            Err(error) => Some(error.fault())
                .filter(Fault::is_loss)
                .ok_or_else(|| blocker(error))?,
        };
        found.loss.get_or_insert(loss);
        Ok(())
    }

    fn read_member(
        &self,
        found: &mut Found,
        mut identity: Identity,
        disk: &Arc<dyn Disk>,
    ) -> Result<(), Blocker> {
        let dir = &self.dir;
        // A file may have been deleted under the running node. A later process must not start either.
        if let Some(loss) = self.loss.as_ref().filter(|_| self.forbids_restart)
            && let Err(error) = refused::note(&**disk, identity.incarnation(), &refused::record_of(loss))
        {
            tracing::error!(%error, "cannot record that this data directory was rejected");
        }
        found.owner = Some((identity.cluster(), identity.member()));
        (found.cluster, found.members) = (Some(identity.cluster()), identity.members());
        let mut files = Files::default();
        (files.joins, files.is_founded) = (identity.joins(), identity.founded());
        files.is_written = quorate_wal::is_written(&**disk).unwrap_or(true);
        files.has_log = list(dir).is_ok_and(|names| names.iter().any(|name| is_segment(name)));
        let refusal = refused::check(&**disk, dir, identity.incarnation()).err();
        files.is_refused = refusal.is_some();
        found.data = files.data();
        // A start reports every record as a rejection.
        if let Some(loss) = found.loss.as_mut().filter(|loss| loss.cause == Cause::Rejected)
            && let Some(StartError::Refused { why: record, .. }) = &refusal
            && let Some(evidence) = record.strip_prefix(refused::SUPERSEDED)
        {
            *loss = Fault::new(Cause::Superseded, evidence);
        }

        let is_requested = self
            .request
            .as_ref()
            .is_some_and(|request| request.cluster == identity.cluster());
        if let Some(request) = self
            .request
            .as_ref()
            .filter(|it| !is_requested && it.source == identity.name())
            && let Err(error) = former_witness::note_request(&**disk, request.cluster)
        {
            tracing::warn!(%error, "cannot record that this member takes the former cluster's place");
        }
        found.awaits_recovery = is_requested && !self.is_source(&identity);
        if !(identity.founded() && (self.loss.is_some() || is_requested)) {
            return Ok(());
        }
        let is_source = is_requested && self.may_recover && self.is_source(&identity);
        let opened = open_log(&mut identity, disk, dir)
            .and_then(|(wal, log)| Ok((wal, log.survey().map_err(unusable(dir))?)));
        let (wal, log) = match opened {
            Ok(opened) => opened,
            // If it started instead, the others would resume the former cluster.
            Err(error) if is_source => {
                let why = format!("cannot recover the cluster: {}", error.fault().evidence);
                return Err((Fault::new(Cause::Unrecoverable, why), Box::new(error)));
            }
            Err(_) => return Ok(()),
        };
        // Nothing is lost if the log is only not meant for this program.
        let is_outdated = log.config.level > self.features;
        if let Some(loss) = self
            .loss
            .as_ref()
            .filter(|_| is_outdated || wal.groups().next().is_some())
        {
            let (dir, why) = (dir.clone(), loss.evidence.clone());
            let cause = if is_outdated {
                Cause::Outdated
            } else {
                Cause::Failed
            };
            return Err((Fault::new(cause, &why), Box::new(StartError::Boot { dir, why })));
        }
        // With a witness, each half can commit without the other, and the file may end before such a fork.
        if log.config.witness().is_some() {
            found.history.extend(log.last.term, log.commit);
        }
        let is_mismatched = self
            .loss
            .as_ref()
            .is_some_and(|loss| loss.cause == Cause::Mismatched);
        if !is_mismatched && !Ledger::load(&**disk).is_ok_and(|ledger| ledger.damage().is_some()) {
            found.last = log.last;
        }
        if is_source {
            found.source = source(&identity, log, &**disk, dir);
        }
        Ok(())
    }
}

pub(super) fn list(dir: &Path) -> io::Result<Vec<String>> {
    let names = fs::list(dir)?.into_iter();
    Ok(names.map(|name| name.to_string_lossy().into_owned()).collect())
}
