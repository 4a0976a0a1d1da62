//! Maintenance beside the load: hashes, snapshots, compaction, defragmentation, scrubs, partitions and restarts.

use std::sync::Arc;
use std::time::Duration;

use quorate::DirDisk;
use quorate_admin::repair::Scrubbed;
use quorate_backup::{Bump, Snapshot};
use quorate_base::{Disk, Index, StateMachine};
use quorate_kv::{Kv, Options, RangeRequest, ReadView};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use quorate_testkit::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::block_in_place;
use tonic::Status;
use tonic::transport::Channel;

use crate::cluster::config;
use crate::delay::heavy_tailed;
use crate::model::assert_same;
use crate::run::{Client, Outcome, everything};

fn unavailable(what: &str) -> Status {
    Status::unavailable(format!("etcdserver: {what}"))
}

fn converted(kv: quorate_kv::KeyValue) -> KeyValue {
    KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value,
        lease: kv.lease,
    }
}

/// A view with its latest and its compacted revision.
type View = (ReadView, i64, i64);

fn view_of(kv: &Kv) -> View {
    (kv.read_view(), kv.revision(), kv.compacted_revision())
}

impl Client {
    fn maintenance(&mut self) -> pb::maintenance_client::MaintenanceClient<Channel> {
        pb::maintenance_client::MaintenanceClient::new(self.channel())
    }

    /// The same revisions have the same hash, on any member and at any time.
    pub async fn hash(&mut self) -> Outcome {
        if self.random.one_in(4) {
            return self.maintenance().hash(pb::HashRequest {}).await.map(drop);
        }
        let wanted = self.floor(true);
        for _ in 0..2 {
            let revision = wanted.min(self.floor(true));
            let outcome = self.maintenance().hash_kv(pb::HashKvRequest { revision }).await;
            if let Some(response) = self.unless_compacted(revision, outcome)? {
                let response = response.into_inner();
                let revisions = (response.compact_revision, response.hash_revision);
                let earlier = *self.run.model().hashes.entry(revisions).or_insert(response.hash);
                assert_eq!(response.hash, earlier, "the hash of {revisions:?}");
            }
            self.choose_member(true);
        }
        Ok(())
    }

    /// Downloads a snapshot, restores it, and compares the result.
    pub async fn snapshot(&mut self) -> Outcome {
        let (floor, mut file) = (self.floor(true), Vec::new());
        let mut parts = self
            .maintenance()
            .snapshot(pb::SnapshotRequest {})
            .await?
            .into_inner();
        self.run.reaches(floor + self.random.below(200) as i64).await;
        while let Some(part) = parts.message().await? {
            file.extend_from_slice(&part.blob);
        }
        let directory = TempDir::new();
        let (path, config) = (directory.path().join("snapshot"), config(1, 1, directory.path()));
        let restored = block_in_place(|| {
            std::fs::write(&path, file).expect("a file");
            Snapshot::open(&path, false)?.restore(&config, Bump::default())
        });
        assert!(
            restored.expect("a valid snapshot").revision >= floor,
            "a stale snapshot"
        );
        let disk = DirDisk::open(&config.node.data_dir).expect("a directory");
        self.compare_store(Arc::new(disk), "a snapshot").await;
        Ok(())
    }

    pub async fn abandon_snapshot(&mut self) -> Outcome {
        let mut parts = self
            .maintenance()
            .snapshot(pb::SnapshotRequest {})
            .await?
            .into_inner();
        for _ in 0..self.random.below(3) {
            parts.message().await?;
        }
        self.run
            .reaches(self.run.revision() + self.random.below(40) as i64)
            .await;
        tokio::time::sleep(10 * heavy_tailed(&mut self.random)).await;
        Ok(())
    }

    /// Checks the store that a power failure would leave at this moment.
    pub async fn crash_image(&mut self) -> Outcome {
        let durable = self.member.node.local(|machine| machine.durable()).await;
        let durable = durable.map_err(|_| unavailable("the state machine did not answer"))?;
        let image = self
            .member
            .disk
            .file_after_random_crash("store", self.random.word());
        let applied = self.compare_store(image.shared(), "a store after a crash").await;
        assert!(
            applied >= durable,
            "a crash left entry {applied}, although {durable} was durable"
        );
        Ok(())
    }

    /// Verifies a store, compares its keys and history with the model, and returns its applied index.
    async fn compare_store(&self, disk: Arc<dyn Disk>, what: &str) -> Index {
        let options = Options {
            slack_bytes: 0,
            ..Options::default()
        };
        let kv = block_in_place(|| Kv::open_verified(disk, options)).expect(what);
        self.compare_view(view_of(&kv), what).await;
        kv.applied().index
    }

    async fn compare_view(&self, (view, revision, compacted): View, what: &str) {
        self.run.catch_up(revision).await;
        let pb::RangeRequest { key, range_end, .. } = everything();
        let keys = view.range(&RangeRequest {
            key,
            range_end,
            ..Default::default()
        });
        let keys = Vec::from_iter(keys.expect(what).kvs.into_iter().map(converted));
        let events = view
            .events()
            .expect(what)
            .map(|event| converted(event.expect(what).kv));
        let events = Vec::from_iter(events.filter(|kv| kv.mod_revision > compacted));
        let model = self.run.model();
        assert_same(&keys, &model.range(&everything(), revision), (what, revision));
        let changes = model
            .changes
            .range(compacted + 1..revision + 1)
            .flat_map(|(_, kvs)| kvs);
        assert_same(
            &events,
            &Vec::from_iter(changes.cloned()),
            ("the history in", what),
        );
    }

    pub async fn compact(&mut self) -> Outcome {
        self.choose_member(false);
        let revision = self.run.revision() - self.random.pick(&[0, 10, 50, 100]);
        if revision > self.run.model().compacted {
            self.run.model().compacted = revision;
            let physical = self.random.one_in(2);
            self.kv()
                .compact(pb::CompactionRequest { revision, physical })
                .await?;
        }
        Ok(())
    }

    pub async fn defragment(&mut self) -> Outcome {
        self.maintenance()
            .defragment(pb::DefragmentRequest {})
            .await
            .map(drop)
    }

    /// Scrubs all members, and compares their digests.
    pub async fn scrub(&mut self) -> Outcome {
        self.choose_member(false);
        let (mut stream, mut response) = (TcpStream::connect(self.member.address).await?, String::new());
        stream
            .write_all(b"POST /admin/v1/scrub HTTP/1.0\r\nhost: 127.0.0.1\r\ncontent-length: 2\r\n\r\n{}")
            .await?;
        stream.read_to_string(&mut response).await?;
        let last = response.lines().last().unwrap_or_default();
        let mut last: serde_json::Value = serde_json::from_str(last).unwrap_or_default();
        if let (Some(code), Some(message)) =
            (last["error"]["code"].as_i64(), last["error"]["message"].as_str())
        {
            return Err(Status::new((code as i32).into(), message));
        }
        let scrubbed: Scrubbed =
            serde_json::from_value(last["result"].take()).map_err(|_| Status::unknown(response))?;
        let is_intact = scrubbed.members.iter().all(|member| member.damage.is_empty());
        let is_readable = scrubbed
            .missing
            .iter()
            .all(|it| !it.error.contains("cannot read the store"));
        assert!(
            is_intact && is_readable && scrubbed.comparison.different.is_empty(),
            "{scrubbed:?}"
        );
        if scrubbed.missing.is_empty() && scrubbed.comparison.missing.is_empty() {
            Ok(())
        } else {
            Err(unavailable("a scrub did not reach all members"))
        }
    }

    /// Restarts a member, moves the leadership, or makes a follower fall behind the log while a view of its store is
    /// open. A single member only gets the view. Only one client does this.
    pub async fn disturb(&mut self) -> Outcome {
        let (cluster, member) = (&self.run.cluster, &self.member);
        let until = self.run.revision() + 30 + self.random.below(100) as i64;
        if cluster.size > 1 && self.random.one_in(5) {
            member.stop().await;
            self.run.reaches(until).await;
            cluster.start_again(member, &mut self.random).await;
            return Ok(());
        }
        if cluster.size > 1 && member.node.status().is_leader() {
            let transferred = member.node.transfer(None).await;
            return transferred.map_err(|_| unavailable("the leadership did not move"));
        }
        let view = member.node.local(|machine| view_of(&machine.kv())).await;
        let view = view.map_err(|_| unavailable("the state machine did not answer"))?;
        cluster.isolate((cluster.size > 1).then_some(member.id));
        self.run.reaches(until).await;
        cluster.isolate(None);
        while member.node.catch_up().await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        self.compare_view(view, "an old view").await;
        Ok(())
    }
}
