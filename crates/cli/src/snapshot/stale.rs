//! A snapshot from a member without a leader. It may be all that is left of a cluster, so it is saved, but never in
//! place of a file that may have later writes.

use std::fs::{self, File};
use std::path::Path;

use quorate_backup::Snapshot;

use super::args::SaveArgs;
use super::readable;
use crate::client::Failure;
use crate::output;
use crate::scratch::Scratch;

/// Warns about a stale snapshot with this revision. Fails unless the file that it would replace is older.
pub fn check(args: &SaveArgs, revision: i64) -> Result<(), Failure> {
    output::report(
        "warning: no endpoint has a leader, so this snapshot may lack writes.\n\
         If the majority is lost, `quorate recover` keeps a member's whole log.",
    );
    // `mktemp` leaves an empty file.
    if !args.file.exists() || fs::metadata(&args.file).is_ok_and(|file| file.len() == 0) {
        return Ok(());
    }
    let reason = match saved_revision(args) {
        // At equal revisions, the file may still have later changes of users and leases.
        Ok(saved) if saved < revision => return Ok(()),
        Ok(saved) => format!("it has revision {saved}, and the member has revision {revision}"),
        Err(failure) => format!("its revision is unknown: {}", failure.message),
    };
    Err(Failure::refused(format!(
        "{} was not replaced: {reason}\nTo save this member's state anyway, use another file name.",
        readable(&args.file)
    )))
}

fn saved_revision(args: &SaveArgs) -> Result<i64, Failure> {
    let read = |file: &Path| {
        let summary = Snapshot::open(file, false).and_then(|mut snapshot| snapshot.summary());
        summary.map(|summary| summary.revision).map_err(refused)
    };
    let Some(keys) = args.key.read()? else {
        return read(&args.file);
    };
    let scratch = Scratch::temporary()?;
    let copy = scratch.0.join("snapshot.db");
    let (mut from, mut to) = (
        File::open(&args.file).map_err(refused)?,
        File::create_new(&copy).map_err(refused)?,
    );
    keys.decrypt(None, &mut from, &mut to).map_err(refused)?;
    read(&copy)
}

fn refused(error: impl ToString) -> Failure {
    Failure::refused(error.to_string())
}
