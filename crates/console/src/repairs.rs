//! The calls `repairs` and `scrub`. Each member scrubs itself. The responder requests that, follows the progress, and
//! then compares the members' keys.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate_admin::repair::{
    MemberRepairs, MemberScrubbed, RepairState, Repairs, RepairsRequest, ScrubRequest, Scrubbed,
};
use quorate_admin::{Id, Missing};
use quorate_base::NodeId;
use quorate_member::{Root, Unanswered};
use serde::{Deserialize, Serialize};

use crate::peers::{Question, display_name};
use crate::{Console, Context, Error};

/// How often a member is asked about its scrub.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A member that has begun its scrub may be silent for this long.
const MAX_SILENCE: Duration = Duration::from_secs(15);
/// A member truncates the cause of a repair to this length.
const MAX_CAUSE_CHARS: usize = 300;

/// Asks a member for its repairs.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct RepairsQuestion {}

impl Question for RepairsQuestion {
    const NAME: &'static str = "repairs";
    type Answer = MemberRepairs;

    async fn answer(self, console: &Console, root: &Root) -> Result<MemberRepairs, Error> {
        Ok(console.handles.cluster.repair_report(root))
    }
}

pub(crate) async fn repairs(ctx: &Context, _: RepairsRequest) -> Result<Repairs, Error> {
    let answers = ctx.console.ask_all(&ctx.root().await?, RepairsQuestion {}).await;
    let mut repairs = Repairs {
        missing: answers.missing(),
        members: answers.answers.into_iter().map(|(_, report)| report).collect(),
    };
    repairs.members.sort_by(|a, b| a.name.cmp(&b.name));
    for repair in repairs.members.iter_mut().flat_map(|it| &mut it.repairs) {
        repair.cause = first_sentence(&repair.cause).to_owned();
    }
    Ok(repairs)
}

/// The first sentence of a recorded cause, or its complete clauses if it was truncated. The later sentences are advice
/// that the repair has made obsolete.
pub(crate) fn first_sentence(cause: &str) -> &str {
    let is_truncated = cause.chars().count() == MAX_CAUSE_CHARS;
    let clauses = || cause.rsplit_once(": ").filter(|_| is_truncated);
    cause
        .split_once(". ")
        .or_else(clauses)
        .map_or(cause, |(first, _)| first)
}

/// Whether a member has completed a repair between two reports, and has no damage left.
fn was_repaired(id: Id, before: &Repairs, after: &Repairs) -> bool {
    let [before, after] = [before, after].map(|all| all.members.iter().find(|it| it.id == id));
    before
        .zip(after)
        .is_some_and(|(before, after)| after.state == RepairState::Healthy && after.repairs != before.repairs)
}

/// Requests a scrub of a member, or asks about the request with this number.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ScrubQuestion {
    number: Option<u64>,
}

/// How far a requested scrub has come.
#[derive(Serialize, Deserialize)]
pub(crate) struct ScrubAnswer {
    number: u64,
    done_bytes: u64,
    total_bytes: u64,
    result: Option<MemberScrubbed>,
}

impl Question for ScrubQuestion {
    const NAME: &'static str = "scrub";
    const TIMEOUT: Duration = Duration::from_secs(5);
    type Answer = ScrubAnswer;

    async fn answer(self, console: &Console, root: &Root) -> Result<ScrubAnswer, Error> {
        let handles = &console.handles;
        let number = self.number.unwrap_or_else(|| handles.cluster.request_scrub(root));
        let result = handles.cluster.scrub_result(root, number).transpose();
        let scrub = handles.cluster.repair_report(root).scrub;
        Ok(ScrubAnswer {
            number,
            done_bytes: scrub.done_bytes,
            total_bytes: scrub.total_bytes,
            result: result.map_err(|error| Error::Failed(error.to_string()))?,
        })
    }
}

/// Scrubs one member. `report` gets the bytes that are done, and their total.
async fn scrub_member(
    ctx: &Context,
    root: &Root,
    id: NodeId,
    report: impl Fn(u64, u64),
) -> Result<MemberScrubbed, Error> {
    let (mut number, mut heard) = (None, Instant::now());
    loop {
        match ctx.console.ask(root, id, ScrubQuestion { number }).await {
            Ok(ScrubAnswer {
                result: Some(result), ..
            }) => {
                report(result.bytes, result.bytes);
                return Ok(result);
            }
            Ok(answer) => {
                (number, heard) = (Some(answer.number), Instant::now());
                report(answer.done_bytes, answer.total_bytes);
            }
            Err(Error::Unanswered(Unanswered::Unreachable | Unanswered::Timeout))
                if number.is_some() && heard.elapsed() < MAX_SILENCE => {}
            Err(error) => return Err(error),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(crate) async fn scrub(ctx: &Context, _: ScrubRequest) -> Result<Scrubbed, Error> {
    let (root, handles) = (ctx.root().await?, ctx.handles());
    let mut members = handles.cluster.known_members(&root);
    members.sort_by_key(display_name);
    let progress = Mutex::new(vec![(0, 0); members.len()]);
    let report = |at: usize, done, total| {
        let mut all = progress.lock().unwrap_or_else(PoisonError::into_inner);
        all[at] = (done, total);
        let (done, total) = all.iter().fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
        if total > 0 {
            ctx.progress.set("Verifying data", done, Some(total));
        }
    };
    let scrubs = members.iter().enumerate().map(|(at, member)| {
        let report = &report;
        scrub_member(ctx, &root, member.id, move |done, total| report(at, done, total))
    });
    let before = repairs(ctx, RepairsRequest {}).await?;
    let results = join_all(scrubs).await;
    let mut scrubbed = Scrubbed::default();
    for (member, result) in members.iter().zip(results) {
        match result {
            Ok(result) => scrubbed.members.push(result),
            Err(error) => scrubbed.missing.push(Missing {
                member: display_name(member),
                error: error.to_string(),
            }),
        }
    }
    ctx.progress.set("Comparing keys", 0, None);
    match handles.cluster.compare_keys(&root).await {
        Ok(comparison) => scrubbed.comparison = comparison,
        Err(error) => {
            let error = match handles.cluster.repair_report(&root).state {
                RepairState::Waiting | RepairState::Rebuilding | RepairState::Verifying => {
                    format!("{} is under repair, so use another endpoint", handles.name())
                }
                _ => format!("{} cannot hash its keys: {error}", handles.name()),
            };
            let missing = members.iter().map(|member| Missing {
                member: display_name(member),
                error: error.clone(),
            });
            scrubbed.comparison.missing = missing.collect();
        }
    }
    if scrubbed.members.iter().any(|member| !member.damage.is_empty()) {
        let after = repairs(ctx, RepairsRequest {}).await.unwrap_or_default();
        for member in &mut scrubbed.members {
            member.repaired = !member.damage.is_empty() && was_repaired(member.id, &before, &after);
        }
    }
    Ok(scrubbed)
}
