//! What the supervisor needs to know about a data directory before a start: the [inspection](inspect), combined with
//! what earlier starts of this process have shown.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_base::{Disk, LogId, NodeId};
use quorate_env::fs;
use quorate_node::history::{History, HistoryFile};
use quorate_node::rejoin::{Data, View};
use quorate_node::repair::Ledger;
use quorate_node::supervisor::{Cause, Fault, Request, Source};
use quorate_node::{Boot, Survey};
use quorate_raft::Membership;
use quorate_wal::Intact;

use crate::identity::Identity;
use crate::inspect::{Contents, inspect};
use crate::kind::Kind;
use crate::lock::{Directory, open_directory};
use crate::log::{open_log, unusable};
use crate::names::{IDENTITY, Role, is_segment};
use crate::operation::Operation;
use crate::{StartError, former_witness, history, refused};

/// The result of [`Context::assess`].
#[derive(Default)]
pub struct Assessment {
    /// Whether the member may start on its data.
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
    /// The history that its data belongs to.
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

impl Assessment {
    /// Whether a member's data has since been mounted or put at this path.
    pub fn is_outdated(&self, dir: &Path) -> bool {
        fs::metadata(dir).is_ok_and(|now| Some(now.id) != self.id) && fs::exists(&dir.join(IDENTITY))
    }
}

/// What a process knows before it looks at its directory.
pub struct Context {
    /// The directory.
    pub dir: PathBuf,
    /// The feature level that the process supports.
    pub features: u32,
    /// Why the data is unusable, if a start or a run has shown that.
    pub loss: Option<Fault>,
    /// A later process might not notice the loss, so it must be recorded in the directory.
    pub forbids_restart: bool,
    /// The operator's request for a recovery.
    pub request: Option<Request>,
    /// The process carries out the request if that names its member.
    pub has_recoverer: bool,
    /// The process has neither carried out nor declined the request yet.
    pub may_recover: bool,
}

fn source(identity: &Identity, log: Survey, disk: &dyn Disk, dir: &Path) -> Option<Source> {
    let mut view = View::default();
    (view.cluster, view.member) = (identity.cluster(), identity.member());
    (view.config, view.last) = (log.config, log.last);
    let can_start = refused::check(disk, dir, identity.incarnation()).is_ok();
    (!view.config.voters.is_empty()).then_some(Source { view, can_start })
}

/// The membership at the end of the log. This repairs nothing, so that the start finds and reports any damage.
pub fn logged_membership(disk: &dyn Disk, dir: &Path) -> Option<Membership> {
    let (identity, mut log) = (Identity::read(disk, dir).ok()??, Boot::new());
    let visit = &mut |intact| {
        if let Intact::Record(record) = intact {
            log.record(record);
        }
    };
    quorate_wal::read_intact(disk, identity.log(), visit).ok()?;
    Some(log.survey().ok()?.config)
}

/// An error that no new ID would fix.
pub type Blocker = (Fault, Box<StartError>);

fn blocker(error: StartError) -> Blocker {
    let mut fault = error.fault();
    if fault.is_loss() {
        fault.cause = Cause::Failed;
    }
    (fault, Box::new(error))
}

impl Context {
    /// Says what the directory holds. The log is read only if the data is unusable, or its cluster is to be recovered.
    pub fn assess(&self) -> Result<Assessment, Blocker> {
        let dir = &self.dir;
        let unreadable = StartError::io(format!("read the data directory {}", dir.display()));
        let mut names = match list(dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            names => names.map_err(unreadable).map_err(blocker)?,
        };
        names.retain(|name| Role::Evidence.includes(name));
        let mut found = Assessment {
            loss: self.loss.clone(),
            ..Assessment::default()
        };
        // A directory without a member's files is not locked, since that would create it or leave a file in another program's.
        if Operation::Restore.is_unfinished(dir) || !names.is_empty() {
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

    fn read_files(&self, found: &mut Assessment, disk: &Arc<dyn Disk>) -> Result<(), Blocker> {
        let dir = &self.dir;
        let mut contents = inspect(&**disk, dir, &[]).map_err(blocker)?;
        if let Contents::Interrupted(operation) = contents {
            // The source of a requested recovery resumes that. Its identity may already have the new cluster's ID.
            contents = inspect(&**disk, dir, &[Operation::Recovery]).map_err(blocker)?;
            if self.may_recover && matches!(contents, Contents::Member(it) if self.is_source(&it)) {
                (found.has_data, found.resumes_recovery) = (true, true);
                return Ok(());
            }
            let error = operation.refusal(dir);
            return Err((Fault::new(Cause::Unfinished, &error), Box::new(error)));
        }
        found.has_data = !matches!(contents, Contents::Empty);
        Kind::OneGroup.claim(&**disk, dir, false).map_err(blocker)?;
        // Without a readable history, nothing is proven about the data, and so it is kept.
        if let Ok(Some(file)) = HistoryFile::load(&**disk)
            && !matches!(&contents, Contents::Member(identity) if !history::belongs_to(&file, identity))
        {
            found.is_mismatched = file.provenance.is_disputed;
            (found.cluster, found.history) = (Some(file.cluster), file.provenance.history);
        }
        let loss = match contents {
            Contents::Member(identity) => return self.read_member(found, *identity, disk),
            Contents::Interrupted(_) => unreachable!("that was dealt with above"),
            Contents::Remains => {
                let why = format!(
                    "the data directory {} contains member data, but its 'identity' file is missing (a copy of that \
                     file may be put back)",
                    dir.display()
                );
                Fault::new(Cause::Damaged, why)
            }
            // Only data that was moved aside is left.
            Contents::Empty => Fault::new(Cause::Damaged, format!("{} has no identity file", dir.display())),
            Contents::Unreadable(error) => Some(error.fault())
                .filter(Fault::is_loss)
                .ok_or_else(|| blocker(error))?,
        };
        found.loss.get_or_insert(loss);
        Ok(())
    }

    fn read_member(
        &self,
        found: &mut Assessment,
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
        let refusal = refused::check(&**disk, dir, identity.incarnation()).err();
        // Only an initial member that provably has never written an entry is empty, and may bootstrap a cluster. Any other
        // tries to start, which reports a rejection and a log that is missing or unreadable.
        let has_log = list(dir).is_ok_and(|names| names.iter().any(|name| is_segment(name)));
        let may_have_written =
            quorate_wal::is_written(&**disk).unwrap_or(true) || (identity.founded() && !has_log);
        found.data = if may_have_written || identity.joins() || refusal.is_some() {
            Data::Intact
        } else {
            Data::Empty
        };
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

/// The names of all entries of `dir`.
pub fn list(dir: &Path) -> io::Result<Vec<String>> {
    let names = fs::list(dir)?.into_iter();
    Ok(names.map(|name| name.to_string_lossy().into_owned()).collect())
}
