//! Moves snapshots, which may be far larger than memory, to and from an archive.

use std::io::{self, Write};

use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryStreamExt};
use object_store::{GetOptions, GetRange, MultipartUpload, ObjectStore, ObjectStoreExt, PutPayloadMut};
use tokio::sync::mpsc::{Receiver, Sender};

use super::encrypted::encrypt_parts;
use super::objects::{Archive, ArchiveError};
use crate::Part;

/// Parts of a snapshot that are sent at the same time.
const PARALLEL: usize = 4;
/// S3's limits for a multipart upload.
const MIN_PART_BYTES: u64 = 5 << 20;
const MAX_PARTS: u64 = 10_000;

/// An unfinished multipart upload. S3 keeps and bills its parts until it is aborted, so dropping it aborts
/// it.
struct Unfinished {
    upload: Option<Box<dyn MultipartUpload>>,
    /// Held until the abort is done.
    pending: Sender<()>,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        let (Some(mut upload), pending) = (self.upload.take(), self.pending.clone()) else {
            return;
        };
        tokio::spawn(async move {
            if let Err(error) = upload.abort().await {
                tracing::warn!(%error, "cannot abort the upload of a snapshot");
            }
            drop(pending);
        });
    }
}

/// The size of the parts of a database, which is followed by its checksum.
fn part_bytes(database: u64) -> usize {
    usize::try_from(database.div_ceil(MAX_PARTS - 1).max(MIN_PART_BYTES)).unwrap_or(usize::MAX)
}

impl Archive {
    /// Uploads an exported snapshot. `pending` is dropped when nothing is left to clean up.
    pub(super) async fn upload(
        &self,
        path: &str,
        source: Receiver<io::Result<Part>>,
        pending: Sender<()>,
    ) -> Result<(), ArchiveError> {
        let source = match self.encryption.as_ref().filter(|it| !it.is_off) {
            Some(encryption) => encrypt_parts(encryption.keys.clone(), path.to_owned(), source),
            None => source,
        };
        self.write(path, self.upload_parts(path, source, pending)).await
    }

    async fn upload_parts(
        &self,
        path: &str,
        mut source: Receiver<io::Result<Part>>,
        pending: Sender<()>,
    ) -> Result<(), ArchiveError> {
        // A snapshot without its last chunk is incomplete, whatever ended the thread that writes it.
        let mut next = async || {
            source
                .recv()
                .await
                .unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
        };
        let mut chunk = next().await?;
        let part_bytes = part_bytes(chunk.bytes.len() as u64 + chunk.remaining);
        let upload = Some(self.store.put_multipart(&self.location(path).await?).await?);
        let mut unfinished = Unfinished { upload, pending };
        let upload = unfinished.upload.as_mut().expect("just set");
        let (mut part, mut sending) = (PutPayloadMut::new(), FuturesUnordered::new());
        loop {
            part.push(chunk.bytes);
            if chunk.is_last || part.content_length() >= part_bytes {
                sending.push(upload.put_part(std::mem::take(&mut part).freeze()));
            }
            if chunk.is_last {
                break;
            }
            chunk = loop {
                tokio::select! {
                    Some(sent) = sending.next() => sent?,
                    chunk = next(), if sending.len() < PARALLEL => break chunk?,
                }
            };
        }
        sending.try_collect::<()>().await?;
        upload.complete().await?;
        unfinished.upload = None;
        Ok(())
    }

    /// Copies an object to `file` as it is stored. An interrupted download resumes as long as it has made progress.
    ///
    /// # Errors
    /// If the store or the file fails.
    pub async fn download(&self, path: &str, file: &mut impl Write) -> Result<(), ArchiveError> {
        let location = self.location(path).await?;
        let mut offset = 0;
        loop {
            let (start, range) = (offset, (offset > 0).then_some(GetRange::Offset(offset)));
            let options = GetOptions {
                range,
                ..GetOptions::default()
            };
            let mut chunks = self.store.get_opts(&location, options).await?.into_stream();
            loop {
                match chunks.next().await {
                    None => return Ok(()),
                    Some(Ok(chunk)) => {
                        file.write_all(&chunk)?;
                        offset += chunk.len() as u64;
                    }
                    Some(Err(_)) if offset > start => break,
                    Some(Err(error)) => return Err(error.into()),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
