//! What occupies the data directory: the data that repairs have kept, and during a repair, whether there is space
//! for it. A task measures this on a blocking thread, so that reports never wait for the disk.

use std::cmp::Reverse;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate::RepairObstacle;
use quorate_admin::repair::KeptData;
use quorate_dir::names::{KEPT_SEGMENT, REPLACED, Role};
use quorate_env::fs;

use crate::Cluster;
use crate::units::format_size as size;

const INTERVAL: Duration = Duration::from_secs(2);
/// A shortage names this many items.
const LARGEST: usize = 4;
/// The files that a repair writes. The space that they already take counts toward its need.
const PARTIAL: [&str; 4] = [
    "incoming-snapshot",
    "store.fetched",
    "store.incoming",
    "store.new",
];
/// The name under which the log's segments are added up.
const LOG: &str = "the log";

/// The result of one measurement.
#[derive(Clone, Debug, Default)]
pub(crate) struct Usage {
    pub kept: Vec<KeptData>,
    /// If a repair lacks space: how much it needs, how much is free, and what occupies the directory.
    pub shortage: Option<String>,
}

/// The latest [`Usage`].
#[derive(Debug, Default)]
pub(crate) struct Latest(Mutex<Usage>);

impl Latest {
    pub fn get(&self) -> Usage {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// A repair that has found the disk full.
#[derive(Clone, Copy, Debug)]
enum Demand {
    /// That of the store, after receiving this many bytes.
    Store { received: u64 },
    /// The member catches up under a new ID.
    Rejoin,
}

/// Measures until the member stops.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let mut is_logged = false;
    loop {
        let repair = cluster.node().repair_status().current;
        let demand = match &repair {
            Some(repair) if repair.obstacle == Some(RepairObstacle::NoSpace) => Some(Demand::Store {
                received: repair.bytes,
            }),
            _ => (cluster.is_rejoining() && cluster.is_disk_full()).then_some(Demand::Rejoin),
        };
        is_logged &= repair.is_some() || cluster.is_rejoining();
        let dir = cluster.member.config.data_dir.clone();
        // After an error the last result stays: data that cannot be listed has not been deleted.
        if let Ok(Ok(usage)) = quorate_env::spawn_blocking(move || measure(&dir, demand)).await {
            if let Some(shortage) = usage.shortage.as_ref().filter(|_| !is_logged) {
                tracing::error!("the repair waits for disk space: {shortage}");
                is_logged = true;
            }
            let latest = &cluster.state.disk_usage.0;
            *latest.lock().unwrap_or_else(PoisonError::into_inner) = usage;
        }
        quorate_env::select! {
            () = tokio::time::sleep(INTERVAL) => {}
            () = cluster.stopping() => return,
        }
    }
}

fn measure(dir: &Path, demand: Option<Demand>) -> io::Result<Usage> {
    let dir = std::path::absolute(dir)?;
    let names = fs::list(&dir)?;
    let names: Vec<String> = names
        .iter()
        .map(|name| name.to_string_lossy().into_owned())
        .collect();
    let kept = names.iter().filter(|name| is_kept(&dir, name)).map(|name| {
        let (path, mut kept) = (dir.join(name), KeptData::default());
        (kept.path, kept.bytes) = (path.to_string_lossy().into_owned(), allocated(&path));
        if let Some(segment) = name.strip_suffix(KEPT_SEGMENT) {
            // The file is a placeholder while the log still uses the segment.
            kept.bytes = kept.bytes.max(allocated(&dir.join(segment)));
        }
        kept
    });
    let shortage = demand.and_then(|demand| {
        let free = fs::free_space(&dir).ok()?;
        Some(shortage(&dir, &names, demand, free))
    });
    Ok(Usage {
        kept: kept.collect(),
        shortage,
    })
}

/// Whether an entry of the directory is kept data. Without its marker, [`REPLACED`] is deleted when the rejoin ends.
fn is_kept(dir: &Path, name: &str) -> bool {
    Role::Kept.includes(name) || (name == REPLACED && fs::exists(&dir.join(name).join("rejoin-keep")))
}

/// The disk space of a file, or of a directory's content. Links are not followed, and what cannot be read counts as 0.
fn allocated(path: &Path) -> u64 {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir => {
            let names = fs::list(path).into_iter().flatten();
            names.map(|name| allocated(&path.join(name))).sum()
        }
        Ok(metadata) => metadata.allocated,
        Err(_) => 0,
    }
}

/// Describes the lack of space.
fn shortage(dir: &Path, names: &[String], demand: Demand, free: u64) -> String {
    let of = |name: &str| allocated(&dir.join(name));
    let partial: u64 = PARTIAL.into_iter().map(of).sum();
    // The size of the peers' stores is not known here, so this member's former store stands in for it.
    let store = match demand {
        Demand::Store { received } => received.max(of("store")).max(of("store.corrupt")),
        Demand::Rejoin => allocated(&dir.join(REPLACED).join("store")),
    };
    // The snapshot and the store that is built from it exist at the same time.
    let needed = match (2 * store).saturating_sub(partial) {
        needed if needed > free => format!("about {}", size(needed)),
        _ => "twice the size of the other members' stores".to_owned(),
    };
    let (segments, others): (Vec<_>, Vec<_>) = names
        .iter()
        .partition(|name| name.starts_with("wal-") && !is_kept(dir, name));
    let mut items = vec![(segments.into_iter().map(|name| of(name)).sum(), LOG.to_owned())];
    items.extend(others.into_iter().map(|name| {
        let note = if is_kept(dir, name) { " (kept data)" } else { "" };
        (of(name), format!("{name}{note}"))
    }));
    items.sort_by_key(|(bytes, _)| Reverse(*bytes));
    let largest = items.iter().take(LARGEST).filter(|(bytes, _)| *bytes > 0);
    let largest: Vec<_> = largest
        .map(|(bytes, name)| format!("{name} {}", size(*bytes)))
        .collect();
    format!(
        "it needs {needed}, and {} is free. The largest items in its data directory: {}",
        size(free),
        largest.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_testkit::{Random, TempDir};

    use super::*;

    const MIB: u64 = 1 << 20;

    /// A directory with files of these sizes in MiB, and the names in it.
    fn directory(files: &[(&str, u64)]) -> (TempDir, Vec<String>) {
        let (dir, mut random) = (TempDir::new(), Random(1));
        for (name, mebibytes) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            // A file system may compress anything else.
            fs::write(path, random.bytes((mebibytes * MIB) as usize)).unwrap();
        }
        let names = fs::read_dir(dir.path()).unwrap();
        let names = names.map(|it| it.unwrap().file_name().into_string().unwrap());
        let names = names.collect();
        (dir, names)
    }

    #[test]
    fn only_data_that_stays_is_reported_as_kept() {
        let (dir, _) = directory(&[
            ("quorate-former-cluster/store", 0),
            ("quorate-kept-2/store", 0),
            ("quorate-kept-notes", 0),
            ("quorate-replaced/store", 0),
            ("store", 0),
            ("store.corrupt", 0),
            ("store.outvoted-1", 0),
        ]);
        let kept = || {
            let kept = measure(dir.path(), None).unwrap().kept;
            Vec::from_iter(
                kept.iter()
                    .map(|it| it.path.rsplit_once('/').unwrap().1.to_owned()),
            )
        };
        assert_eq!(
            kept(),
            ["quorate-former-cluster", "quorate-kept-2", "store.outvoted-1"]
        );
        fs::write(dir.path().join("quorate-replaced/rejoin-keep"), "").unwrap();
        assert!(kept().contains(&REPLACED.to_owned()));
    }

    #[test]
    fn a_shortage_has_the_need_and_the_largest_items() {
        let (dir, names) = directory(&[
            ("store", 3),
            ("quorate-kept-1/store", 4),
            ("wal-1", 1),
            ("wal-2", 1),
        ]);
        let text = |free| shortage(dir.path(), &names, Demand::Store { received: 0 }, free);
        assert_eq!(
            text(MIB),
            "it needs about 6.0 MiB, and 1.0 MiB is free. The largest items in its data directory: \
             quorate-kept-1 (kept data) 4.0 MiB, store 3.0 MiB, the log 2.0 MiB"
        );
        // The disk was too full although the estimate fits, so the estimate is wrong.
        assert!(text(7 * MIB).starts_with("it needs twice the size of the other members' stores"));
    }

    #[test]
    fn the_need_of_a_rejoin_follows_from_the_former_store() {
        let (dir, names) = directory(&[("quorate-replaced/store", 2), ("incoming-snapshot", 1)]);
        let text = shortage(dir.path(), &names, Demand::Rejoin, 0);
        assert!(text.starts_with("it needs about 3.0 MiB"), "{text}");
    }
}
