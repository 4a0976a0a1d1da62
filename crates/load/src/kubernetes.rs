//! `quorate bench kubernetes`: the load that the API servers of a Kubernetes cluster put on their store, as
//! its project describes it. Nodes renew their leases every 10 s and report their status every 5 minutes.
//! Pods come and go: with 5,000 nodes, 20 are created or deleted each second, which is the most that counts
//! as a steady state. A pod has 4 KiB, as in the project's own tests of scale.

use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use http::request::Parts;
use prost::Message;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, RangeRequest};

use crate::job::{Answer, unreadable};
use crate::link::{Connected, Link};
use crate::pace::Pace;
use crate::wire::{self, Endpoint, Fault};
use crate::work::{KeySpace, Kind, Random, Stamp, Values, compare_and_delete, compare_and_put, frame};
use crate::{Error, Load, Observer, measure};

/// Each API server watches these prefixes. Kubernetes uses others, so its objects stay as they are.
const RESOURCES: [Resource; 4] = [
    Resource::LEASES,
    Resource::NODES,
    Resource::PODS,
    Resource::EVENTS,
];

/// Objects of one kind.
#[derive(Clone, Copy)]
struct Resource {
    prefix: &'static str,
    /// Bytes of an object.
    size: usize,
}

impl Resource {
    const LEASES: Resource = Resource {
        prefix: "/bench/registry/leases/kube-node-lease/",
        size: 400,
    };
    const NODES: Resource = Resource {
        prefix: "/bench/registry/minions/",
        size: 12 << 10,
    };
    const PODS: Resource = Resource {
        prefix: "/bench/registry/pods/",
        size: 4 << 10,
    };
    const EVENTS: Resource = Resource {
        prefix: "/bench/registry/events/",
        size: 700,
    };

    /// The keys of the objects that are there from the start.
    fn keys(self, objects: u64) -> KeySpace {
        KeySpace {
            prefix: self.prefix.into(),
            digits: DIGITS,
            keys: objects,
            sequential: true,
        }
    }

    /// The first key that an object may have, and the end of the range.
    fn range(self) -> (Bytes, Bytes) {
        // Each prefix ends with a slash, and `0` is the next byte.
        let end = [self.prefix.trim_end_matches('/'), "0"].concat();
        (self.prefix.into(), end.into())
    }
}

/// Digits in the key of an object.
pub const DIGITS: usize = 12;

/// Bytes of a pod, which is the [`Load::value_size`] of this load.
pub const POD_SIZE: usize = Resource::PODS.size;

/// Objects in a page of a list.
const PAGE: i64 = 500;

/// How long events live.
const EVENT_TTL_SECONDS: i64 = 3600;

/// The API server attaches at most this many events to one lease.
const EVENTS_PER_LEASE: u32 = 1000;

/// Writes in the life of a pod: its creation, its changes until it runs and until it has ended, its deletion.
const POD_WRITES: u32 = 7;

#[derive(Clone, Copy, Debug)]
enum Step {
    Renewal,
    Status,
    Pod,
    Event,
    Get,
    List,
}

/// How often each step happens per node in an hour.
const PER_HOUR: [(Step, u64); 6] = [
    (Step::Renewal, 360),
    (Step::Status, 12),
    (Step::Pod, 50),
    (Step::Event, 36),
    (Step::Get, 36),
    (Step::List, 1),
];

fn steps_per_hour() -> u64 {
    PER_HOUR.iter().map(|(_, times)| times).sum()
}

/// Operations per second in a cluster of so many nodes.
pub fn rate(nodes: u32) -> u64 {
    (u64::from(nodes) * steps_per_hour() / 3600).max(1)
}

/// Writes the objects that exist before the load begins, with the clients and connections of `load`.
pub async fn fill(
    load: &Load,
    nodes: u32,
    pods_per_node: u32,
    observer: &impl Observer,
) -> Result<(), Error> {
    let nodes = u64::from(nodes);
    for (resource, objects) in [
        (Resource::LEASES, nodes),
        (Resource::NODES, nodes),
        (Resource::PODS, nodes * u64::from(pods_per_node)),
    ] {
        if objects == 0 {
            continue;
        }
        let load = Load {
            kind: Kind::Put,
            keys: resource.keys(objects),
            value_size: resource.size,
            watchers: 0,
            ..load.clone()
        };
        let outcome = measure(&load, 0, Pace::unpaced(objects), observer).await?;
        outcome.verify(&load)?;
        if outcome.interrupted || outcome.tally.failed() > 0 {
            let failed = outcome.tally.errors.into_keys().next();
            return Err(Error::Fill(failed.unwrap_or_else(|| "interrupted".to_owned())));
        }
    }
    Ok(())
}

/// The ranges that each API server watches.
pub(crate) fn watched() -> Vec<(Bytes, Bytes)> {
    RESOURCES.map(Resource::range).to_vec()
}

/// The HTTP heads of the calls for one endpoint.
#[derive(Debug)]
pub(crate) struct Heads {
    txn: Parts,
    range: Parts,
    grant: Parts,
    revoke: Parts,
}

impl Heads {
    /// The heads for `endpoint`.
    pub fn at(endpoint: &Endpoint) -> Heads {
        Heads {
            txn: endpoint.head("/etcdserverpb.KV/Txn"),
            range: endpoint.head("/etcdserverpb.KV/Range"),
            grant: endpoint.head("/etcdserverpb.Lease/LeaseGrant"),
            revoke: endpoint.head("/etcdserverpb.Lease/LeaseRevoke"),
        }
    }
}

/// One client's share of the load.
#[derive(Debug)]
pub(crate) struct Kubernetes {
    heads: Rc<[Heads]>,
    nodes: u64,
    values: Rc<Values>,
    random: Random,
    /// Distinguishes this client's pods and events from those of other clients.
    client: u64,
    created: u64,
    /// The pod that this client is taking through its life, and the writes that it has had.
    pod: Option<(Bytes, u32)>,
    /// The lease for the next events, and how many more it may take.
    lease: Option<(i64, u32)>,
    /// Leases to revoke in the end.
    leases: Vec<i64>,
    buffer: BytesMut,
}

impl Kubernetes {
    /// The share of client number `client`, in a cluster of so many nodes.
    pub fn new(
        heads: Rc<[Heads]>,
        nodes: u64,
        values: Rc<Values>,
        random: Random,
        client: u64,
    ) -> Kubernetes {
        Kubernetes {
            heads,
            nodes,
            values,
            random,
            client,
            created: 0,
            pod: None,
            lease: None,
            leases: Vec::new(),
            buffer: BytesMut::new(),
        }
    }

    /// Does the next step.
    pub async fn operate(
        &mut self,
        link: &Link,
        held: &mut Option<Connected>,
        stamp: Stamp,
    ) -> Result<Answer, Fault> {
        let (part, watched) = match self.draw() {
            Step::Renewal => {
                let key = self.known(Resource::LEASES);
                self.put(link, held, (key, Resource::LEASES, 0), stamp).await?;
                ("lease", true)
            }
            Step::Status => {
                let key = self.known(Resource::NODES);
                self.put(link, held, (key, Resource::NODES, 0), stamp).await?;
                ("node", true)
            }
            Step::Pod => ("pod", self.change_pod(link, held, stamp).await?),
            Step::Event => {
                let lease = self.lease(link, held).await?;
                let key = self.own(Resource::EVENTS);
                self.put(link, held, (key, Resource::EVENTS, lease), stamp)
                    .await?;
                ("event", true)
            }
            Step::Get => {
                let key = self.known(Resource::NODES);
                let get = RangeRequest {
                    key,
                    ..RangeRequest::default()
                };
                self.range(link, held, &get).await?;
                ("get", false)
            }
            Step::List => {
                let (_, range_end) = Resource::PODS.range();
                let page = RangeRequest {
                    key: self.known(Resource::PODS),
                    range_end,
                    limit: PAGE,
                    ..RangeRequest::default()
                };
                self.range(link, held, &page).await?;
                ("list", false)
            }
        };
        Ok(Answer {
            found: true,
            part: Some(part),
            watched,
        })
    }

    fn draw(&mut self) -> Step {
        let mut at = self.random.below(steps_per_hour());
        for (step, times) in PER_HOUR {
            match at.checked_sub(times) {
                Some(rest) => at = rest,
                None => return step,
            }
        }
        unreachable!("the number is below the sum")
    }

    /// The key of an object that is there from the start.
    fn known(&mut self, resource: Resource) -> Bytes {
        resource.keys(self.nodes).key(self.random.below(self.nodes))
    }

    /// A new key of this client.
    fn own(&mut self, resource: Resource) -> Bytes {
        self.created += 1;
        format!("{}bench-{}-{}", resource.prefix, self.client, self.created).into()
    }

    /// Writes a key in a transaction with a condition, as an API server does.
    async fn put(
        &mut self,
        link: &Link,
        held: &mut Option<Connected>,
        (key, resource, lease): (Bytes, Resource, i64),
        stamp: Stamp,
    ) -> Result<(), Fault> {
        let value = self
            .values
            .of_size(resource.size)
            .stamped(&mut self.random, stamp);
        let txn = frame(&compare_and_put(key, value, lease), &mut self.buffer);
        self.call(link, held, |heads| &heads.txn, txn).await?;
        Ok(())
    }

    /// Takes the pod to its next state. Returns whether watchers get a value.
    async fn change_pod(
        &mut self,
        link: &Link,
        held: &mut Option<Connected>,
        stamp: Stamp,
    ) -> Result<bool, Fault> {
        let (key, writes) = match self.pod.take() {
            Some(pod) => pod,
            None => (self.own(Resource::PODS), 0),
        };
        if writes + 1 == POD_WRITES {
            let txn = frame(&compare_and_delete(key), &mut self.buffer);
            self.call(link, held, |heads| &heads.txn, txn).await?;
            return Ok(false);
        }
        self.put(link, held, (key.clone(), Resource::PODS, 0), stamp)
            .await?;
        self.pod = Some((key, writes + 1));
        Ok(true)
    }

    async fn range(
        &mut self,
        link: &Link,
        held: &mut Option<Connected>,
        range: &RangeRequest,
    ) -> Result<(), Fault> {
        let message = frame(range, &mut self.buffer);
        self.call(link, held, |heads| &heads.range, message).await?;
        Ok(())
    }

    /// The lease for an event.
    async fn lease(&mut self, link: &Link, held: &mut Option<Connected>) -> Result<i64, Fault> {
        if let Some((id, left)) = &mut self.lease
            && *left > 0
        {
            *left -= 1;
            return Ok(*id);
        }
        let grant = LeaseGrantRequest {
            ttl: EVENT_TTL_SECONDS,
            id: 0,
        };
        let grant = frame(&grant, &mut self.buffer);
        let answer = self.call(link, held, |heads| &heads.grant, grant).await?;
        let id = LeaseGrantResponse::decode(answer).map_err(unreadable)?.id;
        self.lease = Some((id, EVENTS_PER_LEASE - 1));
        self.leases.push(id);
        Ok(id)
    }

    async fn call(
        &self,
        link: &Link,
        held: &mut Option<Connected>,
        head: impl Fn(&Heads) -> &Parts,
        message: Bytes,
    ) -> Result<Bytes, Fault> {
        let up = link.refresh(held).await?;
        let request = link.access.request(head(&self.heads[up.endpoint]));
        wire::unary(&mut up.send, request, message).await
    }

    /// Removes the events and the pod of this client.
    pub async fn clean_up(&mut self, link: &Link, held: &mut Option<Connected>) -> Result<(), Fault> {
        self.lease = None;
        for id in std::mem::take(&mut self.leases) {
            let revoke = frame(&LeaseRevokeRequest { id }, &mut self.buffer);
            self.call(link, held, |heads| &heads.revoke, revoke).await?;
        }
        if let Some((key, _)) = self.pod.take() {
            let txn = frame(&compare_and_delete(key), &mut self.buffer);
            self.call(link, held, |heads| &heads.txn, txn).await?;
        }
        Ok(())
    }
}
