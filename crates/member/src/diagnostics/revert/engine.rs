//! The revert engine: scans two states into a [`Plan`], cuts its writes into batches, and writes them. The [`Rules`]
//! supply what differs between keyspaces. A preview is the same run without the writes.

use std::collections::VecDeque;
use std::mem::take;

use bytes::Bytes;
use quorate_admin::Blob;
use quorate_admin::history::{Action, Difference, Preview, RevertRequest, Reverted, Skipped};

use super::{Content, Pair};

/// A list of keys or differences has at most this many entries,
const MAX_LISTED: usize = 100;
/// and ends when its keys have this many bytes.
const MAX_LISTED_BYTES: usize = 256 << 10;
const MAX_SAMPLE_VALUE: usize = 4096;

/// How a keyspace is compared and written.
pub(super) trait Rules {
    type Write;
    type Error;

    fn plan(&mut self) -> &mut Plan<Self::Write>;

    /// Adds the next differences to the plan. Returns whether more may follow.
    async fn scan(&mut self) -> Result<bool, Self::Error>;

    /// The most writes and bytes in a batch. This is not called before the first scan.
    fn limits(&self) -> (usize, usize);

    /// [Takes](Plan::take) the next batch: the writes that fit, or fewer, but at least one.
    fn cut(&mut self) -> Vec<Self::Write>;

    /// Writes a batch and counts the outcome in the plan's result.
    async fn write(&mut self, batch: Vec<Self::Write>) -> Result<(), Self::Error>;
}

/// Compares the two states, and with `writes`, restores the earlier one.
pub(super) async fn run<R: Rules>(mut rules: R, writes: bool) -> Result<(Preview, Reverted), R::Error> {
    while !rules.plan().is_scanned {
        rules.plan().is_scanned = !rules.scan().await?;
        while let limits = rules.limits()
            && rules.plan().fill(limits)
        {
            let batch = rules.cut();
            if writes {
                rules.write(batch).await?;
            }
        }
    }
    let Plan { preview, result, .. } = rules.plan();
    result.leased = preview.leased.clone();
    result.lease_gone = preview.lease_gone.clone();
    result.reserved = preview.reserved.clone();
    Ok((take(preview), take(result)))
}

/// The state of a revert.
pub(super) struct Plan<W> {
    /// The counts, the sample and the skipped keys so far.
    pub preview: Preview,
    pub result: Reverted,
    /// The writes that are not in a batch yet, each with its size.
    queue: VecDeque<(W, usize)>,
    /// This many writes at the front fit into the next batch.
    fitting: usize,
    /// Their size. `None` until one has counted, which held writes do not.
    bytes: Option<usize>,
    is_scanned: bool,
}

impl<W> Plan<W> {
    /// An empty plan. Its result names `revision` unless a write reports another.
    pub fn new(revert: &RevertRequest, revision: i64) -> Plan<W> {
        Plan {
            preview: Preview {
                to_revision: revert.to_revision,
                preview_revision: revert.preview_revision,
                atomic: true,
                ..Preview::default()
            },
            result: Reverted {
                revision,
                atomic: true,
                ..Reverted::default()
            },
            queue: VecDeque::new(),
            fitting: 0,
            bytes: None,
            is_scanned: false,
        }
    }

    /// Whether the next difference will be in the sample.
    pub(crate) fn has_room_in_sample(&self) -> bool {
        has_room(self.preview.sample.iter().map(|difference| &difference.key))
    }

    /// Counts a difference and queues the write that reverts it.
    pub fn push(&mut self, pair: &Pair, write: W, bytes: usize) {
        let preview = &mut self.preview;
        let (action, count) = match (&pair.previewed, &pair.earlier) {
            (_, None) => (Action::Delete, &mut preview.deletes),
            (None, _) => (Action::Create, &mut preview.creates),
            _ => (Action::Update, &mut preview.updates),
        };
        *count += 1;
        if self.has_room_in_sample() {
            self.preview.sample.push(difference(pair, action));
        }
        self.queue.push_back((write, bytes));
    }

    /// Extends the next batch as far as the limits allow, and returns whether it is complete.
    fn fill(&mut self, (max_writes, max_bytes): (usize, usize)) -> bool {
        while let Some((_, size)) = self.queue.get(self.fitting) {
            let total = self.bytes.unwrap_or(0) + size;
            // The first write that counts fits at any size, so an oversized one goes alone.
            if self.bytes.is_some() && (self.fitting >= max_writes || total > max_bytes) {
                (self.preview.atomic, self.result.atomic) = (false, false);
                return true;
            }
            (self.fitting, self.bytes) = (self.fitting + 1, Some(total));
        }
        // Even a full batch waits for the scan, because its write must know whether it is the only one.
        self.is_scanned && self.fitting > 0
    }

    /// The writes that fit into the next batch, and the first one that does not.
    pub fn fitting(
        &self,
    ) -> (
        impl DoubleEndedIterator<Item = &W> + ExactSizeIterator,
        Option<&W>,
    ) {
        let fitting = self.queue.range(..self.fitting).map(|(write, _)| write);
        (fitting, self.queue.get(self.fitting).map(|(write, _)| write))
    }

    /// Removes a batch of `count` writes. The next `held` count no bytes, and stay with the write after them.
    pub fn take(&mut self, count: usize, held: usize) -> Vec<W> {
        (self.fitting, self.bytes) = (held, None);
        self.queue.drain(..count).map(|(write, _)| write).collect()
    }

    /// Whether no batch follows.
    pub fn is_done(&self) -> bool {
        self.is_scanned && self.queue.is_empty()
    }
}

fn has_room<'a>(listed: impl ExactSizeIterator<Item = &'a Blob>) -> bool {
    listed.len() < MAX_LISTED && listed.map(|key| key.len()).sum::<usize>() < MAX_LISTED_BYTES
}

pub(super) fn skip(skipped: &mut Skipped, key: Bytes) {
    skipped.count += 1;
    if has_room(skipped.keys.iter()) {
        skipped.keys.push(Bytes::copy_from_slice(&key).into());
    }
}

fn difference(pair: &Pair, action: Action) -> Difference {
    let current = pair.previewed.as_ref().map(|(_, content)| content);
    let restored = pair.earlier.as_ref();
    let cut =
        |content: &Content| Blob::from(content.value[..content.value.len().min(MAX_SAMPLE_VALUE)].to_vec());
    let is_long = |content: &Content| content.value.len() > MAX_SAMPLE_VALUE;
    Difference {
        key: pair.key.to_vec().into(),
        action,
        current: current.map(cut),
        restored: restored.map(cut),
        truncated: current.is_some_and(is_long) || restored.is_some_and(is_long),
        lease: None,
    }
}
