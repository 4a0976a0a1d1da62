//! The run of one seed: its clients, their pace, and the errors that they may get.

use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_base::Shrink;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::Random;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::cluster::{Cluster, Member};
use crate::delay::heavy_tailed;
use crate::model::Model;
use crate::monitor::{count, lock};

/// Only a hang takes this long.
pub const DEADLINE: Duration = Duration::from_secs(300);
const WRITERS: usize = 6;

pub type Outcome<T = ()> = Result<T, Status>;
type Action = for<'a> fn(&'a mut Client) -> BoxFuture<'a, Outcome>;

/// The clients besides the writers: the action, their number, and the least mean number of revisions between two
/// actions. Pacing by revisions keeps the amount of work independent of the machine's speed.
const CLIENTS: &[(&str, Action, usize, u32)] = &[
    ("get", |it| Box::pin(it.get()), 4, 1),
    ("list", |it| Box::pin(it.list()), 3, 8),
    ("list_abandoned", |it| Box::pin(it.abandon_list()), 1, 20),
    ("watch", |it| Box::pin(it.watch()), 2, 20),
    ("hash", |it| Box::pin(it.hash()), 2, 20),
    ("snapshot", |it| Box::pin(it.snapshot()), 1, 150),
    ("snapshot_abandoned", |it| Box::pin(it.abandon_snapshot()), 1, 20),
    ("compact", |it| Box::pin(it.compact()), 1, 20),
    ("defragment", |it| Box::pin(it.defragment()), 1, 100),
    ("scrub", |it| Box::pin(it.scrub()), 1, 50),
    ("crash_image", |it| Box::pin(it.crash_image()), 1, 40),
    ("disturb", |it| Box::pin(it.disturb()), 1, 40),
];

pub struct Run {
    pub cluster: Cluster,
    pub keys: u64,
    /// The writers stop at this revision.
    last: i64,
    /// The last revision in the model.
    pub recorded: watch::Sender<i64>,
    /// The highest revision in any response.
    shown: AtomicI64,
    model: Mutex<Model>,
}

impl Run {
    pub fn model(&self) -> MutexGuard<'_, Model> {
        lock(&self.model)
    }

    pub fn revision(&self) -> i64 {
        *self.recorded.borrow()
    }

    /// Waits until the model has a revision that exists.
    pub async fn catch_up(&self, revision: i64) {
        let mut recorded = self.recorded.subscribe();
        recorded.wait_for(|now| *now >= revision).await.expect("a sender");
    }

    /// Waits for a future revision. Returns `false` if the writers stop before it.
    pub async fn reaches(&self, revision: i64) -> bool {
        self.catch_up(revision.min(self.last)).await;
        revision <= self.last
    }
}

pub fn key(number: u64) -> Bytes {
    format!("k/{number:05}").into()
}

pub fn range(key: impl Into<Bytes>, end: impl Into<Bytes>) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.into(),
        range_end: end.into(),
        ..Default::default()
    }
}

pub fn everything() -> pb::RangeRequest {
    range("a", "z")
}

pub struct Client {
    pub run: Arc<Run>,
    pub random: Random,
    pub member: Arc<Member>,
}

impl Client {
    fn fork(&mut self) -> Client {
        Client {
            run: self.run.clone(),
            random: Random(self.random.word()),
            member: self.member.clone(),
        }
    }

    /// Moves to a random member. With `is_local`, that may be one without a quorum.
    pub fn choose_member(&mut self, is_local: bool) {
        let mut members = self.run.cluster.members();
        let isolated = *self.run.cluster.isolated.borrow();
        members.retain(|it| !it.is_stopped.load(SeqCst) && (is_local || Some(it.id) != isolated));
        self.member = members.swap_remove(self.random.below(members.len() as u64) as usize);
    }

    pub fn channel(&mut self) -> Channel {
        let channels = &self.member.channels;
        channels[self.random.below(channels.len() as u64) as usize].clone()
    }

    pub fn kv(&mut self) -> pb::kv_client::KvClient<Channel> {
        pb::kv_client::KvClient::new(self.channel()).max_decoding_message_size(usize::MAX)
    }

    /// A range of at most `max_keys` keys.
    pub fn some_range(&mut self, max_keys: u64) -> pb::RangeRequest {
        let first = self.random.below(self.run.keys);
        range(key(first), key(first + 1 + self.random.below(max_keys)))
    }

    /// Half of these are among a few keys, which are read while they change.
    pub fn some_key(&mut self) -> Bytes {
        let among = self.random.pick(&[16, self.run.keys]);
        key(self.random.below(among) * (self.run.keys / among))
    }

    /// The oldest revision with which a request that begins now may be answered.
    pub fn floor(&self, is_local: bool) -> i64 {
        if is_local {
            &self.member.shown
        } else {
            &self.run.shown
        }
        .load(SeqCst)
    }

    pub fn saw(&self, revision: i64) {
        self.member.shown.fetch_max(revision, SeqCst);
        self.run.shown.fetch_max(revision, SeqCst);
    }

    /// Checks that a response is not stale, and returns its revision.
    #[track_caller]
    pub fn revision_of(&self, header: Option<pb::ResponseHeader>, floor: i64) -> i64 {
        let revision = header.expect("a header").revision;
        assert!(
            revision >= floor,
            "member {} answered at revision {revision} after {floor}",
            self.member.id
        );
        self.saw(revision);
        revision
    }

    /// `None` if a request for `revision` was rightly refused as compacted.
    pub fn unless_compacted<T>(&self, revision: i64, outcome: Outcome<T>) -> Outcome<Option<T>> {
        match outcome {
            Err(status)
                if status.message().ends_with("has been compacted")
                    && (1..=self.run.model().compacted).contains(&revision) =>
            {
                Ok(None)
            }
            outcome => outcome.map(Some),
        }
    }

    /// Returns whether the action was completed. Elections and timeouts happen on a busy machine, so they are only
    /// counted.
    async fn attempt(&mut self, name: &str, action: Action) -> bool {
        let outcome = timeout(DEADLINE, action(self)).await;
        let (id, revision) = (self.member.id, self.run.revision());
        let Err(status) =
            outcome.unwrap_or_else(|_| panic!("{name} hangs on member {id} at revision {revision}"))
        else {
            count(&format!("stress.{name}"));
            return true;
        };
        // A read of a closed store gets "server stopped", which only a shutdown explains.
        let is_answer =
            status.message().starts_with("etcdserver:") && !status.message().ends_with("server stopped");
        if is_answer
            && (status.code() == Code::Unavailable || status.message().ends_with("too many requests"))
        {
            count(&format!("refused: {}", status.message()));
        } else {
            assert!(
                !is_answer && self.member.is_stopped.load(SeqCst),
                "{name} on member {id}: {status:?}"
            );
        }
        sleep(Duration::from_millis(20)).await;
        false
    }

    async fn retry(&mut self, name: &str, action: Action) {
        let attempts = async { while !self.attempt(name, action).await {} };
        timeout(2 * DEADLINE, attempts)
            .await
            .unwrap_or_else(|_| panic!("{name} keeps failing"));
    }

    async fn repeat(mut self, name: &str, action: Action, period: u64) {
        let mut due = 1;
        loop {
            due += self.random.below(2 * period + 1) as i64;
            if !self.run.reaches(due).await || self.run.revision() >= self.run.last {
                return;
            }
            sleep(heavy_tailed(&mut self.random)).await;
            self.choose_member(true);
            self.attempt(name, action).await;
        }
    }

    /// Follows the history until the result is dropped.
    fn start_recorder(&mut self) -> JoinSet<()> {
        let (mut client, mut task) = (self.fork(), JoinSet::new());
        task.spawn(async move {
            loop {
                client.retry("record", |it| Box::pin(it.record())).await;
            }
        });
        task
    }

    async fn load(&mut self, seed: u64) {
        let mut tasks = JoinSet::new();
        for &(name, action, clients, period) in CLIENTS {
            let period = Shrink::by(seed).limit(name, u64::MAX, period..=4 * period);
            for _ in 0..clients {
                tasks.spawn(self.fork().repeat(name, action, period));
            }
        }
        for _ in 0..WRITERS {
            let mut client = self.fork();
            tasks.spawn(async move {
                while client.run.revision() < client.run.last {
                    client.retry("write", |it| Box::pin(it.write())).await;
                }
            });
        }
        tasks.join_all().await;
    }

    async fn stop_all(&self) {
        let members = self.run.cluster.members();
        let stopped = futures_util::future::join_all(members.iter().map(|member| member.stop()));
        timeout(DEADLINE, stopped).await.expect("the members stop");
    }
}

/// Runs a seed, and describes it.
pub fn run(seed: u64, is_long: bool) -> String {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(8)
        .enable_all()
        .build();
    runtime.expect("a runtime").block_on(async {
        let mut random = Random(seed);
        let size = if seed.is_multiple_of(2) { 1 } else { 3 };
        let run = Arc::new(Run {
            cluster: Cluster::new(size, &mut random).await,
            keys: random.pick(if is_long {
                &[200, 300, 600, 1500]
            } else {
                &[200, 300]
            }),
            last: if is_long { 800 } else { 400 },
            recorded: watch::Sender::new(1),
            shown: AtomicI64::new(1),
            model: Mutex::default(),
        });
        let mut client = Client {
            member: run.cluster.members().remove(0),
            run: run.clone(),
            random,
        };
        let mut recorder = client.start_recorder();
        client.retry("fill", |it| Box::pin(it.fill())).await;
        client.load(seed).await;
        recorder.shutdown().await;
        client.stop_all().await;

        for member in run.cluster.members() {
            run.cluster.start_again(&member, &mut client.random).await;
        }
        // A write with an unknown outcome may be committed only now.
        let mut recorder = client.start_recorder();
        for member in run.cluster.members() {
            client.member = member;
            client
                .retry("final_comparison", |it| Box::pin(it.compare_all()))
                .await;
        }
        client.retry("final_scrub", |it| Box::pin(it.scrub())).await;
        recorder.shutdown().await;
        client.stop_all().await;
        let uncertain = run.model().uncertain.len();
        run.model().check_unacknowledged();
        format!(
            "{size} member(s), {} keys, {} revisions, {uncertain} failed writes",
            run.keys,
            run.revision()
        )
    })
}
