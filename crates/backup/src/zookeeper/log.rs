//! Reads ZooKeeper's transaction logs, and checks that they continue a snapshot without a gap.
//!
//! ```text
//! header   "ZKLG", version, database ID
//! record   Adler-32 of the transaction (8 bytes), length, transaction, 'B'
//! padding  zeros, which ZooKeeper preallocates
//! ```
//!
//! A crash leaves a *torn* record: a prefix of one, followed by zeros or by the end of the file. ZooKeeper never
//! repairs it and continues in a new file, so any file may end with one.

use std::fs::File;
use std::io::{BufRead, BufReader};

use adler2::{Adler32, adler32_slice};

use super::error::{Defect, SourceError, Warning};
use super::files::DataFile;
use super::jute::Reader;
use super::node::counter;
use super::txn::{self, Txn};

const FILE_HEADER: usize = 16;
const RECORD_HEADER: usize = 12;
const END_MARKER: u8 = b'B';
/// The offset of the zxid in a transaction.
const ZXID_OFFSET: usize = 12;

/// Where the logs end.
pub struct End {
    /// The last zxid, or the snapshot's if no transaction follows it.
    pub zxid: i64,
    /// The torn records that no later file repeats.
    pub warnings: Vec<Warning>,
}

/// Calls `each` with every transaction after the zxid `base`. `logs` are sorted by zxid.
pub fn read_after(
    logs: &[DataFile],
    base: i64,
    mut each: impl FnMut(Txn) -> Result<(), SourceError>,
) -> Result<End, SourceError> {
    // A file is named after its first transaction.
    let first = logs.iter().rposition(|log| log.zxid <= base + 1).unwrap_or(0);
    let (mut last, mut warnings, mut torn) = (base, Vec::new(), None);
    for log in &logs[first..] {
        let gap = |offset, previous, found| SourceError::Gap {
            path: log.path.clone(),
            offset,
            previous,
            found,
        };
        // This also finds a gap before a file that has no complete record.
        if log.zxid > base && !follows(last, log.zxid) {
            return Err(gap(0, last, log.zxid));
        }
        let file = File::open(&log.path).map_err(SourceError::io(&log.path))?;
        let mut records = Records::new(BufReader::new(file));
        while let Some(txn) = records.next_txn().map_err(|defect| SourceError::Log {
            path: log.path.clone(),
            offset: records.start,
            defect,
        })? {
            if txn.zxid <= base && last == base {
                continue;
            }
            if !follows(last, txn.zxid) {
                return Err(gap(records.start, last, txn.zxid));
            }
            warnings.extend(torn.take().filter(|_| txn.zxid != last + 1));
            last = txn.zxid;
            each(txn)?;
        }
        if records.is_torn {
            warnings.extend(torn.replace(Warning::TornRecord {
                path: log.path.clone(),
                offset: records.start,
            }));
        }
    }
    warnings.extend(torn);
    Ok(End { zxid: last, warnings })
}

/// Whether `next` is the successor of `previous`, or the first transaction of a later epoch.
fn follows(previous: i64, next: i64) -> bool {
    next == previous + 1 || next > previous && counter(next) == 1
}

/// The records of one file.
struct Records<R> {
    reader: Reader<R>,
    /// The offset of the current record.
    start: u64,
    is_torn: bool,
}

impl<R: BufRead> Records<R> {
    fn new(input: R) -> Records<R> {
        Records {
            reader: Reader::new(input),
            start: 0,
            is_torn: false,
        }
    }

    fn next_txn(&mut self) -> Result<Option<Txn>, Defect> {
        if self.reader.offset == 0 {
            let header = self.reader.up_to(FILE_HEADER)?;
            match Reader::new(&header[..]).file_header(b"ZKLG") {
                // ZooKeeper writes the header before it pads the file.
                Err(Defect::Truncated) => return self.end(&header),
                result => result?,
            }
        }
        self.start = self.reader.offset;
        let header = self.reader.up_to(RECORD_HEADER)?;
        if header.len() < RECORD_HEADER {
            return self.end(&header);
        }
        let mut fields = Reader::new(&header[..]);
        let checksum = u32::try_from(fields.long()?).map_err(|_| Defect::Checksum)?;
        let length = fields.length()?.ok_or(Defect::Length(-1))?;
        if length == 0 {
            return self.end(&header);
        }
        let body = self.reader.up_to(length + 1)?;
        match body.get(length) {
            Some(&END_MARKER) if adler32_slice(&body[..length]) == checksum => {
                txn::decode(&body[..length]).map(Some)
            }
            Some(&END_MARKER) => Err(Defect::Checksum),
            Some(1..) => Err(Defect::Marker),
            // A corrupt length can also point into the padding, and must not hide the records before that.
            _ if has_complete_record(&body, checksum) => Err(Defect::Length(length as i32)),
            _ => self.end(&header),
        }
    }

    /// Ends the file at an incomplete record that begins with `header`. Only padding may follow.
    fn end(&mut self, header: &[u8]) -> Result<Option<Txn>, Defect> {
        const ZEROS: [u8; 4096] = [0; 4096];
        self.is_torn = *header != ZEROS[..header.len()];
        loop {
            let rest = self.reader.input.fill_buf()?;
            let length = rest.len().min(ZEROS.len());
            if length == 0 {
                return Ok(None);
            }
            if rest[..length] != ZEROS[..length] {
                return Err(if self.is_torn {
                    Defect::Marker
                } else {
                    Defect::Trailing
                });
            }
            self.reader.input.consume(length);
        }
    }
}

/// Whether the bytes that a record's length covers hold the end of that record, or the start of the next.
fn has_complete_record(body: &[u8], checksum: u32) -> bool {
    let zxid_at = |offset: usize| Some(i64::from_be_bytes(*body.get(offset..)?.first_chunk()?));
    let successor = zxid_at(ZXID_OFFSET).and_then(|zxid| zxid.checked_add(1));
    let (mut prefix, mut hashed) = (Adler32::new(), 0);
    (0..body.len())
        .filter(|&at| body[at] == END_MARKER)
        .any(|marker| {
            prefix.write_slice(&body[hashed..marker]);
            hashed = marker;
            prefix.checksum() == checksum
                || successor.is_some() && zxid_at(marker + 1 + RECORD_HEADER + ZXID_OFFSET) == successor
        })
}
