//! The state at one moment, for long reads. These run on another thread, so that they do not hold up the one
//! that applies and sends heartbeats. [`Kv::read_view`](crate::Kv::read_view) copies nothing. While a view
//! holds the active memory table, a write copies only the few rows around those that it changes.

mod leases;

use std::sync::Arc;

use bytes::Bytes;

use crate::error::Error;
use crate::keyspace::Horizons;
use crate::rules::hash::{self, HashKv};
use crate::rules::list::Work;
use crate::rules::paging::Paging;
use crate::rules::range::{Reader, if_quick, unlimited};
use crate::store::flush::Frozen;
use crate::store::meta::Meta;
use crate::store::row::Leases;
use crate::store::table::Table;
use crate::store::view::{Layers, View};
use crate::types::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use crate::zookeeper::Listings;

/// The state at one moment, made by [`Kv::read_view`](crate::Kv::read_view).
#[derive(Debug)]
pub struct ReadView {
    pub(crate) meta: Meta,
    pub(crate) active: Arc<Table>,
    pub(crate) frozen: Option<Arc<Frozen>>,
    pub(crate) view: Arc<View>,
    pub(crate) paging: Paging,
    pub(crate) listings: Listings,
    pub(crate) growth_mark: u64,
}

impl ReadView {
    pub(crate) fn reader(&self) -> Reader<'_> {
        Reader {
            layers: Layers {
                active: &self.active,
                frozen: self.frozen.as_ref().map(|frozen| &*frozen.table),
                view: &self.view,
            },
            latest: self.meta.revision,
            compacted: self.meta.compacted,
            meta: &self.meta,
            hides_reserved: self.meta.auth.has_reserved_keys(),
            workers: None,
            cancelled: None,
        }
    }

    /// Like [`Kv::horizons`](crate::Kv::horizons).
    pub fn horizons(&self) -> Horizons {
        self.meta.horizons()
    }

    /// How much the store's file had grown when this view was made. See [`Kv::limit_view_growth`](crate::Kv::limit_view_growth).
    pub fn growth_mark(&self) -> u64 {
        self.growth_mark
    }

    /// The tables in memory that this view keeps alive: the address of each, by which views that share it can be
    /// recognized, and its approximate size.
    pub fn pinned_memory(&self) -> impl Iterator<Item = (usize, usize)> {
        let frozen = self.frozen.as_ref().map(|frozen| &frozen.table);
        let tables = [&self.active].into_iter().chain(frozen);
        let tables = tables.map(|table| (Arc::as_ptr(table).addr(), table.bytes()));
        tables.chain([self.view.recent_memory()])
    }

    /// Reads a range, after checking the request.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        request.check()?;
        unlimited(self.paging.range(self.reader(), request, Work::UNLIMITED))
    }

    /// Like [`Kv::quick_range`](crate::Kv::quick_range): `None` if that would take long.
    pub fn quick_range(&self, request: &RangeRequest) -> Result<Option<RangeResponse>, Error> {
        request.check()?;
        if_quick(self.paging.range(self.reader(), request, Work::QUICK))
    }

    /// The first keys of a range in order, within the request's limit and until they have `max_bytes`, and
    /// whether there are more. Orders and filters are ignored, and `count` is 0.
    pub fn page(&self, request: &RangeRequest, max_bytes: usize) -> Result<RangeResponse, Error> {
        self.reader().page(request, max_bytes)
    }

    /// Like [`page`](ReadView::page) at the latest revision, but a wide range includes the reserved keys.
    pub fn page_of_rows(&self, request: &RangeRequest, max_bytes: usize) -> Result<RangeResponse, Error> {
        assert!(request.revision <= 0, "the keyspaces retain different revisions");
        Reader {
            hides_reserved: false,
            ..self.reader()
        }
        .page(request, max_bytes)
    }

    /// Evaluates a read-only transaction, after checking the request.
    ///
    /// # Panics
    /// If it is not read-only.
    pub fn txn_read(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        unlimited(self.reader().txn_read(request, Work::UNLIMITED))
    }

    /// The keys attached to a lease, in order; `None` if there is no such lease.
    pub fn lease_keys(&self, id: i64) -> Result<Option<Vec<Bytes>>, Error> {
        let reader = self.reader();
        match reader.layers.get::<Leases>(&id)? {
            Some(_) => Ok(Some(reader.attached(id)?)),
            None => Ok(None),
        }
    }

    /// Like [`Kv::hash_kv`](crate::Kv::hash_kv).
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, Error> {
        hash::hash_kv(self.reader(), revision)
    }

    /// Like [`Kv::hash`](crate::Kv::hash).
    pub fn hash(&self) -> Result<u32, Error> {
        hash::hash(self.reader(), &self.meta)
    }

    /// Like [`hash`](ReadView::hash), but without the applied entry, which every election changes.
    pub fn content_hash(&self) -> Result<u32, Error> {
        let meta = Meta {
            applied: quorate_base::LogId::ZERO,
            ..self.meta.clone()
        };
        hash::hash(self.reader(), &meta)
    }
}
