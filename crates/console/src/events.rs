//! The call `events`: asks every member for its event log and merges the answers.

use quorate_admin::Millis;
use quorate_admin::cluster::{Events, EventsRequest};
use quorate_member::Root;
use quorate_member::events::{Record, merge};
use serde::{Deserialize, Serialize};

use crate::peers::Question;
use crate::{Console, Context, Error};

const DEFAULT_LIMIT: u32 = 100;
const MAX_LIMIT: u32 = 1000;

/// Asks a member for its latest events.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct EventsQuestion {
    since: Millis,
    limit: usize,
}

impl Question for EventsQuestion {
    const NAME: &'static str = "events";
    type Answer = Vec<Record>;

    async fn answer(self, console: &Console, root: &Root) -> Result<Vec<Record>, Error> {
        Ok(console.handles.recent_events(root, self.since, self.limit))
    }
}

pub(crate) async fn events(ctx: &Context, request: EventsRequest) -> Result<Events, Error> {
    let root = ctx.root().await?;
    let limit = request.limit.unwrap_or(DEFAULT_LIMIT);
    if !(1..=MAX_LIMIT).contains(&limit) {
        return Err(Error::Invalid(format!("limit must be between 1 and {MAX_LIMIT}")));
    }
    let (since, limit) = (request.since.unwrap_or(0), limit as usize);
    let answers = ctx.console.ask_all(&root, EventsQuestion { since, limit }).await;
    let missing = answers.missing();
    let hides_data = ctx.caller.credentials.has_local_token();
    let visible = |(_, mut records): (_, Vec<Record>)| {
        records.retain(|record| !(hides_data && record.names_data()));
        records
    };
    let events = merge(answers.answers.into_iter().map(visible), limit);
    Ok(Events { events, missing })
}
