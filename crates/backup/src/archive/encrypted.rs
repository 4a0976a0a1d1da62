//! Connects the [`Keys`] to an archive, and encrypts and decrypts snapshots while they are transferred.

use std::io::{self, BufWriter, Read, Write};
use std::sync::mpsc::{self as blocking, SyncSender};

use bytes::{Buf, Bytes};
use object_store::{GetOptions, GetRange, ObjectStore};
use quorate_archive::{Cipher, Error, Extent, Rejection};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::task::spawn_blocking;

use super::objects::{Archive, ArchiveError, is_database_size};
use crate::Part;
use crate::encryption::{DecryptError, Keys, MAX_HEADER_BYTES, max_encrypted_size};

/// The size of an encrypted part. Some stores need parts of equal size.
const PART_BYTES: usize = 64 << 10;
/// Parts that may wait between two threads.
const AHEAD: usize = 4;

#[derive(Clone, Debug)]
pub(super) struct Encryption {
    pub keys: Keys,
    pub accepts_unencrypted: bool,
    /// The keys only decrypt.
    pub is_off: bool,
}

impl Cipher for Encryption {
    fn key(&self) -> &str {
        self.keys.id()
    }

    fn encrypts(&self) -> bool {
        !self.is_off
    }

    fn accepts_unencrypted(&self) -> bool {
        self.accepts_unencrypted
    }

    fn encrypt(&self, path: &str, mut content: &[u8]) -> Bytes {
        let mut object = Vec::with_capacity(max_encrypted_size(content.len() as u64) as usize);
        let encrypted = self.keys.encrypt(path, &mut content, &mut object);
        encrypted.expect("memory does not fail");
        object.into()
    }

    fn decrypt(&self, path: &str, mut object: &[u8]) -> Result<Bytes, Rejection> {
        let mut content = Vec::with_capacity(object.len());
        match self.keys.decrypt(Some(path), &mut object, &mut content) {
            Ok(()) => Ok(content.into()),
            Err(DecryptError::Rejected(rejection)) => Err(rejection),
            // Memory does not fail, so this is about the object.
            Err(DecryptError::Io(_)) => Err(Rejection::Modified),
        }
    }
}

/// Encrypts the parts of a snapshot on another thread. The result has a last part only if the source had one.
pub(super) fn encrypt_parts(
    keys: Keys,
    path: String,
    source: Receiver<io::Result<Part>>,
) -> Receiver<io::Result<Part>> {
    let (parts, encrypted) = mpsc::channel(AHEAD);
    spawn_blocking(move || {
        if let Err(error) = copy_encrypted(&keys, &path, source, parts.clone()) {
            // The upload may have been cancelled.
            let _ = parts.blocking_send(Err(error));
        }
    });
    encrypted
}

fn copy_encrypted(
    keys: &Keys,
    path: &str,
    mut source: Receiver<io::Result<Part>>,
    parts: Sender<io::Result<Part>>,
) -> io::Result<()> {
    let mut next = || {
        source
            .blocking_recv()
            .unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
    };
    let mut part = next()?;
    let output = PartWriter {
        parts,
        buffer: Vec::new(),
        remaining: max_encrypted_size(part.bytes.len() as u64 + part.remaining),
    };
    let mut writer = keys.writer(path, output)?;
    loop {
        writer.write_all(&part.bytes)?;
        if part.is_last {
            return writer.finish()?.send(true);
        }
        part = next()?;
    }
}

struct PartWriter {
    parts: Sender<io::Result<Part>>,
    buffer: Vec<u8>,
    /// An upper bound.
    remaining: u64,
}

impl PartWriter {
    fn send(&mut self, is_last: bool) -> io::Result<()> {
        let bytes = Bytes::from(std::mem::take(&mut self.buffer));
        self.remaining = self.remaining.saturating_sub(bytes.len() as u64);
        let remaining = self.remaining;
        let sent = self.parts.blocking_send(Ok(Part {
            bytes,
            remaining,
            is_last,
        }));
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for PartWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A full part waits for more bytes, so that the last one is never empty.
        if self.buffer.len() == PART_BYTES {
            self.send(false)?;
        }
        let length = bytes.len().min(PART_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The end of a download that feeds the decrypting thread. It waits at most for the decryption of one chunk.
struct ChunkWriter(SyncSender<Bytes>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.send(Bytes::copy_from_slice(bytes));
        sent.map(|()| bytes.len())
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct ChunkReader(blocking::Receiver<Bytes>, Bytes);

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.1.is_empty() {
            self.1 = self.0.iter().find(|chunk| !chunk.is_empty()).unwrap_or_default();
        }
        (&mut self.1).reader().read(buffer)
    }
}

impl Archive {
    /// Downloads a snapshot, and authenticates and decrypts it.
    pub(super) async fn download_decrypted(
        &self,
        keys: &Keys,
        path: &str,
        output: impl Write + Send + 'static,
    ) -> Result<(), Error> {
        let (chunks, received) = blocking::sync_channel(AHEAD);
        let (keys, name) = (keys.clone(), path.to_owned());
        let decrypted = spawn_blocking(move || {
            let mut input = ChunkReader(received, Bytes::new());
            keys.decrypt(Some(&name), &mut input, &mut BufWriter::new(output))
        });
        let downloaded = self.download(path, &mut ChunkWriter(chunks)).await;
        match (downloaded, decrypted.await.map_err(Error::io)?) {
            // A download that fails looks like a truncated object, which it need not be.
            (Err(error @ ArchiveError::Store(_)), _) => Err(Error::io(error)),
            (_, Err(DecryptError::Rejected(rejection))) => Err(rejection.of(path)),
            (_, Err(DecryptError::Io(error))) => Err(Error::io(error)),
            (downloaded, Ok(())) => downloaded.map_err(Error::io),
        }
    }

    pub(super) async fn authenticate(
        &self,
        keys: &Keys,
        path: &str,
        size: u64,
        extent: Extent,
    ) -> Result<(), Error> {
        if extent == Extent::Whole {
            return self.download_decrypted(keys, path, io::sink()).await;
        }
        if size == 0 {
            return Err(Rejection::Modified.of(path));
        }
        let options = GetOptions {
            range: Some(GetRange::Bounded(0..size.min(MAX_HEADER_BYTES))),
            ..GetOptions::default()
        };
        let start = async {
            self.store
                .get_opts(&self.location(path).await?, options)
                .await?
                .bytes()
                .await
        };
        let start = start.await.map_err(|error| match error {
            object_store::Error::NotFound { .. } => Error::Missing(path.to_owned()),
            error => Error::io(ArchiveError::from(error)),
        })?;
        match keys.content_size(path, &start, size) {
            Ok(size) if is_database_size(size) => Ok(()),
            Ok(_) => Err(Rejection::Modified.of(path)),
            Err(rejection) => Err(rejection.of(path)),
        }
    }
}

#[cfg(test)]
mod tests;
