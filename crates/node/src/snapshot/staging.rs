//! The staging file of an incoming snapshot: its bytes, and how [`StageOp`]s are carried out on a [`Disk`].
//! All drivers use this code. It does not know what the transfer's description means or when the snapshot is
//! installed.
//!
//! All numbers are little-endian.
//!
//! | part | bytes |
//! | --- | --- |
//! | header | `QUORSTG1`; length of what follows (u32); what transfer this is, as the node describes it; CRC32C of all that (u32) |
//! | a piece | its length, not 0 (u32); CRC32C of the snapshot up to its end (u32); CRC32C over the header's checksum and these two (u32); its bytes |
//! | a checkpoint | as a piece, with the top bit of its length set. Its bytes are the length of the snapshot so far (u64), the checkpoint of the [sink](SnapshotSink), and their CRC32C, starting from the header's (u32). |
//! | the end | as a piece of length 0 |
//!
//! The third number ties a piece to this file's header, so that old data of an earlier transfer on the medium
//! is not taken for a piece of this one. After a crash, everything before the first damaged piece is what the
//! sender sent. Checkpoints come before all pieces, and each stands for all that the sink had taken by then.

use std::io::{self, ErrorKind, IoSlice, Read};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate_base::disk::is_full;
use quorate_base::machine::SnapshotSink;
use quorate_base::{Damage, DamageKind, Disk, DiskFile, LogId};
use quorate_marks::reached;

use super::incoming::Identity;
use crate::event::{Event, StageOp, StreamId};

/// The staging file's name.
pub const STAGING: &str = "incoming-snapshot";

const MAGIC: &[u8; 8] = b"QUORSTG1";
/// Bytes before the content of each piece.
const PIECE_HEAD: u64 = 12;
/// Marks a checkpoint in the length of a piece.
const CHECKPOINT: u32 = 1 << 31;
/// The longest description of a transfer. It names one configuration.
const MAX_ABOUT: u32 = 16 << 20;
/// One [`StageOp::Check`] reads about this much, since the log waits for it.
const CHECK_BYTES: u64 = 1 << 20;

/// Carries out the node's operations on the staging file, on the thread that serves the log.
#[derive(Debug)]
pub struct Staging {
    disk: Arc<dyn Disk>,
    /// The file that is being written.
    open: Option<Open>,
    /// The file that an earlier run left, as far as it was checked.
    found: Option<Found>,
    sink: Sink,
}

/// The mutex is never locked. It only makes [`Staging`] `Sync`.
#[derive(Debug, Default)]
struct Sink(Mutex<Option<Box<dyn SnapshotSink>>>);

impl Sink {
    fn get(&mut self) -> &mut Option<Box<dyn SnapshotSink>> {
        self.0.get_mut().expect("it is never locked")
    }
}

#[derive(Debug)]
struct Open {
    stream: StreamId,
    end: End,
    /// The directory was synced, so the file's name is durable.
    dir_synced: bool,
    /// The sink has taken pieces since the last checkpoint.
    needs_checkpoint: bool,
}

#[derive(Debug)]
struct Found {
    about: Bytes,
    end: End,
    size: u64,
    /// The file was written again up to here.
    rewritten: u64,
}

/// A position in the file, for writing or reading.
#[derive(Clone, Debug)]
struct End {
    file: Arc<dyn DiskFile>,
    /// The header's checksum.
    salt: u32,
    /// The offset of the next piece.
    at: u64,
    /// Bytes of the snapshot before that offset, and their checksum.
    len: u64,
    crc: u32,
    /// The bytes of these that the sink has.
    sunk: u64,
    /// The last checkpoint that was read.
    checkpoint: Vec<u8>,
}

/// What precedes the content of a piece.
#[derive(Clone, Copy, Debug)]
struct PieceHead {
    len: u32,
    crc: u32,
}

impl PieceHead {
    fn content_len(self) -> u64 {
        u64::from(self.len & !CHECKPOINT)
    }

    fn is_checkpoint(self) -> bool {
        self.len & CHECKPOINT != 0
    }

    fn encode(self, salt: u32) -> [u8; PIECE_HEAD as usize] {
        let mut bytes = [0; PIECE_HEAD as usize];
        bytes[..4].copy_from_slice(&self.len.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.crc.to_le_bytes());
        let check = crc32c::crc32c_append(salt, &bytes[..8]);
        bytes[8..].copy_from_slice(&check.to_le_bytes());
        bytes
    }

    fn decode(bytes: [u8; PIECE_HEAD as usize], salt: u32) -> Option<PieceHead> {
        let number = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        let head = PieceHead {
            len: number(0),
            crc: number(4),
        };
        (head.encode(salt) == bytes).then_some(head)
    }
}

impl End {
    /// The position after the header.
    fn new(file: Arc<dyn DiskFile>, salt: u32, at: u64) -> End {
        End {
            file,
            salt,
            at,
            len: 0,
            crc: 0,
            sunk: 0,
            checkpoint: Vec::new(),
        }
    }

    /// The next piece, if it is intact. An empty one ends the snapshot.
    fn next(&self, size: u64) -> io::Result<Option<(PieceHead, Vec<u8>)>> {
        if size.saturating_sub(self.at) < PIECE_HEAD {
            reached!("node.staging.cut_piece_head", self.at < size);
            return Ok(None);
        }
        let mut bytes = [0; PIECE_HEAD as usize];
        self.file.read_at(self.at, &mut bytes)?;
        let Some(head) = PieceHead::decode(bytes, self.salt) else {
            reached!("node.staging.bad_piece_head");
            return Ok(None);
        };
        if head.content_len() > size - self.at - PIECE_HEAD {
            reached!("node.staging.cut_piece");
            return Ok(None);
        }
        let mut piece = vec![0; head.content_len() as usize];
        self.file.read_at(self.at + PIECE_HEAD, &mut piece)?;
        let right = if head.is_checkpoint() {
            piece.split_last_chunk().is_some_and(|(content, crc)| {
                content.len() >= 8 && crc32c::crc32c_append(self.salt, content).to_le_bytes() == *crc
            })
        } else {
            crc32c::crc32c_append(self.crc, &piece) == head.crc
        };
        reached!("node.staging.bad_piece", !right);
        Ok(right.then_some((head, piece)))
    }

    /// Moves past a piece.
    fn advance(&mut self, head: PieceHead, piece: &[u8]) {
        self.at += PIECE_HEAD + head.content_len();
        self.crc = head.crc;
        if let Some((len, rest)) = piece.split_first_chunk().filter(|_| head.is_checkpoint()) {
            self.len = u64::from_le_bytes(*len);
            (self.sunk, self.checkpoint) = (self.len, rest[..rest.len() - 4].to_vec());
        } else {
            self.len += head.content_len();
        }
    }

    /// `kind` is 0 or [`CHECKPOINT`].
    fn put(&mut self, kind: u32, crc: u32, bytes: &[u8]) -> io::Result<()> {
        let len = u32::try_from(bytes.len()).ok().filter(|len| *len < CHECKPOINT);
        let len = len.ok_or_else(|| invalid("a snapshot chunk exceeds the maximum frame size"))? | kind;
        let head = PieceHead { len, crc };
        let encoded = head.encode(self.salt);
        self.file
            .write_vectored_at(self.at, &[IoSlice::new(&encoded), IoSlice::new(bytes)])?;
        self.advance(head, bytes);
        Ok(())
    }
}

impl Open {
    /// Gives a piece to the sink, or else appends it. An empty one is the end.
    fn put(&mut self, sink: &mut Option<Box<dyn SnapshotSink>>, crc: u32, bytes: &[u8]) -> io::Result<()> {
        if let Some(sink) = sink
            && self.end.sunk == self.end.len
            && !bytes.is_empty()
            && sink.write(bytes)?
        {
            self.end.len += bytes.len() as u64;
            (self.end.sunk, self.end.crc, self.needs_checkpoint) = (self.end.len, crc, true);
            return Ok(());
        }
        self.checkpoint(sink)?;
        self.end.put(0, crc, bytes)
    }

    /// A checkpoint is written after the sink's sync, so whatever checkpoint a restart finds is true.
    fn checkpoint(&mut self, sink: &mut Option<Box<dyn SnapshotSink>>) -> io::Result<()> {
        if let Some(sink) = sink
            && std::mem::take(&mut self.needs_checkpoint)
        {
            let mut bytes = [&self.end.len.to_le_bytes()[..], &sink.sync()?].concat();
            bytes.extend(crc32c::crc32c_append(self.end.salt, &bytes).to_le_bytes());
            self.end.put(CHECKPOINT, self.end.crc, &bytes)?;
        }
        Ok(())
    }
}

impl Staging {
    /// Reads and writes nothing yet.
    pub fn new(disk: Arc<dyn Disk>) -> Staging {
        Staging {
            disk,
            open: None,
            found: None,
            sink: Sink::default(),
        }
    }

    /// Stages only what the state machine's sink does not take.
    pub fn with_sink(self, sink: Option<Box<dyn SnapshotSink>>) -> Staging {
        let sink = Sink(Mutex::new(sink));
        Staging { sink, ..self }
    }

    /// Carries out one operation. If the disk is full, the transfer fails and its space is freed.
    ///
    /// # Errors
    /// The errors of the disk, except for a full one. They are final.
    pub fn carry_out(&mut self, op: StageOp) -> io::Result<Option<Event>> {
        let stream = op.stream();
        match (self.try_carry_out(op), stream) {
            (Err(error), Some(stream)) if is_full(&error) => {
                reached!("node.staging.disk_full");
                if let Some(open) = self.open.take() {
                    // The node discards the file next, but on a full disk a removal may need space too. This
                    // frees some. If there is not even enough for this, the node can still go on.
                    let freed = self.sink.get().as_mut().map_or(Ok(()), |sink| sink.discard());
                    match freed.and(open.end.file.set_len(0)) {
                        Err(error) if !is_full(&error) => return Err(error),
                        _ => {}
                    }
                }
                Ok(Some(Event::StageFailed { stream }))
            }
            (result, _) => result,
        }
    }

    fn try_carry_out(&mut self, op: StageOp) -> io::Result<Option<Event>> {
        match op {
            StageOp::Check => self.check().map(Some),
            StageOp::Begin { stream, about } => self.begin(stream, &about).map(|()| None),
            StageOp::Resume { stream } => self.resume(stream).map(|()| None),
            StageOp::Write {
                stream,
                offset,
                crc,
                bytes,
            } => {
                if let Some(open) = current(&mut self.open, stream) {
                    assert_eq!(offset, open.end.len, "a piece is staged where the file ends");
                    open.put(self.sink.get(), crc, &bytes)?;
                }
                Ok(None)
            }
            StageOp::Sync { stream } => {
                if let Some(open) = current(&mut self.open, stream) {
                    open.checkpoint(self.sink.get())?;
                }
                self.sync(stream, false)
            }
            StageOp::Finish { stream } => {
                if let Some(open) = current(&mut self.open, stream) {
                    open.put(self.sink.get(), open.end.crc, &[])?;
                }
                self.sync(stream, true)
            }
            StageOp::Discard => {
                (self.open, self.found) = (None, None);
                self.discard().map(|()| None)
            }
        }
    }

    /// The checkpoints go first. Otherwise a crash could leave them with what the sink has of another transfer.
    fn discard(&mut self) -> io::Result<()> {
        discard(&*self.disk)?;
        self.sink.get().as_mut().map_or(Ok(()), |sink| sink.discard())
    }

    fn begin(&mut self, stream: StreamId, about: &[u8]) -> io::Result<()> {
        (self.open, self.found) = (None, None);
        if self.sink.get().is_some() {
            self.discard()?;
        }
        let file = self.disk.open(STAGING, true)?;
        let mut header = MAGIC.to_vec();
        let len = u32::try_from(about.len())
            .ok()
            .filter(|len| *len <= MAX_ABOUT)
            .ok_or_else(|| invalid("the snapshot transfer header is too long"))?;
        header.extend_from_slice(&len.to_le_bytes());
        header.extend_from_slice(about);
        let salt = crc32c::crc32c(&header);
        header.extend_from_slice(&salt.to_le_bytes());
        let end = End::new(file, salt, header.len() as u64);
        let open = self.open.insert(Open {
            stream,
            end,
            dir_synced: false,
            needs_checkpoint: false,
        });
        open.end.file.set_len(0)?;
        open.end.file.write_at(0, &header)
    }

    fn resume(&mut self, stream: StreamId) -> io::Result<()> {
        let found = self.found.take();
        let end = found.expect("only what was found is resumed").end;
        end.file.set_len(end.at)?;
        self.open = Some(Open {
            stream,
            end,
            dir_synced: true,
            needs_checkpoint: false,
        });
        Ok(())
    }

    fn sync(&mut self, stream: StreamId, finished: bool) -> io::Result<Option<Event>> {
        let disk = self.disk.clone();
        let Some(open) = current(&mut self.open, stream) else {
            reached!("node.staging.of_former_stream");
            return Ok(None);
        };
        open.end.file.sync()?;
        if !open.dir_synced {
            disk.sync_dir()?;
            open.dir_synced = true;
        }
        let len = open.end.len;
        if finished {
            // The state machine opens the file itself. This handle would keep the file's space after its
            // removal.
            self.open = None;
        }
        Ok(Some(Event::Staged {
            stream,
            len,
            finished,
        }))
    }

    /// Reads the next part of what an earlier run left. An unreadable part counts as missing, so the transfer
    /// starts again. If the disk is broken, writing shows it.
    fn check(&mut self) -> io::Result<Event> {
        if self.found.is_none() {
            self.found = find(&*self.disk)?;
        }
        let Some(found) = &mut self.found else {
            return Ok(Event::StageChecked {
                about: None,
                len: 0,
                crc: 0,
                end: true,
            });
        };
        let stop = found.end.at + CHECK_BYTES;
        let mut end = false;
        while !end && found.end.at < stop {
            match found.end.next(found.size) {
                Ok(Some((head, piece))) if head.len > 0 => found.end.advance(head, &piece),
                Ok(found) => {
                    reached!("node.staging.complete_already", found.is_some());
                    end = true;
                }
                Err(_) => {
                    reached!("node.staging.unreadable");
                    end = true;
                }
            }
        }
        let resume = |sink: &mut Box<dyn SnapshotSink>| sink.resume(&found.end.checkpoint).is_ok();
        let is_lost = end && found.end.sunk > 0 && !self.sink.get().as_mut().is_some_and(resume);
        if is_lost || !found.rewrite()? {
            reached!("node.staging.not_renewable");
            self.found = None;
            return Ok(Event::StageChecked {
                about: None,
                len: 0,
                crc: 0,
                end: true,
            });
        }
        if end {
            // The node reports this as staged, so it must be durable. An earlier run may have been killed
            // before it synced the file or the directory.
            found.end.file.sync()?;
            self.disk.sync_dir()?;
        }
        Ok(Event::StageChecked {
            about: Some(found.about.clone()),
            len: found.end.len,
            crc: found.end.crc,
            end,
        })
    }
}

impl Found {
    /// Writes the checked part again, so that the sync at the end makes it durable. An earlier run may have
    /// died of a failed sync. Then reads show pages that never reached the medium, and no later sync would
    /// write them. Returns false if the part cannot be read again, or if there is no room to write it. Any
    /// other error of writing is final.
    fn rewrite(&mut self) -> io::Result<bool> {
        let mut bytes = vec![0; usize::try_from(self.end.at - self.rewritten).map_err(io::Error::other)?];
        if self.end.file.read_at(self.rewritten, &mut bytes).is_err() {
            return Ok(false);
        }
        match self.end.file.write_at(self.rewritten, &bytes) {
            Err(error) if is_full(&error) => return Ok(false),
            written => written?,
        }
        self.rewritten = self.end.at;
        Ok(true)
    }
}

/// The open file, if it belongs to this transfer. Operations of a failed transfer may still arrive.
fn current(open: &mut Option<Open>, stream: StreamId) -> Option<&mut Open> {
    open.as_mut().filter(|open| open.stream == stream)
}

/// Opens the staging file, if there is one with an intact header.
fn find(disk: &dyn Disk) -> io::Result<Option<Found>> {
    let file = match disk.open(STAGING, false) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let size = file.len()?;
    Ok(header(&file, size).unwrap_or(None).map(|(about, salt, at)| {
        let end = End::new(file, salt, at);
        let rewritten = 0;
        Found {
            about,
            end,
            size,
            rewritten,
        }
    }))
}

/// The description in the header, its checksum, and where the header ends. `None` if it is not intact.
fn header(file: &Arc<dyn DiskFile>, size: u64) -> io::Result<Option<(Bytes, u32, u64)>> {
    const FIXED: usize = MAGIC.len() + 4;
    if size < FIXED as u64 {
        reached!("node.staging.cut_header");
        return Ok(None);
    }
    let mut bytes = vec![0; FIXED];
    file.read_at(0, &mut bytes)?;
    let len = u32::from_le_bytes([bytes[8], bytes[9], bytes[10], bytes[11]]);
    let end = FIXED as u64 + u64::from(len) + 4;
    if &bytes[..MAGIC.len()] != MAGIC || len > MAX_ABOUT || size < end {
        reached!("node.staging.bad_header");
        return Ok(None);
    }
    bytes.resize(end as usize, 0);
    file.read_at(FIXED as u64, &mut bytes[FIXED..])?;
    let check = bytes.split_off(end as usize - 4);
    let salt = crc32c::crc32c(&bytes);
    let about = Bytes::from(bytes).slice(FIXED..);
    reached!("node.staging.bad_header_checksum", check != salt.to_le_bytes());
    Ok((check == salt.to_le_bytes()).then_some((about, salt, end)))
}

fn invalid(what: &str) -> io::Error {
    Damage::new(DamageKind::Corrupt, format!("{STAGING}: {what}")).into()
}

/// The last entry of the snapshot in the staging file, if there is one. The file may be incomplete.
///
/// # Errors
/// Those of the disk.
pub fn staged(disk: &dyn Disk) -> io::Result<Option<LogId>> {
    let file = match disk.open(STAGING, false) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let transfer = header(&file, file.len()?)?.and_then(|(about, ..)| Identity::decode(about).ok());
    Ok(transfer.map(|transfer| transfer.meta.last))
}

/// Lets the state machine restore the staged snapshot, and then removes the file. `take_over` must return
/// only when the machine has made the content durable, since the next start needs the file until then.
///
/// # Errors
/// Those of [`StagingReader::open`], of `take_over` and of the disk.
pub fn restore(
    disk: &dyn Disk,
    take_over: impl FnOnce(&mut StagingReader) -> io::Result<()>,
) -> io::Result<()> {
    take_over(&mut StagingReader::open(disk)?)?;
    discard(disk)
}

/// Removes the staging file if there is one.
fn discard(disk: &dyn Disk) -> io::Result<()> {
    match disk.remove(STAGING) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => disk.sync_dir(),
    }
}

/// Reads the staged snapshot and checks it. Whoever reads to the end has read what was sent, with the
/// last checkpoint in place of what a sink has taken.
#[derive(Debug)]
pub struct StagingReader {
    end: End,
    size: u64,
    piece: io::Cursor<Vec<u8>>,
    done: bool,
}

impl StagingReader {
    /// Opens a staging file that was finished.
    ///
    /// # Errors
    /// Those of the disk; [`ErrorKind::NotFound`] without a staging file, [`ErrorKind::InvalidData`] if its
    /// header is damaged.
    pub fn open(disk: &dyn Disk) -> io::Result<StagingReader> {
        let file = disk.open(STAGING, false)?;
        let size = file.len()?;
        let (_, salt, at) = header(&file, size)?.ok_or_else(|| invalid("the header is corrupt"))?;
        let end = End::new(file, salt, at);
        Ok(StagingReader {
            end,
            size,
            piece: io::Cursor::default(),
            done: false,
        })
    }
}

impl Read for StagingReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.piece.read(buf)?;
            if count > 0 || buf.is_empty() || self.done {
                return Ok(count);
            }
            let at = self.end.at;
            let (head, mut piece) = self
                .end
                .next(self.size)?
                .ok_or_else(|| invalid(&format!("corrupt or truncated at byte {at}")))?;
            self.end.advance(head, &piece);
            self.done = head.len == 0;
            if !head.is_checkpoint() {
                piece.splice(..0, std::mem::take(&mut self.end.checkpoint));
                self.piece = io::Cursor::new(piece);
            }
        }
    }
}
