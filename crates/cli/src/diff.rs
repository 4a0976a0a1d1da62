//! `quorate diff`: shows which writes in kept data, or in a stopped member's directory, the cluster lacks. [`source`]
//! rebuilds that data's last state in a scratch directory, [`versions`] walks through it, this file looks up each
//! version in the cluster, and [`report`] prints it. No step holds more than a batch of keys.

mod report;
mod source;
mod versions;

use std::path::PathBuf;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_admin::Id;
use quorate_client::Connection;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb::KeyValue;
use serde::Serialize;
use tonic::{Code, Status};

use crate::admin::wants_json;
use crate::args::ClientArgs;
use crate::client::keys::kv;
use crate::client::{Call, Cluster, Failure, members};
use crate::scratch::Scratch;
use report::Report;
use source::Source;
use versions::{Version, Versions};

/// Each call makes a new connection, and has one time limit.
const KEYS_PER_CALL: usize = 128;
/// How many keys are looked up at a time.
const CONCURRENCY: usize = 32;

/// `quorate diff`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  quorate diff n3.data/quorate-kept-1
  quorate diff n3.data/store.outvoted-1 -w json > lacking.jsonl

Compares the last version of each key in PATH with the cluster, including writes that are only in its log. \
Users, roles and leases are not compared. PATH is only read; its store is copied to TMPDIR.

JSON has one line for each key, with the key and the value in base64, and then one with a summary.

The exit code is 0 if all of PATH was readable and the cluster has or had every version, and otherwise 1.")]
pub struct Args {
    /// Kept directory or store file, or the data directory of a stopped member
    path: PathBuf,
    /// Also list the versions that the cluster had and changed later
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// What the cluster has of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum State {
    /// It lacks the key, and did not have this version.
    Missing,
    /// It has another value, and did not have this version.
    Differs,
    /// It has the key, and lacks its deletion.
    Deleted,
    /// It differs now, and has compacted the revision at which it may have had this version.
    Compacted,
    /// The user may not read the key.
    Denied,
    /// It had this version, and changed it later.
    Outdated,
    /// It has the same value, or lacks the deleted key too.
    Equal,
}

/// Runs the command.
pub async fn run(args: Args) -> Result<(), Failure> {
    let json = wants_json(&args.client)?;
    let cluster = Cluster::new(&args.client)?;
    // A wrong endpoint or password should show before a long copy.
    let header = members::listed(&cluster).await?.header.unwrap_or_default();
    let scratch = Scratch::temporary()?;
    let source = Source::open(&args.path, &scratch.0)?;
    let mut report = Report::begin(&source, Id(header.cluster_id), json, args.all);
    let mut versions = Versions::of(&source);
    let unreadable = |error| Failure::refused(format!("cannot read the copy of the store: {error}"));
    while let Some(batch) = versions.next_batch().map_err(unreadable)? {
        for chunk in batch.chunks(KEYS_PER_CALL) {
            let look_up_all = |connection: Connection| {
                let lookups = chunk
                    .iter()
                    .map(move |version| look_up(connection.clone(), version));
                stream::iter(lookups)
                    .buffered(CONCURRENCY)
                    .try_collect::<Vec<_>>()
            };
            let results = cluster.call(Call::Read, look_up_all).await?;
            for (version, (state, revision)) in chunk.iter().zip(results) {
                report.add(version, state, revision);
            }
        }
    }
    if report.finish() {
        Ok(())
    } else {
        Err(Failure::silent())
    }
}

/// Returns the state of a version, and the revision of the cluster's current version of its key.
async fn look_up(connection: Connection, version: &Version) -> Result<(State, Option<i64>), Status> {
    let is_same = |kv: &Option<KeyValue>| kv.as_ref().map(|kv| &kv.value) == version.row.as_ref();
    let (current, latest) = match get(&connection, &version.key, 0).await {
        Err(status) if status.code() == Code::PermissionDenied => {
            return Ok((State::Denied, None));
        }
        read => read?,
    };
    let revision = current.as_ref().map(|kv| kv.mod_revision);
    let lacking = match (&version.row, &current) {
        _ if is_same(&current) => return Ok((State::Equal, revision)),
        (None, _) => State::Deleted,
        (_, None) => State::Missing,
        (_, Some(_)) => State::Differs,
    };
    // The cluster has not changed the key since, so its history need not be read.
    if revision.unwrap_or(latest) <= version.revision {
        return Ok((lacking, revision));
    }
    let state = match get(&connection, &version.key, version.revision).await {
        Ok((then, _)) if is_same(&then) => State::Outdated,
        Ok(_) => lacking,
        Err(status) if status.code() == Code::OutOfRange => State::Compacted,
        Err(status) => return Err(status),
    };
    Ok((state, revision))
}

/// Reads a key at a revision, where 0 is the latest. Also returns the cluster's latest revision.
async fn get(connection: &Connection, key: &Bytes, revision: i64) -> Result<(Option<KeyValue>, i64), Status> {
    let request = RangeRequest {
        key: key.clone(),
        revision,
        ..RangeRequest::default()
    };
    let mut response = kv(connection.clone()).range(request).await?.into_inner();
    Ok((response.kvs.pop(), response.header.unwrap_or_default().revision))
}
