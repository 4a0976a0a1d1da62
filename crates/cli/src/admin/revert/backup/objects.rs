//! Reverts ZooKeeper's nodes or Consul's keys to a state from a backup.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use quorate_admin::Blob;
use quorate_admin::keyspaces::{ObjectsRequest, RestoreRequest, RestoreResult, StoredObject};
use quorate_backup::archive::{Archive, Moment, Observer};
use quorate_kv::ReadView;
use quorate_kv::keyspace::{Counters, Keyspace, Object, ObjectPage};
use quorate_member::revert::objects::{Backend, Batch, Side};

use super::Remote;
use crate::admin::call;
use crate::backup::Opened;
use crate::client::Failure;
use crate::output;
use crate::scratch::Scratch;

/// The counters with which objects of the earlier state were deleted later.
pub type Deleted = BTreeMap<Bytes, Counters>;

fn refused(error: impl ToString) -> Failure {
    Failure::refused(error.to_string())
}

/// Replays the rest of the backup, newest part first. The cluster may have compacted these deletions, and versions and
/// sequence numbers must not go back.
pub async fn deleted_since(state: &Opened, prefix: &Blob, archive: &Archive) -> Result<Deleted, Failure> {
    if Keyspace::split(prefix).is_none() {
        return Ok(Deleted::new());
    }
    let (scratch, deleted, mut moment) = (
        Scratch::temporary()?,
        Arc::<Mutex<Deleted>>::default(),
        Moment::Latest,
    );
    let gap = loop {
        let observer = observer(
            state.kv.read_view(),
            state.revision,
            prefix.clone(),
            deleted.clone(),
        );
        match Opened::restore(&scratch, archive, Some(state.timeline), moment, Some(observer)).await {
            Ok(part) if part.first_revision <= state.revision => break None,
            Ok(part) if matches!(moment, Moment::Revision(end) if part.first_revision >= end) => {
                break Some("the backup lacks some later changes".to_owned());
            }
            Ok(part) => moment = Moment::Revision(part.first_revision),
            Err(failure) => break Some(failure.message),
        }
    };
    if let Some(gap) = gap {
        output::report(&format!(
            "warning: restored versions and sequence numbers may repeat: {gap}"
        ));
    }
    Ok(std::mem::take(
        &mut deleted.lock().unwrap_or_else(PoisonError::into_inner),
    ))
}

fn observer(earlier: ReadView, target: i64, prefix: Blob, deleted: Arc<Mutex<Deleted>>) -> Observer {
    Box::new(move |kv, first, _, _| {
        let (view, mut rows) = (kv.read_view(), Vec::new());
        view.walk_changes(
            (first, 0),
            kv.revision(),
            &mut { usize::MAX },
            |_, row, length| {
                if length.is_none() && (row.starts_with(&prefix) || prefix.starts_with(row)) {
                    rows.push(row.to_vec());
                }
            },
        )?;
        let mut deleted = deleted.lock().unwrap_or_else(PoisonError::into_inner);
        for (keyspace, name) in rows.iter().filter_map(|row| Keyspace::split(row)) {
            if earlier.object(keyspace, name, target)?.is_some() {
                let highest = deleted.entry(Bytes::copy_from_slice(name)).or_default();
                *highest = highest.max(view.deleted_counters(keyspace, name, first - 1)?);
            }
        }
        Ok(())
    })
}

impl Remote<'_> {
    pub(super) fn is_of_objects(&self) -> bool {
        Keyspace::split(&self.revert.prefix).is_some()
    }
}

impl Backend for Remote<'_> {
    type Error = Failure;

    async fn page(&self, side: Side, prefix: Bytes, start: Bytes) -> Result<ObjectPage, Failure> {
        let keyspace = Keyspace::of(&self.revert.prefix).expect("the revert is of objects");
        if side == Side::Earlier {
            return self
                .state
                .kv
                .read_view()
                .objects(keyspace, &prefix, &start, self.revert.to_revision)
                .map_err(refused);
        }
        let request = ObjectsRequest {
            prefix: keyspace.row(&prefix).into(),
            preview_revision: self.revert.preview_revision,
            start: start.into(),
        };
        let page = call(self.cluster, &request).await?;
        self.max_request_bytes.set(page.max_request_bytes as usize);
        let objects = page.objects.into_iter().map(|StoredObject { name, content }| {
            Object::decode(keyspace, content.unwrap_or_default().0).map(|object| (name.0, object))
        });
        Ok((
            objects.collect::<Result<_, _>>().map_err(refused)?,
            page.next.map(|next| next.0),
        ))
    }

    async fn write(&self, batch: Batch, atomic: bool) -> Result<RestoreResult, Failure> {
        let objects = batch.into_iter().map(|(name, object)| StoredObject {
            content: object.map(|mut object| {
                object.raise(self.deleted.get(&name).copied().unwrap_or_default());
                object.encode().into()
            }),
            name: name.into(),
        });
        let request = RestoreRequest {
            prefix: self.revert.prefix.clone(),
            preview_revision: self.revert.preview_revision,
            atomic,
            objects: objects.collect(),
        };
        call(self.cluster, &request).await
    }

    fn max_request_bytes(&self) -> usize {
        self.max_request_bytes.get()
    }

    fn progress(&self, names: u64) {
        quorate_member::revert::Backend::progress(self, "comparing", names);
    }
}
