//! Reads of single keys and of ranges. A [`List`] describes a range request in one expression, so that the
//! table can show each variant in its row.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::kv;
use crate::survey::client::{Client, DATA, Digest, prefix_end};

/// The page size of `kubectl`.
pub const PAGE: i64 = 500;

/// The request for one key.
pub fn key(key: Bytes) -> RangeRequest {
    RangeRequest {
        key,
        ..RangeRequest::default()
    }
}

pub fn digest(response: &RangeResponse) -> Digest {
    Digest::of((&response.kvs, response.count, response.more))
}

/// A range request that is being built.
pub struct List<'a> {
    client: &'a Client,
    request: RangeRequest,
}

/// One of the store's keys.
pub fn one(client: &Client, number: u64) -> List<'_> {
    let request = key(client.any_key(number));
    List { client, request }
}

/// All keys with a prefix.
pub fn under<'a>(client: &'a Client, prefix: &'static str) -> List<'a> {
    let request = RangeRequest {
        range_end: prefix_end(prefix),
        ..key(prefix.into())
    };
    List { client, request }
}

/// All of the store's keys.
pub fn list(client: &Client) -> List<'_> {
    under(client, DATA)
}

/// Reads one of the store's keys.
pub async fn get(client: &Client, number: u64) -> Result<Digest> {
    one(client, number).send().await
}

/// Opens a connection and reads one key on it.
pub async fn connect(client: &Client, number: u64) -> Result<Digest> {
    get(&Client::connect(&client.target).await?, number).await
}

impl List<'_> {
    pub fn keys(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    pub fn count(mut self) -> Self {
        self.request.count_only = true;
        self
    }

    pub fn serializable(mut self) -> Self {
        self.request.serializable = true;
        self
    }

    pub fn limit(mut self, limit: i64) -> Self {
        self.request.limit = limit;
        self
    }

    /// At the revision that the fill has noted.
    pub fn old(mut self) -> Self {
        self.request.revision = self.client.target.old_revision.get();
        self
    }

    /// Only the keys of the fill's first transactions.
    pub fn filtered(mut self) -> Self {
        self.request.max_mod_revision = 5;
        self
    }

    pub fn descending(mut self, target: SortTarget) -> Self {
        self.request.set_sort_order(SortOrder::Descend);
        self.request.set_sort_target(target);
        self
    }

    async fn response(&self) -> Result<RangeResponse> {
        let request = self.client.request(self.request.clone());
        let response = kv::service(self.client).range(request).await?.into_inner();
        ensure!(response.count > 0, "a read found no key");
        Ok(response)
    }

    pub async fn send(self) -> Result<Digest> {
        let mut response = self.response().await?;
        if self.request.sort_target() == SortTarget::Mod {
            // The keys of one transaction tie, and the API leaves their order open.
            let ties = response.kvs.chunk_by_mut(|a, b| a.mod_revision == b.mod_revision);
            ties.for_each(|tie| tie.sort_by(|a, b| a.key.cmp(&b.key)));
        }
        Ok(digest(&response))
    }

    /// Reads the range in pages, all at the revision of the first, as Kubernetes does.
    pub async fn pages(mut self) -> Result<Digest> {
        self.request.limit = PAGE;
        let mut all = Digest::default();
        loop {
            let page = self.response().await?;
            all.push(digest(&page));
            if !page.more {
                return Ok(all);
            }
            let last = page.kvs.last().context("an empty page")?;
            self.request.key = [&last.key[..], &[0]].concat().into();
            if self.request.revision == 0 {
                self.request.revision = kv::revision(page.header.as_ref());
            }
        }
    }

    /// Reads the range with `RangeStream`. Each system chooses its own chunks.
    pub async fn stream(self) -> Result<Digest> {
        let request = self.client.request(self.request);
        let mut chunks = kv::service(self.client).range_stream(request).await?.into_inner();
        let mut all = Digest::default();
        while let Some(chunk) = chunks.message().await? {
            let kvs = chunk.range_response.into_iter().flat_map(|range| range.kvs);
            kvs.for_each(|kv| all.push(kv));
        }
        Ok(all)
    }
}
