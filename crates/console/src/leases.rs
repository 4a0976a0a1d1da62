//! The `leases` and `locks` calls. The replica lists them, and all members are asked who keeps the leases alive.

use std::collections::{BTreeSet, HashMap};

use futures_util::future::join_all;
use quorate_admin::Blob;
use quorate_admin::Id;
use quorate_admin::activity::{Contender, Leases, LeasesRequest, Lock, Locks, LocksRequest, Owner};
use quorate_kv::keyspace::Keyspace;
use quorate_member::Root;
use quorate_member::activity::LeaseOwner;
use serde::{Deserialize, Serialize};

use crate::peers::Question;
use crate::{Console, Context, Error};

/// With this many leases, an answer fits in a peer message whatever the users' names.
const LEASES_PER_QUESTION: usize = 400;
const CONCURRENT_QUESTIONS: usize = 16;
const LOCKS_PER_QUESTION: usize = 100;
const MAX_WAITERS: usize = 20;

/// Asks a member which of these leases its clients have granted or renewed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OwnersQuestion {
    leases: Vec<Id>,
}

impl Question for OwnersQuestion {
    const NAME: &'static str = "lease-owners";
    type Answer = Vec<LeaseOwner>;

    async fn answer(self, console: &Console, root: &Root) -> Result<Vec<LeaseOwner>, Error> {
        Ok(console.handles.lease_owners(root, &self.leases))
    }
}

/// The most recent client of each lease, among the members that respond.
async fn owners(console: &Console, root: &Root, leases: Vec<Id>) -> HashMap<Id, Owner> {
    let mut known: Vec<LeaseOwner> = Vec::new();
    for batch in leases.chunks(LEASES_PER_QUESTION * CONCURRENT_QUESTIONS) {
        let mut questions = Vec::new();
        for leases in batch.chunks(LEASES_PER_QUESTION) {
            let leases = leases.to_vec();
            questions.push(console.ask_all(root, OwnersQuestion { leases }));
        }
        for asked in join_all(questions).await {
            known.extend(asked.answers.into_iter().flat_map(|(_, owners)| owners));
        }
    }
    // Later entries replace earlier ones.
    known.sort_by_key(|known| std::cmp::Reverse(known.age_ms));
    known
        .into_iter()
        .map(|known| (known.lease, known.owner))
        .collect()
}

pub(crate) async fn leases(ctx: &Context, request: LeasesRequest) -> Result<Leases, Error> {
    let root = ctx.root().await?;
    let mut page = ctx
        .handles()
        .diagnostics
        .describe_leases(&ctx.caller, request)
        .await?;
    let ids = page.leases.iter().map(|lease| lease.id).collect();
    let mut owners = owners(&ctx.console, &root, ids).await;
    for lease in &mut page.leases {
        lease.owner = owners.remove(&lease.id);
    }
    Ok(page)
}

pub(crate) async fn locks(ctx: &Context, request: LocksRequest) -> Result<Locks, Error> {
    let mut found = ctx
        .handles()
        .diagnostics
        .list_locks(&ctx.caller, request, &ctx.progress)
        .await?;
    if let Ok(root) = ctx.root().await {
        let ids: BTreeSet<Id> = contenders(&mut found.locks)
            .map(|contender| contender.lease)
            .collect();
        let owners = owners(&ctx.console, &root, Vec::from_iter(ids)).await;
        for contender in contenders(&mut found.locks) {
            contender.owner = owners.get(&contender.lease).cloned();
        }
        add_blocked_queries(&ctx.console, &root, &mut found.locks).await;
    }
    Ok(found)
}

fn contenders(locks: &mut [Lock]) -> impl Iterator<Item = &mut Contender> {
    locks
        .iter_mut()
        .flat_map(|lock| std::iter::once(&mut lock.holder).chain(&mut lock.waiters))
}

/// The clients of a member whose blocking queries wait for each of these keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BlockedQuestion {
    keys: Vec<Blob>,
}

impl Question for BlockedQuestion {
    const NAME: &'static str = "blocked-queries";
    type Answer = Vec<Vec<(Owner, u64)>>;

    async fn answer(self, console: &Console, root: &Root) -> Result<Self::Answer, Error> {
        Ok(self
            .keys
            .iter()
            .map(|key| console.handles.diagnostics.blocked_on(root, key))
            .collect())
    }
}

/// Consul has no queue for a lock: its contenders wait in blocking queries.
async fn add_blocked_queries(console: &Console, root: &Root, locks: &mut [Lock]) {
    let mut locks = Vec::from_iter(
        locks
            .iter_mut()
            .filter(|lock| Keyspace::of(&lock.name) == Some(Keyspace::Consul)),
    );
    for batch in locks.chunks_mut(LOCKS_PER_QUESTION) {
        let keys = batch.iter().map(|lock| lock.name.clone()).collect();
        let asked = console.ask_all(root, BlockedQuestion { keys }).await;
        for (at, lock) in batch.iter_mut().enumerate() {
            let mut holder = lock.holder.owner.as_ref();
            for (owner, queries) in asked
                .answers
                .iter()
                .filter_map(|(_, keys)| keys.get(at))
                .flatten()
                .cloned()
            {
                // A holder watches its own lock.
                let count = queries
                    - u64::from(
                        holder
                            .take_if(|holder| {
                                (&holder.client, &holder.member) == (&owner.client, &owner.member)
                            })
                            .is_some(),
                    );
                lock.waiter_count += count;
                let listed = MAX_WAITERS.saturating_sub(lock.waiters.len()).min(count as usize);
                lock.waiters.extend(std::iter::repeat_n(
                    Contender {
                        owner: Some(owner),
                        ..Contender::default()
                    },
                    listed,
                ));
            }
        }
    }
}
