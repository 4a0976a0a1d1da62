//! The `leases` and `locks` calls. The replica lists them, and all members are asked who keeps the leases alive.

use std::collections::{BTreeSet, HashMap};

use futures_util::future::join_all;
use quorate_admin::Id;
use quorate_admin::activity::{Contender, Leases, LeasesRequest, Lock, Locks, LocksRequest, Owner};
use quorate_replica::Root;
use quorate_replica::activity::LeaseOwner;
use serde::{Deserialize, Serialize};

use crate::peers::Question;
use crate::{Console, Context, Error};

/// With this many leases, an answer fits in a peer message whatever the users' names.
const LEASES_PER_QUESTION: usize = 400;
const CONCURRENT_QUESTIONS: usize = 16;

/// Asks a member which of these leases its clients have granted or renewed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OwnersQuestion {
    leases: Vec<Id>,
}

impl Question for OwnersQuestion {
    const NAME: &'static str = "lease-owners";
    type Answer = Vec<LeaseOwner>;

    async fn answer(self, console: &Console, root: &Root) -> Result<Vec<LeaseOwner>, Error> {
        Ok(console.replica.lease_owners(root, &self.leases))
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
    let mut page = ctx.replica().describe_leases(&ctx.caller, request).await?;
    let ids = page.leases.iter().map(|lease| lease.id).collect();
    let mut owners = owners(&ctx.console, &root, ids).await;
    for lease in &mut page.leases {
        lease.owner = owners.remove(&lease.id);
    }
    Ok(page)
}

pub(crate) async fn locks(ctx: &Context, request: LocksRequest) -> Result<Locks, Error> {
    let mut found = ctx
        .replica()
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
    }
    Ok(found)
}

fn contenders(locks: &mut [Lock]) -> impl Iterator<Item = &mut Contender> {
    locks
        .iter_mut()
        .flat_map(|lock| std::iter::once(&mut lock.holder).chain(&mut lock.waiters))
}
