//! The store's part in `quorate salvage`: finds out whether it is damaged, keeps what is intact, and lists the rest.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate::salvage::{Partial, Report};
use quorate::{Disk, LogId};
use quorate_kv::{Kv, Options, REPLACEMENT_TTL, StoreLoss, StoreSalvage};

use crate::output;

/// Opens the store if it exists and is intact. A salvage thus accepts every store that a recovery refuses.
pub(super) fn open_verified(disk: Arc<dyn Disk>) -> io::Result<Kv> {
    if !disk.list()?.iter().any(|name| name == "store") {
        return Err(io::Error::new(
            io::ErrorKind::NotFound,
            "the file `store` is missing",
        ));
    }
    Kv::open_verified(disk, Options::default())
}

/// The intact part of a damaged store, once it was inspected.
#[derive(Default)]
pub(super) struct IntactPart(Option<StoreSalvage>);

impl IntactPart {
    /// What the store lacks after the salvage that `report` describes.
    pub(super) fn loss(&self, report: &Report) -> StoreLoss {
        let salvage = self.0.as_ref().filter(|_| report.is_partial);
        salvage.map(|salvage| salvage.loss().clone()).unwrap_or_default()
    }
}

impl Partial for IntactPart {
    fn inspect(&mut self, damaged: Arc<dyn Disk>) -> io::Result<LogId> {
        Ok(self.0.insert(StoreSalvage::inspect(damaged)?).applied())
    }

    fn write(&mut self, damaged: Arc<dyn Disk>, disk: &dyn Disk) -> io::Result<()> {
        let salvage = self.0.as_ref().expect("an inspection comes first");
        salvage.write(damaged, disk, &Options::default())
    }
}

/// Calls `line` with a label and a text for each loss.
pub(super) fn describe(report: &Report, loss: &StoreLoss, line: &mut impl FnMut(&str, &str)) {
    if !loss.keys.is_empty() {
        line("Lost:", "these keys, whose values are unreadable:");
        loss.keys.iter().for_each(|key| line("", &output::readable(key)));
    }
    for (after, before) in &loss.uncertain {
        let bound = |word: &str, key: &Option<Bytes>| {
            key.as_ref()
                .map(|key| format!(" {word} {}", output::readable(key)))
        };
        let bounds = [bound("after", after), bound("before", before)];
        let bounds = bounds.into_iter().flatten().collect::<Vec<_>>().join(" and");
        line(
            "Lost:",
            &format!("unknown changes: any key{bounds} may be missing, outdated, or back after its deletion"),
        );
    }
    if !loss.unconfirmed.is_empty() {
        line("Warning:", "these keys may be back after their deletion:");
        loss.unconfirmed
            .iter()
            .for_each(|key| line("", &output::readable(key)));
    }
    if loss.history {
        line("Lost:", "the history: only the latest revision can be read");
    }
    if loss.leases {
        line("Lost:", "the unreadable leases that have no keys");
    }
    for id in &loss.replaced_leases {
        line(
            "Lost:",
            &format!("the TTL of lease {id:x}, which becomes {REPLACEMENT_TTL} s"),
        );
    }
    let lacks_keys = !loss.keys.is_empty() || !loss.uncertain.is_empty();
    if let Some(applied) = report
        .applied
        .filter(|applied| lacks_keys && *applied < report.kept)
    {
        line(
            "Warning:",
            &format!(
                "the entries after {} are applied without the lost keys, so a transaction among them may have \
                 another result than its client saw",
                applied.index
            ),
        );
    }
}
