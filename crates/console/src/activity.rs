//! The `top` call: asks every member for its recent activity and merges the reports.

use quorate_admin::activity::{Top, TopRequest};
use quorate_replica::Root;
use quorate_replica::activity::{MAX_ROWS, merge, row_limit};
use serde::{Deserialize, Serialize};

use crate::peers::Question;
use crate::{Console, Context, Error};

/// Asks a member for its own activity.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TopQuestion {
    limit: usize,
}

impl Question for TopQuestion {
    const NAME: &'static str = "top";
    type Answer = Top;

    async fn answer(self, console: &Console, root: &Root) -> Result<Top, Error> {
        Ok(console.replica.recent_activity(root, self.limit).await?)
    }
}

pub(crate) async fn top(ctx: &Context, request: TopRequest) -> Result<Top, Error> {
    let root = ctx.root().await?;
    let limit = row_limit(request.limit, 10, MAX_ROWS)?;
    let asked = ctx.console.ask_all(&root, TopQuestion { limit }).await;
    let missing = asked.missing();
    let reports: Vec<Top> = asked.answers.into_iter().map(|(_, report)| report).collect();
    Ok(Top {
        missing,
        ..merge(&reports, limit)
    })
}
