//! What `migrate` asks the old cluster, at whichever member answers. The old cluster's writes are paused with
//! the alarm CORRUPT, the only one under which etcd refuses all of them: puts, deletions, grants and expiries
//! of leases, compactions. The alarm is an entry of etcd's log, so every write comes before it or is refused,
//! at every member.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use quorate_base::Backoff;
use quorate_client::ServerError::{self, Compacted, FutureRevision};
use quorate_client::{Call, Cluster, Connection, Fault, metric, parse_alarm};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthStatusRequest, AuthUserListRequest, AuthenticateRequest, HashKvRequest,
    LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest, StatusRequest,
};
use quorate_proto::quoratepb::AuthState;
use rustix::system::uname;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::{Error, Event, Reporter, Target, probe};

/// The alarm is raised for a member that does not exist. Its id begins with this, and ends with the mark of
/// the new cluster, so that `migrate` does not take a pause for another new cluster for its own.
const PAUSED: u64 = u64::from_be_bytes(*b"\0quo\0\0\0\0");

/// Tells new clusters apart. All members of one have the same mark.
fn mark(config: &Target) -> u32 {
    let mut hasher = DefaultHasher::new();
    config.cluster.hash(&mut hasher);
    if config.members.len() == 1 {
        // With default addresses such clusters have the same id everywhere.
        let host = uname().nodename().to_bytes().to_vec();
        (host, std::path::absolute(&config.data_dir).ok()).hash(&mut hasher);
    }
    hasher.finish() as u32
}

/// If a member has not answered after this time, the next one is asked. The limit then doubles for that
/// member, since all may be slow.
pub const LIMIT: Duration = Duration::from_secs(1);
const LONGEST_LIMIT: Duration = Duration::from_secs(60);
const LIMITS: Backoff<Duration> = Backoff::new(LIMIT, LONGEST_LIMIT);

/// The limit in the checks before the copy. No write waits for them, and they include the first login.
const CHECK_LIMIT: Duration = Duration::from_secs(15);

/// An old cluster that does not answer is mentioned this often.
const TELL_EVERY: Duration = Duration::from_secs(5);

/// The metric with the revision of users and roles.
const AUTH_REVISION: &str = "etcd_debugging_auth_revision";

/// The number of leases whose TTLs are asked for at once.
const AT_ONCE: usize = 1000;

/// Answers of a member that is about to end, or has too much to do.
const FLEETING: [Code; 5] = [
    Code::Unknown,
    Code::Internal,
    Code::Cancelled,
    Code::DeadlineExceeded,
    Code::ResourceExhausted,
];

/// The etcd cluster that is copied.
pub struct SourceCluster {
    pub(super) members: Vec<Member>,
    /// The position of the member to ask first: the last one that has answered.
    first: Cell<usize>,
    pub(super) reporter: Reporter,
}

/// One of its members.
pub struct Member {
    pub endpoint: String,
    pub cluster: Cluster,
    limit: Cell<Backoff<Duration>>,
    /// The member id in the alarm that pauses the old cluster.
    pub alarm: u64,
}

/// What a member says about itself.
pub struct Seen {
    pub cluster: u64,
    /// If writes are paused, this is the last one.
    pub revision: i64,
    pub state: State,
    pub version: String,
    pub is_learner: bool,
    /// The bytes of its database file, and of the pages in use.
    pub size: u64,
    pub size_in_use: u64,
}

/// Whether the old cluster takes writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum State {
    Serving,
    /// Paused for this new cluster.
    Paused,
    /// Paused for another new cluster.
    Taken,
    /// etcd itself has raised the alarm: its members differ.
    Corrupt,
}

impl SourceCluster {
    /// Whether any endpoint responds as a member of Quorate.
    pub async fn has_quorate_member(&self) -> bool {
        futures_util::future::join_all(self.members.iter().map(Member::is_quorate))
            .await
            .contains(&true)
    }

    /// The endpoints at which etcd still answers reads. The new cluster may have taken over the others.
    pub async fn still_running(&self) -> Vec<&str> {
        let probes = self.members.iter().map(async |member| {
            let (anonymous, endpoint) = (member.cluster.with_login(None), &*member.endpoint);
            let answers = probe::read(&anonymous, endpoint, true).await.is_ok();
            (answers && !probe::is_quorate(&anonymous, endpoint).await).then_some(endpoint)
        });
        futures_util::future::join_all(probes)
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// The source at the endpoints of `cluster`. A migration to `target` recognizes its own pause there.
    pub fn new(cluster: &Cluster, target: Option<&Target>, reporter: Reporter) -> SourceCluster {
        let member = |endpoint: &String| Member {
            endpoint: endpoint.clone(),
            cluster: cluster.at(std::slice::from_ref(endpoint)),
            limit: Cell::new(LIMITS),
            alarm: PAUSED | target.map_or(0, |target| mark(target).into()),
        };
        SourceCluster {
            members: cluster.endpoints().iter().map(member).collect(),
            first: Cell::new(0),
            reporter,
        }
    }

    /// The members' URLs.
    pub fn endpoints(&self) -> impl Iterator<Item = &str> {
        self.members.iter().map(|member| &*member.endpoint)
    }

    /// Fails if the source accepts writes although a data directory of the new cluster `cluster` is complete.
    pub async fn check_not_rolled_back(&self, cluster: u64) -> Result<(), Error> {
        match self.ask(Member::status).await {
            // The new cluster may have the old one's addresses.
            Ok(seen) if seen.state == State::Serving && seen.cluster != cluster => Err(Error::StaleDataDir),
            _ => Ok(()),
        }
    }

    pub(super) fn report(&self, event: Event<'_>) {
        (self.reporter)(event);
    }

    /// Asks the members in turn, until one answers.
    pub(super) async fn ask<T>(&self, what: impl AsyncFn(&Member) -> Result<T, Error>) -> Result<T, Error> {
        let mut tried = Vec::new();
        let first = self.first.get();
        for at in (first..first + self.members.len()).map(|at| at % self.members.len()) {
            match what(&self.members[at]).await {
                Err(failure) if failure.is_unreachable() => tried.push(failure),
                answer => {
                    self.first.set(at);
                    return answer;
                }
            }
        }
        Err(Error::Unreachable(tried))
    }

    /// Like [`SourceCluster::ask`], but tries until a member answers.
    pub(super) async fn insist<T>(
        &self,
        what: impl AsyncFn(&Member) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut told = Instant::now();
        loop {
            match self.ask(&what).await {
                Err(failure) if failure.is_unreachable() => {
                    if told.elapsed() >= TELL_EVERY {
                        told = Instant::now();
                        self.report(Event::Retrying(&failure));
                    }
                }
                answer => return answer,
            }
            sleep(LIMIT / 10).await;
        }
    }
}

impl Member {
    /// Makes a call that changes nothing, or may be made twice.
    async fn ask<T, F>(&self, call: impl Fn(Connection) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut limit = self.limit.get();
        match timeout(limit.advance(), self.ask_patiently(call)).await {
            Ok(answer) => {
                self.limit.set(LIMITS);
                answer
            }
            Err(_) => {
                self.limit.set(limit);
                Err(Fault::NoAnswer.into_error(Call::Read, &self.endpoint).into())
            }
        }
    }

    /// Like [`Member::ask`] without a time limit, for calls that take longer the larger the store is.
    async fn ask_patiently<T, F>(&self, call: impl Fn(Connection) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let cluster = self.cluster.waiting();
        let answer = cluster.call_at(&self.endpoint, Call::Read, call).await;
        answer.map_err(|fault| match &fault {
            Fault::Status(status) if FLEETING.contains(&status.code()) => {
                let endpoint = self.endpoint.clone();
                quorate_client::Error::Unavailable { endpoint, fault }.into()
            }
            _ => fault.into_error(Call::Read, &self.endpoint).into(),
        })
    }

    /// Runs `check` with the longer time limit of the checks before the copy.
    pub async fn before_copy<T>(&self, check: impl AsyncFn(&Member) -> T) -> T {
        self.limit.set(Backoff::new(CHECK_LIMIT, LONGEST_LIMIT));
        let result = check(self).await;
        self.limit.set(LIMITS);
        result
    }

    pub async fn status(&self) -> Result<Seen, Error> {
        let call = |channel| async move {
            let mut client = MaintenanceClient::new(channel);
            let mut status = client.status(StatusRequest {}).await?.into_inner();
            if state(&status.errors, self.alarm) == State::Paused {
                // The revision in that answer may be older than the alarm.
                status = client.status(StatusRequest {}).await?.into_inner();
            }
            let header = status.header.unwrap_or_default();
            Ok(Seen {
                cluster: header.cluster_id,
                revision: header.revision,
                state: state(&status.errors, self.alarm),
                version: status.version,
                is_learner: status.is_learner,
                size: status.db_size.unsigned_abs(),
                size_in_use: status.db_size_in_use.unsigned_abs(),
            })
        };
        self.ask(call).await
    }

    /// Whether this is a server of Quorate.
    pub async fn is_quorate(&self) -> bool {
        probe::is_quorate(&self.cluster, &self.endpoint).await
    }

    /// Makes a request that changes nothing, and needs the role `root` in every release.
    pub async fn check_root(&self) -> Result<(), Error> {
        let call = |channel| async move {
            let mut client = AuthClient::new(channel).max_decoding_message_size(usize::MAX);
            client.user_list(AuthUserListRequest {}).await
        };
        self.ask(call).await.map(drop)
    }

    /// Refuses all writes from now on.
    pub async fn pause(&self) -> Result<(), Error> {
        self.alarm(AlarmAction::Activate).await
    }

    /// Lets the old cluster take writes again.
    pub async fn resume(&self) -> Result<(), Error> {
        self.alarm(AlarmAction::Deactivate).await?;
        // A request to pause that nobody waits for any more may still be on its way.
        sleep(LIMIT / 4).await;
        match self.status().await?.state {
            State::Paused => Err(Error::StillPaused(self.endpoint.clone())),
            _ => Ok(()),
        }
    }

    async fn alarm(&self, action: AlarmAction) -> Result<(), Error> {
        let request = AlarmRequest {
            action: action.into(),
            member_id: self.alarm,
            alarm: AlarmType::Corrupt.into(),
        };
        let call = |channel| async move { MaintenanceClient::new(channel).alarm(request).await };
        self.ask(call).await.map(|_| ())
    }

    /// etcd's hash of all keys with their history, at a revision; `None` if changes or compactions came in
    /// between.
    pub async fn hash(&self, revision: i64, compacted: i64) -> Result<Option<u32>, Error> {
        // For the compacted revision, etcd may return a hash of the keys before the compaction.
        let asked = if revision == compacted { 0 } else { revision };
        let call = |channel| async move {
            let request = HashKvRequest { revision: asked };
            let answer = match MaintenanceClient::new(channel).hash_kv(request).await {
                Err(status) if matches!(ServerError::of(&status), Some(Compacted | FutureRevision)) => {
                    return Ok(None);
                }
                answer => answer?.into_inner(),
            };
            let latest = answer.header.map_or(0, |header| header.revision);
            let is_same = answer.compact_revision == compacted && (asked > 0 || latest == revision);
            Ok(is_same.then_some(answer.hash))
        };
        self.ask_patiently(call).await
    }

    /// The compacted revision, which was `known` before and is at most `latest`. There is no request for it,
    /// but a read before it is refused.
    pub async fn compacted(&self, known: i64, latest: i64) -> Result<i64, Error> {
        let call = |channel| async move {
            let mut kv = KvClient::new(channel);
            let mut is_readable = async |revision| {
                let request = RangeRequest {
                    key: "\0".into(),
                    revision,
                    serializable: true,
                    count_only: true,
                    ..RangeRequest::default()
                };
                match kv.range(request).await {
                    Ok(_) => Ok(true),
                    Err(status) if status.code() == Code::OutOfRange => Ok(false),
                    Err(status) => Err(status),
                }
            };
            // The copy may not be as far as the compaction.
            if is_readable(known.max(1)).await? || !is_readable(latest).await? {
                return Ok(known);
            }
            let (mut forgotten, mut readable) = (known.max(1), latest);
            while forgotten + 1 < readable {
                let middle = forgotten + (readable - forgotten) / 2;
                match is_readable(middle).await? {
                    true => readable = middle,
                    false => forgotten = middle,
                }
            }
            Ok(readable)
        };
        self.ask(call).await
    }

    /// All leases.
    pub async fn leases(&self) -> Result<BTreeSet<i64>, Error> {
        let call = |channel| async move {
            let mut client = LeaseClient::new(channel).max_decoding_message_size(usize::MAX);
            client.lease_leases(LeaseLeasesRequest {}).await
        };
        let answer = self.ask(call).await?.into_inner();
        Ok(answer.leases.iter().map(|lease| lease.id).collect())
    }

    /// The granted TTLs of these leases; 0 for one that has ended.
    pub async fn ttls(&self, ids: &[i64]) -> Result<Vec<(i64, i64)>, Error> {
        let mut found = Vec::with_capacity(ids.len());
        for some in ids.chunks(AT_ONCE) {
            let call = |channel: Connection| async move {
                let mut asked = JoinSet::new();
                for id in some.iter().copied() {
                    let mut client = LeaseClient::new(channel.clone());
                    asked.spawn(async move {
                        let request = LeaseTimeToLiveRequest { id, keys: false };
                        let answer = client.lease_time_to_live(request).await;
                        answer.map(|answer| (id, answer.into_inner().granted_ttl))
                    });
                }
                let answers = asked.join_all().await;
                answers.into_iter().collect::<Result<Vec<_>, _>>()
            };
            found.append(&mut self.ask(call).await?);
        }
        Ok(found)
    }

    /// Whether users, roles or the requirement to log in differ from those that were copied. `auth enable` does not
    /// raise the revision of users and roles, but `auth disable` does.
    pub async fn has_changed_auth(&self, copied: &AuthState) -> Result<bool, Error> {
        let call = |channel| async move {
            match AuthClient::new(channel).auth_status(AuthStatusRequest {}).await {
                Ok(answer) => Ok(Some(answer.into_inner())),
                Err(status) if status.code() == Code::Unimplemented => Ok(None),
                Err(status) => Err(status),
            }
        };
        if let Some(now) = self.ask(call).await? {
            return Ok(now.auth_revision != copied.revision || now.enabled != copied.enabled);
        }
        // etcd 3.4 lacks that call.
        if !copied.enabled && self.requires_login().await? {
            return Ok(true);
        }
        match metric(self.cluster.dialer(), &self.endpoint, AUTH_REVISION).await {
            Ok(revision) => Ok(revision as u64 != copied.revision),
            // The copy has no user whose access could have been revoked since.
            Err(_) if copied.users.is_empty() => Ok(false),
            Err(error) => Err(Error::AuthUnchecked(error)),
        }
    }

    async fn requires_login(&self) -> Result<bool, Error> {
        let call = |channel| async move {
            let mut client = AuthClient::new(channel);
            match client.authenticate(AuthenticateRequest::default()).await {
                Err(status) if status.code() == Code::FailedPrecondition => Ok(false),
                Err(status) if status.code() != Code::InvalidArgument => Err(status),
                _ => Ok(true),
            }
        };
        self.ask(call).await
    }
}

/// The state that the errors in a member's status show.
pub fn state(errors: &[String], own: u64) -> State {
    let alarms = errors.iter().filter_map(|error| parse_alarm(error));
    let corrupt = alarms.filter(|(_, kind)| *kind == AlarmType::Corrupt.as_str_name());
    let members: Vec<Option<u64>> = corrupt.map(|(member, _)| member).collect();
    let is_pause = |id: &Option<u64>| id.is_some_and(|id| id >> 32 == PAUSED >> 32);
    match members.is_empty() {
        true => State::Serving,
        false if members.iter().all(|id| *id == Some(own)) => State::Paused,
        false if members.iter().all(is_pause) => State::Taken,
        false => State::Corrupt,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_alarm_counts_as_a_pause() {
        let pause = |mark: u64| format!("memberID:{} alarm:CORRUPT ", PAUSED | mark);
        let (own, other) = (pause(7), pause(8));
        let state = |errors: &[String]| state(errors, PAUSED | 7);
        let real = "memberID:10276657743932975437 alarm:CORRUPT ".to_owned();
        let full = "memberID:10276657743932975437 alarm:NOSPACE ".to_owned();
        assert!(state(&[]) == State::Serving && state(std::slice::from_ref(&full)) == State::Serving);
        assert!(state(&[full, own.clone()]) == State::Paused);
        assert!(state(&[own.clone(), other.clone()]) == State::Taken && state(&[other]) == State::Taken);
        assert!(state(&[own, real]) == State::Corrupt);
    }
}
