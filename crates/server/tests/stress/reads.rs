//! Reads of keys and ranges, linearizable or local, at the latest revision or an earlier one.

use pb::request_op::Request;
use pb::response_op::Response;
use quorate_proto::etcdserverpb as pb;

use crate::delay::heavy_tailed;
use crate::run::{Client, Outcome, everything, range};
use crate::writes::operations;

impl Client {
    pub async fn get(&mut self) -> Outcome {
        let serializable = !self.random.one_in(3);
        self.choose_member(serializable);
        let count = self.random.pick(&[1, 1, 1, 4]);
        let request = |_| {
            let mut request = if self.random.one_in(4) {
                self.some_range(20)
            } else {
                range(self.some_key(), "")
            };
            request.serializable = serializable;
            request
        };
        let mut requests: Vec<_> = (0..count).map(request).collect();
        if count > 1 {
            return self.read_together(requests).await;
        }
        requests[0].revision = self.some_revision();
        self.read(&requests[0]).await.map(drop)
    }

    /// Reads a long range, perhaps in pages.
    pub async fn list(&mut self) -> Outcome {
        let mut request = if self.random.one_in(3) {
            everything()
        } else {
            self.some_range(self.run.keys)
        };
        request.serializable = self.random.one_in(2);
        self.choose_member(request.serializable);
        request.revision = self.some_revision();
        match self.random.below(8) {
            0 => request.keys_only = true,
            1 | 2 => request.count_only = true,
            3 => request.set_sort_order(pb::range_request::SortOrder::Descend),
            4 | 5 => request.limit = 100 + self.random.below(200) as i64,
            _ => {}
        }
        while let Some(page) = self.read(&request).await?.filter(|page| page.more) {
            if request.revision == 0 {
                request.revision = page.header.expect("a header").revision;
            }
            request.key = [&page.kvs.last().expect("a key").key[..], &[0]].concat().into();
        }
        Ok(())
    }

    pub async fn abandon_list(&mut self) -> Outcome {
        let request = pb::RangeRequest {
            serializable: true,
            ..everything()
        };
        let read = tokio::time::timeout(100 * heavy_tailed(&mut self.random), self.read(&request));
        read.await.unwrap_or(Ok(None)).map(drop)
    }

    /// Compares all keys of the member, and all their history, with the model.
    pub async fn compare_all(&mut self) -> Outcome {
        self.read(&everything()).await?;
        let oldest = self.run.model().compacted.max(1);
        let request = pb::RangeRequest {
            revision: oldest,
            ..everything()
        };
        self.read(&request)
            .await?
            .expect("the compacted revision is readable");
        self.follow(everything(), oldest + 1, self.run.revision() - oldest)
            .await
    }

    /// Mostly 0, or else a recent revision that the member has.
    pub fn some_revision(&mut self) -> i64 {
        let earlier = self.floor(true) - self.random.below(60) as i64;
        self.random.pick(&[0, 0, earlier.max(0)])
    }

    async fn read(&mut self, request: &pb::RangeRequest) -> Outcome<Option<pb::RangeResponse>> {
        let floor = self.floor(request.serializable);
        let outcome = self.kv().range(request.clone()).await;
        let Some(response) = self.unless_compacted(request.revision, outcome)? else {
            return Ok(None);
        };
        let response = response.into_inner();
        let revision = self.revision_of(response.header, floor);
        self.run.catch_up(revision).await;
        self.run.model().check_range(request, &response, revision);
        Ok(Some(response))
    }

    async fn read_together(&mut self, requests: Vec<pb::RangeRequest>) -> Outcome {
        let floor = self.floor(requests[0].serializable);
        let txn = pb::TxnRequest {
            success: operations(requests.iter().cloned().map(Request::RequestRange)),
            ..Default::default()
        };
        let response = self.kv().txn(txn).await?.into_inner();
        let revision = self.revision_of(response.header, floor);
        self.run.catch_up(revision).await;
        assert_eq!(response.responses.len(), requests.len());
        for (request, response) in requests.iter().zip(response.responses) {
            let Some(Response::ResponseRange(response)) = response.response else {
                panic!("a response of another kind");
            };
            self.run.model().check_range(request, &response, revision);
        }
        Ok(())
    }
}
