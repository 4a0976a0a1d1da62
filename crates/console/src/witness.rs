//! The calls about the witness, and what follows from the members' views of it.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

use std::collections::BTreeSet;
use std::time::Duration;

use quorate::Remedy::{DeleteWitnessRecord, MoveAway, MoveWitness, RecoverOffline, Start, StopClone};
use quorate::WitnessProblem;
use quorate_admin::Id;
use quorate_admin::doctor::Finding;
use quorate_admin::doctor::Severity::{self, Critical, Info, Warning};
use quorate_admin::witness::{AddWitnessRequest, RemoveWitnessRequest, Witness, WitnessRequest, WitnessView};
use quorate_backup::witness::Location;
use quorate_base::NodeId;
use quorate_member::Root;
use serde::{Deserialize, Serialize};

use crate::doctor::{Advice, Step, on};
use crate::peers::Question;
use crate::{Console, Context, Error};

/// After adding a witness, the response waits this many times this long for every member to try it.
const FIRST_CHECKS: (u32, Duration) = (50, Duration::from_millis(100));

pub(crate) async fn witness(ctx: &Context, request: WitnessRequest) -> Result<Witness, Error> {
    Ok(examine(ctx, request).await?.0)
}

/// Also returns the findings with their remedies, for which the response has no place.
pub(crate) async fn examine(ctx: &Context, request: WitnessRequest) -> Result<(Witness, Vec<Advice>), Error> {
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
    let reports = asked.answers.into_iter().map(|(_, report)| report).collect();
    let voters = ctx.handles().diagnostics.raft_state(&root).await?.voters.len();
    let (witness, advice) = assess(Some(own.location), voters, reports);
    Ok((Witness { missing, ..witness }, advice))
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
    Ok(assess(None, 0, Vec::new()).0)
}

/// Puts the members' views together.
pub(crate) fn assess(url: Option<String>, voters: usize, mut reports: Vec<Report>) -> (Witness, Vec<Advice>) {
    let Some(at) = &url else {
        let witness = Witness {
            summary: "The cluster has no witness.".to_owned(),
            ..Witness::default()
        };
        return (witness, Vec::new());
    };
    reports.sort_by(|a, b| a.view.name.cmp(&b.view.name));
    let is_retired = reports.iter().any(|it| it.kind() == ProblemKind::Retired);
    let mut advice = Vec::from_iter(reports.iter().flat_map(|report| {
        let kind = match report.kind() {
            // The members share the record, so none is told to delete it while one has found it retired.
            ProblemKind::Foreign | ProblemKind::Lost if is_retired => ProblemKind::Retired,
            kind => kind,
        };
        findings_of(&report.view, kind, at)
    }));
    let members = Vec::from_iter(reports.into_iter().map(|it| it.view));
    let is_even = voters.is_multiple_of(2);
    let is_in_use = members.iter().any(|view| !view.copies.is_empty());
    let is_refusing = members.iter().any(|view| !view.outdated_by.is_empty());
    let has_vote = is_even && (is_in_use || (!is_refusing && members.iter().all(|view| view.ready)));
    let state = if !is_even {
        if !is_in_use {
            let fix = "Add a voter with `quorate member add`, or use `quorate witness remove`.";
            advice.push(Advice {
                finding: finding(
                    Info,
                    format!("The witness has no vote, because the number of voters is {voters}."),
                    fix,
                ),
                remedies: Vec::new(),
            });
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
    advice.sort_by_key(|it| std::cmp::Reverse(it.finding.severity));
    let witness = Witness {
        summary: format!("The witness at {at} {state}."),
        url,
        has_vote,
        findings: advice.iter().map(|it| it.finding.clone()).collect(),
        members,
        missing: Vec::new(),
    };
    (witness, advice)
}

fn findings_of(view: &WitnessView, kind: ProblemKind, url: &str) -> Vec<Advice> {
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
             write (revision {} or a little later), and loses every write that was accepted since. Stop {name} \
             first, and add `--keep-members` so that the others can rejoin.",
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
        let (fix, remedies) = kind.fix(name, url);
        add(finding(Warning, message, &fix), remedies);
    }
    findings
}

/// Problems with the same remedy. Members exchange these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ProblemKind {
    Foreign,
    Retired,
    Lost,
    Unregistered,
    UnsafeStore,
    /// An unsafe store whose verdict stays until it is deleted.
    StoredVerdict,
    /// Also a kind that a later version has added.
    #[serde(other)]
    Other,
}

impl ProblemKind {
    fn of(problem: &WitnessProblem, is_retired: bool) -> ProblemKind {
        match problem {
            WitnessProblem::Foreign if is_retired => ProblemKind::Retired,
            WitnessProblem::Foreign => ProblemKind::Foreign,
            WitnessProblem::Missing | WitnessProblem::RolledBack => ProblemKind::Lost,
            WitnessProblem::Unregistered => ProblemKind::Unregistered,
            WitnessProblem::MatchesMissing(_) | WitnessProblem::NotAtomic(_) => ProblemKind::StoredVerdict,
            _ if problem.is_unsafe_store() => ProblemKind::UnsafeStore,
            _ => ProblemKind::Other,
        }
    }

    fn fix(self, name: &str, url: &str) -> (String, Vec<Step>) {
        const MOVE: &str =
            "Move the witness to another store with `quorate witness remove` and `quorate witness add`.";
        match self {
            // This may also be the record that a successor has put in place of the retired one.
            ProblemKind::Foreign => (
                format!(
                    "Delete {url} only if it is from before the recovery or restore that created this cluster. If a \
                     recovered cluster has replaced this one, stop {name} and keep the record. Otherwise move the \
                     witness to another path."
                ),
                vec![(DeleteWitnessRecord, None)],
            ),
            ProblemKind::Retired => (
                format!(
                    "A recovery has retired this record. Keep it, or both clusters could serve. If the recovered cluster \
                     replaces this one, stop {name}, move the directory away, and let it join that cluster. Otherwise \
                     move the witness to another path."
                ),
                vec![on(name, MoveAway), (MoveWitness, None)],
            ),
            ProblemKind::Lost => (
                "The leader creates a new record within a minute, once a majority of the voters is running. If it does \
                 not, check the store and any proxy in front of it."
                    .to_owned(),
                Vec::new(),
            ),
            ProblemKind::Unregistered => (
                format!(
                    "Stop {name} if it is a copy. If it has moved, start the other voters, so that a majority registers its \
                     address. If they stay down, restart it with its registered --initial-advertise-peer-urls, and then use \
                     `quorate member update`."
                ),
                vec![(Start, None), on(name, StopClone)],
            ),
            ProblemKind::UnsafeStore => (MOVE.to_owned(), vec![(MoveWitness, None)]),
            ProblemKind::StoredVerdict => (
                format!(
                    "{MOVE} Or upgrade the store, and then delete the key named above, which holds this verdict. The \
                     test is repeated within a minute."
                ),
                vec![(MoveWitness, None)],
            ),
            ProblemKind::Other => (
                format!(
                    "Check the store at {url}: its health, its free space and the credentials of {name}. Until then, do not rely on a takeover."
                ),
                Vec::new(),
            ),
        }
    }
}

/// A member's answer.
#[derive(Serialize, Deserialize)]
pub(crate) struct Report {
    #[serde(flatten)]
    view: WitnessView,
    problem_kind: Option<ProblemKind>,
}

impl Report {
    fn kind(&self) -> ProblemKind {
        self.problem_kind.unwrap_or(ProblemKind::Other)
    }
}

#[cfg(test)]
impl From<WitnessView> for Report {
    fn from(view: WitnessView) -> Report {
        let problem_kind = None;
        Report { view, problem_kind }
    }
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
    type Answer = Report;

    async fn answer(self, console: &Console, root: &Root) -> Result<Report, Error> {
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
        let is_retired = handles.cluster.is_witness_retired(root, &status.location);
        let problem_kind = status.problem.as_ref().map(|it| ProblemKind::of(it, is_retired));
        let view = WitnessView {
            id: Id(handles.id().0),
            name: handles.name().to_owned(),
            ready: status.is_ready,
            problem: status.problem.map(|problem| problem.to_string()),
            copies: names(status.copies),
            outdated_by: names(status.outdated_by),
            revision: handles.diagnostics.store_state(root).await.revision,
        };
        Ok(Report { view, problem_kind })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A report as another member receives it.
    fn report(problem: &str, kind: ProblemKind) -> Report {
        let mut view = WitnessView::default();
        (view.id, view.name, view.problem) = (Id(u64::MAX), "n1".into(), Some(problem.into()));
        let problem_kind = Some(kind);
        let json = serde_json::to_string(&Report { view, problem_kind }).unwrap();
        serde_json::from_str(&json).unwrap()
    }

    fn advice_for(reports: Vec<Report>) -> Vec<Advice> {
        assess(Some("s3://b/w".into()), 2, reports).1
    }

    #[test]
    fn the_fix_depends_on_the_kind_of_problem() {
        use WitnessProblem::*;
        let fix = |report| advice_for(vec![report]).remove(0).finding.fix.unwrap();
        for (problem, expected) in [
            (Foreign, "Delete s3://b/w only if"),
            (Missing, "creates a new record"),
            (RolledBack, "creates a new record"),
            (Unconditional, "another store"),
            (Conflict, "Check the store"),
            (Unreachable(Foreign.to_string()), "Check the store"),
            (Unregistered, "if it is a copy"),
            (OwnCluster, "another store"),
            (MatchesMissing("w.probe".into()), "upgrade the store"),
            (NotAtomic("w.probe".into()), "upgrade the store"),
        ] {
            let (text, kind) = (problem.to_string(), ProblemKind::of(&problem, false));
            let moves = kind.fix("n1", "s3://b/w").1 == [(MoveWitness, None)];
            assert_eq!(moves, problem.is_unsafe_store(), "{problem:?}");
            assert!(fix(report(&text, kind)).contains(expected), "{problem:?}");
        }
        let later: Report = serde_json::from_str(r#"{"problem_kind": "new"}"#).unwrap();
        assert_eq!(later.kind(), ProblemKind::Other);
    }

    #[test]
    fn no_member_is_told_to_delete_a_record_that_one_knows_to_be_retired() {
        let foreign = WitnessProblem::Foreign;
        let advice = advice_for(vec![
            report(&foreign.to_string(), ProblemKind::Foreign),
            report(&WitnessProblem::RolledBack.to_string(), ProblemKind::Lost),
            report(&foreign.to_string(), ProblemKind::of(&foreign, true)),
        ]);
        let remedies = Vec::from_iter(advice.into_iter().flat_map(|it| it.remedies));
        assert_eq!(
            remedies,
            vec![[on("n1", MoveAway), (MoveWitness, None)]; 3].concat()
        );
    }

    #[test]
    fn an_outdated_member_is_told_where_the_newer_data_is() {
        let advice = |cover: &str| {
            let mut view = WitnessView::default();
            (view.name, view.outdated_by) = ("n1".into(), vec![cover.into()]);
            let finding = findings_of(&view, ProblemKind::Other, "s3://bucket/witness")
                .remove(0)
                .finding;
            format!("{} {}", finding.message, finding.fix.unwrap())
        };
        assert!(advice("n2").contains("n2 went on without it. Start n2."));
        assert!(
            advice("n1").contains("is an older copy. Start the other voters, or put the newest copy back.")
        );
    }
}
