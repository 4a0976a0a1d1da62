//! The whole state as a stream, for backups and for a member that needs entries that the log no longer has.
//!
//! The stream is `"QKVS"`, a version byte, then records. A record has a tag byte, the lengths of key and
//! value as varints, the key, the value. Tag 0 is the state record ([`Flushed`]) and comes first. Then come
//! the [rows](crate::store::wire) in order. Tag 255 ends the stream: its key is the number of rows, its value
//! the CRC32C of everything before. The receiver builds a new store, and uses it only if the stream is
//! complete and its checksum right.
//!
//! Once an upgrade is finalized, members send each other pages instead: see [`sender`], [`receiver`] and [`tail`].

mod install;
mod receiver;
mod record;
mod sender;
mod tail;
#[cfg(test)]
mod tests;

use std::io::{self, Read};
use std::ops::Bound;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_base::{LogId, SnapshotReader};

use crate::codec::put_varint;
use crate::options::Options;
use crate::store::build::{Builder, invalid, undecodable};
use crate::store::file::File;
use crate::store::flush::Frozen;
use crate::store::meta::{Flushed, Format};
use crate::store::row::{Attached, Changes, Leases, Row};
use crate::store::table::Table;
use crate::store::view::{Layers, View};
use crate::store::wire;
pub(crate) use install::Incoming;
pub(crate) use receiver::Receiver;
pub(crate) use sender::Sender;

/// From this feature level on, every member can receive pages.
pub(crate) const PAGES_LEVEL: u32 = 7;

const MAGIC: &[u8] = b"QKVS\x01";
const STATE: u8 = 0;
const END: u8 = 255;
/// The sender encodes about this many bytes at a time.
const STEP: usize = 64 << 10;
/// No key or value is longer. A longer length in a stream is damage, and must not allocate memory.
const MAX_FIELD: u64 = 1 << 30;

/// The encoded part of a stream that is not read yet.
struct Output {
    buffer: BytesMut,
    crc: u32,
    rows: u64,
}

impl Output {
    /// Begins a stream with its state record.
    fn of(state: &Flushed) -> Output {
        let mut output = Output {
            buffer: BytesMut::from(MAGIC),
            crc: crc32c::crc32c(MAGIC),
            rows: 0,
        };
        output.record(STATE, b"", &state.encode(Format::Snapshot));
        output
    }

    fn row(&mut self, tag: u8, key: &[u8], value: &[u8]) {
        self.record(tag, key, value);
        self.rows += 1;
    }

    fn trailer(&mut self) {
        let crc = self.crc.to_be_bytes();
        self.record(END, &self.rows.to_be_bytes(), &crc);
    }

    fn record(&mut self, tag: u8, key: &[u8], value: &[u8]) {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(&[tag]);
        put_varint(&mut self.buffer, key.len() as u64);
        put_varint(&mut self.buffer, value.len() as u64);
        self.buffer.extend_from_slice(key);
        self.buffer.extend_from_slice(value);
        self.crc = crc32c::crc32c_append(self.crc, &self.buffer[start..]);
    }
}

/// A snapshot being sent. It keeps the tables as they were when it was taken.
pub(crate) struct Stream {
    active: Arc<Table>,
    frozen: Option<Arc<Frozen>>,
    view: Arc<View>,
    output: Output,
    next: Next,
}

/// The table to send next, from this key on.
#[derive(Clone)]
enum Next {
    Events(Option<<Changes as Row>::Key>),
    Leases(Option<<Leases as Row>::Key>),
    Attached(Option<<Attached as Row>::Key>),
    /// The changes of a [`tail`], which has no further tables.
    Tail(<Changes as Row>::Key),
    Trailer,
    Done,
}

impl Stream {
    /// A snapshot of these tables, which hold `state`.
    pub(crate) fn new(
        (active, frozen): (Arc<Table>, Option<Arc<Frozen>>),
        view: Arc<View>,
        state: &Flushed,
    ) -> Stream {
        Stream {
            active,
            frozen,
            view,
            output: Output::of(state),
            next: Next::Events(None),
        }
    }

    /// Encodes rows of a table until a step is full. Returns the key to go on from, or `None` at the end of
    /// the table.
    fn rows<R: Row>(
        &mut self,
        tag: u8,
        from: Option<R::Key>,
        put_value: impl Fn(&R::Value, &mut Vec<u8>),
    ) -> io::Result<Option<R::Key>> {
        let layers = Layers {
            active: &self.active,
            frozen: self.frozen.as_ref().map(|frozen| &*frozen.table),
            view: &self.view,
        };
        let bounds = (from.map_or(Bound::Unbounded, Bound::Included), Bound::Unbounded);
        let (mut key, mut value) = (Vec::new(), Vec::new());
        for row in layers.range::<R>(&bounds)? {
            let row = row?;
            if self.output.buffer.len() >= STEP {
                return Ok(Some(row.key));
            }
            key.clear();
            value.clear();
            R::put_key(&row.key, &mut key);
            put_value(&row.value()?, &mut value);
            self.output.row(tag, &key, &value);
        }
        Ok(None)
    }

    fn step(&mut self) -> io::Result<()> {
        // An error leaves `next` as it is, so that the same step fails again. Otherwise a stream that was cut
        // short could seem complete.
        self.next = match self.next.clone() {
            Next::Events(from) => match self.rows::<Changes>(wire::EVENTS, from, wire::put_event)? {
                None => Next::Leases(None),
                more => Next::Events(more),
            },
            Next::Leases(from) => match self.rows::<Leases>(wire::LEASES, from, Leases::put_value)? {
                None => Next::Attached(None),
                more => Next::Leases(more),
            },
            Next::Attached(from) => match self.rows::<Attached>(wire::ATTACHED, from, Attached::put_value)? {
                None => Next::Trailer,
                more => Next::Attached(more),
            },
            Next::Tail(from) => self
                .rows::<Changes>(wire::EVENTS, Some(from), wire::put_event)?
                .map_or(Next::Trailer, Next::Tail),
            Next::Trailer => {
                self.output.trailer();
                Next::Done
            }
            Next::Done => Next::Done,
        };
        Ok(())
    }
}

impl SnapshotReader for Stream {
    fn read_chunk(&mut self, max: usize) -> io::Result<Bytes> {
        assert!(max > 0, "an empty chunk means the end");
        while self.output.buffer.len() < max.min(STEP) && !matches!(self.next, Next::Done) {
            self.step()?;
        }
        let len = self.output.buffer.len().min(max);
        Ok(self.output.buffer.split_to(len).freeze())
    }
}

/// Builds a store from a stream. Returns the state that it holds.
fn receive(file: &File, options: &Options, at: LogId, source: &mut dyn Read) -> io::Result<Flushed> {
    let (mut input, state) = Input::open(source, at)?;
    let mut builder = Builder::new(file, options)?;
    while let Some(tag) = input.row()? {
        match tag {
            wire::CURRENT..=wire::ATTACHED => builder.add_row(tag, &input.key, &input.value)?,
            _ => return Err(invalid(&format!("unknown record {tag}"))),
        }
    }
    builder.finish(state)
}

/// The received stream, with the checksum of what was read.
struct Input<R> {
    source: io::BufReader<R>,
    crc: u32,
    rows: u64,
    /// The fields of the last record.
    key: Vec<u8>,
    value: Vec<u8>,
}

impl<R: Read> Input<R> {
    /// Reads up to the first row, and returns the state.
    fn open(source: R, at: LogId) -> io::Result<(Input<R>, Flushed)> {
        let mut input = Input {
            source: io::BufReader::with_capacity(STEP, source),
            crc: 0,
            rows: 0,
            key: Vec::new(),
            value: Vec::new(),
        };
        let mut magic = [0; MAGIC.len()];
        input.fill(&mut magic)?;
        if magic != MAGIC {
            return Err(invalid("not a snapshot, or an unsupported format version"));
        }
        if input.record()? != STATE {
            return Err(invalid("the state record is missing"));
        }
        let state = Flushed::decode(&input.value, &[Format::Snapshot]).map_err(undecodable)?;
        if state.meta.applied != at {
            return Err(invalid(&format!(
                "taken at entry {}, expected entry {at}",
                state.meta.applied
            )));
        }
        Ok((input, state))
    }

    /// Reads the next row, and returns its tag. `None` at the end of an intact stream.
    fn row(&mut self) -> io::Result<Option<u8>> {
        let crc = self.crc;
        match self.record()? {
            END if self.key == self.rows.to_be_bytes() && self.value == crc.to_be_bytes() => Ok(None),
            END => Err(invalid("checksum mismatch")),
            tag => {
                self.rows += 1;
                Ok(Some(tag))
            }
        }
    }

    fn fill(&mut self, out: &mut [u8]) -> io::Result<()> {
        self.source.read_exact(out)?;
        self.crc = crc32c::crc32c_append(self.crc, out);
        Ok(())
    }

    fn varint(&mut self) -> io::Result<u64> {
        let mut value = 0;
        for shift in (0..35).step_by(7) {
            let mut byte = [0];
            self.fill(&mut byte)?;
            value |= u64::from(byte[0] & 0x7f) << shift;
            if byte[0] & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(invalid("a length is out of bounds"))
    }

    /// Reads the next record into `key` and `value`, and returns its tag.
    fn record(&mut self) -> io::Result<u8> {
        let mut tag = [0];
        self.fill(&mut tag)?;
        let lengths = [self.varint()?, self.varint()?];
        for (field, len) in [&mut self.key, &mut self.value].into_iter().zip(lengths) {
            if len > MAX_FIELD {
                return Err(invalid("a length is out of bounds"));
            }
            // The buffer grows only as bytes arrive, so a damaged length takes no more memory than the stream has
            // bytes.
            field.clear();
            if (&mut self.source).take(len).read_to_end(field)? as u64 != len {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.crc = crc32c::crc32c_append(self.crc, field);
        }
        Ok(tag[0])
    }
}
