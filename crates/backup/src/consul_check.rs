//! Checks Consul's rows in a database that etcd may have served, where any client can change them. A row that cannot
//! be decoded would stop every member that applies a command to it.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_kv::auth::ROOT;
use quorate_kv::consul::catalog::RECORD_PREFIX;
use quorate_kv::consul::{DELAY_PREFIX, Items, KEY_PREFIX, Query, SESSION_PREFIX, SessionId, State};
use quorate_kv::reserved::Limit;
use quorate_kv::{KeyValue, Kv, RangeRequest, Requester};

use super::tree_check::TreeDamage;

/// The size of the keys that are listed at a time.
const PAGE_BYTES: usize = 1 << 20;

/// Reads every session, key, record and delay of a store whose keys are reserved.
pub(super) fn check(kv: &Kv) -> Result<(), TreeDamage> {
    // While authentication is enabled, this user exists and may read everything.
    let root = Requester {
        user: ROOT.to_owned(),
        revision: kv.auth().revision(),
    };
    let state = kv.consul(Some(&root));
    let mut sessions = BTreeSet::new();
    check_rows(kv, SESSION_PREFIX, |name, lease| {
        SessionId::parse(&name).is_some_and(|id| {
            sessions.insert(id);
            id.lease() == lease && read(state, &Query::Session(id)).is_some()
        })
    })?;
    check_rows(kv, KEY_PREFIX, |key, lease| match read(state, &Query::Key(key)) {
        Some(Items::Entries(entries)) => entries.iter().all(|entry| match entry.session {
            Some(holder) => holder.lease() == lease && sessions.contains(&holder),
            None => lease == 0,
        }),
        _ => false,
    })?;
    let records = state.records(RECORD_PREFIX, &mut { Limit::NONE }, |_, _| Ok(()));
    records.map_err(|_| TreeDamage::ConsulRow(Bytes::from_static(RECORD_PREFIX)))?;
    let delays = state.delays().map(drop);
    delays.map_err(|_| TreeDamage::ConsulRow(Bytes::from_static(DELAY_PREFIX)))
}

fn read(state: State<'_>, query: &Query) -> Option<Items> {
    let found = state.query(query, &mut { Limit::NONE });
    found.ok().map(|found| found.items)
}

/// Passes the name and the lease of each row of a table to `is_valid`.
fn check_rows(
    kv: &Kv,
    table: &'static [u8],
    mut is_valid: impl FnMut(Bytes, i64) -> bool,
) -> Result<(), TreeDamage> {
    let mut request = RangeRequest {
        key: Bytes::from_static(table),
        // The table's prefix ends with a slash, and `0` follows that.
        range_end: [&table[..table.len() - 1], b"0"].concat().into(),
        keys_only: true,
        ..RangeRequest::default()
    };
    let view = kv.read_view();
    loop {
        let page = view.page(&request, PAGE_BYTES)?;
        for KeyValue { key, lease, .. } in page.kvs {
            if !is_valid(key.slice(table.len()..), lease) {
                return Err(TreeDamage::ConsulRow(key));
            }
            request.key = [&key[..], &[0]].concat().into();
        }
        if !page.more {
            return Ok(());
        }
    }
}
