//! The watch that feeds the model, and watches that are compared with it.

use std::collections::VecDeque;

use pb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

use crate::model::{assert_same, contains};
use crate::run::{Client, Outcome, everything};

struct Watch {
    requests: mpsc::UnboundedSender<RequestUnion>,
    responses: Streaming<pb::WatchResponse>,
    /// The first revision that it covers.
    first: i64,
}

async fn next(responses: &mut Streaming<pb::WatchResponse>) -> Outcome<pb::WatchResponse> {
    responses
        .message()
        .await?
        .ok_or_else(|| Status::aborted("the stream has ended"))
}

impl Client {
    async fn open(
        &mut self,
        range: &pb::RangeRequest,
        start_revision: i64,
        is_detailed: bool,
    ) -> Outcome<Watch> {
        let (requests, unsent) = mpsc::unbounded_channel();
        let unsent = UnboundedReceiverStream::new(unsent).map(|it| pb::WatchRequest {
            request_union: Some(it),
        });
        let mut client = pb::watch_client::WatchClient::new(self.channel());
        let mut responses = client.watch(unsent).await?.into_inner();
        let floor = self.floor(true);
        // The responses report a broken stream.
        let _ = requests.send(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: range.key.clone(),
            range_end: range.range_end.clone(),
            start_revision,
            prev_kv: is_detailed,
            fragment: is_detailed,
            ..Default::default()
        }));
        let created = next(&mut responses).await?;
        assert!(created.created && !created.canceled, "{created:?}");
        let now = self.revision_of(created.header, floor);
        let first = if start_revision == 0 {
            now + 1
        } else {
            start_revision
        };
        Ok(Watch {
            requests,
            responses,
            first,
        })
    }

    /// Extends the model for a while. Every client waits for that, so a lost wake-up stops the run.
    pub async fn record(&mut self) -> Outcome {
        let mut isolated = self.run.cluster.isolated.subscribe();
        self.choose_member(false);
        let record = async {
            let mut watch = self.open(&everything(), self.run.revision() + 1, false).await?;
            for _ in 0..self.random.below(100) {
                let response = next(&mut watch.responses).await?;
                assert!(!response.canceled, "{response:?}");
                let kvs = Vec::from_iter(response.events.into_iter().map(|event| event.kv.expect("a key")));
                for changes in kvs.chunk_by(|a, b| a.mod_revision == b.mod_revision) {
                    let revision = changes[0].mod_revision;
                    assert_eq!(revision, self.run.revision() + 1, "the next revision of a watch");
                    self.saw(revision);
                    self.run.model().append(revision, changes.to_vec());
                    self.run.recorded.send_replace(revision);
                }
            }
            Ok(())
        };
        tokio::select! {
            outcome = record => outcome,
            _ = isolated.changed() => Ok(()),
        }
    }

    pub async fn watch(&mut self) -> Outcome {
        let range = if self.random.one_in(2) {
            everything()
        } else {
            self.some_range(self.run.keys)
        };
        let (start, revisions) = (self.some_revision(), self.random.pick(&[2, 2, 20, 100]));
        self.follow(range, start, revisions).await
    }

    /// Expects exactly the model's events of so many revisions.
    pub async fn follow(&mut self, range: pb::RangeRequest, start: i64, revisions: i64) -> Outcome {
        let is_detailed = self.random.one_in(2);
        let mut watch = self.open(&range, start, is_detailed).await?;
        if self.random.one_in(3) {
            // A slow client.
            self.run.reaches(watch.first + revisions).await;
        }
        let mut received = VecDeque::new();
        for revision in watch.first.max(2)..watch.first + revisions {
            // The writers have stopped, but writes in flight may still add this revision and later ones.
            if revision > self.run.revision() && !self.run.reaches(revision).await {
                break;
            }
            if self.random.one_in(10) {
                let _ = watch
                    .requests
                    .send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
            }
            let mut changes = self.run.model().changes[&revision].clone();
            changes.retain(|kv| contains(&range, &kv.key));
            while received.len() < changes.len() {
                let response = next(&mut watch.responses).await?;
                if response.canceled {
                    let compacted = watch.first..=self.run.model().compacted;
                    assert!(compacted.contains(&response.compact_revision), "{response:?}");
                    return Ok(());
                }
                let progress = response.header.expect("a header").revision;
                assert!(
                    !response.events.is_empty() || progress < revision,
                    "progress to {progress} came before the events of {revision}"
                );
                received.extend(response.events);
            }
            let model = self.run.model();
            for (event, change) in received.drain(..changes.len()).zip(changes) {
                if event.prev_kv.is_some() || is_detailed && revision > model.compacted {
                    let previous = model.get(&change.key, revision - 1).cloned();
                    assert_same(
                        event.prev_kv.as_slice(),
                        previous.as_slice(),
                        ("the version before", revision),
                    );
                }
                assert_same(event.kv.as_slice(), &[change], ("a watch from", watch.first));
            }
        }
        Ok(())
    }
}
