//! Consul's check `serfHealth`: the leader ends the sessions without a TTL whose node, a member, is gone. Nothing else
//! would ever release their locks. A session with a TTL lives as long as its client renews it on any member.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::Term;
use quorate_env::HashMap;
use quorate_kv::{Command, Expiry};
use tokio::time::Instant;

use crate::gate::caller::ANONYMOUS;
use crate::{Consul, Error};

/// A member is gone after this many election timeouts without a response, which allows for a restart.
const GONE_AFTER: u32 = 30;
const CHECK_EVERY: u32 = 5;

/// Runs until the server ends.
pub(crate) async fn run(consul: Arc<Consul>) {
    consul.gate.reserved_keys_in_use().await;
    let election = consul.member.config.election;
    let mut silent = HashMap::default();
    loop {
        tokio::time::sleep(CHECK_EVERY * election).await;
        if consul.leader() == Some(consul.id())
            && let Err(error) = check(&consul, &mut silent, GONE_AFTER * election).await
        {
            silent.clear();
            tracing::debug!(%error, "cannot check the nodes of Consul's sessions");
        }
    }
}

/// `silent` has the time since which the node of each session has not responded in a term.
async fn check(
    consul: &Consul,
    silent: &mut HashMap<(Term, i64), Instant>,
    limit: Duration,
) -> Result<(), Error> {
    let (permit, term) = (consul.gate.admit_local(&ANONYMOUS).await?, consul.member.term());
    let sessions = permit
        .scan_reserved(|view| view.consul(None).node_bound_sessions())
        .await?;
    let earlier = std::mem::take(silent);
    if sessions.is_empty() {
        return Ok(());
    }
    let responsive = consul.responsive_peers().await;
    let mut alive = consul.cluster.members_unchecked();
    alive.retain(|member| member.id == consul.id() || responsive.contains(&member.id));
    for (session, node) in sessions {
        if alive.iter().any(|member| member.name.eq_ignore_ascii_case(&node)) {
            continue;
        }
        let id = session.lease();
        let since = earlier.get(&(term, id)).copied().unwrap_or_else(Instant::now);
        silent.insert((term, id), since);
        if since.elapsed() >= limit {
            tracing::warn!(%session, ?node, "ending a Consul session without a TTL: its node is gone");
            let expiry = Some(Expiry { term, grant: None });
            permit
                .store()
                .propose(Command::LeaseRevoke { id, expiry }.encode())
                .await?;
        }
    }
    Ok(())
}
