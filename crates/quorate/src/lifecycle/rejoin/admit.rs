//! Carries out the supervisor's actions before a start: inspects the directory, surveys the peers, and moves data aside.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::{Backoff, LogId, NodeId};
use quorate_dir::assess::{Assessment, Context, list, logged_membership};
use quorate_dir::displaced::directory::set_aside;
use quorate_dir::lock::open_directory;
use quorate_dir::names::IDENTITY;
use quorate_dir::{StartError, random};
use quorate_env::fs;
use quorate_net::Transport;
use quorate_node::rejoin::{Applicant, Data, Denial, Question, Reply, View, is_replacement};
use quorate_node::supervisor::{Action, LISTEN, Supervisor, Visitors};
use tokio::time::{Instant, sleep, timeout_at};

use super::lobby::Lobby;
use super::survey::{self, Contacts};
use super::{Cause, Exit, Fault, Rejoin, RejoinError, describe};
use crate::config::Config;
use crate::host::peer::inquire::ask;
use crate::host::work::blocking;
use crate::lifecycle::join::{JoinError, Joined, join_over};
use crate::lifecycle::recover::RecoverError;
use crate::lifecycle::start::watched_transport;
use crate::membership::Membership;

/// The shortest and the longest pause between two surveys.
pub(super) const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// A member that waits with unusable data examines it again after this time.
const LOOK_AGAIN: Duration = Duration::from_secs(60);

/// How the surveys after one inspection end.
enum Outcome {
    Start,
    Join(NodeId, Box<View>),
    Recover,
    Retire,
    LookAgain,
    /// The inspection describes a directory that is no longer there.
    Replaced,
}

impl Rejoin {
    /// Returns when the node may start: as configured, or as the member that has joined.
    pub(super) async fn admission(
        &mut self,
        config: &Config,
        transport: Arc<dyn Transport>,
    ) -> Result<Option<Joined>, Box<Exit>> {
        self.features = config.features;
        let mut is_retry = false;
        let joined = loop {
            let mut found = self.inspect(config).await?;
            self.first_contacts = self.contacts(config, &found, &[]).all();
            if self.may_recover
                && self
                    .request
                    .as_ref()
                    .zip(found.owner)
                    .is_some_and(|(request, (cluster, _))| request.cluster != cluster)
            {
                tracing::info!(
                    "{} has no effect: this member has no data of that cluster",
                    self.reporter.wording.request
                );
            }
            let is_new = config.join && !found.has_data && self.loss.is_none();
            if is_new && self.asks_for_id && !self.is_automatic() {
                break Some(self.inquire(config, transport).await?);
            }
            match self
                .survey_in_lobby(config, &mut found, transport.clone())
                .await?
            {
                Outcome::Start => break None,
                Outcome::Join(id, view) => break Some(self.move_aside(config, found, id, *view).await?),
                Outcome::Recover => self.recover(config, found).await?,
                Outcome::Retire => self.loss = Some(describe(Cause::Superseded, &config.members)),
                Outcome::LookAgain => (self.loss, is_retry) = (None, true),
                // This is as good as a restart.
                Outcome::Replaced => {
                    drop(found);
                    tracing::info!("the data directory has been replaced: examining it again");
                    settled(&config.data_dir).await;
                    (self.loss, self.last_run, self.is_damaged) = (None, None, false);
                }
            }
        };
        if let Some(joined) = &joined {
            let (member, cluster) = (format!("{:x}", joined.id.0), format!("{:x}", joined.cluster));
            tracing::info!(member, cluster, members = joined.members.len(), "joining");
            self.empty_start = None;
            self.first_contacts = joined
                .members
                .values()
                .flat_map(|it| it.addresses.clone())
                .collect();
        }
        (self.may_recover, self.is_damaged) = (false, false);
        // Another start on unusable data will probably fail too, so the advice stands until the node has a leader.
        if joined.is_some() || !is_retry {
            self.reporter.reset();
        }
        Ok(joined)
    }

    async fn inspect(&mut self, config: &Config) -> Result<Assessment, Box<Exit>> {
        let voters = self
            .last_run
            .as_ref()
            .map_or(0, |run| run.membership.voters.len());
        let context = Context {
            dir: config.data_dir.clone(),
            features: config.features,
            loss: self.loss.clone(),
            forbids_restart: self
                .loss
                .as_ref()
                .is_some_and(|loss| loss.cause.forbids_restart(voters)),
            request: self.request.clone(),
            has_recoverer: self.recoverer.is_some(),
            may_recover: self.may_recover,
        };
        blocking(move || context.assess())
            .await
            .map_err(|(fault, error)| self.exit(fault, (*error).into(), true))
    }

    /// Whether the peers let the admitted member start empty, although its cluster has had data.
    pub(super) async fn may_start_empty(
        &self,
        supervisor: &Supervisor,
        transport: &Arc<dyn Transport>,
    ) -> bool {
        let mut contacts = Contacts::new(&supervisor.applicant.addresses);
        contacts.extend(self.first_contacts.clone());
        // Unlike other surveys, this one is not repeated.
        contacts.timeout = Duration::from_secs(5);
        let survey = contacts.survey(transport, &|_, _| true, &|_| false).await;
        supervisor.may_start_empty(&survey.replies)
    }

    /// Asks for the ID of a member that an operator has added.
    async fn inquire(&mut self, config: &Config, transport: Arc<dyn Transport>) -> Result<Joined, Box<Exit>> {
        let own = config
            .members
            .get(&config.id)
            .map_or(&[][..], |own| &own.addresses);
        let others = Vec::from_iter(
            config
                .members
                .values()
                .flat_map(|member| member.addresses.clone()),
        );
        join_over(transport, &others, own).await.map_err(|error| {
            let (cause, how) = match error {
                JoinError::Unreachable(_) => (Cause::Unreachable, String::new()),
                JoinError::NotMember { .. } => (
                    Cause::Denied(Denial::NotMember),
                    (self.reporter.wording.add)(&config.name, own),
                ),
                JoinError::Ambiguous(_) => (Cause::Denied(Denial::Ambiguous), String::new()),
                JoinError::Votes(_) => (Cause::NotReplaced, String::new()),
            };
            let mut exit = self.refused(
                Fault::new(cause, format!("cannot join the cluster: {error}{how}")),
                None,
            );
            // Start scripts try again until somebody has added the member.
            exit.is_final = false;
            exit
        })
    }

    /// Surveys the peers, and tells them meanwhile what this process waits for.
    async fn survey_in_lobby(
        &mut self,
        config: &Config,
        found: &mut Assessment,
        transport: Arc<dyn Transport>,
    ) -> Result<Outcome, Box<Exit>> {
        if found.resumes_recovery {
            return Ok(Outcome::Recover);
        }
        let supervisor = self
            .supervisor(config, found)
            .map_err(|error| self.cannot_start(error))?;
        self.empty_start = (found.data == Data::Empty && !config.join).then(|| supervisor.clone());
        let mut contacts = self.contacts(config, found, &supervisor.applicant.addresses);
        if found.data == Data::Intact && self.is_automatic() && contacts.is_empty() {
            contacts.extend(logged_addresses(found, config).await);
        }
        if supervisor.starts_at_once(!contacts.is_empty()) {
            return Ok(Outcome::Start);
        }
        if let Some(loss) = found.loss.as_ref().filter(|_| self.is_automatic()) {
            tracing::warn!(cause = %loss.evidence, "this member cannot use its data and asks the cluster for a new ID");
        }
        let (transport, released) = watched_transport::watch(transport);
        let lobby = Lobby::open(
            supervisor.applicant.clone(),
            transport.clone(),
            contacts.all(),
            &config.members,
        );
        // If storage that a majority shares has failed for a moment, no leader will ever come.
        let may_heal = found.data == Data::Unusable && self.last_run.is_none() && self.is_automatic();
        let may_bootstrap = self.request.is_none();
        let outcome = quorate_env::select! {
            outcome = self.follow(supervisor, config, found, &lobby, contacts, &transport) => outcome,
            () = lobby.bootstrap_confirmed(), if may_bootstrap => Ok(Outcome::Start),
            () = sleep(LOOK_AGAIN), if may_heal => Ok(Outcome::LookAgain),
        };
        // The node listens at the same addresses next.
        drop((lobby, transport));
        let _ = released.await;
        outcome
    }

    /// Follows the supervisor until one of its actions needs the directory or the peer addresses.
    async fn follow(
        &mut self,
        mut supervisor: Supervisor,
        config: &Config,
        found: &mut Assessment,
        lobby: &Lobby,
        mut contacts: Contacts,
        transport: &Arc<dyn Transport>,
    ) -> Result<Outcome, Box<Exit>> {
        if let Some(loss) = found.loss.as_ref().filter(|_| contacts.is_empty()) {
            // The cluster may have grown since this member's configuration was written.
            let is_visited = self.is_automatic()
                && tokio::time::timeout(LISTEN, lobby.visited_by_other_than(&Default::default()))
                    .await
                    .is_ok();
            if !is_visited {
                let may_have_peers = found.owner.is_none() && self.last_run.is_none();
                return Err(self.exit(loss.clone(), RejoinError::Alone(loss.explain()), may_have_peers));
            }
        }
        let (began, mut backoff) = (Instant::now(), Backoff::new(PAUSES.0, PAUSES.1));
        loop {
            let surveyed = lobby.visitors();
            contacts.add_visitors(surveyed.clone());
            let survey = contacts
                .survey(
                    transport,
                    &|view, visitor| supervisor.heeds(view, visitor),
                    &|view| supervisor.ends_survey(view),
                )
                .await;
            if found.is_outdated(&config.data_dir) {
                return Ok(Outcome::Replaced);
            }
            supervisor.visitors = Visitors {
                may_still_connect: began.elapsed() < LISTEN,
                has_unsurveyed: lobby.visitors() != surveyed,
                has_unverified: lobby.has_unverified_visitor(),
            };
            let mut action = supervisor.decide(&survey.replies);
            let cause = loop {
                action = match action {
                    Action::Start => return Ok(Outcome::Start),
                    Action::Listen => {
                        let _ = timeout_at(began + LISTEN, lobby.visited_by_other_than(&surveyed)).await;
                        break None;
                    }
                    Action::SurveyAgain => break None,
                    Action::Pause => {
                        sleep(backoff.advance()).await;
                        break None;
                    }
                    Action::Bootstrap => {
                        survey::announce_bootstrap(transport, survey.addresses, survey.replies).await;
                        return Ok(Outcome::Start);
                    }
                    Action::Join(at, id) => {
                        let view = survey.replies[at].view().expect("a member lists the place");
                        return Ok(Outcome::Join(id, Box::new(view.clone())));
                    }
                    Action::Rejoin(at) => {
                        let (nonce, own) =
                            (supervisor.applicant.nonce, supervisor.applicant.addresses.clone());
                        match ask(&**transport, &survey.addresses[at], Question::Admit(nonce), own).await {
                            Ok(Reply::Granted(id, view)) => return Ok(Outcome::Join(id, Box::new(view))),
                            Ok(Reply::Denied(denial)) => supervisor.denied(denial),
                            _ => supervisor.denied(Denial::Busy),
                        }
                    }
                    Action::Retire => return Ok(Outcome::Retire),
                    Action::Recover => {
                        self.refuse_clone(&supervisor, config, transport).await?;
                        return Ok(Outcome::Recover);
                    }
                    // The lobby stays open meanwhile. Otherwise the source would miss the newer log, and go ahead.
                    Action::Verify => {
                        if self.find_damage(config, found).await? {
                            return Ok(Outcome::LookAgain);
                        }
                        supervisor.decide(&survey.replies)
                    }
                    Action::DeclineRecovery => {
                        tracing::warn!(
                            "ignoring {}: a quorum of the cluster can run, or it was already recovered. Remove it, or it \
                             may take effect at a later start",
                            self.reporter.wording.request
                        );
                        self.may_recover = false;
                        supervisor.decide(&survey.replies)
                    }
                    Action::ReadLog => {
                        let known = contacts.all();
                        contacts.extend(logged_addresses(found, config).await);
                        if contacts.all() != known {
                            break None;
                        }
                        supervisor.decide(&survey.replies)
                    }
                    Action::Wait(cause) => break Some(cause),
                    Action::Refuse(cause) => {
                        let mut exit = self.refused(describe(cause, &config.members), found.loss.clone());
                        // A copy of a missing identity may be put back, whatever the peers say.
                        let lacks_identity = found.has_data && !fs::exists(&config.data_dir.join(IDENTITY));
                        let is_damaged = found.loss.as_ref().is_some_and(|it| it.cause == Cause::Damaged);
                        exit.is_final &= self.is_automatic() || !(is_damaged && lacks_identity);
                        return Err(exit);
                    }
                };
            };
            let Some(cause) = cause else { continue };
            // Most causes pass with the next election.
            if began.elapsed() >= config.election * 2 {
                self.reporter.log_unreachable(survey.failures);
                self.reporter.report(&describe(cause, &config.members), true);
            }
            sleep(backoff.advance()).await;
        }
    }

    /// Ends a clone of a recovery's source. The others would take it for a source that has moved, and join its cluster.
    async fn refuse_clone(
        &mut self,
        supervisor: &Supervisor,
        config: &Config,
        transport: &Arc<dyn Transport>,
    ) -> Result<(), Box<Exit>> {
        let own = config
            .members
            .get(&config.id)
            .map_or(&[][..], |own| &own.addresses);
        let former = supervisor.former_addresses(own);
        if !survey::finds_reply(transport, former, own, &|reply| supervisor.is_original(reply)).await {
            return Ok(());
        }
        let why = "not recovering, since another process runs as this member at its registered address. \
                   If this member has moved, that process is the copy";
        Err(self.refused(Fault::new(Cause::Denied(Denial::Connected), why), None))
    }

    /// Whether a recovery would refuse the directory as damaged. Other errors prove nothing.
    async fn find_damage(&mut self, config: &Config, found: &mut Assessment) -> Result<bool, Box<Exit>> {
        let (recoverer, dir) = (self.recoverer.expect("it can verify"), config.data_dir.clone());
        // The verification locks the directory itself.
        found.locked = None;
        let (verified, locked) = blocking(move || ((recoverer.verify)(&dir), open_directory(&dir))).await;
        found.locked = Some(locked.map_err(|error| self.cannot_start(error))?);
        if let Err(RecoverError::Open(error)) = verified
            && matches!(error.fault().cause, Cause::DamagedState | Cause::Mismatched)
        {
            tracing::warn!(%error, "the recovery continues without this member's newer log, which is kept");
            self.is_damaged = true;
        }
        Ok(self.is_damaged)
    }

    async fn recover(&mut self, config: &Config, found: Assessment) -> Result<(), Box<Exit>> {
        assert!(
            std::mem::take(&mut self.may_recover),
            "a process recovers at most once"
        );
        // The recovery locks the directory itself.
        drop(found);
        let (recoverer, dir) = (self.recoverer.expect("it may recover"), config.data_dir.clone());
        let cluster = self.request.as_ref().expect("a recovery is requested").cluster;
        blocking(move || (recoverer.recover)(&dir, cluster))
            .await
            .map_err(|error| {
                let cause = match &error {
                    RecoverError::Open(error) if error.fault().cause == Cause::Storage => Cause::Storage,
                    _ => Cause::Unrecoverable,
                };
                let why = format!("{}: {error}", self.reporter.wording.request);
                self.exit(Fault::new(cause, &why), RejoinError::NoQuorum(why), true)
            })
    }

    /// Empties the directory for the member `id` of the cluster in `view`.
    async fn move_aside(
        &mut self,
        config: &Config,
        found: Assessment,
        id: NodeId,
        view: View,
    ) -> Result<Joined, Box<Exit>> {
        let cause = match &found.loss {
            Some(loss) => Some(loss.evidence.clone()),
            None if found.data == Data::Intact => {
                Some("its cluster was recovered from another member".into())
            }
            None => is_replacement(&view.config, id).then(|| "its data directory was empty".into()),
        };
        let (cluster, members) = (view.cluster, Membership::of(&view.config).members);
        let (dir, owns) = (config.data_dir.clone(), self.owns);
        let moved = blocking(move || set_aside(&dir, found, cause, &view, owns)).await;
        let what = format!("move the old data in {} aside", config.data_dir.display());
        moved.map_err(|error| self.cannot_start(StartError::io(what)(error)))?;
        (self.loss, self.last_run) = (None, None);
        Ok(Joined { cluster, id, members })
    }

    fn supervisor(&self, config: &Config, found: &Assessment) -> Result<Supervisor, StartError> {
        let mut supervisor = Supervisor::default();
        supervisor.applicant = self.applicant(config, found)?;
        // What this process has seen takes precedence over the directory's record. A successor that an earlier process has
        // recorded may be gone, so the member then heeds its own cluster again.
        let loss = self.loss.as_ref().or(found.loss.as_ref());
        supervisor.loss = loss.map(|loss| loss.cause.clone());
        (supervisor.request, supervisor.source) = (self.request.clone(), found.source.clone());
        supervisor.names = config
            .members
            .iter()
            .map(|(id, member)| (*id, member.name.clone()))
            .collect();
        supervisor.can_verify = self.recoverer.is_some();
        Ok(supervisor)
    }

    fn applicant(&self, config: &Config, found: &Assessment) -> Result<Applicant, StartError> {
        let mut applicant = Applicant {
            nonce: random().map_err(StartError::io("generate a random number"))?,
            features: config.features,
            limit: self.limit,
            name: config.name.clone(),
            id: config.id,
            data: found.data,
            last: found.last,
            ..Applicant::default()
        };
        let last_run = self.last_run.as_ref();
        let owner = found.owner.or(last_run.map(|run| (run.cluster, run.id)));
        applicant.former = owner.map(|(_, id)| id);
        applicant.cluster = match owner {
            Some((cluster, _)) if found.data != Data::Empty => cluster,
            None => found.cluster.unwrap_or(config.cluster),
            _ => config.cluster,
        };
        applicant.history = found.history.clone();
        applicant.awaits_recovery = found.data == Data::Intact && found.awaits_recovery;
        // Nobody must advise a recovery from this log, or defer to it.
        if self.is_damaged {
            applicant.last = LogId::ZERO;
        }
        if !config.join {
            applicant.founders = config.members.keys().copied().collect();
        }
        let configured = config.members.get(&config.id).map(|own| &own.addresses);
        let logged = last_run.and_then(|run| Some(&run.membership.members.get(&run.id)?.addresses));
        let recorded = found.owner.and_then(|(_, id)| found.members.get(&id));
        for address in [configured, logged, recorded].into_iter().flatten().flatten() {
            if !applicant.addresses.contains(address) {
                applicant.addresses.push(address.clone());
            }
        }
        Ok(applicant)
    }

    fn contacts(&self, config: &Config, found: &Assessment, own: &[String]) -> Contacts {
        let logged = self
            .last_run
            .iter()
            .flat_map(|run| run.membership.members.values());
        let described = config
            .members
            .values()
            .chain(logged)
            .map(|member| &member.addresses);
        let mut contacts = Contacts::new(own);
        contacts.extend(described.chain(found.members.values()).flatten().cloned());
        let source = found
            .source
            .iter()
            .flat_map(|source| Membership::of(&source.view.config).members.into_values());
        contacts.extend(source.flat_map(|member| member.addresses));
        contacts
    }
}

/// Waits until the directory's files have stopped changing, since an operator may still be copying them.
async fn settled(dir: &Path) {
    const QUIET: Duration = Duration::from_secs(5);
    let mut before = None;
    loop {
        let dir = dir.to_owned();
        let files = blocking(move || {
            let names = list(&dir).unwrap_or_default().into_iter();
            BTreeMap::from_iter(names.map(|name| (name.clone(), fs::metadata(&dir.join(name)).ok())))
        });
        let files = Some(files.await);
        if files == before {
            return;
        }
        before = files;
        tokio::time::sleep(QUIET).await;
    }
}

/// The addresses of the members that the log lists.
async fn logged_addresses(found: &Assessment, config: &Config) -> Vec<String> {
    let (locked, dir) = (found.locked.clone(), config.data_dir.clone());
    let logged = blocking(move || locked.and_then(|(disk, _lock)| logged_membership(&*disk, &dir))).await;
    let members = logged
        .iter()
        .flat_map(|it| Membership::of(it).members.into_values());
    members.flat_map(|member| member.addresses).collect()
}
