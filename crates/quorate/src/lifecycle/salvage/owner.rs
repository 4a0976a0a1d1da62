//! Finds out whose data a salvage reads. If the `identity` file is lost, the other files have all that a new cluster
//! needs of it: each segment names its log, and the log names the members. If the log is lost as well, the state
//! machine gets a new owner.

use std::io;
use std::path::Path;

use quorate_base::{Disk, NodeId};
use quorate_dir::identity::{Claim, Identity, is_bad_sector};
use quorate_dir::inspect::{Contents, inspect};
use quorate_dir::names::{IDENTITY, Role};
use quorate_dir::operation::Operation;
use quorate_dir::{StartError, mixed, random, refused};
use quorate_node::Survey;
use quorate_node::known_peers::{self, KnownPeers, KnownPeersError};
use quorate_raft::Membership;
use quorate_wal::{Item, Located};

use super::SalvageError;
use crate::membership::Member;

/// The ID of a member that no file names.
const UNKNOWN_MEMBER: NodeId = NodeId(1);

/// What is left of a directory's identity.
pub(super) enum Owner {
    Known(Box<Identity>),
    Lost { log: Option<u64> },
}

impl Owner {
    /// Also returns what is wrong with the identity. `segments` has the damaged log.
    pub(super) fn read(
        disk: &dyn Disk,
        segments: &dyn Disk,
        dir: &Path,
    ) -> Result<(Owner, Option<String>), SalvageError> {
        let error = match Identity::read_damaged(disk, dir) {
            Ok(Some((identity, _))) if !identity.founded() => return Err(SalvageError::Nothing),
            Ok(Some((identity, damage))) => {
                return Ok((Owner::Known(Box::new(identity)), damage.as_ref().map(describe)));
            }
            Ok(None) => None,
            Err(error) if error.is_corruption() => Some(error),
            Err(error) => return Err(error.into()),
        };
        // A restore writes the identity last.
        if let Contents::Interrupted(restore) =
            inspect(disk, dir, &[Operation::Recovery, Operation::Salvage])?
        {
            return Err(restore.refusal(dir).into());
        }
        let list = |disk: &dyn Disk| {
            disk.list()
                .map_err(StartError::io(format!("read {}", dir.display())))
        };
        // Opening the state machine could create files in a directory that is not a member's.
        let names = [list(disk)?, list(segments)?].concat();
        if !names.iter().any(|name| Role::Essential.includes(name)) {
            return Err(SalvageError::Nothing);
        }
        let log = log_identity(segments, dir)?;
        let lost = error
            .as_ref()
            .map_or_else(|| format!("`{}` is missing", IDENTITY), describe);
        let damage = if log.is_some() {
            format!("{lost}. It is rebuilt from the log, whose ID stands in for the lost cluster ID")
        } else {
            format!(
                "{lost}, and the log is lost too. The IDs shown are substitutes, and the next start names the member. \
                 If the cluster has other members, use their data instead"
            )
        };
        Ok((Owner::Lost { log }, Some(damage)))
    }

    /// The identity of the log. If that is unknown, no record passes its checksum.
    pub(super) fn log(&self) -> u64 {
        match self {
            Owner::Known(identity) => identity.log(),
            Owner::Lost { log } => log.unwrap_or_default(),
        }
    }

    /// The configuration of a member whose log has lost all of them.
    pub(super) fn alone(&self) -> Membership {
        let Owner::Known(identity) = self else {
            return Membership::of([UNKNOWN_MEMBER]);
        };
        let id = identity.member();
        let member = Member {
            name: identity.name().to_owned(),
            addresses: identity.members().remove(&id).unwrap_or_default(),
            ..Member::default()
        };
        let mut config = Membership::of([id]);
        config.about.insert(id, member.encode());
        config
    }

    /// The identity. A lost one is rebuilt in memory, from the last configuration in the log.
    pub(super) fn into_identity(
        self,
        disk: &dyn Disk,
        dir: &Path,
        survey: &Survey,
    ) -> Result<Identity, StartError> {
        let Survey { config, last, .. } = survey;
        let log = match self {
            Owner::Known(identity) => return Ok(*identity),
            Owner::Lost { log } => log,
        };
        let member = own_id(disk, config).ok_or_else(|| StartError::Identity {
            file: dir.join(IDENTITY),
            why: "the other files do not show which member this is. Use another member's data, or restore a backup"
                .to_owned(),
        })?;
        let about = config.about.get(&member);
        let name = about.map(|about| Member::decode(member, about).name);
        let claim = Claim {
            // The operator confirms this ID, so every inspection must show the same one.
            cluster: log.unwrap_or_else(|| mixed(last.term.0, last.index.0)),
            member,
            name: &name.unwrap_or_default(),
            token: None,
            joins: false,
        };
        log.map_or_else(random, Ok)
            .and_then(|log| Identity::for_log(&claim, log, &mut random))
            .map_err(StartError::io("generate a random number"))
    }
}

/// The damaged records of the former cluster that would prevent any start. The new cluster does not need them.
pub(super) fn damaged_records(disk: &dyn Disk, dir: &Path) -> Vec<&'static str> {
    // An intact record has no effect on another cluster or incarnation, here 0.
    let peers = match KnownPeers::load(disk, 0, NodeId::ZERO) {
        Ok(_) => false,
        Err(KnownPeersError::Io(error)) => is_bad_sector(&error),
        Err(KnownPeersError::Damaged(_)) => read_peers(disk).is_none(),
    };
    let refusal = matches!(refused::check(disk, dir, 0), Err(StartError::Refused { .. }));
    [
        peers.then_some(known_peers::FILE),
        refusal.then_some(refused::NAME),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Says what is wrong, without the advice to run a salvage.
fn describe(error: &StartError) -> String {
    match error {
        StartError::Identity { file, .. } => {
            let name = file.file_name().unwrap_or_default();
            format!("`{}` is corrupt or unreadable", name.display())
        }
        other => other.to_string(),
    }
}

/// The identity in the last intact segment header.
fn log_identity(segments: &dyn Disk, dir: &Path) -> Result<Option<u64>, StartError> {
    let mut found = None;
    let visit = &mut |located: Located| {
        if let Item::Segment { identity, .. } = located.item {
            found = Some(identity);
        }
    };
    let inspected = quorate_wal::inspect(segments, visit);
    match inspected {
        // The salvage itself deals with unreadable records.
        Err(error) if found.is_none() && !is_bad_sector(&error.source) => {
            Err(StartError::io(format!("read the log in {}", dir.display()))(
                io::Error::other(error),
            ))
        }
        _ => Ok(found),
    }
}

/// The only member that is not recorded as a peer.
fn own_id(disk: &dyn Disk, config: &Membership) -> Option<NodeId> {
    let peers = read_peers(disk);
    let is_peer = |id: &NodeId| peers.as_ref().is_some_and(|peers| peers.known(*id).is_some());
    let mut candidates = config.members().into_iter().filter(|id| !is_peer(id));
    candidates.next().filter(|_| candidates.next().is_none())
}

/// [`KnownPeers::load`] needs the IDs that are lost.
fn read_peers(disk: &dyn Disk) -> Option<KnownPeers> {
    let file = disk.open(known_peers::FILE, false).ok()?;
    let mut bytes = vec![0; file.len().ok()?.min(1 << 20) as usize];
    file.read_at(0, &mut bytes).ok()?;
    KnownPeers::decode(&bytes).ok()
}
