//! `member sync`: makes the membership equal to a list, for deployment tools that know only the desired state.
//!
//! As in [`super::replace`], each step follows from the cluster's current state, so the command may be
//! interrupted, repeated or run twice at once. It adds before it removes, and forces nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_admin::witness::WitnessRequest;
use quorate_client::ServerError;
use quorate_proto::etcdserverpb::Member;
use serde_json::json;

use super::membership::{self, describe};
use super::progress::Progress;
use super::replace::has_cluster_changed;
use super::{Cluster, Failure, members};
use crate::args::cluster::SyncArgs;
use crate::args::{Form, WriteOut};
use crate::output;

/// The pause before the cluster is observed again.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Peer URLs by member name.
type Desired = BTreeMap<String, Vec<String>>;

/// `quorate member sync`
pub async fn sync(args: SyncArgs) -> Result<(), Failure> {
    let (desired, form) = (by_name(&args.members)?, args.client.form());
    let former = by_name(&args.shrink_from)?;
    // Before the certificates are read: a deployment that does not shrink may be about to create them.
    if !former.is_empty() && former.keys().all(|name| desired.contains_key(name)) {
        say(form, "done", None, "No member to remove.");
        return Ok(());
    }
    let mut job = Job {
        cluster: Cluster::new(&args.client)?,
        desired,
        former,
        form,
        progress: Progress::new(),
        obstacle: "no response from the cluster".to_owned(),
    };
    let finished = tokio::time::timeout(args.timeout, job.run()).await;
    finished.unwrap_or_else(|_| {
        Err(Failure::unreachable(format!(
            "timed out: {}. Run the command again to continue",
            job.obstacle
        )))
    })
}

fn by_name(entries: &[(String, String)]) -> Result<Desired, Failure> {
    let mut members = Desired::new();
    for (name, url) in entries {
        if members.values().flatten().any(|known| known == url) {
            return Err(Failure::usage(format!("{url} is listed twice")));
        }
        members.entry(name.clone()).or_default().push(url.clone());
    }
    Ok(members)
}

/// Whether `member` is this entry of the list. A member has no name until it starts, and its URLs may be about
/// to change, for example to `https`.
fn matches(member: &Member, (name, urls): (&String, &Vec<String>)) -> bool {
    member.name == *name || member.peer_ur_ls.iter().any(|url| urls.contains(url))
}

enum Outcome {
    Changed,
    Blocked(String),
    Done,
}

struct Job {
    cluster: Cluster,
    desired: Desired,
    /// Unless this is empty, only its members are removed, and none is added.
    former: Desired,
    form: Form,
    progress: Progress,
    /// What the command last had to wait for.
    obstacle: String,
}

impl Job {
    async fn run(&mut self) -> Result<(), Failure> {
        loop {
            self.obstacle = match self.step().await {
                Ok(Outcome::Done) => return Ok(()),
                Ok(Outcome::Changed) => continue,
                Ok(Outcome::Blocked(obstacle)) => obstacle,
                Err(failure) if is_transient(&failure) => failure.message,
                Err(failure) => return Err(failure),
            };
            let lines: Vec<&str> = self.obstacle.lines().map(str::trim).collect();
            self.progress.show(&format!("waiting: {}", lines.join(" ")), None);
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    /// Makes at most one change.
    async fn step(&mut self) -> Result<Outcome, Failure> {
        let members = members::listed(&self.cluster).await?.members;
        let is_desired = |member: &&Member| self.desired.iter().any(|entry| matches(member, entry));
        let (kept, mut surplus): (Vec<&Member>, Vec<&Member>) = members.iter().partition(is_desired);
        if kept.is_empty() {
            let all: Vec<String> = members.iter().map(describe).collect();
            return Err(Failure::refused(format!(
                "the list has none of this cluster's members ({}); check the list and --endpoints",
                all.join(", ")
            )));
        }
        // The given endpoints may all be removed.
        self.cluster
            .add_endpoints(kept.iter().flat_map(|member| &member.client_ur_ls));

        let is_missing = |entry: &(&String, &Vec<String>)| !kept.iter().any(|member| matches(member, *entry));
        if let Some((name, urls)) = self.desired.iter().find(is_missing)
            && self.former.is_empty()
        {
            let added = membership::call_add(&self.cluster, urls, false).await?.member;
            let id = added.map_or(0, |member| member.id);
            let text = format!("Added {} ({id:x}).", output::readable(name.as_bytes()));
            self.say("added", Some(id), &text);
            return Ok(Outcome::Changed);
        }
        if !self.former.is_empty() {
            surplus.retain(|member| self.former.iter().any(|entry| matches(member, entry)));
        }
        if surplus.is_empty() {
            let count = output::counted(members.len(), "member", "members");
            self.say("done", None, &format!("The cluster has {count}."));
            return Ok(Outcome::Done);
        }
        self.remove_one(&kept, &surplus).await
    }

    /// Removes a member if those that stay can carry the cluster. The leader checks only a single change, and
    /// would let a series of them end halfway.
    async fn remove_one(&mut self, kept: &[&Member], surplus: &[&Member]) -> Result<Outcome, Failure> {
        if let Some(new) = kept.iter().find(|member| member.name.is_empty()) {
            return Ok(Outcome::Blocked(format!("{} has not started", describe(new))));
        }
        // An entry without a member counts too, so that a mistake in the list cannot remove a majority.
        let (mut voting, mut idle) = (0, Vec::new());
        for entry in &self.desired {
            match kept.iter().find(|member| matches(member, entry)) {
                Some(member) if member.is_learner => {}
                Some(member) if self.votes(member).await => voting += 1,
                _ => idle.push(output::readable(entry.0.as_bytes())),
            }
        }
        let is_half = voting > 0 && voting == idle.len() && kept.len() == self.desired.len();
        let has_quorum = voting > idle.len() || (is_half && self.witness_completes_half(surplus).await);
        if !has_quorum {
            return Ok(Outcome::Blocked(match &idle[..] {
                [] => "the list has only learners".to_owned(),
                idle => format!("the listed members have no quorum without {}", idle.join(", ")),
            }));
        }
        // Members that do not vote go first, since the quorum may need the others until then.
        let mut next = surplus[0];
        for member in surplus {
            if !self.votes(member).await {
                next = member;
                break;
            }
        }
        membership::call_remove(&self.cluster, next.id).await?;
        self.say("removed", Some(next.id), &format!("Removed {}.", describe(next)));
        Ok(Outcome::Changed)
    }

    /// The leader counts the witness only once it stands in for the missing voters. Until then, only a single voter's
    /// removal is left to the leader's judgment, since a series would end halfway.
    async fn witness_completes_half(&self, surplus: &[&Member]) -> bool {
        // Neither etcd nor an earlier version has this call.
        let Ok(witness) = self
            .cluster
            .client()
            .admin(&WitnessRequest::default(), &|_| ())
            .await
        else {
            return false;
        };
        let is_ready = !witness.members.is_empty() && witness.members.iter().all(|view| view.ready);
        let is_in_use = witness.members.iter().any(|view| !view.copies.is_empty());
        is_ready && (is_in_use || surplus.iter().filter(|member| !member.is_learner).count() <= 1)
    }

    /// Whether the member answers, knows a leader and has a vote. A new one is listed as a voter before that.
    async fn votes(&self, member: &Member) -> bool {
        for url in &member.client_ur_ls {
            if let Ok(status) = members::status_at(&self.cluster, url).await
                && status.header.is_some_and(|header| header.member_id == member.id)
            {
                return status.leader != 0 && !status.is_learner;
            }
        }
        false
    }

    fn say(&mut self, event: &str, member: Option<u64>, text: &str) {
        self.progress.pause();
        say(self.form, event, member, text);
    }
}

fn is_transient(failure: &Failure) -> bool {
    use ServerError::{MemberExists, NotEnoughStarted, Unhealthy};
    // These pass when the leader hears from the voters, when the members added so far have started, and a second after
    // a removal.
    let is_too_early = matches!(failure.cause, Some(Unhealthy | NotEnoughStarted | MemberExists));
    failure.is_unreachable() || is_too_early || has_cluster_changed(failure)
}

fn say(form: Form, event: &str, member: Option<u64>, text: &str) {
    match form {
        Form::Json | Form::Etcdctl(WriteOut::Json) => {
            let member = member.map(|id| format!("{id:x}"));
            output::print_json_line(&json!({ "event": event, "member": member, "text": text }).to_string());
        }
        _ => output::print(format!("{text}\n").as_bytes()),
    }
}
