//! The peer listener of a process whose node has not started. It says what the process is waiting for, and
//! accepts no member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_base::NodeId;
use quorate_env::JoinSet;
use quorate_net::pending_connections::Place;
use quorate_net::{Accepted, Stream, Transport};
use quorate_node::About;
use quorate_node::handshake::{Answer, Certificate, Stranger, Verdict};
use quorate_node::rejoin::{Applicant, Data, Question, Reply};
use tokio::sync::watch;
use tokio::time::timeout;

use super::survey::MAX_CONTACTS;
use crate::host::peer::listen::{Listener, TIMEOUT, certificate_of, read_greeting, write_flushed};
use crate::membership::Member;

const WAITING: &str = "this node has not joined the cluster yet";

/// Listens until it is dropped.
pub(super) struct Lobby {
    shared: Arc<Shared>,
    _task: JoinSet<()>,
}

struct Shared {
    applicant: Applicant,
    /// The configured addresses of the other members.
    contacts: Vec<String>,
    /// The configured members, including this one. A visitor's certificate must be tied to them or to `contacts`.
    members: BTreeMap<NodeId, About>,
    /// Whether a process that has had a leader has connected with another certificate.
    has_unverified_visitor: AtomicBool,
    /// The addresses of members that have connected and have had a leader.
    visitors: watch::Sender<BTreeSet<String>>,
    may_bootstrap: watch::Sender<bool>,
}

impl Lobby {
    pub fn open(
        applicant: Applicant,
        transport: Arc<dyn Transport>,
        contacts: Vec<String>,
        members: &BTreeMap<NodeId, Member>,
    ) -> Lobby {
        let shared = Arc::new(Shared {
            applicant,
            contacts,
            members: members.iter().map(|(id, it)| (*id, it.about())).collect(),
            has_unverified_visitor: AtomicBool::new(false),
            visitors: watch::Sender::default(),
            may_bootstrap: watch::Sender::default(),
        });
        let mut task = JoinSet::new();
        task.spawn(shared.clone().listen(transport));
        Lobby { shared, _task: task }
    }

    pub fn visitors(&self) -> BTreeSet<String> {
        self.shared.visitors.borrow().clone()
    }

    /// Whether a cluster may be running that this process cannot trust. It then neither joins that, nor bootstraps another.
    pub fn has_unverified_visitor(&self) -> bool {
        self.shared.has_unverified_visitor.load(Relaxed)
    }

    /// Completes when there is a visitor that is not `known`.
    pub async fn visited_by_other_than(&self, known: &BTreeSet<String>) {
        let mut visitors = self.shared.visitors.subscribe();
        let _ = visitors.wait_for(|visitors| visitors != known).await;
    }

    /// Completes when another initial member has found all of them empty, including this applicant.
    pub async fn bootstrap_confirmed(&self) {
        let _ = self.shared.may_bootstrap.subscribe().wait_for(|may| *may).await;
    }
}

impl Shared {
    async fn listen(self: Arc<Self>, transport: Arc<dyn Transport>) {
        let (pending, mut connections) = (Listener::pending_connections(), JoinSet::new());
        loop {
            match transport.accept().await {
                Ok(Accepted { stream, from }) => {
                    connections.spawn(timeout(TIMEOUT, self.clone().reply(stream, pending.enter(&from))));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a peer connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
            while connections.try_join_next().is_some() {}
        }
    }

    fn is_trusted(&self, shown: &Certificate, has_had_leader: bool) -> bool {
        let Err(refusal) = shown.check(NodeId::ZERO, &self.members, &self.contacts) else {
            return true;
        };
        if has_had_leader && !shown.is_clients && !self.has_unverified_visitor.swap(true, Relaxed) {
            tracing::warn!(
                "not joining the cluster of a member that has connected, and not bootstrapping another until the next \
                 start: {refusal}. Certificate: {shown}"
            );
        }
        false
    }

    async fn reply(self: Arc<Self>, mut stream: Box<dyn Stream>, mut place: Place) {
        let read = quorate_env::select! {
            read = read_greeting(&mut stream, Vec::new()) => read,
            () = place.lost() => return,
        };
        drop(place);
        let Ok((Ok(hello), history)) = read else { return };
        let certificate = certificate_of(&*stream);
        // An unlisted leader may learn what this process waits for, but must not tell it where to join.
        let is_peer = certificate.as_ref().is_none_or(|shown| !shown.is_clients);
        let is_trusted = certificate.is_none_or(|shown| self.is_trusted(&shown, hello.info.served.yet()));
        let (applicant, question) = (&self.applicant, Question::of(&hello));
        if is_trusted && hello.info.served.yet() {
            self.visitors.send_modify(|visitors| {
                let room = MAX_CONTACTS.saturating_sub(visitors.len());
                visitors.extend(hello.info.addresses.iter().take(room).cloned());
            });
        }
        let stranger =
            Stranger::of(&history, &applicant.history).filter(|_| hello.cluster == applicant.cluster);
        let bytes = match (question, stranger) {
            (Some(_), _) if is_peer => Reply::Waiting(applicant.clone()).encode(),
            // The members report this, which the waiting process cannot do.
            (_, Some(stranger)) => stranger.encode(),
            _ => {
                let (verdict, why) = (Verdict::Retry, WAITING.to_owned());
                Answer::Refused { verdict, why }.encode()
            }
        };
        // The asker tries again if this does not arrive.
        let _ = write_flushed(&mut stream, &bytes).await;
        let is_founder = applicant.data == Data::Empty && !applicant.founders.is_empty();
        // The announcer has not asked a member that only this process knows of.
        let knows_more = self
            .visitors
            .borrow()
            .iter()
            .any(|it| !self.contacts.contains(it))
            || self.has_unverified_visitor.load(Relaxed);
        if is_trusted && is_founder && !knows_more && question == Some(Question::Bootstrap(applicant.nonce)) {
            self.may_bootstrap.send_replace(true);
        }
    }
}
