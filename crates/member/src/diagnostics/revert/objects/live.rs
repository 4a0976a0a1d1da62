//! A member's part in the revert of nodes or Consul keys: all of it for the live history, and the cluster's side for a
//! client with a backup.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quorate_admin::Blob;
use quorate_admin::keyspaces::{Objects, ObjectsRequest, RestoreRequest, RestoreResult, StoredObject};
use quorate_kv::keyspace::{Keyspace, Object, ObjectPage, Restore};

use super::{Backend, Batch, MAX_BATCH_OBJECTS, Side};
use crate::diagnostics::Diagnostics;
use crate::diagnostics::browse::invalid;
use crate::diagnostics::objects::split;
use crate::diagnostics::revert::live::Live;
use crate::diagnostics::revert::requests::{check_preview, preview_compacted};
use crate::diagnostics::scan::{Length, Scan};
use crate::{Caller, Error, now_millis};

impl Backend for Live<'_> {
    type Error = Error;

    async fn page(&self, side: Side, prefix: Bytes, start: Bytes) -> Result<ObjectPage, Error> {
        let (keyspace, _) = split(&self.revert.prefix)?;
        let revision = match side {
            Side::Earlier => self.revert.to_revision,
            Side::Previewed => self.revert.preview_revision,
        };
        self.scan
            .step(move |view| view.objects(keyspace, &prefix, &start, revision))
            .await
    }

    async fn write(&self, batch: Batch, is_atomic: bool) -> Result<RestoreResult, Error> {
        let (keyspace, _) = split(&self.revert.prefix)?;
        let restore = command(
            &self.scan,
            keyspace,
            self.revert.preview_revision,
            is_atomic,
            batch,
        )
        .await?;
        let done = self.diagnostics.write_revert(self.caller, restore).await?;
        self.has_written
            .fetch_or(done.created + done.updated + done.deleted > 0, Relaxed);
        Ok(done)
    }

    fn max_request_bytes(&self) -> usize {
        self.diagnostics.max_request_bytes()
    }

    fn progress(&self, names: u64) {
        self.progress.set("comparing", names, None);
    }
}

async fn command(
    scan: &Scan,
    keyspace: Keyspace,
    preview: i64,
    is_atomic: bool,
    mut writes: Batch,
) -> Result<Restore, Error> {
    let raised = scan.step(move |view| {
        for (name, object) in &mut writes {
            if let Some(object) = object {
                object.raise(view.deleted_counters(keyspace, name, 0)?);
            }
        }
        Ok(writes)
    });
    Ok(Restore {
        keyspace,
        unchanged_since: preview,
        is_atomic,
        time: now_millis() as i64,
        writes: raised.await?,
    })
}

impl Diagnostics {
    async fn write_revert(&self, caller: &Caller, restore: Restore) -> Result<RestoreResult, Error> {
        let preview = restore.unchanged_since;
        match self.propose_restore(caller, restore).await {
            Err(Error::Store(quorate_kv::Error::Compacted)) => Err(preview_compacted(preview)),
            result => result,
        }
    }

    async fn scan_objects(&self, caller: &Caller, prefix: &[u8], preview: i64) -> Result<Scan, Error> {
        self.gate.admit_root(caller).await?;
        self.check_finalized()?;
        let scan = self.scan_for_revert(caller, prefix, Length::Short).await?;
        check_preview(preview, scan.compacted, scan.revision)?;
        Ok(scan)
    }

    /// Reads a page of nodes or Consul keys as they were at a preview revision.
    ///
    /// # Errors
    /// If the caller is not `root`, there is no leader, or the revision is not available.
    pub async fn revert_objects(&self, caller: &Caller, request: ObjectsRequest) -> Result<Objects, Error> {
        let scan = self
            .scan_objects(caller, &request.prefix, request.preview_revision)
            .await?;
        let (keyspace, prefix) =
            split(&request.prefix).map(|(keyspace, prefix)| (keyspace, prefix.to_vec()))?;
        let page =
            scan.step(move |view| view.objects(keyspace, &prefix, &request.start, request.preview_revision));
        let (objects, next) = page.await?;
        let stored = |(name, object): (Bytes, Object)| StoredObject {
            name: name.into(),
            content: Some(object.encode().into()),
        };
        Ok(Objects {
            objects: objects.into_iter().map(stored).collect(),
            next: next.map(Blob),
            max_request_bytes: self.max_request_bytes() as u64,
        })
    }

    /// Writes one batch of a revert.
    ///
    /// # Errors
    /// As for [`revert_objects`](Diagnostics::revert_objects) and [`put`](crate::Etcd::put).
    pub async fn restore_objects(
        &self,
        caller: &Caller,
        request: RestoreRequest,
    ) -> Result<RestoreResult, Error> {
        let scan = self
            .scan_objects(caller, &request.prefix, request.preview_revision)
            .await?;
        let (keyspace, _) = split(&request.prefix)?;
        if request.objects.len() > MAX_BATCH_OBJECTS {
            return Err(invalid(format!(
                "a batch has at most {MAX_BATCH_OBJECTS} objects"
            )));
        }
        let mut batch = Batch::new();
        for StoredObject { name, content } in request.objects {
            let object = content
                .map(|content| Object::decode(keyspace, content.0))
                .transpose();
            batch.push((
                name.0,
                object.map_err(|error| invalid(format!("invalid object: {error}")))?,
            ));
        }
        let restore = command(&scan, keyspace, request.preview_revision, request.atomic, batch).await?;
        drop(scan);
        self.write_revert(caller, restore).await
    }
}
