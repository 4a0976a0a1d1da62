//! Creates the witness's stores. They can read this member's own keys, which shows whether a URL leads back to this
//! cluster.

use std::io;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use quorate::WitnessRequest;
use quorate_backup::witness::{Location, Stores};
use quorate_kv::RangeRequest;
use quorate_member::Replica;
use tokio::sync::watch;

use crate::ServerConfig;

/// The replica needs the stores to start, so it is sent to them afterwards.
pub(crate) fn stores(config: &ServerConfig) -> (Arc<Stores>, watch::Sender<Weak<Replica>>) {
    let mut credentials = config.witness_credentials.clone();
    // The initial witness is part of this member's own settings, so it may get the login too.
    if credentials.login.is_some()
        && credentials.servers.is_empty()
        && let Some(Ok(Location::Key { endpoint, .. })) =
            config.member.initial_witness.as_deref().map(str::parse)
    {
        credentials.servers.push(endpoint);
    }
    let (started, replica) = watch::channel(Weak::new());
    let own_keys = move |key| -> WitnessRequest<_> { Box::pin(read(replica.clone(), key)) };
    let stores = Stores::with_own_keys(credentials, Some(Box::new(own_keys)));
    (Arc::new(stores), started)
}

async fn read(mut replica: watch::Receiver<Weak<Replica>>, key: String) -> io::Result<Option<Bytes>> {
    let started = replica.wait_for(|it| it.strong_count() > 0);
    let replica = started.await.ok().and_then(|it| it.upgrade());
    let replica = replica.ok_or_else(|| io::Error::other("the member has stopped"))?;
    let request = RangeRequest {
        key: key.into(),
        ..RangeRequest::default()
    };
    let read = replica
        .unchecked()
        .read_unchecked(false, move |kv| kv.range(&request));
    let mut found = read.await.map_err(io::Error::other)?.map_err(io::Error::other)?;
    Ok(found.kvs.pop().map(|kv| kv.value))
}
