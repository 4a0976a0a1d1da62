//! Reconciles `--name`, `--initial-cluster` and its token with what the data directory has recorded.
//!
//! etcd ignores the token of a member that has data and takes any name, and its restore guides rely on both.
//! Whatever is not reconciled here is refused when the node starts.

use std::path::Path;

use quorate::recover::RecoverError;
use quorate::{Config, Membership};
use quorate_dir::DirError;
use quorate_dir::identity::Identity;
use quorate_dir::names::PEERS;

use crate::client::Failure;
use crate::flags::{Program, Values};

/// The name of a member that was restored or started without `--name`.
const UNNAMED: &str = "default";

/// Takes the token from the directory and records a new name there, where the flags allow that.
pub fn reconcile(
    node_dir: &Path,
    owner: &Identity,
    values: &Values,
    node: &mut Config,
) -> Result<(), Failure> {
    let as_etcd = values.program == Program::Etcd;
    if let Some(token) = owner
        .token()
        .filter(|token| Some(*token) != node.token.as_deref())
    {
        let is_given = values.is_set("initial-cluster-token");
        if is_given && !as_etcd {
            return Ok(());
        }
        if is_given {
            tracing::warn!(
                recorded = token,
                given = node.token,
                "--initial-cluster-token is ignored because this member already has data"
            );
        }
        node.token = Some(token.to_owned());
    }
    check_not_alone(node_dir, owner, values, node)?;
    if owner.name() == node.name {
        return Ok(());
    }
    let is_listed = node.members.values().any(|member| member.name == owner.name());
    let is_alone = node.members.len() == 1;
    let is_forced = values.is_true("force-new-cluster");
    // If the flags list the recorded name, this is the directory of another member. That is a mistake, unless
    // a new cluster is forced from a copy of it.
    let may_rename = if as_etcd {
        is_forced || (!is_listed && membership_allows(node_dir, owner, &node.name)?)
    } else {
        // The Debian service is named after its host. The ID shows that these flags have created the directory.
        let has_same_flags = owner.member() == node.id && !values.is_set("initial-cluster");
        is_alone && (owner.name() == UNNAMED || has_same_flags)
    };
    if !may_rename {
        return Ok(());
    }
    quorate::rename_owner(node_dir, &node.name).map_err(DirError::Node)?;
    tracing::warn!(from = owner.name(), to = node.name, "renamed this member");
    Ok(())
}

/// A host that once ran with the defaults, or restored a snapshot with them, has a cluster of its own. If each host
/// served that under the flags of a common cluster, their clients would write to different stores.
fn check_not_alone(node_dir: &Path, owner: &Identity, values: &Values, node: &Config) -> Result<(), Failure> {
    // An equal ID shows that the directory was made for this peer URL, as by an import that others are to join.
    if node.members.len() == 1
        || node.join
        || owner.member() == node.id
        || values.is_true("force-new-cluster")
    {
        return Ok(());
    }
    // A member that has met a peer need not read its log twice.
    if node_dir.join(PEERS).exists() {
        return Ok(());
    }
    match quorate_member::recover::inspect(node_dir) {
        Ok((remains, _)) if !has_had_peers(&remains.membership) => Err(Failure::refused(
            "--initial-cluster lists other members, but the data directory belongs to a cluster that has only ever had \
             this member. To form one cluster, start all members with empty data directories, or restore each with \
             --name and --initial-cluster. To keep this data, start only this member with \
             --initial-cluster-state=existing, and add the others with `quorate member add`",
        )),
        // The start reports or repairs a directory that cannot be read.
        _ => Ok(()),
    }
}

/// Whether the cluster has or had more than one member.
pub fn has_had_peers(membership: &Membership) -> bool {
    membership.voters.len() != 1
        || !(membership.outgoing.is_empty()
            && membership.learners.is_empty()
            && membership.removed.is_empty())
}

/// Whether the stored membership rules out that this is the volume of another member, mounted by mistake.
fn membership_allows(node_dir: &Path, owner: &Identity, name: &str) -> Result<bool, Failure> {
    let members = match quorate_member::recover::inspect(node_dir) {
        Ok((remains, _)) => remains.membership.members,
        // No membership is stored yet.
        Err(RecoverError::Nothing | RecoverError::NeverJoined(_)) => return Ok(owner.name() == UNNAMED),
        Err(error) => {
            let why = format!("cannot read the membership to check the new --name: {error}");
            return Err(Failure::refused(why));
        }
    };
    let mut others = members.iter().filter(|(id, _)| **id != owner.member());
    if owner.name() == UNNAMED {
        Ok(others.all(|(_, member)| member.name != name))
    } else {
        Ok(others.next().is_none())
    }
}
