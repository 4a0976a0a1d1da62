//! Salvages a single member after every subset of its files was lost or damaged, and starts it again.

use std::collections::BTreeMap;
use std::path::Path;

use Fault::{Garbage, Intact, Missing, Outdated};
use quorate::salvage::{self, SalvageError};
use quorate::{Builder, Member, NodeId, StartError};
use quorate_base::Shrink;
use quorate_dir::names::{STORE_FILES, is_segment};
use quorate_kv::{Command, Kv, Options, PutRequest, RangeRequest};
use quorate_testkit::disk::MemDisk;

use super::store::{IntactPart, open_verified};

type Files = BTreeMap<String, Vec<u8>>;

/// All segments count as one file. `other` stands for the remaining files, which only reserve space.
const FILES: [&str; 9] = [
    "log",
    "store",
    "identity",
    "boots",
    "peers",
    "refused",
    "repairs",
    "quorate-history",
    "other",
];
/// A single member has these only if it once had peers, so they are missing unless they are damaged.
const OPTIONAL: [&str; 3] = ["peers", "refused", "repairs"];
const KEYS: [&str; 2] = ["first", "second"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Intact,
    Missing,
    Garbage,
    /// The writes since the first key are lost, which no checksum shows.
    Outdated,
}

/// Every combination of faults, in the order of [`FILES`].
fn cases() -> Vec<Vec<Fault>> {
    FILES.iter().fold(vec![Vec::new()], |cases, file| {
        let faults: &[Fault] = match *file {
            "log" | "store" => &[Intact, Missing, Garbage, Outdated],
            _ if OPTIONAL.contains(file) => &[Intact, Garbage],
            _ => &[Intact, Missing, Garbage],
        };
        let extend = |case: Vec<Fault>| faults.iter().map(move |fault| [&case[..], &[*fault]].concat());
        cases.into_iter().flat_map(extend).collect()
    })
}

/// Selects every subset with one kind of fault. To save time, kinds are mixed only for the first three files.
fn is_selected(case: &[Fault]) -> bool {
    let has_only = |kind| case.iter().all(|fault| [Intact, kind].contains(fault));
    let rest_is = |kind| case[3..].iter().all(|fault| *fault == kind);
    has_only(Missing) || has_only(Garbage) || rest_is(Intact) || rest_is(Garbage)
}

fn damaged(earlier: &Files, latest: &Files, case: &[Fault]) -> Files {
    let damage = |name: &str| {
        let file = if is_segment(name) { "log" } else { name };
        let at = FILES.iter().position(|known| *known == file);
        let bytes = match case[at.unwrap_or(FILES.len() - 1)] {
            Intact => latest.get(name)?.clone(),
            Missing => return None,
            Garbage => vec![b'?'; latest.get(name).map_or(64, Vec::len)],
            Outdated => earlier.get(name)?.clone(),
        };
        Some((name.to_owned(), bytes))
    };
    let names = latest.keys().map(String::as_str).chain(OPTIONAL);
    names.filter_map(damage).collect()
}

/// Runs the member with its original settings, writes `key` if there is one, and returns all keys.
async fn run(disk: &MemDisk, key: Option<&'static str>) -> Result<Vec<String>, StartError> {
    let (node, running) = Builder::new(NodeId(7), 7, "data")
        .member(NodeId(7), Member::new("n7", "127.0.0.1:0"))
        .configure(|config| {
            config.token = Some("token".to_owned());
            config.timeout *= 20;
        })
        .disk(disk.shared())
        .shrink(Shrink::by(1))
        .log_retention(1000, 1 << 20)
        .start(|disk| Kv::open(disk, Options::default()))
        .await?;
    if let Some(key) = key {
        let put = PutRequest {
            key: key.into(),
            ..PutRequest::default()
        };
        let _ = node.propose(Command::Put(put).encode()).await.unwrap();
        node.checkpoint().await.unwrap();
    }
    let all = RangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        ..RangeRequest::default()
    };
    let pairs = node.read(move |kv| kv.range(&all).unwrap().kvs).await.unwrap();
    node.shutdown().await;
    running.await.unwrap();
    Ok(pairs
        .iter()
        .map(|pair| pair.key.escape_ascii().to_string())
        .collect())
}

/// The steps of `quorate salvage`.
fn inspect_and_salvage(disk: &MemDisk) -> Result<(), SalvageError> {
    let (dir, part) = (Path::new("data"), &mut IntactPart::default());
    let report = salvage::inspect_on(disk.shared(), dir, open_verified, Some(part))?;
    let done = salvage::salvage_on(
        disk.shared(),
        dir,
        report.cluster,
        &STORE_FILES,
        open_verified,
        Some(part),
    )?;
    assert_eq!(done.report, report, "the operator has confirmed something else");
    Ok(())
}

#[tokio::test]
async fn a_salvage_keeps_what_the_store_or_the_log_has_or_else_changes_nothing() {
    let disk = MemDisk::default();
    run(&disk, Some(KEYS[0])).await.unwrap();
    let earlier = disk.files();
    run(&disk, Some(KEYS[1])).await.unwrap();
    let latest = disk.files();

    let mut failures = Vec::new();
    for case in cases().into_iter().filter(|case| is_selected(case)) {
        let expected = match &case[..2] {
            copies if copies.contains(&Intact) => &KEYS[..],
            copies if copies.contains(&Outdated) => &KEYS[..1],
            _ => &[],
        };
        let files = damaged(&earlier, &latest, &case);
        let disk = MemDisk::of(&files);
        let result = inspect_and_salvage(&disk);
        let problem = match &result {
            Ok(()) | Err(SalvageError::NotNeeded) if !expected.is_empty() => match run(&disk, None).await {
                Ok(keys) if keys == expected => continue,
                other => format!("the start gives {other:?}"),
            },
            Err(SalvageError::Nothing | SalvageError::NothingIntact(_)) if expected.is_empty() => {
                if disk.files() == files {
                    continue;
                }
                "the files have changed".to_owned()
            }
            _ => format!("expected the keys {expected:?}"),
        };
        let faults: Vec<_> = FILES.iter().zip(case).filter(|it| it.1 != Intact).collect();
        failures.push(format!("{faults:?}: {result:?}: {problem}"));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
