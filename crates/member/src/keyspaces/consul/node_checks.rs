//! Consul's check `serfHealth`: the leader ends the sessions without a TTL whose node, a member, is gone. Nothing else
//! would ever release their locks. A session with a TTL lives as long as its client renews it on any member.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::Term;
use quorate_env::HashMap;
use quorate_kv::{Command, Expiry};
use tokio::time::Instant;

use crate::gate::caller::ANONYMOUS;
use crate::store::leader_job::{self, LeaderJob};
use crate::{Consul, Error};

/// A member is gone after this many election timeouts without a response, which allows for a restart.
const GONE_AFTER: u32 = 30;
const CHECK_EVERY: u32 = 5;

/// Runs until the server ends.
pub(crate) async fn run(consul: Arc<Consul>) {
    consul.gate.reserved_keys_in_use().await;
    let checks = NodeChecks {
        consul: &consul,
        silent: HashMap::default(),
    };
    leader_job::run(&consul.member, checks).await;
}

struct NodeChecks<'a> {
    consul: &'a Consul,
    silent: HashMap<(Term, i64), Instant>,
}

impl LeaderJob for NodeChecks<'_> {
    const ACTION: &'static str = "check the nodes of Consul's sessions";

    async fn pause(&mut self) {
        tokio::time::sleep(CHECK_EVERY * self.consul.member.config.election).await;
    }

    async fn lead(&mut self, _: Term) -> Result<(), Error> {
        let limit = GONE_AFTER * self.consul.member.config.election;
        // After a failed check, nobody knows whether a node was silent throughout.
        let checked = check(self.consul, &mut self.silent, limit).await;
        checked.inspect_err(|_| self.silent.clear())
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
