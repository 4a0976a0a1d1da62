//! Finds the watchers that lag most. The hub's task looks at a slice of its watchers for each request, so that
//! events are delivered in between.
//!
//! A watcher lags from the first event that it has not received, whether that is in its stream's queue, in the hub's
//! queue or only in the history. Events that the transport has accepted count as received.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use quorate_admin::Blob;
use quorate_admin::activity::Watcher;
use quorate_kv::watch::StreamId;
use tokio::sync::oneshot;

use super::{HubClient, HubRequest, HubTask};
use crate::Error;
use crate::activity::Client;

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
}

pub(crate) enum Surveyed {
    Partly(Box<Survey>),
    Fully(Vec<Watcher>),
}

impl HubClient {
    /// The `limit` watchers that lag most. Of those with the same lag, older ones come first.
    pub async fn slowest_watchers(&self, member: &str, limit: usize) -> Result<Vec<Watcher>, Error> {
        let mut survey = Box::new(Survey {
            member: member.to_owned(),
            limit,
            next: 0,
            slowest: BinaryHeap::with_capacity(limit + 1),
        });
        loop {
            let (reply, surveyed) = oneshot::channel();
            let sent = self.requests.send(HubRequest::Survey(survey, reply)).await;
            sent.map_err(|_| Error::Stopped)?;
            match surveyed.await.map_err(|_| Error::Stopped)? {
                Surveyed::Partly(rest) => survey = rest,
                Surveyed::Fully(watchers) => return Ok(watchers),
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
        for backlog in backlogs.by_ref().take(SLICE) {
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
        if let Some(backlog) = backlogs.next() {
            survey.next = backlog.number;
            return Surveyed::Partly(survey);
        }
        let Survey { member, slowest, .. } = *survey;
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
        Surveyed::Fully(
            slowest
                .into_sorted_vec()
                .into_iter()
                .filter_map(describe)
                .collect(),
        )
    }
}
