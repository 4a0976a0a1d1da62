//! The operator's calls: moves, recoveries and restores.

use std::io::{Cursor, Read};
use std::time::Duration;

use quorate::{GroupError, GroupId, LogId, NodeId, ProposeError, ReplicaSet};

use super::fleet::{Fleet, PATIENCE};
use super::host::Host;
use crate::Excuse;
use crate::marker::Markers;

/// How long the operator waits for one call.
const CALL: Duration = Duration::from_secs(30);

/// A snapshot of a group, with the writes in it.
#[derive(Clone)]
pub struct Backup {
    at: LogId,
    bytes: Vec<u8>,
    writes: Markers,
}

/// What the operator had to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remedy {
    /// Give a group other hosts.
    Move,
    /// Continue a group from a surviving replica.
    Recover,
    /// Continue a group from a snapshot.
    Restore,
}

/// The result of a call. `None` if there was no response.
type Outcome = Option<Result<(), GroupError>>;

impl<'a> Fleet<'a> {
    /// One to four running hosts, which begin with `first`.
    pub fn choose_hosts(&self, first: &Host<'a>) -> ReplicaSet {
        let others = self
            .available()
            .into_iter()
            .map(|host| host.id)
            .filter(|id| *id != first.id);
        let count = self.world.rng().pick(&[0, 1, 2, 2, 3]);
        ReplicaSet::new(others.take(count).chain([first.id]))
    }

    pub async fn back_up(&self, group: GroupId) -> Result<Backup, String> {
        let (host, _turn) = (self.host(self.placement(group)[0]), self.traffic.lock().await);
        let writes = self
            .state(host, group, true)
            .await
            .ok_or("cannot read a healthy group")?;
        let saved = host.call(PATIENCE, |groups| async move {
            let (mut snapshot, mut bytes) = (groups.get(group)?.snapshot().await.ok()?, Vec::new());
            snapshot.read_to_end(&mut bytes).ok()?;
            Some((snapshot.at(), bytes))
        });
        let (at, bytes) = saved
            .await
            .flatten()
            .ok_or("cannot take a snapshot of a healthy group")?;
        Ok(Backup {
            at,
            bytes,
            writes: writes.into_iter().collect(),
        })
    }

    /// Notes a call that asks for replicas on these hosts.
    fn begin(&self, what: &str, group: GroupId, through: &Host<'a>, hosts: &ReplicaSet) {
        self.deleted
            .borrow_mut()
            .retain(|(host, of)| *of != group || !hosts.contains(*host));
        let text = format!(
            "{what} group {group} through host {} to {:?}",
            through.id.0, hosts.voters
        );
        self.world.journal.log("operator", &text);
    }

    fn log_outcome(&self, outcome: Outcome) -> Outcome {
        let text = outcome
            .as_ref()
            .map(|result| result.as_ref().map_err(ToString::to_string));
        self.world
            .journal
            .log("operator", &format!("the call returns {text:?}"));
        outcome
    }

    pub async fn relocate(&self, through: &Host<'a>, group: GroupId, hosts: ReplicaSet) -> Outcome {
        self.begin("moves", group, through, &hosts);
        let moved = through.call(CALL, async move |groups| groups.set_replicas(group, hosts).await);
        self.log_outcome(moved.await)
    }

    /// A recovery must keep every acknowledged write that a running replica has applied.
    pub async fn recover(&self, through: &Host<'a>, group: GroupId, hosts: ReplicaSet) -> Outcome {
        let _turn = self.traffic.lock().await;
        self.begin("recovers", group, through, &hosts);
        let mut applied = Vec::new();
        for host in self.available() {
            applied.push((host.id, self.state(host, group, false).await.unwrap_or_default()));
        }
        let result = through
            .call(CALL, |groups| async move { groups.recover(group, hosts).await })
            .await;
        let (result, lost) = match result {
            Some(Ok(recovered)) => (Some(Ok(())), Some(recovered.lost)),
            Some(Err(error)) => (Some(Err(error)), None),
            None => (None, None),
        };
        if may_have_happened(&result) {
            // The result names the replicas that a second fault has taken meanwhile.
            let is_unknown = lost.is_none() && self.events_overlap.get();
            if is_unknown {
                self.world
                    .excuse(Excuse::InterruptedRecovery, format!("it has returned {result:?}"));
            }
            let has_survived =
                |id: &NodeId| !is_unknown && lost.as_ref().is_none_or(|lost| !lost.contains(id));
            let kept = applied
                .into_iter()
                .filter(|(id, _)| has_survived(id))
                .flat_map(|(_, state)| state);
            self.require_only(group, &kept.collect());
        }
        self.log_outcome(result)
    }

    pub async fn restore(
        &self,
        through: &Host<'a>,
        group: GroupId,
        hosts: ReplicaSet,
        backup: &Backup,
    ) -> Outcome {
        let _turn = self.traffic.lock().await;
        self.begin("restores", group, through, &hosts);
        // The first replica is on the host that loads the snapshot.
        self.deleted.borrow_mut().remove(&(through.id, group));
        let (at, bytes) = (backup.at, Cursor::new(backup.bytes.clone()));
        let result = through.call(CALL, |groups| async move {
            groups.restore(group, hosts, at, bytes).await.map(drop)
        });
        let result = result.await;
        if may_have_happened(&result) {
            self.require_only(group, &backup.writes);
        }
        self.log_outcome(result)
    }

    fn require_only(&self, group: GroupId, kept: &Markers) {
        self.required
            .borrow_mut()
            .entry(group)
            .or_default()
            .retain(|write| kept.contains(write));
    }
}

/// Whether a recovery or a restore may have been decided.
fn may_have_happened(outcome: &Outcome) -> bool {
    use GroupError::*;
    !matches!(
        outcome,
        Some(Err(HasQuorum(_)
            | NoReplica(_)
            | Undecided { .. }
            | Unavailable(ProposeError::NotDone(_))
            | HostDown(_)
            | Refused(_)))
    )
}
