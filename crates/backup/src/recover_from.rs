//! What the supervisor of a key-value member must know about it, including how it recovers a cluster on request.

use std::path::Path;

use quorate::recover::{RecoverError, Recovery};
use quorate::rejoin::{Recoverer, Rejoin};
use quorate_dir::names;
use quorate_member::recover;

use crate::{Bump, recover_and_bump};

/// Adapts a policy to a key-value member.
pub fn member_policy(policy: Rejoin) -> Rejoin {
    let verify = |dir: &Path| recover::verify(dir).map(drop);
    policy
        .files(names::is_member_state)
        .ask_for_id()
        .recoverer(Recoverer { verify, recover })
}

/// It always raises the revision, since reused revisions would make watchers miss changes.
fn recover(dir: &Path, cluster: u64) -> Result<(), RecoverError> {
    let bump = Bump::by(Bump::AMOUNT);
    let (recovered, revision) = recover_and_bump(dir, Recovery::of(cluster).keep_members(true), bump)?;
    tracing::warn!(
        former_cluster = format!("{cluster:x}"),
        cluster = format!("{:x}", recovered.cluster),
        last_entry = %recovered.before.last_log,
        revision,
        "recovered the cluster from this member: writes after its last log entry are lost, and the other \
         members rejoin by themselves"
    );
    Ok(())
}
