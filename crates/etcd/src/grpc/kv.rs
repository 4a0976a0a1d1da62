//! The KV service.

use quorate_kv::{RangeRequest, convert};
use quorate_member::{Answer, Caller, Download, Page};
use quorate_proto::etcdserverpb as pb;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{Api, ResponseStream};
use crate::caller;
use crate::errors::status;

/// The response to a request for keys, as a message or yet to be read.
pub(crate) enum Reply<M> {
    Message(M),
    Large(Box<Download>),
}

impl<M> Reply<M> {
    /// The caller encodes the message before it yields, and the encoded bytes are accounted in turn.
    fn new<T>(answer: Answer<T>, convert: impl FnOnce(T) -> M) -> Reply<M> {
        match answer {
            Answer::Ready(response, _) => Reply::Message(convert(response)),
            Answer::Large(download) => Reply::Large(download),
        }
    }
}

impl Api {
    /// Converts a range request. As in etcd, an admission error takes precedence over an invalid sort option.
    async fn convert_range(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
        on_learner: bool,
    ) -> Result<RangeRequest, Status> {
        match convert::range(request) {
            Ok(range) => Ok(range),
            Err(error) => {
                self.handles()
                    .admit_read(caller, on_learner)
                    .await
                    .map_err(status)?;
                Err(status(error))
            }
        }
    }

    fn range_response(&self, found: quorate_kv::RangeResponse) -> pb::RangeResponse {
        convert::range_response(self.header_at(found.revision), found)
    }

    pub(crate) async fn start_range(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<Reply<pb::RangeResponse>, Status> {
        let serializable = request.serializable;
        let range = self.convert_range(caller, request, serializable).await?;
        let answer = self.handles().etcd.start_range(caller, range, serializable).await;
        Ok(Reply::new(answer.map_err(status)?, |found| {
            self.range_response(found)
        }))
    }

    pub(super) async fn start_put(
        &self,
        caller: &Caller,
        request: pb::PutRequest,
    ) -> Result<Reply<pb::PutResponse>, Status> {
        let done = self
            .handles()
            .etcd
            .put(caller, convert::put(request))
            .await
            .map_err(status)?;
        Ok(Reply::Message(convert::put_response(
            self.header_at(done.revision),
            done,
        )))
    }

    pub(crate) async fn start_delete_range(
        &self,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> Result<Reply<pb::DeleteRangeResponse>, Status> {
        let answer = self
            .handles()
            .etcd
            .start_delete_range(caller, convert::delete_range(request));
        Ok(Reply::new(answer.await.map_err(status)?, |done| {
            convert::delete_range_response(self.header_at(done.revision), done)
        }))
    }

    pub(crate) async fn start_txn(
        &self,
        caller: &Caller,
        request: pb::TxnRequest,
    ) -> Result<Reply<pb::TxnResponse>, Status> {
        let serializable = convert::is_serializable(&request);
        let answer = self
            .handles()
            .etcd
            .start_txn(caller, convert::txn(request), serializable);
        Ok(Reply::new(answer.await.map_err(status)?, |done| {
            convert::txn_response(self.header_at(done.revision), done)
        }))
    }
}

#[tonic::async_trait]
impl pb::kv_server::Kv for Api {
    type RangeStreamStream = ResponseStream<pb::RangeStreamResponse>;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let (request, caller) = caller::split(request);
        let serializable = request.serializable;
        let range = self.convert_range(&caller, request, false).await?;
        let pages = self
            .handles()
            .etcd
            .range_pages(&caller, range, serializable)
            .await;
        let api = self.clone();
        let responses = ReceiverStream::new(pages.map_err(status)?).map(move |page| {
            let Page { range, revision } = page.map_err(status)?;
            let header = revision.and_then(|revision| api.header_at(revision));
            let range_response = Some(convert::range_response(header, range));
            Ok(pb::RangeStreamResponse { range_response })
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        let (request, caller) = caller::split(request);
        let serializable = request.serializable;
        let range = self.convert_range(&caller, request, serializable).await?;
        let found = self.handles().etcd.range(&caller, range, serializable).await;
        Ok(Response::new(self.range_response(found.map_err(status)?)))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        let (request, caller) = caller::split(request);
        let put = self.handles().etcd.put(&caller, convert::put(request));
        let done = put.await.map_err(status)?;
        Ok(Response::new(convert::put_response(
            self.header_at(done.revision),
            done,
        )))
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let (request, caller) = caller::split(request);
        let delete = self
            .handles()
            .etcd
            .delete_range(&caller, convert::delete_range(request));
        let done = delete.await.map_err(status)?;
        let header = self.header_at(done.revision);
        Ok(Response::new(convert::delete_range_response(header, done)))
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        let (request, caller) = caller::split(request);
        let serializable = convert::is_serializable(&request);
        let txn = self
            .handles()
            .etcd
            .txn(&caller, convert::txn(request), serializable);
        let done = txn.await.map_err(status)?;
        Ok(Response::new(convert::txn_response(
            self.header_at(done.revision),
            done,
        )))
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let (pb::CompactionRequest { revision, physical }, caller) = caller::split(request);
        let compacted = self.handles().etcd.compact(&caller, revision, physical).await;
        let header = self.header_at(compacted.map_err(status)?);
        Ok(Response::new(pb::CompactionResponse { header }))
    }
}
