//! The series about how long applying, compacting and defragmenting take, with etcd's names and buckets. The
//! store has no clock, so the state machine reports here what it sees.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use bytes::Bytes;
use quorate::{Histogram, MetricsText};
use quorate_kv::{Applied, AuthChange, Command, Error, Kv, Response, consul, zookeeper};
use quorate_proto::quoratepb::auth_command::Change;
use tokio::time::Instant;

const APPLY_SECONDS: [f64; 20] = doubling(0.0001);
const COMPACTION_MILLISECONDS: [f64; 14] = doubling(100.0);
const DEFRAGMENTATION_SECONDS: [f64; 13] = doubling(0.1);

const fn doubling<const N: usize>(first: f64) -> [f64; N] {
    let mut bounds = [first; N];
    let mut at = 1;
    while at < N {
        bounds[at] = bounds[at - 1] * 2.0;
        at += 1;
    }
    bounds
}

/// The timings of one member since its start.
#[derive(Debug, Default)]
pub struct Timings(Mutex<State>);

#[derive(Debug)]
struct State {
    /// By operation and success. There are few, so a list is searched.
    applies: Vec<((&'static str, bool), Histogram)>,
    /// When the oldest compaction was applied whose history is not removed yet.
    compacting_since: Option<Instant>,
    compactions: Histogram,
    /// When the last compaction ended, in seconds since the Unix epoch.
    last_compaction: u64,
    defragmenting_since: Option<Instant>,
    defragmentations: Histogram,
}

impl Default for State {
    fn default() -> State {
        State {
            applies: Vec::new(),
            compacting_since: None,
            compactions: Histogram::with_bounds(&COMPACTION_MILLISECONDS),
            last_compaction: 0,
            defragmenting_since: None,
            defragmentations: Histogram::with_bounds(&DEFRAGMENTATION_SECONDS),
        }
    }
}

impl Timings {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a command that was applied from `started` until now.
    pub fn applied(&self, command: &Bytes, output: &Result<Applied, Error>, started: Instant) {
        let elapsed = started.elapsed();
        // As in etcd, a revision that is compacted already is no failure.
        let success = matches!(output, Ok(_) | Err(Error::Compacted));
        let response = output.as_ref().ok().map(|applied| &applied.response);
        let labels = (operation(command, response), success);
        let mut state = self.state();
        let known = state.applies.iter().position(|(known, _)| *known == labels);
        let at = known.unwrap_or_else(|| {
            state
                .applies
                .push((labels, Histogram::with_bounds(&APPLY_SECONDS)));
            state.applies.len() - 1
        });
        state.applies[at].1.observe(elapsed);
        if matches!(response, Some(Response::Compact)) {
            state.compacting_since.get_or_insert(started);
        }
    }

    /// Notes which background work has begun or ended. Call it after each request for a job.
    pub fn observe_jobs(&self, kv: &Kv) {
        let mut state = self.state();
        if kv.physically_compacted(kv.compacted_revision())
            && let Some(since) = state.compacting_since.take()
        {
            // The histogram counts seconds, and this series is in milliseconds.
            state.compactions.observe(since.elapsed() * 1000);
            let now = quorate_env::wall_clock().duration_since(SystemTime::UNIX_EPOCH);
            state.last_compaction = now.unwrap_or_default().as_secs();
        }
        if kv.is_defragmenting() {
            state.defragmenting_since.get_or_insert_with(Instant::now);
        } else if let Some(since) = state.defragmenting_since.take() {
            state.defragmentations.observe(since.elapsed());
        }
    }

    /// Adds the series.
    pub fn render(&self, page: &mut MetricsText) {
        let state = self.state();
        let name = "etcd_server_apply_duration_seconds";
        page.family(name, "histogram", "Time to apply a command to the store.");
        for ((operation, success), histogram) in &state.applies {
            let labels = format!("op=\"{operation}\",success=\"{success}\",version=\"v3\"");
            page.histogram_samples(name, &labels, histogram);
        }
        page.gauge(
            "etcd_debugging_mvcc_db_compaction_last",
            "Unix time at which the last compaction ended; 0 after a start.",
            state.last_compaction,
        );
        let name = "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds";
        let help = "Time from a compaction until its history is removed from the file.";
        page.family(name, "histogram", help);
        page.histogram_samples(name, "", &state.compactions);
        page.gauge(
            "etcd_disk_defrag_inflight",
            "1 while the store's file is being rewritten.",
            u8::from(state.defragmenting_since.is_some()),
        );
        let name = "etcd_disk_backend_defrag_duration_seconds";
        let help = "Time of a defragmentation, whether requested or automatic.";
        page.family(name, "histogram", help);
        page.histogram_samples(name, "", &state.defragmentations);
    }
}

/// etcd's name for a command. The response tells it in the common cases, which saves decoding the command.
fn operation(command: &Bytes, response: Option<&Response>) -> &'static str {
    if zookeeper::Command::is_encoded_in(command) {
        return "ZooKeeper";
    }
    if consul::Proposal::is_encoded_in(command) || consul::catalog::Proposal::is_encoded_in(command) {
        return "Consul";
    }
    if quorate_kv::keyspace::Command::is_encoded_in(command) {
        return "Keyspace";
    }
    match response {
        Some(Response::Put(_)) => return "Put",
        Some(Response::DeleteRange(_)) => return "DeleteRange",
        Some(Response::Txn(_)) => return "Txn",
        _ => {}
    }
    match Command::decode(command) {
        Err(_) if quorate_kv::lease::CheckpointCommand::is_encoded_in(command) => "LeaseCheckpoint",
        Ok(Command::Put(_)) => "Put",
        Ok(Command::DeleteRange(_)) => "DeleteRange",
        Ok(Command::Txn(_)) => "Txn",
        Ok(Command::Compact { .. }) => "Compaction",
        Ok(Command::LeaseGrant { .. }) => "LeaseGrant",
        Ok(Command::LeaseRevoke { .. }) => "LeaseRevoke",
        Ok(Command::Alarm { .. }) => "Alarm",
        Ok(Command::Auth(AuthChange(change))) => match change {
            Change::Enable(_) => "AuthEnable",
            Change::Disable(_) => "AuthDisable",
            Change::Login(_) => "Authenticate",
            Change::UserAdd(_) => "AuthUserAdd",
            Change::UserDelete(_) => "AuthUserDelete",
            Change::UserChangePassword(_) => "AuthUserChangePassword",
            Change::UserGrantRole(_) => "AuthUserGrantRole",
            Change::UserRevokeRole(_) => "AuthUserRevokeRole",
            Change::RoleAdd(_) => "AuthRoleAdd",
            Change::RoleDelete(_) => "AuthRoleDelete",
            Change::RoleGrantPermission(_) => "AuthRoleGrantPermission",
            Change::RoleRevokePermission(_) => "AuthRoleRevokePermission",
            // Commands that etcd does not have.
            _ => "unknown",
        },
        Err(_) => "unknown",
    }
}

#[cfg(test)]
mod tests {
    use quorate_kv::TxnResponse;

    use super::*;

    #[test]
    fn a_zookeeper_command_is_not_named_after_its_response() {
        let command = zookeeper::Command::Sweep {
            time: 0,
            paths: Vec::new(),
        };
        for response in [
            Response::Txn(TxnResponse::default()),
            Response::LeaseRevoke { void: false },
        ] {
            assert_eq!(operation(&command.encode(), Some(&response)), "ZooKeeper");
        }
    }
}
