//! The questions about replicas that a host of many groups has sent or received.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_base::{GroupId, NodeId};
use quorate_env::HashMap;
use quorate_node::groups::{Content, ReplicaReport};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::router::lock;

/// The groups that a host inspects at once. Inquiries share group 0's queues, and must not fill them.
const MAX_INSPECTIONS: usize = 256;

/// The inquiries that this host has sent or received.
pub(crate) struct Inquiries {
    pub next: AtomicU64,
    pub waiting: Mutex<HashMap<u64, oneshot::Sender<Box<ReplicaReport>>>>,
    pub permits: Semaphore,
    received: mpsc::Sender<Inquiry>,
}

pub(crate) struct Inquiry {
    pub from: NodeId,
    pub number: u64,
    pub group: GroupId,
    pub replica: NodeId,
}

impl Inquiries {
    /// `nonce` must differ between runs.
    pub(crate) fn new(nonce: u64) -> (Inquiries, mpsc::Receiver<Inquiry>) {
        let (received, receiver) = mpsc::channel(16 * MAX_INSPECTIONS);
        (
            Inquiries {
                next: nonce.into(),
                waiting: Mutex::default(),
                permits: Semaphore::new(MAX_INSPECTIONS),
                received,
            },
            receiver,
        )
    }

    pub(crate) fn receive(&self, from: NodeId, content: Content) {
        match content {
            Content::Inquiry {
                number,
                group,
                replica,
            } => drop(self.received.try_send(Inquiry {
                from,
                number,
                group,
                replica,
            })),
            Content::Report(number, report) => drop(
                lock(&self.waiting)
                    .remove(&number)
                    .map(|reply| reply.send(report)),
            ),
            _ => {}
        }
    }

    pub(crate) fn begin(&self) -> (u64, oneshot::Receiver<Box<ReplicaReport>>) {
        let (number, (reply, answer)) = (self.next.fetch_add(1, Relaxed), oneshot::channel());
        let mut waiting = lock(&self.waiting);
        waiting.retain(|_, reply| !reply.is_closed());
        waiting.insert(number, reply);
        (number, answer)
    }
}
