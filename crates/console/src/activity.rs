//! The `top` call: asks every member for its recent activity and merges the reports.

use quorate_admin::activity::{Activity, ActivityRequest};
use quorate_member::Root;
use quorate_member::activity::{MAX_ROWS, merge_reports, row_limit};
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
    type Answer = Activity;

    async fn answer(self, console: &Console, root: &Root) -> Result<Activity, Error> {
        Ok(console
            .handles
            .diagnostics
            .activity_report(root, self.limit)
            .await?)
    }
}

pub(crate) async fn top(ctx: &Context, request: ActivityRequest) -> Result<Activity, Error> {
    let root = ctx.root().await?;
    let limit = row_limit(request.limit, 10, MAX_ROWS)?;
    let asked = ctx.console.ask_all(&root, TopQuestion { limit }).await;
    let missing = asked.missing();
    let reports: Vec<Activity> = asked.answers.into_iter().map(|(_, report)| report).collect();
    let mut merged = merge_reports(&reports, limit);
    merged.missing = missing;
    Ok(merged)
}
