//! Previews a revert and writes it, one batch at a time.
//!
//! Each write is guarded by the key's mod revision at the preview. That cannot protect a key that did not exist
//! then and has since been created and deleted, because a transaction sees no deletions. So the engine asks for
//! the changes of a batch's keys before it writes them, and for the keys that it created it asks again
//! afterwards. In the rare case that one came and went in between, it deletes that key again.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_admin::Blob;
use quorate_admin::history::{
    Action, Check, CheckRequest, Difference, Preview, RevertRequest, Reverted, Skipped,
};
use ring::digest::{Context, SHA256};

use super::batch::{Batches, Write, transaction};
use super::{Backend, Content, Pair, Refusal};

/// A list of keys or differences has at most this many entries,
const MAX_LISTED: usize = 100;
/// and ends when its keys have this many bytes.
const MAX_LISTED_BYTES: usize = 256 << 10;
const MAX_SAMPLE_VALUE: usize = 4096;
/// How often a transaction may fail although the next check finds nothing that explains it.
const MAX_UNEXPLAINED: u32 = 3;

/// Compares the two states of `backend`, which are those that `revert` names.
///
/// # Errors
/// Those of the backend, and [`Refusal::TooLarge`].
pub async fn preview<B: Backend>(backend: &B, revert: &RevertRequest) -> Result<Preview, B::Error> {
    let mut batches = Batches::new(revert, &backend.check(check_request(revert)).await?);
    let mut preview = Preview {
        to_revision: revert.to_revision,
        preview_revision: revert.preview_revision,
        ..Preview::default()
    };
    let mut count = 0;
    while !batches.is_empty() {
        let inspect = |pair: &Pair| {
            if has_room(preview.sample.iter().map(|difference| &difference.key)) {
                preview.sample.push(difference(pair));
            }
        };
        let on_page = |compared| backend.progress("comparing keys", compared);
        for write in batches.next(backend, inspect, on_page).await? {
            match write.action() {
                Action::Create => preview.creates += 1,
                Action::Update => preview.updates += 1,
                Action::Delete => preview.deletes += 1,
            }
        }
        count += 1;
    }
    Ok(Preview {
        atomic: count == 1,
        leased: batches.leased,
        lease_gone: batches.lease_gone,
        reserved: batches.reserved,
        ..preview
    })
}

/// Writes the difference between the two states of `backend`. After an error, calling this again continues.
///
/// # Errors
/// Those of the backend, and a [`Refusal`].
pub async fn apply<B: Backend>(backend: &B, revert: &RevertRequest) -> Result<Reverted, B::Error> {
    let limits = backend.check(check_request(revert)).await?;
    let mut batches = Batches::new(revert, &limits);
    let mut run = Run {
        backend,
        revert,
        result: Reverted {
            revision: limits.revision,
            ..Reverted::default()
        },
    };
    let on_page = |compared| backend.progress("comparing keys", compared);
    let mut writes = batches.next(backend, |_| (), on_page).await?;
    run.result.atomic = batches.is_empty();
    if revert.atomic && !run.result.atomic {
        return Err(Refusal::NotAtomic.into());
    }
    let mut handled = 0;
    loop {
        handled += writes.len() as u64;
        run.write(writes).await?;
        if batches.is_empty() {
            return Ok(Reverted {
                leased: batches.leased,
                lease_gone: batches.lease_gone,
                reserved: batches.reserved,
                ..run.result
            });
        }
        backend.progress("reverting keys", handled);
        writes = batches.next(backend, |_| (), |_| ()).await?;
    }
}

struct Run<'a, B> {
    backend: &'a B,
    revert: &'a RevertRequest,
    result: Reverted,
}

impl<B: Backend> Run<'_, B> {
    /// Writes one batch, without the keys that must be left alone.
    async fn write(&mut self, mut writes: Vec<Write>) -> Result<(), B::Error> {
        let mut unexplained = 0;
        while !writes.is_empty() {
            let check = self.backend.check(CheckRequest {
                keys: keys(&writes),
                ..check_request(self.revert)
            });
            let (check, before) = (check.await?, writes.len());
            self.result.revision = check.revision;
            writes = self.writable(writes, &check);
            if writes.is_empty() || (self.result.atomic && self.result.conflicts.count > 0) {
                break;
            }
            if let Some(revision) = self.commit(&writes).await? {
                return self.count(writes, check.revision, revision).await;
            }
            unexplained = if writes.len() < before { 0 } else { unexplained + 1 };
            if unexplained > MAX_UNEXPLAINED {
                return Err(Refusal::Unsettled.into());
            }
        }
        Ok(())
    }

    /// Removes and counts the keys that have changed since the preview.
    fn writable(&mut self, mut writes: Vec<Write>, check: &Check) -> Vec<Write> {
        let changed = check
            .changed
            .iter()
            .map(|changed| (&changed.key.0, &changed.digest));
        let changed: BTreeMap<_, _> = changed.collect();
        writes.retain(|write| {
            match changed.get(&write.key) {
                Some(now) if **now == write.content.as_ref().map(digest) => self.result.already_restored += 1,
                Some(_) => skip(&mut self.result.conflicts, write.key.clone()),
                None => return true,
            }
            false
        });
        writes
    }

    async fn commit(&mut self, writes: &[Write]) -> Result<Option<i64>, B::Error> {
        let revision = self.backend.commit(transaction(writes)).await?;
        if let Some(revision) = revision {
            self.result.revision = revision;
            self.result.transactions += 1;
        }
        Ok(revision)
    }

    /// Counts the writes of the transaction at `revision`, after taking back those that brought back a key which
    /// was created and deleted since the revision `checked`.
    async fn count(&mut self, mut writes: Vec<Write>, checked: i64, revision: i64) -> Result<(), B::Error> {
        writes.retain(|write| {
            match write.action() {
                Action::Create => return true,
                Action::Update => self.result.updated += 1,
                Action::Delete => self.result.deleted += 1,
            }
            false
        });
        self.result.created += writes.len() as u64;
        if writes.is_empty() || revision == checked + 1 {
            return Ok(());
        }
        let check = self.backend.check(CheckRequest {
            keys: keys(&writes),
            through_revision: Some(revision - 1),
            ..check_request(self.revert)
        });
        for changed in check.await?.changed {
            let delete = Write {
                key: changed.key.0.clone(),
                expected: revision,
                content: None,
            };
            // If this fails, somebody has written the key again, which is as good.
            self.commit(&[delete]).await?;
            self.result.created = self.result.created.saturating_sub(1);
            skip(&mut self.result.conflicts, changed.key.0);
        }
        Ok(())
    }
}

/// Identifies a key's content, so that a check need not return values.
pub(super) fn digest(content: &Content) -> Blob {
    let mut context = Context::new(&SHA256);
    context.update(&content.lease.to_be_bytes());
    context.update(&content.value);
    context.finish().as_ref().to_vec().into()
}

pub(super) fn check_request(revert: &RevertRequest) -> CheckRequest {
    CheckRequest {
        prefix: revert.prefix.clone(),
        preview_revision: revert.preview_revision,
        ..CheckRequest::default()
    }
}

fn keys(writes: &[Write]) -> Vec<Blob> {
    writes.iter().map(|write| write.key.clone().into()).collect()
}

pub(super) fn has_room<'a>(listed: impl ExactSizeIterator<Item = &'a Blob>) -> bool {
    listed.len() < MAX_LISTED && listed.map(|key| key.len()).sum::<usize>() < MAX_LISTED_BYTES
}

pub(super) fn skip(skipped: &mut Skipped, key: Bytes) {
    skipped.count += 1;
    if has_room(skipped.keys.iter()) {
        skipped.keys.push(Bytes::copy_from_slice(&key).into());
    }
}

pub(super) fn difference(pair: &Pair) -> Difference {
    let (current, restored) = (
        pair.previewed.as_ref().map(|(_, content)| content),
        pair.earlier.as_ref(),
    );
    let cut =
        |content: &Content| Blob::from(content.value[..content.value.len().min(MAX_SAMPLE_VALUE)].to_vec());
    let is_long = |content: &Content| content.value.len() > MAX_SAMPLE_VALUE;
    Difference {
        key: pair.key.to_vec().into(),
        action: match (current, restored) {
            (_, None) => Action::Delete,
            (None, _) => Action::Create,
            _ => Action::Update,
        },
        current: current.map(cut),
        restored: restored.map(cut),
        truncated: current.is_some_and(is_long) || restored.is_some_and(is_long),
        lease: None,
    }
}
