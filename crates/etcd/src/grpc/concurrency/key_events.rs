//! [`KeyEvents`]: the watcher of a lock waiter or an observer. It takes one event at a time, so that a large response
//! stays in the store, as it does for a client's watch.

use bytes::Bytes;
use prost::Message;
use quorate_kv::convert;
use quorate_kv::watch::Events;
use quorate_member::Caller;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::Event;
use tokio_stream::StreamExt;
use tonic::Status;

use crate::grpc::Api;
use crate::grpc::watch::{FORMAT, Responses};
use crate::transfer::{Held, reserve_message};
use crate::{caller, errors};

/// An event, with its memory unless it is small or shared with other watchers.
type Next = Result<Option<(Event, Option<Held>)>, Status>;

pub(super) struct KeyEvents<'a> {
    api: &'a Api,
    responses: Responses,
    /// The header of the current response.
    pub header: pb::ResponseHeader,
    /// Its events or its current slice, and how many events or bytes have been taken.
    events: Events,
    taken: usize,
}

impl Api {
    pub(super) async fn watch_keys(
        &self,
        caller: &Caller,
        create: pb::WatchCreateRequest,
    ) -> Result<KeyEvents<'_>, Status> {
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let requests = tokio_stream::iter([Ok(pb::WatchRequest { request_union })]);
        let opening = Box::pin(self.open_watch(&FORMAT, requests, caller::without_leader_check(caller)));
        Ok(KeyEvents {
            api: self,
            responses: opening.await?,
            header: pb::ResponseHeader::default(),
            events: Events::default(),
            taken: 0,
        })
    }
}

impl KeyEvents<'_> {
    /// The next event; `None` if the watcher missed some, which are compacted.
    pub async fn next(&mut self) -> Next {
        loop {
            if let Some(event) = self.events.iter().nth(self.taken) {
                self.taken += 1;
                return Ok(Some((convert::event(event, false), None)));
            }
            if self
                .events
                .slice()
                .is_some_and(|slice| slice.offset + self.taken < slice.total)
            {
                return Box::pin(self.decode()).await;
            }
            if !self.receive().await? {
                return Ok(None);
            }
            if let Some(revision) = self.events.first_revision() {
                Box::pin(self.api.handles().wait_turn(revision)).await;
            }
        }
    }

    /// Takes the next response or slice. Returns `false` if the watcher is canceled as compacted.
    async fn receive(&mut self) -> Result<bool, Status> {
        // The next slice is read only when the last one is dropped.
        (self.events, self.taken) = Default::default();
        let framed = self.responses.next().await.ok_or_else(errors::stopped)??;
        let head = framed.head();
        if head.canceled && head.compact_revision == 0 {
            return Err(Status::unknown(head.cancel_reason));
        }
        (self.header, self.events) = (head.header.unwrap_or_default(), framed.response().events.clone());
        Ok(!head.canceled)
    }

    /// Decodes an event from slices, once there is memory for it.
    async fn decode(&mut self) -> Next {
        // A tag of one byte, and the length as a varint.
        let mut prefix = Vec::new();
        let length = loop {
            let Some(byte) = self.read(1).await else {
                return Ok(None);
            };
            prefix.extend(byte);
            if let Ok(length) = prost::decode_length_delimiter(&prefix[1..]) {
                break length;
            }
        };
        let held = reserve_message(self.api, length).await?;
        let bytes = self.read(length).await;
        Ok(bytes.map(|bytes| (Event::decode(bytes).expect("this member has encoded it"), held)))
    }

    /// `None` if the response breaks off, as after a compaction. Any other cause fails the caller's next read too.
    async fn read(&mut self, length: usize) -> Option<Bytes> {
        let mut bytes = Vec::with_capacity(length);
        loop {
            let rest = &self.events.slice()?.bytes[self.taken..];
            let count = rest.len().min(length - bytes.len());
            bytes.extend_from_slice(&rest[..count]);
            self.taken += count;
            if bytes.len() == length {
                return Some(bytes.into());
            }
            self.receive().await.ok()?;
        }
    }
}
