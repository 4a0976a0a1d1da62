//! [`Output`]: the frames that a connection has yet to send. Notifications may be shared with other connections, and
//! are then copied only as the client reads them.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_kv::watch::{Charge, Meter};

/// Frames that several connections send.
#[derive(Debug)]
pub(crate) struct SharedFrames {
    bytes: Vec<u8>,
    _charge: Charge,
}

impl SharedFrames {
    pub fn new(bytes: Vec<u8>, meter: &Meter) -> Arc<SharedFrames> {
        let _charge = meter.charge(bytes.len());
        Arc::new(SharedFrames { bytes, _charge })
    }
}

#[derive(Debug)]
enum Part {
    Owned(Vec<u8>),
    Shared(Arc<SharedFrames>),
}

impl Part {
    fn bytes(&self) -> &[u8] {
        match self {
            Part::Owned(bytes) => bytes,
            Part::Shared(frames) => &frames.bytes,
        }
    }

    fn memory(&self) -> usize {
        match self {
            Part::Owned(bytes) => size_of::<Part>() + bytes.len(),
            Part::Shared(_) => size_of::<Part>(),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Output {
    /// Each has whole frames. They precede `tail`.
    parts: VecDeque<Part>,
    parts_len: usize,
    parts_memory: usize,
    tail: Vec<u8>,
    /// While a long read runs: the position of its reply in `parts`. Notifications of later changes wait behind it.
    reply_at: Option<usize>,
}

impl Output {
    /// The number of bytes to send.
    pub fn len(&self) -> usize {
        self.parts_len + self.tail.len()
    }

    /// The memory that is not shared.
    pub fn memory(&self) -> usize {
        self.parts_memory + self.tail.len()
    }

    /// Whether [`take`](Output::take) would return anything.
    pub fn is_ready(&self) -> bool {
        self.reply_at != Some(0) && self.len() > 0
    }

    /// Where frames are appended.
    pub fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.tail
    }

    pub fn append(&mut self, frames: Vec<u8>) {
        concat(&mut self.tail, frames);
    }

    pub fn append_shared(&mut self, frames: Arc<SharedFrames>) {
        self.seal_tail();
        self.insert(self.parts.len(), Part::Shared(frames));
    }

    pub fn reserve_reply(&mut self) {
        self.seal_tail();
        self.reply_at = Some(self.parts.len());
    }

    pub fn fill_reply(&mut self, reply: Vec<u8>) {
        match self.reply_at.take() {
            Some(at) => self.insert(at, Part::Owned(reply)),
            None => self.append(reply),
        }
    }

    /// Takes the frames that are ready, but copies no more shared ones once it has `limit` bytes.
    pub fn take(&mut self, limit: usize) -> Vec<u8> {
        let mut taken = Vec::new();
        while self.reply_at != Some(0) {
            if taken.len() >= limit && matches!(self.parts.front(), Some(Part::Shared(_))) {
                break;
            }
            let Some(part) = self.parts.pop_front() else {
                concat(&mut taken, std::mem::take(self).tail);
                break;
            };
            self.parts_len -= part.bytes().len();
            self.parts_memory -= part.memory();
            self.reply_at = self.reply_at.map(|at| at - 1);
            match part {
                Part::Owned(bytes) => concat(&mut taken, bytes),
                Part::Shared(frames) => taken.extend_from_slice(&frames.bytes),
            }
        }
        taken
    }

    fn seal_tail(&mut self) {
        if !self.tail.is_empty() {
            let tail = std::mem::take(&mut self.tail);
            self.insert(self.parts.len(), Part::Owned(tail));
        }
    }

    fn insert(&mut self, at: usize, part: Part) {
        self.parts_len += part.bytes().len();
        self.parts_memory += part.memory();
        self.parts.insert(at, part);
    }
}

/// Appends without a copy if `to` is empty.
fn concat(to: &mut Vec<u8>, mut bytes: Vec<u8>) {
    if to.is_empty() {
        *to = bytes;
    } else {
        to.append(&mut bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reply_of_a_long_read_keeps_its_place_between_shared_frames() {
        let (meter, mut output) = (Meter::default(), Output::default());
        let shared = |bytes: &[u8]| SharedFrames::new(bytes.to_vec(), &meter);
        output.append(b"a".to_vec());
        output.append_shared(shared(b"b"));
        output.append(b"c".to_vec());
        output.reserve_reply();
        output.append(b"e".to_vec());
        output.append_shared(shared(b"f"));
        output.append(b"g".to_vec());
        assert_eq!(output.take(1), b"a");
        assert!(output.is_ready());
        assert_eq!(output.take(100), b"bc");
        assert!(!output.is_ready() && output.take(100).is_empty());
        output.fill_reply(b"d".to_vec());
        assert_eq!(output.take(100), b"defg");
        assert_eq!((output.len(), output.memory(), meter.bytes()), (0, 0, 0));
    }
}
