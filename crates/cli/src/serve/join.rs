//! Asks the members of an existing cluster for a new member's identity.

use std::sync::Arc;

use quorate::{JoinError, Joined, Transport};
use quorate_server::{peer_address, peer_url};

use super::rejoin;
use crate::client::Failure;
use crate::output;
use crate::settings::{self, Settings};

pub(super) fn peer_addresses(member: &settings::Member) -> Vec<String> {
    let urls = member.peer_urls.iter();
    urls.map(|url| peer_address(&url.to_string())).collect()
}

/// Asks some members for this member's id and the cluster's members.
pub(super) async fn ask_members(
    others: &[String],
    own: &[String],
    transport: Option<Arc<dyn Transport>>,
) -> Result<Joined, JoinError> {
    match transport {
        Some(transport) => quorate::join_over(transport, others, own).await,
        None => quorate::join(others, own).await,
    }
}

pub(super) fn own_addresses(settings: &Settings) -> Vec<String> {
    let own = settings.members.get(&settings.id);
    own.map(peer_addresses).unwrap_or_default()
}

/// Joins through the members named by the flags.
pub(super) async fn join(
    settings: &Settings,
    transport: Option<Arc<dyn Transport>>,
) -> Result<Joined, Failure> {
    let own = own_addresses(settings);
    let others: Vec<String> = settings.members.values().flat_map(peer_addresses).collect();
    let joined = ask_members(&others, &own, transport).await;
    let joined = joined.map_err(|error| {
        let how = match error {
            JoinError::NotMember { .. } => format!(
                " (quorate member add {} --peer-urls {})",
                output::shell_word(&settings.name),
                output::shell_word(&own.iter().map(|at| peer_url(at)).collect::<Vec<_>>().join(","))
            ),
            _ => String::new(),
        };
        let failure = Failure::refused(format!("cannot join the cluster: {error}{how}"));
        match error {
            JoinError::Votes(_) => rejoin::with_remedy(failure),
            _ => failure,
        }
    })?;
    Ok(announce_joining(joined))
}

pub(super) fn announce_joining(joined: Joined) -> Joined {
    tracing::info!(
        member = format!("{:x}", joined.id.get()),
        cluster = format!("{:x}", joined.cluster),
        members = joined.members.len(),
        "joining"
    );
    joined
}
