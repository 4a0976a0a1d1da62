//! The calls about the history of keys, and reverting a prefix.

use std::collections::BTreeMap;

use quorate_admin::history::{
    Check, CheckRequest, Deletion, History, HistoryRequest, Keys, KeysRequest, Preview, PreviewRequest,
    RevertRequest, Reverted,
};
use quorate_member::Root;
use serde::{Deserialize, Serialize};

use crate::peers::Question;
use crate::{Console, Context, Error};

/// Asks a member who or what deleted keys at these revisions. A page has at most 1,000, which fit in an answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DeletionsQuestion {
    revisions: Vec<i64>,
}

impl Question for DeletionsQuestion {
    const NAME: &'static str = "deletions";
    type Answer = Vec<Deletion>;

    async fn answer(self, console: &Console, root: &Root) -> Result<Vec<Deletion>, Error> {
        Ok(console.handles.diagnostics.known_deletions(root, &self.revisions))
    }
}

pub(crate) async fn history(ctx: &Context, request: HistoryRequest) -> Result<History, Error> {
    let mut page = ctx
        .handles()
        .diagnostics
        .history(&ctx.caller, &request, &ctx.progress)
        .await?;
    // Only `root` sees the addresses of clients.
    if let Ok(root) = ctx.root().await {
        add_clients(&ctx.console, &root, &mut page).await;
    }
    Ok(page)
}

/// Adds what this member knows about the clients of deletes, and asks the others about the rest.
async fn add_clients(console: &Console, root: &Root, page: &mut History) {
    let deletes = page.changes.iter().filter(|change| change.deleted);
    let mut revisions = Vec::from_iter(deletes.map(|change| change.revision));
    revisions.dedup();
    let mut known = BTreeMap::<i64, Deletion>::new();
    let mut learn = |deletions: Vec<Deletion>, revisions: &mut Vec<i64>| {
        for deletion in deletions {
            if known
                .get(&deletion.revision)
                .is_none_or(|known| known.client.is_none())
            {
                known.insert(deletion.revision, deletion);
            }
        }
        let lacks_client = |deletion: &Deletion| deletion.cause.has_client() && deletion.client.is_none();
        revisions.retain(|revision| known.get(revision).is_none_or(lacks_client));
    };
    learn(
        console.handles.diagnostics.known_deletions(root, &revisions),
        &mut revisions,
    );
    if !revisions.is_empty() {
        let question = DeletionsQuestion {
            revisions: revisions.clone(),
        };
        let asked = console.ask_all(root, question).await;
        let missing = asked.missing();
        learn(
            asked.answers.into_iter().flat_map(|(_, answer)| answer).collect(),
            &mut revisions,
        );
        if !revisions.is_empty() {
            page.missing = missing;
        }
    }
    page.deletions = known.into_values().rev().collect();
}

pub(crate) async fn preview(ctx: &Context, request: PreviewRequest) -> Result<Preview, Error> {
    Ok(ctx
        .handles()
        .diagnostics
        .preview(&ctx.caller, request, &ctx.progress)
        .await?)
}

pub(crate) async fn revert(ctx: &Context, request: RevertRequest) -> Result<Reverted, Error> {
    Ok(ctx
        .handles()
        .diagnostics
        .revert(&ctx.caller, &request, &ctx.progress)
        .await?)
}

pub(crate) async fn keys(ctx: &Context, request: KeysRequest) -> Result<Keys, Error> {
    Ok(ctx
        .handles()
        .diagnostics
        .revert_keys(&ctx.caller, request)
        .await?)
}

pub(crate) async fn check(ctx: &Context, request: CheckRequest) -> Result<Check, Error> {
    Ok(ctx
        .handles()
        .diagnostics
        .revert_check(&ctx.caller, request)
        .await?)
}
