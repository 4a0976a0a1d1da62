//! Records the requests of Consul's clients.

use std::fmt::Display;

use bytes::Bytes;
use quorate_kv::Requester;
use quorate_kv::consul::{Found, Items, KEY_PREFIX, Op, Query};

use crate::records::activity::{Client, ForeignClient, Kind, Touch, foreign};
use crate::{Caller, Consul};

impl Consul {
    pub(super) fn record_query(&self, client: ForeignClient<'_>, query: &Query, found: &Found) {
        let (Query::Key(key) | Query::Tree(key) | Query::Keys { prefix: key, .. }) = query else {
            return;
        };
        let read = match &found.items {
            Items::Entries(entries) => entries
                .iter()
                .map(|entry| entry.key.len() + entry.value.len())
                .sum(),
            Items::Keys(keys) => keys.iter().map(Bytes::len).sum(),
            Items::Sessions(_) => 0,
        };
        let touch = Touch {
            key,
            read,
            written: 0,
        };
        self.record_foreign(client, KEY_PREFIX, Kind::Read, std::iter::once(touch));
    }

    pub(super) fn record_txn(&self, client: ForeignClient<'_>, kind: Kind, ops: &[Op]) {
        let touches = ops.iter().map(|op| Touch {
            key: &op.key,
            read: 0,
            written: if op.verb.is_write() {
                op.key.len() + op.value.len()
            } else {
                0
            },
        });
        self.record_foreign(client, KEY_PREFIX, kind, touches);
    }

    /// Like [`record_failure`](crate::Common::record_failure), for a Consul client.
    pub fn record_consul_failure(&self, caller: &Caller, error: &dyn Display, key: Option<&[u8]>) {
        self.records.activity.add_failure(error, || {
            let client = Client::new(
                caller.address,
                self.gate.auth.verified_password_user(&caller.credentials),
            );
            (client, key.map(|key| foreign::prefix_in(KEY_PREFIX, key)))
        });
    }
}

pub(super) fn client<'a>(
    caller: &Caller,
    who: Option<&'a Requester>,
    begun: tokio::time::Instant,
) -> ForeignClient<'a> {
    ForeignClient {
        address: caller.address,
        user: who.map(|who| who.user.as_str()),
        begun,
    }
}
