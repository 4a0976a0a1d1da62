//! Helpers for the fuzz targets in `bin/`.
//!
//! Random bytes rarely get past a checksum, so the targets use one of two methods. Some treat the input as a
//! list of [`parts`], start from valid [seeds](seed), and add lengths and checksums themselves. The others
//! derive a description of valid files from the input, write them, and then apply [`Edit`]s.

use std::path::Path;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};
use std::{env, fs, io};

use arbitrary::Arbitrary;
use quorate_raft::Membership;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::runtime::{Builder, Runtime};

/// Separates the parts of an input. Unlike a length prefix, it stays valid when a mutation inserts bytes.
const SEPARATOR: &[u8] = b"\xfe|\xfe";

/// Splits an input into its parts. There is at least one.
pub fn parts(mut input: &[u8]) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    while let Some(end) = input.windows(SEPARATOR.len()).position(|it| it == SEPARATOR) {
        parts.push(&input[..end]);
        input = &input[end + SEPARATOR.len()..];
    }
    parts.push(input);
    parts
}

/// Adds an input to the corpus that `run` names: the target's option bytes, followed by the parts.
pub fn seed(options: &[u8], parts: &[impl AsRef<[u8]>]) {
    let Some(corpus) = env::var_os("QUORATE_FUZZ_CORPUS") else {
        return;
    };
    let parts: Vec<&[u8]> = parts.iter().map(AsRef::as_ref).collect();
    let input = [options, &parts.join(SEPARATOR)].concat();
    let name = format!("seed-{:08x}", crc32c::crc32c(&input));
    fs::write(Path::new(&corpus).join(name), input).expect("the corpus is writable");
}

/// Runs a future on a single-threaded runtime with timers.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
        let runtime = Builder::new_current_thread().enable_time().build();
        runtime.expect("a runtime")
    });
    RUNTIME.block_on(future)
}

/// What a configuration becomes when it is encoded and decoded: the short form has no feature level, and is used
/// up to level 1.
pub fn normalize(config: &mut Membership) {
    if config.level == 1 && config.removed.is_empty() && config.about.is_empty() {
        config.level = 0;
    }
}

/// A socket that delivers `bytes`, at most `size` of them per read.
pub struct Chunked<'a> {
    pub bytes: &'a [u8],
    pub size: usize,
}

impl AsyncRead for Chunked<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let length = self.size.min(self.bytes.len()).min(into.remaining());
        let (chunk, rest) = self.bytes.split_at(length);
        into.put_slice(chunk);
        self.bytes = rest;
        Poll::Ready(Ok(()))
    }
}

/// The next value of a counter such as an index: usually close to the last one, sometimes extreme.
#[derive(Arbitrary, Clone, Copy, Debug)]
pub enum Next {
    Increment,
    Add(u8),
    Subtract(u8),
    NearMax(u8),
    Any(u64),
}

impl Next {
    /// The value that follows `last`.
    pub fn after(self, last: u64) -> u64 {
        match self {
            Next::Increment => last.saturating_add(1),
            Next::Add(distance) => last.saturating_add(distance.into()),
            Next::Subtract(distance) => last.saturating_sub(distance.into()),
            Next::NearMax(distance) => u64::MAX - u64::from(distance % 4),
            Next::Any(value) => value,
        }
    }
}

/// A corruption of a file that consists of blocks, such as sectors or pages.
#[derive(Arbitrary, Debug)]
pub struct Edit {
    block: u8,
    change: Change,
}

#[derive(Arbitrary, Debug)]
enum Change {
    Byte {
        offset: u16,
        value: u8,
    },
    /// Changes an aligned little-endian number near the start of the block, where headers are.
    Number {
        slot: u8,
        value: Next,
    },
    ZeroBlock,
    CopyBlock {
        from: u8,
    },
    Truncate {
        offset: u16,
    },
}

impl Edit {
    /// Applies the edit. Positions beyond the end wrap around.
    pub fn apply(&self, file: &mut Vec<u8>, block_size: usize) {
        if file.is_empty() {
            return;
        }
        let length = file.len();
        let range = |block: u8| {
            let start = usize::from(block) % length.div_ceil(block_size) * block_size;
            start..length.min(start + block_size)
        };
        let block = range(self.block);
        let position = |offset: u16| block.start + usize::from(offset) % block.len();
        match self.change {
            Change::Byte { offset, value } => file[position(offset)] = value,
            Change::Number { slot, value } => {
                if let Some(number) = file[position(u16::from(slot % 32) * 4)..].first_chunk_mut() {
                    *number = value.after(u64::from_le_bytes(*number)).to_le_bytes();
                }
            }
            Change::ZeroBlock => file[block].fill(0),
            Change::CopyBlock { from } => {
                let from = range(from);
                file.copy_within(from.start..from.start + from.len().min(block.len()), block.start);
            }
            Change::Truncate { offset } => file.truncate(position(offset)),
        }
    }
}
