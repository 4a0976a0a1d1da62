//! The calls about a rolling upgrade. The leader's view counts, since it is the leader that finalizes.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

use std::collections::BTreeSet;

use quorate_admin::upgrade::{FinalizeRequest, Upgrade, UpgradeRequest, UpgradeState};
use quorate_base::NodeId;
use quorate_member::Root;
use serde::{Deserialize, Serialize};

use crate::doctor::duration;
use crate::peers::Question;
use crate::{Console, Context, Error};

pub(crate) async fn upgrade(ctx: &Context, _: UpgradeRequest) -> Result<Upgrade, Error> {
    let root = ctx.root().await?;
    let mut upgrade = UpgradeQuestion {}.answer(&ctx.console, &root).await?;
    if upgrade.state != UpgradeState::Finalized {
        let leaders = match ctx.handles().leader() {
            Some(leader) => Some(ctx.console.ask(&root, leader, UpgradeQuestion {}).await),
            None => None,
        };
        match leaders {
            Some(Ok(leaders)) if leaders.supported_level >= upgrade.supported_level => upgrade = leaders,
            // A leader of an older version proves that the upgrade is not finalized. It reports on the one before.
            Some(Ok(_)) => {}
            _ => upgrade.stale = true,
        }
    }
    let (name, version) = (ctx.handles().name(), env!("CARGO_PKG_VERSION"));
    upgrade.summary = format!("{} {name} runs version {version}.", summary(&upgrade));
    Ok(upgrade)
}

pub(crate) async fn finalize(ctx: &Context, _: FinalizeRequest) -> Result<Upgrade, Error> {
    ctx.root().await?;
    ctx.handles().cluster.finalize_upgrade(&ctx.caller).await?;
    upgrade(ctx, UpgradeRequest {}).await
}

fn summary(upgrade: &Upgrade) -> String {
    let mut text = match upgrade.state {
        UpgradeState::Finalized => {
            return "The upgrade is finalized, so members cannot be rolled back.".into();
        }
        _ if upgrade.stale => {
            "Without a leader, it is not known whether the upgrade is finalized.".to_owned()
        }
        _ => "The upgrade is not finalized, so members can be rolled back.".to_owned(),
    };
    if !upgrade.older.is_empty() {
        text += &format!(" Not upgraded: {}.", upgrade.older.join(", "));
    }
    if !upgrade.unreachable.is_empty() {
        text += &format!(" Finalization waits for {}.", upgrade.unreachable.join(", "));
    }
    if let Some(left) = upgrade.finalizes_in_ms.filter(|left| *left > 0 && !upgrade.stale) {
        let left = duration(left);
        text += &if upgrade.unreachable.is_empty() {
            format!(" It is finalized automatically in {left}.")
        } else {
            format!(" Automatic finalization also waits another {left}.")
        };
    }
    text
}

/// Asks a member for its view of the upgrade, without the summary.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct UpgradeQuestion {}

impl Question for UpgradeQuestion {
    const NAME: &'static str = "upgrade";
    type Answer = Upgrade;

    async fn answer(self, console: &Console, root: &Root) -> Result<Upgrade, Error> {
        let upgrade = console.handles.cluster.upgrade(root).await?;
        let state = if upgrade.is_finalized() {
            UpgradeState::Finalized
        } else if upgrade.older.is_empty() {
            UpgradeState::Reversible
        } else {
            UpgradeState::Mixed
        };
        let names = |ids: &BTreeSet<NodeId>| -> Vec<String> {
            let ids = ids.iter().filter(|_| !upgrade.is_finalized());
            let names: BTreeSet<String> = ids.map(|id| console.handles.cluster.member_name(*id)).collect();
            names.into_iter().collect()
        };
        Ok(Upgrade {
            state,
            level: upgrade.level,
            supported_level: upgrade.supported,
            older: names(&upgrade.older),
            unreachable: names(&upgrade.unreachable),
            finalizes_in_ms: upgrade.finalizes_in.map(|left| left.as_millis() as u64),
            ..Upgrade::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_time_is_promised_while_a_member_is_missing() {
        let mut upgrade = Upgrade {
            state: UpgradeState::Reversible,
            finalizes_in_ms: Some(23 * 3_600_000),
            ..Upgrade::default()
        };
        assert!(summary(&upgrade).ends_with("It is finalized automatically in 23 hours."));
        upgrade.unreachable = vec!["n3".into()];
        let end = "Finalization waits for n3. Automatic finalization also waits another 23 hours.";
        assert!(summary(&upgrade).ends_with(end));
    }
}
