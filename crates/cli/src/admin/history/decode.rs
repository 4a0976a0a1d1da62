//! Reads the values for `history --decode`. A page of history has only their sizes.

use quorate_admin::history::Change;
use quorate_admin::keys::GetRequest;
use quorate_admin::keyspaces::GetObjectRequest;
use quorate_backup::archive::Moment;
use quorate_kv::keyspace::Keyspace;
use quorate_kv::{Error, Kv, RangeRequest};

use super::Args;
use crate::admin::call;
use crate::admin::keyspace::Choice;
use crate::backup::Opened;
use crate::client::{Cluster, Failure};
use crate::output;
use crate::scratch::Scratch;

/// The lines to print below each change. Deletes and summaries of several keys have none. A backup is not read
/// further back than the state at `base_revision`.
pub async fn values(changes: &[Change], base_revision: i64, args: &Args) -> Result<Vec<String>, Failure> {
    let is_etcd = args.keyspace == Some(Choice::Etcd);
    let mut texts = vec![String::new(); changes.len()];
    let puts = changes
        .iter()
        .zip(&mut texts)
        .filter(|(change, _)| !change.deleted && change.count == 1);
    if let Some(location) = &args.source.from {
        let (archive, scratch) = (args.source.trust.open(location)?, Scratch::temporary()?);
        let mut state: Option<Opened> = None;
        for (change, text) in puts {
            // The newest change comes first, so one restored state serves all that it has not compacted.
            let usable = state
                .take()
                .filter(|state| state.kv.horizons().of_key(&change.key) <= change.revision);
            let moment = Moment::Revision(change.revision.max(base_revision));
            let state = state.insert(match usable {
                Some(state) => state,
                None => Opened::restore(&scratch, &archive, args.source.backup, moment, None).await?,
            });
            *text = saved(&state.kv, change, is_etcd).map_err(|error| Failure::refused(error.to_string()))?;
        }
    } else {
        let cluster = Cluster::new(&args.client)?;
        for (change, text) in puts {
            *text = live(&cluster, change, is_etcd).await?;
        }
    }
    Ok(texts)
}

async fn live(cluster: &Cluster, change: &Change, is_etcd: bool) -> Result<String, Failure> {
    let (key, revision) = (change.key.clone(), Some(change.revision));
    let got = if is_etcd {
        call(cluster, &GetRequest { key, revision }).await?
    } else {
        call(cluster, &GetObjectRequest { key, revision }).await?.got
    };
    Ok(got.found.map_or_else(String::new, |found| lines(&found.value)))
}

fn saved(kv: &Kv, change: &Change, is_etcd: bool) -> Result<String, Error> {
    if let Some((keyspace, name)) = Keyspace::split(&change.key).filter(|_| !is_etcd) {
        let object = kv.read_view().object(keyspace, name, change.revision)?;
        return Ok(object.map_or_else(String::new, |object| lines(object.value())));
    }
    let request = RangeRequest {
        key: change.key.0.clone(),
        revision: change.revision,
        ..RangeRequest::default()
    };
    Ok(kv
        .range(&request)?
        .kvs
        .first()
        .map_or_else(String::new, |pair| lines(&pair.value)))
}

/// The bar keeps a stored value from passing for a line of the history, such as an undo command.
fn lines(value: &[u8]) -> String {
    output::decoded(value, "  | ")
}
