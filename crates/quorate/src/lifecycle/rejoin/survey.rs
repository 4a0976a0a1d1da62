//! Asks all known peer addresses what is running there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_env::JoinSet;
use quorate_net::Transport;
use quorate_node::rejoin::{Question, Reply, View};
use tokio::time::{Instant, timeout, timeout_at};

use crate::host::peer::inquire::ask;
use crate::membership::Membership;

/// How long a survey usually waits for members that do not reply.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The most addresses that are asked.
pub(super) const MAX_CONTACTS: usize = 256;

type Test<'a> = &'a (dyn Fn(&View) -> bool + Sync);

/// It also gets the address, if that is only a visitor's.
type Filter<'a> = &'a (dyn Fn(&View, Option<&str>) -> bool + Sync);

/// The peer addresses of the other members.
pub(super) struct Contacts {
    /// How long a survey waits for members that do not reply.
    pub timeout: Duration,
    own: Vec<String>,
    others: BTreeSet<String>,
    /// Those that are known only because a process has connected from there.
    visitors: BTreeSet<String>,
}

/// The replies, and at the same indexes the addresses that gave them.
#[derive(Default)]
pub(super) struct Survey {
    pub addresses: Vec<String>,
    pub replies: Vec<Reply>,
    /// The other addresses, each with the reason why it gave no reply.
    pub failures: Vec<(String, String)>,
}

impl Contacts {
    pub fn new(own: &[String]) -> Contacts {
        Contacts {
            timeout: TIMEOUT,
            own: own.to_vec(),
            others: BTreeSet::new(),
            visitors: BTreeSet::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.others.is_empty()
    }

    pub fn all(&self) -> Vec<String> {
        self.others.iter().cloned().collect()
    }

    pub fn extend(&mut self, addresses: impl IntoIterator<Item = String>) {
        for address in addresses {
            self.insert(address);
        }
    }

    pub fn add_visitors(&mut self, addresses: BTreeSet<String>) {
        for address in addresses {
            if !self.others.contains(&address) && self.insert(address.clone()) {
                self.visitors.insert(address);
            }
        }
    }

    /// Returns whether the address is new.
    fn insert(&mut self, address: String) -> bool {
        self.visitors.remove(&address);
        let is_own = self.own.iter().any(|own| own.eq_ignore_ascii_case(&address));
        !is_own && self.others.len() < MAX_CONTACTS && self.others.insert(address)
    }

    /// Asks all contacts, and all members that they name. It keeps a member's reply only if it `heeds` it, and
    /// returns early after one that `ends` it.
    pub async fn survey(
        &mut self,
        transport: &Arc<dyn Transport>,
        heeds: Filter<'_>,
        ends: Test<'_>,
    ) -> Survey {
        let own = self.own.clone();
        let question = |address: String| {
            let (transport, own) = (transport.clone(), own.clone());
            async move { (ask(&*transport, &address, Question::Survey, own).await, address) }
        };
        let mut asking: JoinSet<_> = self.all().into_iter().map(question).collect();
        let (deadline, mut survey) = (Instant::now() + self.timeout, Survey::default());
        while let Ok(Some(asked)) = timeout_at(deadline, asking.join_next()).await {
            let (reply, address) = match asked {
                Ok((Ok(reply), address)) => (reply, address),
                Ok((Err(why), address)) => {
                    survey.failures.push((address, why));
                    continue;
                }
                Err(error) => std::panic::resume_unwind(error.into_panic()),
            };
            if reply
                .view()
                .is_some_and(|view| !heeds(view, self.visitors.get(&address).map(String::as_str)))
            {
                survey
                    .failures
                    .push((address, "it runs a former cluster, or a recovered copy".into()));
                continue;
            }
            let is_last = reply.view().is_some_and(ends);
            let named = reply.view().map(|view| Membership::of(&view.config).members);
            for member in named.unwrap_or_default().into_values() {
                for address in member.addresses {
                    if self.insert(address.clone()) {
                        asking.spawn(question(address));
                    }
                }
            }
            survey.addresses.push(address);
            survey.replies.push(reply);
            if is_last {
                return survey;
            }
        }
        let has_ended =
            |at: &String| survey.addresses.contains(at) || survey.failures.iter().any(|it| it.0 == *at);
        let silent: Vec<String> = self.all().into_iter().filter(|at| !has_ended(at)).collect();
        survey
            .failures
            .extend(silent.into_iter().map(|at| (at, "no response".to_owned())));
        survey
    }
}

/// Whether a member that `is_sought` runs at one of exactly these addresses. `own` are the asker's.
pub(super) async fn finds(
    transport: &Arc<dyn Transport>,
    addresses: Vec<String>,
    own: &[String],
    is_sought: Test<'_>,
) -> bool {
    finds_reply(transport, addresses, own, &|reply| {
        reply.view().is_some_and(is_sought)
    })
    .await
}

/// Like [`finds`], for any process.
pub(super) async fn finds_reply(
    transport: &Arc<dyn Transport>,
    addresses: Vec<String>,
    own: &[String],
    is_sought: &(dyn Fn(&Reply) -> bool + Sync),
) -> bool {
    let (mut asking, deadline) = (JoinSet::new(), Instant::now() + TIMEOUT);
    for address in addresses {
        let (transport, own) = (transport.clone(), own.to_vec());
        asking.spawn(async move { ask(&*transport, &address, Question::Survey, own).await });
    }
    while let Ok(Some(asked)) = timeout_at(deadline, asking.join_next()).await {
        if matches!(asked, Ok(Ok(reply)) if is_sought(&reply)) {
            return true;
        }
    }
    false
}

/// Tells the initial members that wait that all were empty. Without this, the last of them would find a running
/// cluster, and would replace its ID as if it had lost data.
pub(super) async fn announce_bootstrap(
    transport: &Arc<dyn Transport>,
    addresses: Vec<String>,
    replies: Vec<Reply>,
) {
    let mut telling = JoinSet::new();
    for (address, reply) in addresses.into_iter().zip(replies) {
        if let Reply::Waiting(applicant) = reply {
            let (transport, question) = (transport.clone(), Question::Bootstrap(applicant.nonce));
            telling.spawn(async move { ask(&*transport, &address, question, Vec::new()).await });
        }
    }
    let _ = timeout(TIMEOUT, telling.join_all()).await;
}
