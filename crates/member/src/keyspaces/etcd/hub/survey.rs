//! Finds the watchers that lag most, and counts those of each client. The hub's task looks at a slice of its
//! watchers for each request, so that events are delivered in between.
//!
//! A watcher lags from the first event that it has not received, whether that is in its stream's queue, in the hub's
//! queue or only in the history. Events that the transport has accepted count as received.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use quorate_admin::Blob;
use quorate_admin::activity::Watcher;
use quorate_env::HashMap;
use quorate_kv::watch::StreamId;
use tokio::sync::oneshot;

use super::{HubClient, HubRequest, HubTask};
use crate::Error;
use crate::records::activity::Client;

/// The number of watchers in a slice.
const SLICE: usize = 512;
/// Longer keys are cut.
const MAX_KEY_BYTES: usize = 128;

/// A search in progress.
pub(crate) struct Survey {
    member: String,
    limit: usize,
    /// The number of the next watcher to look at.
    next: u64,
    /// The lag, number and stream of the slowest watchers so far. The first to be displaced is on top.
    slowest: BinaryHeap<(Reverse<i64>, u64, StreamId)>,
    by_client: HashMap<Client, u64>,
}

/// The watchers that lag most, and the number of watchers of each client.
type Findings = (Vec<Watcher>, HashMap<Client, u64>);

pub(crate) enum Surveyed {
    Partly(Box<Survey>),
    Fully(Findings),
}

impl HubClient {
    /// Finds the `limit` watchers that lag most. Of those with the same lag, older ones come first.
    pub async fn survey_watchers(&self, member: &str, limit: usize) -> Result<Findings, Error> {
        let mut survey = Box::new(Survey {
            member: member.to_owned(),
            limit,
            next: 0,
            slowest: BinaryHeap::with_capacity(limit + 1),
            by_client: HashMap::default(),
        });
        loop {
            let (reply, surveyed) = oneshot::channel();
            let sent = self.requests.send(HubRequest::Survey(survey, reply)).await;
            sent.map_err(|_| Error::Stopped)?;
            match surveyed.await.map_err(|_| Error::Stopped)? {
                Surveyed::Partly(rest) => survey = rest,
                Surveyed::Fully(findings) => return Ok(findings),
            }
            // Otherwise this task and the hub's would keep the runtime busy, and it would seldom poll its sockets.
            tokio::task::yield_now().await;
        }
    }
}

impl HubTask {
    /// Looks at the next slice.
    pub(super) fn survey(&self, mut survey: Box<Survey>) -> Surveyed {
        let mut backlogs = self.hub.backlogs(survey.next);
        let mut by_stream = BTreeMap::<StreamId, u64>::new();
        for backlog in backlogs.by_ref().take(SLICE) {
            *by_stream.entry(backlog.stream).or_default() += 1;
            let open = self.streams.get(&backlog.stream);
            let unread_from = open.and_then(|open| open.out.unread_from(backlog.watch_id));
            let from = unread_from.or(backlog.pending_from);
            let lag = from.map_or(0, |from| (self.hub.revision() + 1 - from).max(0));
            survey
                .slowest
                .push((Reverse(lag), backlog.number, backlog.stream));
            if survey.slowest.len() > survey.limit {
                survey.slowest.pop();
            }
        }
        for (stream, count) in by_stream {
            if let Some(open) = self.streams.get(&stream) {
                let client = Client::new(open.address, open.owner.as_deref());
                *survey.by_client.entry(client).or_default() += count;
            }
        }
        if let Some(backlog) = backlogs.next() {
            survey.next = backlog.number;
            return Surveyed::Partly(survey);
        }
        let Survey {
            member,
            slowest,
            by_client,
            ..
        } = *survey;
        let cut = |key: &[u8]| Blob::from(key[..key.len().min(MAX_KEY_BYTES)].to_vec());
        let describe = |(Reverse(lag), number, stream): (Reverse<i64>, u64, StreamId)| {
            let (key, range_end) = self.hub.watched_keys(number)?;
            let open = self.streams.get(&stream)?;
            let client = Client::new(open.address, open.owner.as_deref());
            Some(Watcher {
                member: member.clone(),
                key: cut(&key),
                range_end: cut(&range_end),
                client: client.address(),
                user: client.user(),
                lag,
                queued_bytes: (self.hub.queued_bytes(stream) + open.out.unread_bytes()) as u64,
            })
        };
        let slowest = slowest.into_sorted_vec().into_iter().filter_map(describe);
        Surveyed::Fully((slowest.collect(), by_client))
    }
}
