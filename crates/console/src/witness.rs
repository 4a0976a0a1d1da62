//! The calls about the witness, and what follows from the members' views of it.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

use std::collections::BTreeSet;
use std::time::Duration;

use quorate::Remedy::{DeleteWitnessRecord, RecoverOffline, Start};
use quorate::WitnessProblem;
use quorate_admin::Id;
use quorate_admin::doctor::Finding;
use quorate_admin::doctor::Severity::{self, Critical, Info, Warning};
use quorate_admin::witness::{AddWitnessRequest, RemoveWitnessRequest, Witness, WitnessRequest, WitnessView};
use quorate_backup::witness::Location;
use quorate_base::NodeId;
use quorate_replica::Root;
use serde::{Deserialize, Serialize};

use crate::doctor::{Advice, on};
use crate::peers::Question;
use crate::{Console, Context, Error};

/// After adding a witness, the response waits this many times this long for every member to try it.
const FIRST_CHECKS: (u32, Duration) = (50, Duration::from_millis(100));

pub(crate) async fn witness(ctx: &Context, request: WitnessRequest) -> Result<Witness, Error> {
    let (root, cluster) = (ctx.root().await?, &ctx.handles().cluster);
    let Some(own) = cluster.witness(&root) else {
        return Ok(assess(None, 0, Vec::new()));
    };
    let asked = if request.check {
        ctx.console.ask_all(&root, WitnessQuestion::<true> {}).await
    } else {
        ctx.console.ask_all(&root, WitnessQuestion::<false> {}).await
    };
    let missing = asked.missing();
    let views = asked.answers.into_iter().map(|(_, view)| view).collect();
    let voters = ctx.handles().diagnostics.raft_state(&root).await?.voters.len();
    Ok(Witness {
        missing,
        ..assess(Some(own.location), voters, views)
    })
}

pub(crate) async fn add(ctx: &Context, request: AddWitnessRequest) -> Result<Witness, Error> {
    let (root, cluster) = (ctx.root().await?, &ctx.handles().cluster);
    let location = request.url.parse::<Location>();
    if let Location::Key { endpoint, .. } = location.map_err(|error| Error::Invalid(error.to_string()))? {
        let mut urls = cluster
            .known_members(&root)
            .into_iter()
            .flat_map(|it| it.client_urls);
        if urls.any(|url| url.trim_end_matches('/').eq_ignore_ascii_case(&endpoint)) {
            return Err(Error::Invalid("a cluster cannot be its own witness".into()));
        }
    }
    cluster.add_witness(&ctx.caller, &request.url).await?;
    let deadline = tokio::time::Instant::now() + FIRST_CHECKS.0 * FIRST_CHECKS.1;
    loop {
        tokio::time::sleep(FIRST_CHECKS.1).await;
        let witness = witness(ctx, WitnessRequest::default()).await?;
        let has_tried = |view: &WitnessView| view.ready || view.problem.is_some();
        if witness.members.iter().all(has_tried) || tokio::time::Instant::now() >= deadline {
            return Ok(witness);
        }
    }
}

pub(crate) async fn remove(ctx: &Context, _: RemoveWitnessRequest) -> Result<Witness, Error> {
    ctx.root().await?;
    ctx.handles().cluster.remove_witness(&ctx.caller).await?;
    Ok(assess(None, 0, Vec::new()))
}

/// Puts the members' views together.
pub(crate) fn assess(url: Option<String>, voters: usize, mut members: Vec<WitnessView>) -> Witness {
    let Some(at) = &url else {
        let summary = "The cluster has no witness.".to_owned();
        return Witness {
            summary,
            ..Witness::default()
        };
    };
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let advice = members.iter().flat_map(|view| findings_of(view, at));
    let mut findings = Vec::from_iter(advice.map(|it| it.finding));
    let is_even = voters.is_multiple_of(2);
    let is_in_use = members.iter().any(|view| !view.copies.is_empty());
    let is_refusing = members.iter().any(|view| !view.outdated_by.is_empty());
    let has_vote = is_even && (is_in_use || (!is_refusing && members.iter().all(|view| view.ready)));
    let state = if !is_even {
        if !is_in_use {
            let fix = "Add or remove a voter, or use `quorate witness remove`.";
            findings.push(finding(
                Info,
                format!("The witness has no vote among {voters} voters."),
                fix,
            ));
        }
        "has no vote, because the number of voters is odd"
    } else if is_in_use {
        "stands in for the missing voters"
    } else if is_refusing {
        "refuses its vote"
    } else if has_vote {
        "is ready"
    } else {
        "is not ready"
    };
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    Witness {
        summary: format!("The witness at {at} {state}."),
        url,
        has_vote,
        findings,
        members,
        missing: Vec::new(),
    }
}

/// The findings of [`assess`], with the remedies that its response has no place for.
pub(crate) fn advice(witness: &Witness) -> Vec<Advice> {
    let url = witness.url.as_deref().unwrap_or_default();
    let mut advice = Vec::from_iter(witness.members.iter().flat_map(|view| findings_of(view, url)));
    for finding in &witness.findings {
        if advice.iter().all(|it| it.finding != *finding) {
            advice.push(Advice {
                finding: finding.clone(),
                remedies: Vec::new(),
            });
        }
    }
    advice
}

fn findings_of(view: &WitnessView, url: &str) -> Vec<Advice> {
    let (name, mut findings) = (&view.name, Vec::new());
    let mut add = |finding, remedies| findings.push(Advice { finding, remedies });
    if !view.outdated_by.is_empty() {
        let others = view.outdated_by.join(" and ");
        let (cause, first_step) = if view.outdated_by.contains(name) {
            let cause = "its data directory is an older copy";
            (
                cause.to_owned(),
                "Start the other voters, or put the newest copy back".to_owned(),
            )
        } else {
            (format!("{others} went on without it"), format!("Start {others}"))
        };
        let message = format!("{name} is outdated and does not serve: {cause}.");
        let fix = format!(
            "{first_step}. If the newer data is lost permanently, `quorate recover` on {name} continues from its last \
             write (revision {} or a little later), and loses every write that was accepted since.",
            view.revision
        );
        let remedies = vec![(Start, None), on(name, RecoverOffline)];
        add(finding(Critical, message, &fix), remedies);
    }
    if !view.copies.is_empty() {
        let copies = if view.copies.len() == 1 {
            "one copy"
        } else {
            "half of the voters"
        };
        let message = format!(
            "Running on {copies}: new writes are stored only on {}.",
            view.copies.join(" and ")
        );
        let fix = "Bring the other voters back, and restart nothing else meanwhile. This ends shortly after they have caught up.";
        add(finding(Critical, message, fix), vec![(Start, None)]);
    }
    if let Some(problem) = &view.problem {
        let message = format!("The witness is unreachable or unusable from {name}: {problem}.");
        let is = |kind: WitnessProblem| *problem == kind.to_string();
        let mut remedies = Vec::new();
        let fix = if is(WitnessProblem::Foreign) {
            remedies.push((DeleteWitnessRecord, None));
            format!(
                "Delete {url} if it is from before a recovery or a restore. Otherwise move the witness to another path."
            )
        } else if is(WitnessProblem::Missing) || is(WitnessProblem::RolledBack) {
            "The leader creates a new record within a minute, once a majority of the voters is running."
                .to_owned()
        } else if is(WitnessProblem::Unregistered) {
            remedies.push((Start, None));
            format!(
                "Stop {name} if it is a copy. If it has moved, start the other voters, so that a majority registers its \
                 address. If they stay down, restart it with its registered --initial-advertise-peer-urls, and then use \
                 `quorate member update`."
            )
        } else {
            format!(
                "Check the store at {url}, and the credentials of {name}. Until then, do not rely on a takeover."
            )
        };
        add(finding(Warning, message, &fix), remedies);
    }
    findings
}

fn finding(severity: Severity, message: String, fix: &str) -> Finding {
    Finding {
        check: "witness".to_owned(),
        severity,
        message,
        fix: Some(fix.to_owned()),
    }
}

/// Asks a member for its view of the witness. With `CHECK`, it reads and writes the record first.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct WitnessQuestion<const CHECK: bool> {}

impl<const CHECK: bool> Question for WitnessQuestion<CHECK> {
    const NAME: &'static str = if CHECK { "check-witness" } else { "witness" };
    const TIMEOUT: Duration = Duration::from_millis(if CHECK { 4400 } else { 1000 });
    type Answer = WitnessView;

    async fn answer(self, console: &Console, root: &Root) -> Result<WitnessView, Error> {
        let handles = &console.handles;
        let status = if CHECK {
            handles.cluster.check_witness(root, Duration::from_secs(4)).await
        } else {
            handles.cluster.witness(root)
        };
        let status = status.unwrap_or_default();
        let names = |ids: Option<BTreeSet<NodeId>>| {
            let mut names: Vec<_> = ids
                .into_iter()
                .flatten()
                .map(|id| handles.cluster.member_name(id))
                .collect();
            names.sort();
            names
        };
        Ok(WitnessView {
            id: Id(handles.id().0),
            name: handles.name().to_owned(),
            ready: status.is_ready,
            problem: status.problem.map(|problem| problem.to_string()),
            copies: names(status.copies),
            outdated_by: names(status.outdated_by),
            revision: handles.diagnostics.store_state(root).await.revision,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outdated_member_is_told_where_the_newer_data_is() {
        let advice = |cover: &str| {
            let mut view = WitnessView::default();
            (view.name, view.outdated_by) = ("n1".into(), vec![cover.into()]);
            let finding = findings_of(&view, "s3://bucket/witness").remove(0).finding;
            format!("{} {}", finding.message, finding.fix.unwrap())
        };
        assert!(advice("n2").contains("n2 went on without it. Start n2."));
        assert!(
            advice("n1").contains("is an older copy. Start the other voters, or put the newest copy back.")
        );
    }
}
