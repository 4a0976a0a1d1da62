//! An operator who knows nothing of the faults. It reads the members' logs and reports, and does what they say, as the
//! manual describes it.

use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate::recover::Recovery;
use quorate::{NodeId, WitnessProblem};
use quorate_admin::repair::{ConflictKind, RepairState};
use quorate_kv::{AlarmAction, AlarmKind};
use quorate_replica::{Caller, Lifecycle, Replica, recover};
use tokio::time::sleep;

use self::Remedy::*;
use super::CURRENT_LEVEL;
use super::cluster::{Cluster, Machines, PATIENCE, report};
use super::machine::Machine;
use super::serve::{DATA, Flags};

/// What an operator can do. The harmless ones come first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remedy {
    /// Start a member that is down.
    Start,
    /// Free space on a member's disk.
    FreeSpace,
    /// Correct the peer addresses that lead to other processes.
    CheckAddresses,
    /// Mount each member's own volume.
    CheckVolumes,
    /// Restart a member with the release that the others run.
    Upgrade,
    /// Delete the witness's record, which is of the cluster from before a recovery.
    DeleteRecord,
    /// Restart a member with `--auto-rejoin`.
    Rejoin,
    /// Move a member's directory away, and restart it with `--auto-rejoin`.
    MoveAway,
    /// The same, for a member that the running cluster takes for a stranger.
    DiscardStranger,
    /// The same, for the members of the older of two clusters that `quorate status` finds among the endpoints.
    ChooseCluster,
    /// Add a member that was removed.
    AddAgain,
    /// Stop the other process that runs as a rejected member.
    StopClone,
    /// Restart all members with `--recover-from`.
    RecoverFrom(String, u64),
    /// Recover the cluster from the newest of the members that are not damaged.
    RecoverFromAnother,
    /// Choose an intact member, recover the cluster from it, and disarm the alarm.
    ChooseStore,
    /// No member has usable data.
    RestoreBackup,
}

/// The words by which a message names a remedy.
const ADVICE: [(&str, Remedy); 28] = [
    ("no storage space", FreeSpace),
    ("disk is full", FreeSpace),
    ("disk is too full", FreeSpace),
    ("which process the address leads to", CheckAddresses),
    ("which process the peer address leads to", CheckAddresses),
    ("does not reach this process", CheckAddresses),
    ("Check the peer URLs", CheckAddresses),
    ("how their data directories were created", CheckVolumes),
    ("which data directory is mounted", CheckVolumes),
    ("use another data directory", CheckVolumes),
    ("still connected to the leader", StopClone),
    ("upgrade it to the release", Upgrade),
    ("use another data directory", MoveAway),
    ("move it away", MoveAway),
    ("move that directory away", MoveAway),
    ("restart it with an empty data directory", MoveAway),
    ("only if rejoining is enabled", Rejoin),
    ("add it again", AddAgain),
    ("has no member with this peer address", AddAgain),
    ("If another process runs as this member", StopClone),
    ("recover from another survivor", RecoverFromAnother),
    // It continues: "if no other member has the data, `quorate salvage` saves what is intact".
    ("--recover-from: the log cannot be opened", RecoverFromAnother),
    ("--recover-from: the log cannot be opened", RestoreBackup),
    ("recover its data directory offline", RecoverFromAnother),
    ("histories are unrelated", DiscardStranger),
    ("If the cluster serves without this member", DiscardStranger),
    ("recover from an intact member", ChooseStore),
    ("restore a backup", RestoreBackup),
];

fn advice(message: &str, flags: &Flags) -> Vec<Remedy> {
    let named = ADVICE.iter().filter(|(words, _)| message.contains(words));
    let recovery = message.split_once("--recover-from ").and_then(|(_, rest)| {
        let (name, cluster) = rest.split_whitespace().next()?.split_once('/')?;
        Some(RecoverFrom(
            name.to_owned(),
            u64::from_str_radix(cluster, 16).ok()?,
        ))
    });
    let instead = message.strip_prefix("not recovering, since ").and_then(|rest| {
        let (name, _) = rest.split_once(" has a newer log: request the recovery from that member")?;
        Some(RecoverFrom(name.to_owned(), flags.recover_from.as_ref()?.1))
    });
    named
        .map(|(_, remedy)| remedy.clone())
        .chain(recovery)
        .chain(instead)
        .collect()
}

/// The ID under which a replica lists this member.
fn id_of(replica: &Replica, machine: &Machine<'_>) -> Option<NodeId> {
    let status = replica.node().status();
    let mut members = status.membership.members.iter();
    members.find_map(|(id, member)| (member.name == machine.name()).then_some(*id))
}

fn is_serving(machine: &Machine<'_>) -> bool {
    machine.replica().is_some_and(|replica| {
        replica.common().leader().is_some() && replica.common().lifecycle() == Lifecycle::Ready
    })
}

pub async fn has_corrupt_alarm(replica: Arc<Replica>) -> bool {
    let status = replica.diagnostics().status(&Caller::default()).await;
    status.is_ok_and(|status| status.alarms.iter().any(|it| it.kind == AlarmKind::Corrupt))
}

/// The remedies that a member names. `has_healthy_voter` says whether any voter serves.
async fn diagnose(machine: &Machine<'_>, has_healthy_voter: bool) -> Vec<Remedy> {
    let mut remedies = Vec::new();
    let applicable = |mut warning: String| {
        if has_healthy_voter && let Some(condition) = warning.find("Only if none can catch up") {
            warning.truncate(condition);
        }
        warning
    };
    let warnings = machine.warnings().into_iter().take(12).map(applicable);
    remedies.extend(warnings.flat_map(|warning| advice(&warning, &machine.flags.borrow())));
    // The warnings of a member that serves are outdated. A learner is the exception: it holds no elections, so it
    // appears to serve even after its cluster has rejected it.
    let is_learner = machine
        .replica()
        .map(|replica| replica.node().status())
        .is_some_and(|status| !status.membership.is_voter(status.id));
    remedies.retain(|remedy| match remedy {
        CheckAddresses | CheckVolumes => true,
        DiscardStranger if is_learner => true,
        _ => !is_serving(machine),
    });
    match machine.exit() {
        Some(exit) if exit.suggests_rejoin => remedies.push(Rejoin),
        Some(exit) if exit.message.contains("unless it is set to rejoin by itself") => {
            remedies.extend([Start, Rejoin]);
        }
        // A service manager does this too.
        _ if !machine.is_running() => remedies.push(Start),
        _ => {}
    }
    if let Some(report) = report(machine).await {
        remedies.extend((report.state == RepairState::Blocked).then_some(ChooseStore));
        if report
            .conflicts
            .iter()
            .any(|it| it.kind == ConflictKind::Unrelated)
        {
            remedies.extend([CheckAddresses, CheckVolumes]);
        }
    }
    if let Some(witness) = machine.replica().and_then(|replica| replica.node().witness()) {
        remedies.extend((witness.problem == Some(WitnessProblem::Foreign)).then_some(DeleteRecord));
        remedies.extend(witness.outdated_by.map(|_| RecoverFromAnother));
    }
    let findings = machine.call(PATIENCE, |replica| async move {
        let (caller, mut remedies) = (Caller::default(), Vec::new());
        let needs_space = replica
            .cluster()
            .authorize_root(&caller)
            .await
            .is_ok_and(|root| replica.cluster().repair_needs_space(&root));
        remedies.extend((needs_space || replica.common().is_disk_full()).then_some(FreeSpace));
        remedies.extend(has_corrupt_alarm(replica).await.then_some(ChooseStore));
        remedies
    });
    remedies.extend(findings.await.unwrap_or_default());
    remedies
}

impl<'a> Cluster<'a> {
    /// Carries out the most harmless remedy that is named and has not been `tried` on that member since anything more
    /// drastic was done. Returns it, or `None` if there is none.
    pub async fn intervene(&self, tried: &mut Vec<(Remedy, String)>) -> Option<Remedy> {
        let mut named = Vec::new();
        let has_healthy_voter = self.voters().iter().any(|voter| is_serving(voter));
        for machine in &self.members {
            let remedies = diagnose(machine, has_healthy_voter).await;
            named.extend(remedies.into_iter().map(|remedy| (remedy, machine.clone())));
        }
        named.extend(self.former_cluster().into_iter().map(|it| (ChooseCluster, it)));
        // Only its peers can say that the cluster does not know a member.
        if let Some(leader) = self.leader().filter(|leader| is_serving(leader))
            && leader
                .warnings()
                .iter()
                .any(|warning| warning.contains("the cluster does not list member"))
            && let Some(listed) = leader.replica().map(|replica| replica.node().status().membership)
        {
            let is_unlisted = |machine: &&Rc<Machine>| {
                machine
                    .replica()
                    .is_some_and(|replica| !listed.members.contains_key(&replica.node().status().id))
            };
            let unlisted = self.members.iter().filter(is_unlisted);
            named.extend(unlisted.map(|machine| (DiscardStranger, machine.clone())));
        }
        // `doctor` compares the members' history IDs.
        let mut histories = BTreeSet::new();
        for machine in self.members.iter().filter(|machine| is_serving(machine)) {
            histories.extend(report(machine).await.and_then(|report| report.history_id));
        }
        if self.members.iter().any(|machine| self.is_misrouted(machine)) {
            named.push((CheckAddresses, self.members[0].clone()));
        }
        named.extend((histories.len() > 1).then(|| (CheckVolumes, self.members[0].clone())));
        // A member that cannot carry out `--recover-from` says to recover offline.
        for (remedy, _) in &mut named {
            if matches!(remedy, RecoverFrom(..)) && tried.iter().any(|(earlier, _)| earlier == remedy) {
                *remedy = RecoverFromAnother;
            }
        }
        named.retain(|(remedy, machine)| {
            // If both of two stores have diverged, only the first recovery yields an intact one: from the log.
            let limit = if *remedy == ChooseStore && self.voters().len() == 2 {
                2
            } else {
                1
            };
            let attempt = (remedy.clone(), machine.name());
            tried.iter().filter(|it| **it == attempt).count() < limit && self.applies(remedy, machine)
        });
        let remedy = named.iter().map(|(remedy, _)| remedy).min()?.clone();
        named.retain(|(other, _)| *other == remedy);
        named.dedup_by_key(|(_, machine)| machine.name());
        tried.retain(|(earlier, _)| *earlier >= remedy || matches!(earlier, RecoverFrom(..)));
        tried.extend(named.iter().map(|(_, machine)| (remedy.clone(), machine.name())));
        let machines = Vec::from_iter(named.into_iter().map(|(_, machine)| machine));
        let labels = Vec::from_iter(machines.iter().map(|machine| &machine.label));
        self.world
            .journal
            .log("operator", &format!("{remedy:x?}, as named by {labels:?}"));
        self.compared.take();
        if let Err(error) = self.carry_out(&remedy, &machines).await {
            self.world
                .journal
                .log("operator", &format!("that fails: {error}"));
        }
        Some(remedy)
    }

    /// Whether a peer has no connection to a running member, and has last logged that its address refuses connections.
    /// `doctor` then says to check the peer URLs.
    fn is_misrouted(&self, machine: &Machine<'a>) -> bool {
        let is_refused = |peer: &Rc<Machine>| {
            let replica = peer.replica()?;
            let (status, id) = (replica.node().status(), id_of(&replica, machine)?);
            let last = peer
                .warnings()
                .into_iter()
                .find(|it| it.contains(&machine.address))?;
            Some(!status.peers.get(&id)?.connected && last.contains("connection refused"))
        };
        machine.is_running() && self.members.iter().any(|peer| is_refused(peer) == Some(true))
    }

    /// The members that have resumed a cluster, while another member runs one that the operator has recovered from it.
    fn former_cluster(&self) -> Machines<'a> {
        let cluster_of =
            |machine: &Rc<Machine>| machine.replica().map(|replica| replica.node().status().cluster);
        let recovered_from = self.recovered_from.borrow();
        let is_former = |machine: &Rc<Machine>| {
            cluster_of(machine).is_some_and(|cluster| recovered_from.contains(&cluster))
        };
        let has_successor = self
            .members
            .iter()
            .any(|machine| cluster_of(machine).is_some() && !is_former(machine));
        self.members
            .iter()
            .filter(|machine| has_successor && is_former(machine))
            .cloned()
            .collect()
    }

    /// Whether the conditions hold that the advice states, or the operator finds something where it says to look.
    fn applies(&self, remedy: &Remedy, machine: &Machine<'a>) -> bool {
        match remedy {
            FreeSpace => machine.volume.is_filled(),
            CheckAddresses => self.members.iter().any(|it| it.is_crossed.get()),
            CheckVolumes => self.members.iter().any(|it| it.unmounted.borrow().is_some()),
            StopClone => self.clones.borrow().iter().any(|clone| clone.is_running()),
            Upgrade => machine.flags.borrow().features < CURRENT_LEVEL,
            Rejoin => !machine.flags.borrow().auto_rejoin,
            DiscardStranger => self.leader().is_some_and(|leader| is_serving(&leader)),
            AddAgain => self.leader().is_some(),
            // A former cluster that still runs would create its record again.
            DeleteRecord => self.leader().is_some() && self.former_cluster().is_empty(),
            RecoverFrom(..) => self.leader().is_none(),
            RestoreBackup => !self.members.iter().any(|machine| is_serving(machine)),
            _ => true,
        }
    }

    async fn carry_out(&self, remedy: &Remedy, machines: &[Rc<Machine<'a>>]) -> Result<(), String> {
        match remedy {
            Start => self.start(machines).await,
            FreeSpace => machines.iter().for_each(|machine| machine.volume.fill(None)),
            StopClone => self.clones.borrow().iter().for_each(|clone| clone.kill()),
            Upgrade => {
                for machine in machines {
                    machine.stop().await;
                    machine.flags.borrow_mut().features = CURRENT_LEVEL;
                }
                self.start(machines).await;
            }
            DeleteRecord => self.bucket().replace(None),
            CheckAddresses => {
                let crossed = self.members.iter().filter(|it| it.is_crossed.get());
                crossed.for_each(|machine| self.cross_routes(machine, false));
            }
            CheckVolumes => self.mount_again(&self.members).await,
            Rejoin | MoveAway | DiscardStranger | ChooseCluster => {
                for machine in machines {
                    self.prepare_rejoin(machine, *remedy != Rejoin);
                }
                self.start(machines).await;
            }
            AddAgain => {
                let machine = &machines[0];
                self.prepare_rejoin(machine, false);
                self.remove_clone(&*self.leader().ok_or("there is no leader")?, machine)
                    .await?;
                // A member is added only while the others are connected, and the clone may have led.
                sleep(Duration::from_secs(8)).await;
                let leader = self.leader().ok_or("there is no leader")?;
                let is_learner = self.members[self.voters().len()..]
                    .iter()
                    .any(|learner| Rc::ptr_eq(learner, machine));
                self.add(&leader, machine, is_learner).await?;
            }
            RecoverFrom(name, cluster) => self.recover_from(name, *cluster).await,
            RecoverFromAnother => self.recover_from_intact(false).await?,
            ChooseStore => self.recover_from_intact(true).await?,
            RestoreBackup => {}
        }
        Ok(())
    }

    /// A clone that ran while its original was down has become the member, as if that had moved. The member list shows this.
    async fn remove_clone(&self, leader: &Machine<'a>, original: &Machine<'a>) -> Result<(), String> {
        let Some(id) = id_of(&*leader.replica().ok_or("the leader has stopped")?, original) else {
            return Ok(());
        };
        let removed = leader.call(PATIENCE * 20, |replica| async move {
            replica.cluster().remove_member(&Caller::default(), id).await
        });
        removed
            .await
            .ok_or("no response")?
            .map(drop)
            .map_err(|error| error.to_string())
    }

    fn prepare_rejoin(&self, machine: &Machine<'a>, moves_data_away: bool) {
        machine.kill();
        machine.flags.borrow_mut().auto_rejoin = true;
        if moves_data_away {
            self.shelf.borrow_mut().extend(machine.replace_data(None));
        }
    }

    pub async fn recover_from(&self, name: &str, cluster: u64) {
        self.is_lossless.set(false);
        self.recovered_from.borrow_mut().insert(cluster);
        for machine in &self.members {
            machine.stop().await;
            machine.flags.borrow_mut().recover_from = Some((name.to_owned(), cluster));
        }
        self.start(&self.members).await;
    }

    /// `quorate recover --keep-members`, and the steps that it prints.
    pub async fn recover_offline(&self, source: &Machine<'a>, moves_others_away: bool) -> Result<(), String> {
        for machine in &self.members {
            machine.stop().await;
        }
        let recovered = source.offline(|| {
            let (remains, _) = recover::verify(Path::new(DATA))?;
            recover::recover_with(Path::new(DATA), Recovery::of(remains.cluster).keep_members(true))
        });
        if let Ok(recovered) = &recovered {
            self.is_lossless.set(false);
            self.recovered_from.borrow_mut().insert(recovered.before.cluster);
            let others = self
                .members
                .iter()
                .filter(|machine| machine.label != source.label);
            for machine in others {
                self.prepare_rejoin(machine, moves_others_away);
                machine.flags.borrow_mut().recover_from = Some((source.name(), recovered.before.cluster));
            }
        }
        self.start(&self.members).await;
        recovered.map(drop).map_err(|error| error.to_string())
    }

    async fn recover_from_intact(&self, moves_others_away: bool) -> Result<(), String> {
        let Some(source) = self.newest_intact() else {
            self.start(&self.members).await;
            return Err("no member has an intact store".into());
        };
        self.recover_offline(source, moves_others_away).await?;
        sleep(Duration::from_secs(2)).await;
        let disarmed = source.call(PATIENCE * 20, |replica| async move {
            let (cluster, caller) = (replica.cluster(), Caller::default());
            for alarm in cluster.alarm(&caller, AlarmAction::Get, 0, None).await?.value {
                let cleared = cluster.alarm(&caller, AlarmAction::Deactivate, alarm.member, Some(alarm.kind));
                cleared.await?;
            }
            Ok::<_, quorate_replica::Error>(())
        });
        disarmed
            .await
            .ok_or("no response")?
            .map_err(|error| error.to_string())
    }

    /// Stops all members, and returns the one with the newest log among those that `quorate recover` accepts.
    pub fn newest_intact(&self) -> Option<&Rc<Machine<'a>>> {
        self.members.iter().for_each(|machine| machine.kill());
        let intact = self.members.iter().filter_map(|machine| {
            let (remains, _) = machine.offline(|| recover::verify(Path::new(DATA))).ok()?;
            Some(((remains.last_log.term, remains.last_log.index), machine))
        });
        intact.max_by_key(|(last, _)| *last).map(|(_, machine)| machine)
    }
}
