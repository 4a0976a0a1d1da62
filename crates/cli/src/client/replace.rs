//! `member replace`: puts a new member in the place of an old one. At no moment does the cluster tolerate
//! fewer failures than before. This file has the order of the steps and their output. [`super::membership`]
//! has the single calls.
//!
//! Each step follows from the state of the cluster, not from what this command has done before. So the
//! command may be stopped at any time, and continues when it is run again:
//!
//! | old | new | next |
//! | --- | --- | --- |
//! | listed | absent | add it as a learner |
//! | | learner | wait until it has caught up; promote it |
//! | listed | voter | wait until it has caught up and votes; remove the old one |
//! | absent | voter | done |
//!
//! [`observed`] holds the state of the cluster and derives the next step from it.

mod observed;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_admin::witness::{WitnessRequest, WitnessView};
use quorate_client::ServerError;
use quorate_proto::etcdserverpb::Member;
use serde_json::json;

use observed::{Observed, Step, majority};

use super::membership::{self, describe};
use super::progress::{Done, Progress};
use super::{Call, Cluster, Failure, members};
use crate::args::{Form, ReplaceArgs, WriteOut};
use crate::output::{self, shell_word};
use crate::urls::Url;

/// The time between two observations of the cluster.
const OBSERVE_EVERY: Duration = Duration::from_millis(500);

/// A member that lacks at most this many entries has caught up, as far as a client can see. The leader
/// decides for itself.
const CAUGHT_UP: u64 = 1000;

/// Whether the cluster has changed since it was observed. Another client changes it, or an earlier attempt of this
/// command did the step although its answer was lost.
pub(super) fn has_cluster_changed(failure: &Failure) -> bool {
    use ServerError::{ChangeInProgress, MemberNotFound, MemberNotLearner, PeerUrlExists};
    matches!(
        failure.cause,
        Some(PeerUrlExists | MemberNotLearner | MemberNotFound | ChangeInProgress)
    )
}

/// `quorate member replace`
pub async fn replace(args: ReplaceArgs) -> Result<(), Failure> {
    let mut job = Job {
        cluster: Cluster::new(&args.client)?,
        urls: membership::peer_urls(&args.peer_urls)?,
        form: args.client.form(),
        progress: Progress::new(),
        told_how_to_start: false,
        refused_since: None,
        answered: false,
        args,
    };
    if job.args.dry_run {
        return job.explain().await;
    }
    tokio::select! {
        result = job.run() => result,
        _ = tokio::signal::ctrl_c() => {
            job.progress.pause();
            Err(Failure::refused("interrupted; run the same command again to resume the replacement"))
        }
    }
}

struct Job {
    args: ReplaceArgs,
    cluster: Cluster,
    urls: Vec<String>,
    form: Form,
    progress: Progress,
    told_how_to_start: bool,
    /// Since when the next step has been refused for a reason that may pass.
    refused_since: Option<Instant>,
    /// Whether the cluster has answered at all.
    answered: bool,
}

impl Job {
    async fn run(&mut self) -> Result<(), Failure> {
        loop {
            let observed = match self.observe().await {
                Ok(observed) => observed,
                // Waiting does no harm, since a leader may be about to be elected.
                Err(failure) if failure.is_unreachable() && self.has_answered().await => {
                    self.progress.show("no response from the cluster, retrying", None);
                    tokio::time::sleep(OBSERVE_EVERY).await;
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            if let Err(refusal) = observed.check_quorum() {
                // A member may just be restarting.
                self.wait_after_refusal(refusal, "waiting for more members to respond")?;
                tokio::time::sleep(OBSERVE_EVERY).await;
                continue;
            }
            let done = match observed.step() {
                Step::Add => self.add().await,
                Step::Promote | Step::Remove if !self.has_caught_up(&observed) => Ok(()),
                Step::Promote => self.promote(&observed).await,
                Step::Remove => self.remove(&observed).await,
                Step::Nothing => {
                    self.finish(&observed);
                    return Ok(());
                }
            };
            match done {
                Ok(()) => self.refused_since = None,
                // The next observation shows whether the step was done.
                Err(failure) if failure.is_unreachable() => {
                    self.progress
                        .show(&format!("{}, retrying", failure.message), None);
                }
                // Every new leader hears from too few voters for a moment.
                Err(failure) if failure.cause == Some(ServerError::Unhealthy) => {
                    let why = format!(
                        "the leader rejected the next step ({}): too few voters would be reachable \
                         afterwards",
                        failure.message
                    );
                    self.wait_after_refusal(
                        Failure::refused(why),
                        "waiting for the leader to reach more members",
                    )?;
                }
                Err(failure) if has_cluster_changed(&failure) => {
                    self.wait_after_refusal(failure, "the membership has changed, retrying")?;
                }
                Err(failure) => return Err(failure),
            }
            tokio::time::sleep(OBSERVE_EVERY).await;
        }
    }

    /// Whether the cluster has ever answered this command, or a member does so now. Nobody should wait for a
    /// mistyped endpoint.
    async fn has_answered(&mut self) -> bool {
        for endpoint in self.cluster.endpoints() {
            if self.answered {
                break;
            }
            self.answered = members::status_at(&self.cluster, endpoint).await.is_ok();
        }
        self.answered
    }

    /// Keeps waiting after `refusal`, but returns it after a while.
    fn wait_after_refusal(&mut self, refusal: Failure, meanwhile: &str) -> Result<(), Failure> {
        let since = *self.refused_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= self.cluster.timeout(Call::Write) * 2 {
            return Err(refusal);
        }
        self.progress.show(meanwhile, None);
        Ok(())
    }

    /// Observes the cluster, and checks that the request makes sense there.
    async fn observe(&mut self) -> Result<Observed, Failure> {
        let listed = members::listed(&self.cluster).await?;
        self.answered = true;
        let members = listed.members;
        self.cluster
            .add_endpoints(members.iter().flat_map(|member| &member.client_ur_ls));
        let mut answers = BTreeMap::new();
        for endpoint in self.cluster.endpoints() {
            if let Ok(status) = members::status_at(&self.cluster, endpoint).await {
                let member = status.header.as_ref().map_or(0, |header| header.member_id);
                answers.insert(member, status);
            }
        }
        let new = members
            .iter()
            .find(|member| member.peer_ur_ls.iter().any(|url| self.urls.contains(url)));
        let witness = self
            .cluster
            .client()
            .admin(&WitnessRequest::default(), &|_| ())
            .await;
        let old = membership::pick(&members, &self.args.old)?.cloned();
        // The member that leaves may be too damaged to take over, and need not.
        let can_take_over =
            |view: &WitnessView| view.ready || old.as_ref().is_some_and(|it| it.id == view.id.0);
        let observed = Observed {
            // Neither etcd nor an earlier version has this call.
            has_witness: witness
                .is_ok_and(|it| it.has_vote || (it.url.is_some() && it.members.iter().all(can_take_over))),
            cluster: membership::cluster_id(&listed.header),
            old,
            new: new.cloned(),
            members,
            answers,
        };
        self.check(&observed)?;
        Ok(observed)
    }

    fn check(&self, observed: &Observed) -> Result<(), Failure> {
        let name = &self.args.name;
        if let (Some(old), Some(new)) = (&observed.old, &observed.new)
            && old.id == new.id
        {
            return Err(Failure::refused(format!(
                "{} already uses {}; the new member needs different peer URLs. To reuse the address \
                 with an empty data directory, remove the member and then add it again",
                describe(old),
                self.urls.join(",")
            )));
        }
        if let Some(new) = &observed.new
            && !new.name.is_empty()
            && new.name != *name
        {
            return Err(Failure::refused(format!(
                "the peer URLs {} belong to {}",
                self.urls.join(","),
                describe(new)
            )));
        }
        let namesake = observed.members.iter().find(|member| member.name == *name);
        if let Some(other) =
            namesake.filter(|other| observed.new.as_ref().is_none_or(|new| new.id != other.id))
        {
            return Err(Failure::refused(format!(
                "member {} already exists at {}",
                describe(other),
                other.peer_ur_ls.join(",")
            )));
        }
        if observed.old.is_none() && observed.new.is_none() {
            return Err(membership::no_such_member(&observed.members, &self.args.old));
        }
        Ok(())
    }

    async fn add(&mut self) -> Result<(), Failure> {
        let answer = membership::call_add(&self.cluster, &self.urls, true).await?;
        let id = answer.member.as_ref().map_or(0, |member| member.id);
        let name = self.new_name();
        self.say("added", id, &format!("Added {name} ({id:x}) as a learner."));
        Ok(())
    }

    /// Whether the new member has caught up. This also shows how far it is.
    fn has_caught_up(&mut self, observed: &Observed) -> bool {
        let name = self.new_name();
        let Some(new) = &observed.new else { return false };
        let Some(status) = observed.answers.get(&new.id) else {
            if new.name.is_empty() {
                if !std::mem::replace(&mut self.told_how_to_start, true) {
                    let how = how_to_start(&self.args.name, new, &observed.members);
                    self.say(
                        "waiting",
                        new.id,
                        &format!(
                            "Start {name} now, with an empty data directory.\n\
                             Add any other flags that the existing members use:\n\
                             {how}"
                        ),
                    );
                }
                self.progress.show(&format!("waiting for {name} to start"), None);
            } else {
                let at = new.client_ur_ls.join(",");
                self.progress
                    .show(&format!("waiting for {name} to respond at {at}"), None);
            }
            return false;
        };
        let all = observed.highest_commit();
        let done = status.raft_applied_index;
        self.progress
            .show(&format!("{name} is catching up"), Some(Done { done, all }));
        // A member that was added as a voter is listed as one before it can vote. Without its vote the
        // cluster still needs that of the old member.
        let votes = new.is_learner || !observed.new_cannot_vote_yet();
        status.leader != 0 && done + CAUGHT_UP >= all && votes
    }

    async fn promote(&mut self, observed: &Observed) -> Result<(), Failure> {
        let id = observed.new.as_ref().map_or(0, |new| new.id);
        match membership::call_promote(&self.cluster, id).await {
            Ok(_) => {
                let name = self.new_name();
                self.say("promoted", id, &format!("Promoted {name} ({id:x}) to voter."));
                Ok(())
            }
            // The leader is stricter than `CAUGHT_UP`.
            Err(failure) if failure.cause == Some(ServerError::LearnerNotReady) => Ok(()),
            Err(failure) => Err(failure),
        }
    }

    async fn remove(&mut self, observed: &Observed) -> Result<(), Failure> {
        let Some(old) = &observed.old else { return Ok(()) };
        membership::call_remove(&self.cluster, old.id).await?;
        self.say("removed", old.id, &format!("Removed {}.", describe(old)));
        Ok(())
    }

    fn finish(&mut self, observed: &Observed) {
        let Some(new) = &observed.new else { return };
        let (old, new_is) = (output::readable(self.args.old.as_bytes()), describe(new));
        let text = format!(
            "Done: {new_is} has replaced {old}.\n\
             The old member shuts down automatically, and its data can be deleted."
        );
        self.say("done", new.id, &text);
    }

    /// The new member's name, escaped for messages.
    fn new_name(&self) -> String {
        output::readable(self.args.name.as_bytes())
    }

    fn say(&mut self, event: &str, member: u64, text: &str) {
        self.progress.pause();
        match self.form {
            Form::Json | Form::Etcdctl(WriteOut::Json) => {
                let line = json!({ "event": event, "member": format!("{member:x}"), "text": text });
                output::print_json_line(&line.to_string());
            }
            _ => output::print(format!("{text}\n").as_bytes()),
        }
    }

    /// `--dry-run`: prints what the command would do now.
    async fn explain(&mut self) -> Result<(), Failure> {
        let observed = self.observe().await?;
        let steps = self.plan(&observed);
        match self.form {
            Form::Json | Form::Etcdctl(WriteOut::Json) => {
                let voters: Vec<String> = observed
                    .voters()
                    .map(|member| format!("{:x}", member.id))
                    .collect();
                let plan =
                    json!({ "cluster": format!("{:x}", observed.cluster), "voters": voters, "steps": steps });
                output::print_json_line(&plan.to_string());
            }
            _ => {
                let mut text = format!("Current state of cluster {:x}:\n", observed.cluster);
                let rows: Vec<Vec<String>> = observed
                    .members
                    .iter()
                    .map(|member| observed.row(member))
                    .collect();
                text += &output::columns(&["MEMBER", "NAME", "VOTES", "NOW"], &rows);
                text += "\nPlanned steps:\n";
                for (at, step) in steps.iter().enumerate() {
                    text += &format!("  {}. {}\n", at + 1, output::readable(step.as_bytes()));
                }
                text += if steps.is_empty() { "  nothing\n" } else { "" };
                text += "Dry run: nothing was changed.\n";
                output::print(text.as_bytes());
            }
        }
        observed.check_quorum()
    }

    fn plan(&self, observed: &Observed) -> Vec<String> {
        let name = &self.args.name;
        let mut steps = Vec::new();
        let (voters, answering) = (observed.voters().count(), observed.answering());
        let votes = observed.new.as_ref().is_some_and(|new| !new.is_learner);
        if observed.new.is_none() {
            steps.push(format!("add {name} at {} as a learner", self.urls.join(",")));
        }
        let started = observed.new.as_ref().is_some_and(|new| !new.name.is_empty());
        let start = if started { "" } else { "has started and " };
        if !votes {
            steps.push(format!("wait until {name} {start}has caught up"));
        } else if observed.old.is_some() && (!started || observed.new_cannot_vote_yet()) {
            steps.push(format!("wait until {name} {start}has caught up and can vote"));
        }
        let (mut voters, mut answering) = (voters, answering);
        if !votes {
            (voters, answering) = (voters + 1, answering + 1);
            steps.push(format!("promote {name} ({})", majority(voters, answering)));
        }
        if let Some(old) = &observed.old {
            if !old.is_learner {
                voters -= 1;
                answering -= usize::from(observed.answers.contains_key(&old.id));
            }
            steps.push(format!(
                "remove {} ({})",
                describe(old),
                majority(voters, answering)
            ));
        }
        steps
    }
}

/// A command line for the new member. Its ports and paths are suggestions. Clients need TLS there if they do
/// at another member.
fn how_to_start(name: &str, new: &Member, members: &[Member]) -> String {
    let is_secure = |url: &String| url.starts_with("https:");
    let tls = members
        .iter()
        .flat_map(|member| &member.client_ur_ls)
        .any(is_secure);
    let host = new.peer_ur_ls.iter().find_map(|url| Url::parse(url).ok());
    let client = host.map_or_else(
        || "http://HOST:2379".to_owned(),
        |url| {
            Url {
                port: 2379,
                tls,
                ..url
            }
            .to_string()
        },
    );
    let urls = shell_word(&new.peer_ur_ls.join(","));
    let (word, client) = (shell_word(name), shell_word(&client));
    let [data, cert, key] = ["data", "crt", "key"].map(|suffix| shell_word(&format!("{name}.{suffix}")));
    let mut command = format!(
        "  quorate serve --name {word} --data-dir {data} \\\n    \
           --listen-peer-urls {urls} --listen-client-urls {client} \\\n    \
           --initial-cluster-state existing \\\n    \
           --initial-cluster {}",
        shell_word(&membership::initial_cluster(name, new.id, members))
    );
    for (prefix, is_needed) in [("", tls), ("peer-", new.peer_ur_ls.iter().any(is_secure))] {
        if is_needed {
            command += &format!(
                " \\\n    --{prefix}cert-file {cert} --{prefix}key-file {key} --{prefix}trusted-ca-file ca.crt"
            );
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_for_a_new_member_quotes_names_and_urls() {
        let member = |id: u64, name: &str| Member {
            id,
            name: name.into(),
            peer_ur_ls: vec![format!("https://[::{id}]:2380")],
            ..Member::default()
        };
        let members = [member(1, "a;b"), member(4, "")];
        let command = how_to_start("n 4", &members[1], &members);
        for part in [
            "--name 'n 4' --data-dir 'n 4.data'",
            "--listen-peer-urls 'https://[::4]:2380' --listen-client-urls 'http://[::4]:2379'",
            "--initial-cluster 'a;b=https://[::1]:2380,n 4=https://[::4]:2380'",
            "--peer-cert-file 'n 4.crt' --peer-key-file 'n 4.key'",
        ] {
            assert!(command.contains(part), "{part} in {command}");
        }
    }

    #[test]
    fn the_command_for_a_new_member_names_certificates_where_there_is_tls() {
        let member = |id: u64, name: &str, scheme: &str, clients: &[&str]| Member {
            id,
            name: name.into(),
            peer_ur_ls: vec![format!("{scheme}://10.0.0.{id}:2380")],
            client_ur_ls: clients.iter().map(|url| (*url).to_owned()).collect(),
            ..Member::default()
        };
        let command = |scheme, client| {
            let members = [member(1, "n1", scheme, &[client]), member(4, "", scheme, &[])];
            how_to_start("n4", &members[1], &members)
        };
        let plain = command("http", "http://10.0.0.1:2379");
        assert!(plain.ends_with("n4=http://10.0.0.4:2380"), "{plain}");
        let secure = command("https", "https://10.0.0.1:2379");
        let files = " \\\n    --cert-file n4.crt --key-file n4.key --trusted-ca-file ca.crt \
                     \\\n    --peer-cert-file n4.crt --peer-key-file n4.key --peer-trusted-ca-file ca.crt";
        assert!(secure.ends_with(files), "{secure}");
        let mixed = command("https", "http://10.0.0.1:2379");
        assert!(
            mixed.contains("--listen-client-urls http://10.0.0.4:2379 "),
            "{mixed}"
        );
        assert!(
            mixed.contains("--peer-cert-file") && !mixed.contains("--cert-file"),
            "{mixed}"
        );
    }
}
