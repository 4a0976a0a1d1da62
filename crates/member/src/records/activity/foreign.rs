//! Records the requests of other protocols than etcd's. Their keys count under the reserved prefix that holds them,
//! which the key browser can show.

use std::net::IpAddr;

use tokio::time::Instant;

use super::requests::Touch;
use super::sampler::Kind;
use super::{Client, prefix};
use crate::Common;

/// The sender of such a request.
#[derive(Clone, Copy)]
pub(crate) struct ForeignClient<'a> {
    pub address: Option<IpAddr>,
    pub user: Option<&'a str>,
    /// When its execution began.
    pub begun: Instant,
}

/// The prefix of a key that is stored under `table`.
pub(crate) fn prefix_in(table: &[u8], key: &[u8]) -> Vec<u8> {
    let mut prefix = [table, prefix::of(key)].concat();
    prefix.truncate(prefix::MAX_BYTES);
    prefix
}

impl Common {
    /// Records a request whose keys are stored under `table`.
    pub(crate) fn record_foreign<'a>(
        &self,
        client: ForeignClient<'_>,
        table: &[u8],
        kind: Kind,
        touches: impl Iterator<Item = Touch<'a>> + Clone,
    ) {
        let ticket = self.begin_request(kind).backdated(client.begun);
        self.records.activity.sampler.finish(&ticket);
        let bytes = touches.clone().map(|touch| touch.read + touch.written).sum();
        let Some(weight) = ticket.weight(bytes) else {
            return;
        };
        let prefixes: Vec<_> = touches.clone().map(|touch| prefix_in(table, touch.key)).collect();
        let touches = touches.zip(&prefixes).map(|(touch, key)| Touch { key, ..touch });
        let client = Client::new(client.address, client.user);
        self.records
            .activity
            .add_touches(&client, kind, touches.collect(), weight);
    }
}
