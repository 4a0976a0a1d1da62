//! Reverts to a state from a backup. The state is restored locally and compared with the cluster's keys page by
//! page, so neither has to fit into memory, and the members need no access to the backup.

mod objects;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use quorate_admin::history::{Check, CheckRequest, KeysRequest, Preview, RevertRequest, Reverted};
use quorate_admin::{Blob, Millis};
use quorate_backup::archive::{Archive, Observer};
use quorate_member::revert::{self, Backend, Content, Pair, Refusal};
use quorate_proto::etcdserverpb::TxnRequest;
use tonic::Code;

use super::{Args, ancestry};
use crate::admin::call;
use crate::backup::Opened;
use crate::client::keys::kv;
use crate::client::progress::Progress;
use crate::client::{Call, Cluster, Failure};
use crate::scratch::Scratch;

/// Progress is shown from this many keys on.
const MIN_PROGRESS: u64 = 1000;

/// The state to restore, the time of its revision if that is known, and the counters of nodes deleted since.
pub struct FromBackup(Opened, Option<Millis>, objects::Deleted);

impl FromBackup {
    /// Restores and verifies the state.
    pub async fn open(
        cluster: &Cluster,
        prefix: &Blob,
        scratch: &Scratch,
        archive: &Archive,
        args: &Args,
    ) -> Result<FromBackup, Failure> {
        let (timeline, moment) = (args.source.backup, args.to);
        // A wrong endpoint or a missing permission should show before a long download.
        current_revision(cluster, prefix).await?;
        let last_time = Arc::new(AtomicU64::new(0));
        let seen = last_time.clone();
        let observer: Observer = Box::new(move |_, _, _, time| {
            seen.store(time.unwrap_or(0), Relaxed);
            Ok(())
        });
        let state = Opened::restore(scratch, archive, timeline, moment, Some(observer)).await?;
        if !args.allow_other_cluster {
            ancestry::check(cluster, prefix, archive, &state).await?;
        }
        let oldest = state.kv.horizons().of_key(prefix);
        if state.revision < oldest {
            return Err(Failure::refused(format!(
                "revision {} is not in the backup: the nearest later revision is {oldest}",
                state.revision
            )));
        }
        state.warn_if_unproven();
        let deleted = objects::deleted_since(&state, prefix, archive).await?;
        Ok(FromBackup(
            state,
            Some(last_time.load(Relaxed)).filter(|time| *time > 0),
            deleted,
        ))
    }

    /// The timeline that the state is from.
    pub fn timeline(&self) -> u64 {
        self.0.timeline
    }

    /// Compares the state with the cluster at `preview_revision`, by default the current one.
    pub async fn preview(
        &self,
        cluster: &Cluster,
        prefix: &Blob,
        preview_revision: Option<i64>,
    ) -> Result<Preview, Failure> {
        let request = RevertRequest {
            prefix: prefix.clone(),
            to_revision: self.0.revision,
            preview_revision: match preview_revision {
                Some(revision) => revision,
                None => current_revision(cluster, prefix).await?,
            },
            atomic: false,
        };
        let remote = self.against(cluster, &request);
        let mut preview = if remote.is_of_objects() {
            revert::objects::run(&remote, &request, false).await?.0
        } else {
            revert::preview(&remote, &request).await?
        };
        preview.to_time = self.1;
        Ok(preview)
    }

    /// Writes the difference.
    pub async fn apply(&self, cluster: &Cluster, request: &RevertRequest) -> Result<Reverted, Failure> {
        let remote = self.against(cluster, request);
        if remote.is_of_objects() {
            return Ok(revert::objects::run(&remote, request, true).await?.1);
        }
        revert::apply(&remote, request).await
    }

    fn against<'a>(&'a self, cluster: &'a Cluster, revert: &'a RevertRequest) -> Remote<'a> {
        Remote {
            state: &self.0,
            deleted: &self.2,
            max_request_bytes: Cell::new(0),
            cluster,
            revert,
            progress: RefCell::new(Progress::new()),
        }
    }
}

async fn current_revision(cluster: &Cluster, prefix: &Blob) -> Result<i64, Failure> {
    let request = KeysRequest {
        prefix: prefix.clone(),
        ..KeysRequest::default()
    };
    Ok(call(cluster, &request).await?.preview_revision)
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        Failure::refused(refusal.to_string())
    }
}

struct Remote<'a> {
    state: &'a Opened,
    deleted: &'a objects::Deleted,
    cluster: &'a Cluster,
    revert: &'a RevertRequest,
    progress: RefCell<Progress>,
    max_request_bytes: Cell<usize>,
}

impl Backend for Remote<'_> {
    type Error = Failure;

    async fn pairs(&self, start: Option<Bytes>) -> Result<(Vec<Pair>, Option<Bytes>), Failure> {
        let request = KeysRequest {
            prefix: self.revert.prefix.clone(),
            preview_revision: Some(self.revert.preview_revision),
            start: start.clone().map(Blob::from),
        };
        let live = call(self.cluster, &request).await?;
        let view = self.state.kv.read_view();
        let saved = revert::read_keys(&view, &self.revert.prefix, start, self.revert.to_revision);
        let (saved, saved_next) = saved.map_err(|error| Failure::refused(error.to_string()))?;
        // Only the keys before the end of the shorter page are known on both sides.
        let next = live.next.map(|next| next.0).into_iter().chain(saved_next).min();
        let is_known = |key: &Bytes| next.as_ref().is_none_or(|next| key < next);
        let mut sides: BTreeMap<Bytes, (Option<Content>, Option<_>)> = BTreeMap::new();
        for kv in saved.into_iter().filter(|kv| is_known(&kv.key)) {
            sides.insert(kv.key.clone(), (Some(kv.into()), None));
        }
        for stored in live.keys.into_iter().filter(|stored| is_known(&stored.key.0)) {
            let content = Content {
                value: stored.value.0,
                lease: stored.lease.map_or(0, |lease| lease.0.cast_signed()),
            };
            sides.entry(stored.key.0).or_default().1 = Some((stored.mod_revision, content));
        }
        let pairs = sides.into_iter().map(|(key, (earlier, previewed))| Pair {
            key,
            earlier,
            previewed,
        });
        Ok((pairs.collect(), next))
    }

    async fn check(&self, request: CheckRequest) -> Result<Check, Failure> {
        let mut check = call(self.cluster, &request).await?;
        // As plain keys, the backup's tree would be unprotected and would keep the cluster from having its own.
        check.has_reserved_keys |= self.state.kv.auth().has_reserved_keys();
        Ok(check)
    }

    async fn commit(&self, txn: TxnRequest) -> Result<Option<i64>, Failure> {
        let send = |channel| {
            let txn = txn.clone();
            async move { kv(channel).txn(txn).await }
        };
        match self.cluster.client().call(Call::Write, send).await {
            Ok(response) => {
                let response = response.into_inner();
                let revision = response.header.map_or(0, |header| header.revision);
                Ok(response.succeeded.then_some(revision))
            }
            // Only a lease can be missing.
            Err(quorate_client::Error::Rejected(status)) if status.code() == Code::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn progress(&self, step: &str, keys: u64) {
        if keys >= MIN_PROGRESS {
            self.progress.borrow_mut().show_count(step, keys);
        }
    }
}
