//! The operations of a client: single calls, or the steps in the life of a lease.

use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use http::request::Parts;
use prost::Message;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
    RangeRequest, RangeResponse,
};

use crate::kubernetes::Kubernetes;
use crate::link::{Connected, Link};
use crate::wire::{self, Duplex, Endpoint, Fault};
use crate::work::{Kind, Requests, Stamp, frame};

/// Leases outlive any measured stall, but do not stay long after an interrupted run.
const TTL_SECONDS: i64 = 60;

/// The operations of a client.
#[derive(Debug)]
pub enum Job {
    /// Independent calls, one after the other.
    Call(Call),
    /// Leases, one after the other.
    Lease(Lease),
    /// Connections, one after the other.
    Connect(Connect),
    /// Pages of all keys, one after the other.
    List(List),
    /// The steps of a Kubernetes cluster.
    Kubernetes(Kubernetes),
}

/// The result of a successful operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answer {
    /// Whether it found what it asked for.
    pub found: bool,
    /// The kind of operation, if there are several.
    pub part: Option<&'static str>,
    /// Whether it has written what watchers receive.
    pub watched: bool,
}

impl Job {
    /// Does the next operation, which begins at `stamp`. After a failure or a timeout, the next one starts
    /// from the beginning.
    pub async fn operate(
        &mut self,
        link: &Link,
        held: &mut Option<Connected>,
        number: u64,
        stamp: Stamp,
    ) -> Result<Answer, Fault> {
        match self {
            Job::Call(call) => call.operate(link, held, number, stamp).await,
            Job::Lease(lease) => lease.operate(link, held).await,
            Job::Connect(connect) => connect.operate(link, number).await,
            Job::List(list) => list.operate(link, held).await,
            Job::Kubernetes(kubernetes) => kubernetes.operate(link, held, stamp).await,
        }
    }

    /// Removes from the server what this client has left there, if possible.
    pub async fn clean_up(&mut self, link: &Link, held: &mut Option<Connected>) -> Result<(), Fault> {
        match self {
            Job::Lease(lease) if lease.granted.is_some() => lease.revoke(link, held).await,
            Job::Kubernetes(kubernetes) => kubernetes.clean_up(link, held).await,
            _ => Ok(()),
        }
    }
}

/// Operations that are one call each.
#[derive(Debug)]
pub struct Call {
    /// The requests to send.
    pub requests: Requests,
    /// The kind of these requests.
    pub kind: Kind,
    /// The HTTP head of the call for each endpoint.
    pub heads: Rc<[Parts]>,
}

impl Call {
    async fn operate(
        &mut self,
        link: &Link,
        held: &mut Option<Connected>,
        number: u64,
        stamp: Stamp,
    ) -> Result<Answer, Fault> {
        let message = self.requests.encode(number, stamp);
        let up = link.refresh(held).await?;
        let answer = wire::unary(
            &mut up.send,
            link.access.request(&self.heads[up.endpoint]),
            message,
        )
        .await?;
        let found = self.kind.found(answer).map_err(unreadable)?;
        Ok(Answer {
            found,
            part: None,
            watched: self.kind == Kind::Watched,
        })
    }
}

/// Connects to the endpoints in turn. Each connection carries one read, which shows that the server serves
/// it, and ends.
#[derive(Debug)]
pub struct Connect {
    /// The servers.
    pub endpoints: Rc<[Endpoint]>,
    /// The HTTP head of the read for each endpoint.
    pub heads: Rc<[Parts]>,
    /// The time limit for a connection.
    pub dial_timeout: Duration,
}

impl Connect {
    async fn operate(&mut self, link: &Link, number: u64) -> Result<Answer, Fault> {
        let at = (number % self.endpoints.len() as u64) as usize;
        let dialled = self.endpoints[at].dial(self.dial_timeout).await;
        let (mut send, connection) = dialled.map_err(Fault::Connection)?;
        let read = RangeRequest {
            key: "0".into(),
            serializable: true,
            ..RangeRequest::default()
        };
        let read = frame(&read, &mut BytesMut::new());
        let request = link.access.request(&self.heads[at]);
        tokio::select! {
            answer = wire::unary(&mut send, request, read) => answer?,
            ended = connection => return Err(ended.map_or_else(wire::broken, |()| {
                Fault::Connection("the server ended the connection".to_owned())
            })),
        };
        Ok(Answer {
            found: true,
            part: None,
            watched: false,
        })
    }
}

/// Lists all keys in pages, and begins again. The later pages are of the revision of the first, as with the
/// API servers of Kubernetes.
#[derive(Debug)]
pub struct List {
    heads: Rc<[Parts]>,
    first: RangeRequest,
    next: RangeRequest,
    buffer: BytesMut,
}

impl List {
    /// Lists with up to `limit` keys in a page; 0: all of them. `heads` has the HTTP head of the read for
    /// each endpoint.
    pub fn new(heads: Rc<[Parts]>, limit: u32, serializable: bool) -> List {
        // This range has all keys.
        let zero = bytes::Bytes::from_static(&[0]);
        let first = RangeRequest {
            key: zero.clone(),
            range_end: zero,
            limit: limit.into(),
            serializable,
            ..RangeRequest::default()
        };
        List {
            heads,
            next: first.clone(),
            first,
            buffer: BytesMut::new(),
        }
    }

    async fn operate(&mut self, link: &Link, held: &mut Option<Connected>) -> Result<Answer, Fault> {
        // After a failure the list begins again.
        let page = std::mem::replace(&mut self.next, self.first.clone());
        let up = link.refresh(held).await?;
        let request = link.access.request(&self.heads[up.endpoint]);
        let answer = wire::unary(&mut up.send, request, frame(&page, &mut self.buffer)).await?;
        let answer = RangeResponse::decode(answer).map_err(unreadable)?;
        if answer.more
            && let Some(last) = answer.kvs.last()
        {
            let revision = match page.revision {
                0 => answer.header.map_or(0, |header| header.revision),
                revision => revision,
            };
            self.next = RangeRequest {
                key: [&last.key[..], &[0]].concat().into(),
                revision,
                ..page
            };
        }
        Ok(Answer {
            found: !answer.kvs.is_empty(),
            part: None,
            watched: false,
        })
    }
}

/// The HTTP heads of the lease calls for one endpoint.
#[derive(Debug)]
pub struct LeaseHeads {
    grant: Parts,
    renew: Parts,
    revoke: Parts,
}

impl LeaseHeads {
    /// The heads for `endpoint`.
    pub fn at(endpoint: &Endpoint) -> LeaseHeads {
        LeaseHeads {
            grant: endpoint.head("/etcdserverpb.Lease/LeaseGrant"),
            renew: endpoint.head("/etcdserverpb.Lease/LeaseKeepAlive"),
            revoke: endpoint.head("/etcdserverpb.Lease/LeaseRevoke"),
        }
    }
}

/// Grants a lease, renews it a number of times on one stream, revokes it, and begins again. Each step is an
/// operation.
#[derive(Debug)]
pub struct Lease {
    heads: Rc<[LeaseHeads]>,
    renewals: u32,
    granted: Option<Granted>,
    buffer: BytesMut,
}

#[derive(Debug)]
struct Granted {
    id: i64,
    renewals_left: u32,
    /// The stream for its renewals, with the number of its connection.
    stream: Option<(u64, Duplex)>,
}

impl Lease {
    /// Leases that are each renewed `renewals` times.
    pub fn new(heads: Rc<[LeaseHeads]>, renewals: u32) -> Lease {
        Lease {
            heads,
            renewals,
            granted: None,
            buffer: BytesMut::new(),
        }
    }

    async fn operate(&mut self, link: &Link, held: &mut Option<Connected>) -> Result<Answer, Fault> {
        let part = match &self.granted {
            None => {
                self.grant(link, held).await?;
                "grant"
            }
            Some(granted) if granted.renewals_left > 0 => {
                self.renew(link, held).await?;
                "renewal"
            }
            Some(_) => {
                self.revoke(link, held).await?;
                "revocation"
            }
        };
        Ok(Answer {
            found: true,
            part: Some(part),
            watched: false,
        })
    }

    async fn grant(&mut self, link: &Link, held: &mut Option<Connected>) -> Result<(), Fault> {
        let up = link.refresh(held).await?;
        let ask = LeaseGrantRequest {
            ttl: TTL_SECONDS,
            id: 0,
        };
        let ask = frame(&ask, &mut self.buffer);
        let request = link.access.request(&self.heads[up.endpoint].grant);
        let answer = wire::unary(&mut up.send, request, ask).await?;
        let answer = LeaseGrantResponse::decode(answer).map_err(unreadable)?;
        self.granted = Some(Granted {
            id: answer.id,
            renewals_left: self.renewals,
            stream: None,
        });
        Ok(())
    }

    async fn renew(&mut self, link: &Link, held: &mut Option<Connected>) -> Result<(), Fault> {
        // The lease is put back only after a success.
        let mut granted = self.granted.take().expect("a lease was granted");
        let up = link.refresh(held).await?;
        let mut stream = match granted.stream.take() {
            Some((number, stream)) if number == up.number => stream,
            _ => {
                let request = link.access.request(&self.heads[up.endpoint].renew);
                Duplex::open(&mut up.send, request).await?
            }
        };
        stream.send(frame(&LeaseKeepAliveRequest { id: granted.id }, &mut self.buffer))?;
        let answer = LeaseKeepAliveResponse::decode(stream.receive().await?).map_err(unreadable)?;
        if answer.id != granted.id || answer.ttl <= 0 {
            return Err(Fault::Unreadable(
                "a lease ended that was to be renewed".to_owned(),
            ));
        }
        granted.renewals_left -= 1;
        granted.stream = Some((up.number, stream));
        self.granted = Some(granted);
        Ok(())
    }

    async fn revoke(&mut self, link: &Link, held: &mut Option<Connected>) -> Result<(), Fault> {
        let granted = self.granted.take().expect("a lease was granted");
        let up = link.refresh(held).await?;
        let ask = frame(&LeaseRevokeRequest { id: granted.id }, &mut self.buffer);
        let request = link.access.request(&self.heads[up.endpoint].revoke);
        wire::unary(&mut up.send, request, ask).await?;
        Ok(())
    }
}

/// The fault of a server whose answer cannot be decoded.
pub fn unreadable(error: prost::DecodeError) -> Fault {
    Fault::Unreadable(error.to_string())
}

/// The stamp for a time since the start of a run.
pub fn stamp(run: u64, since_start: Duration) -> Stamp {
    Stamp {
        run,
        nanos: u64::try_from(since_start.as_nanos()).unwrap_or(u64::MAX),
    }
}
