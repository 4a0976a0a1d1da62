//! `quorate backup` as an operator sees it.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::common::{ends, fresh_dir, quorate, quorate_ok, says};

const TIMELINE: &str = "afbd1738f5c83899";

/// Copies an archive of the last release to `dir`.
fn copy_archive(dir: &Path) -> String {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("../server/tests/archives/format-1-intact");
    let copy = dir.join("archive");
    assert!(
        Command::new("cp")
            .arg("-R")
            .args([&fixture, &copy])
            .status()
            .unwrap()
            .success()
    );
    copy.to_str().unwrap().to_owned()
}

fn fits_80_columns(text: &str) {
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
}

#[test]
fn verify_says_what_it_could_not_prove() {
    let dir = fresh_dir("backup-verify");
    let text = quorate_ok(&["backup", "verify", "--from", &copy_archive(&dir.0)]);
    says(
        &text,
        &["it gives revision 12", "Not proven", "without a hash chain"],
    );
    fits_80_columns(&text);
}

#[test]
fn a_gap_shows_in_the_status_and_its_exit_code() {
    let dir = fresh_dir("backup-gap");
    let archive = copy_archive(&dir.0);
    let status = ["backup", "status", "--from", &archive];
    says(&quorate_ok(&status), &[TIMELINE, "1 to 12"]);
    let pieces = fs::read_dir(Path::new(&archive).join(TIMELINE).join("changes")).unwrap();
    fs::remove_file(pieces.map(|piece| piece.unwrap().path()).max().unwrap()).unwrap();

    let output = quorate(&status, None);
    ends(&output, 1, &["has gaps"]);
    let text = String::from_utf8(output.stdout).unwrap();
    says(
        &text,
        &["1 to 7", "GAP: the changes after revision 7 are missing"],
    );
    fits_80_columns(&text);
    let output = quorate(&[&status[..], &["-o", "json"]].concat(), None);
    let json: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(
        (&json[0]["hasGap"], &json[0]["gaps"][0]["afterRevision"]),
        (&true.into(), &7.into())
    );
}

#[test]
fn prune_deletes_only_the_named_timeline_and_only_when_told() {
    let dir = fresh_dir("backup-prune");
    let archive = copy_archive(&dir.0);
    let folder = Path::new(&archive).join(TIMELINE);
    // The timeline must have ended long ago, whatever the date of this machine is.
    fs::remove_dir_all(folder.join("changes")).unwrap();
    fs::write(folder.join("complete-until"), "1000 3 3").unwrap();
    let snapshot = fs::read_dir(folder.join("snapshots"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    fs::rename(
        snapshot,
        folder.join(format!("snapshots/{:020}-{:020}-{:013}.db", 3, 1, 1000)),
    )
    .unwrap();
    let other = Path::new(&archive).join("00000000000000aa");
    assert!(
        Command::new("cp")
            .arg("-R")
            .args([&folder, &other])
            .status()
            .unwrap()
            .success()
    );
    fs::write(other.join("complete-until"), "9000000000000 3 3").unwrap();

    let prune = |more: &[&str]| {
        quorate(
            &[&["backup", "prune", "--from", &archive, "--backup"], more].concat(),
            None,
        )
    };
    ends(&prune(&[TIMELINE]), 2, &["nothing was deleted"]);
    ends(&prune(&["aa", "--yes"]), 1, &["may still be running"]);
    ends(
        &prune(&["bb", "--yes"]),
        1,
        &["backup 00000000000000bb not found"],
    );
    assert!(folder.exists());
    ends(&prune(&[TIMELINE, "--yes"]), 0, &[]);
    assert!(!folder.exists() && other.join("snapshots").exists());
}
