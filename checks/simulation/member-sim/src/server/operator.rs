//! An operator who knows nothing of the faults. It carries out the remedies that the members' supervisors and `doctor`
//! give, if the conditions hold that their texts state.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use quorate::Remedy::{self, *};
use quorate::recover::Recovery;
use quorate::rejoin::Cause;
use quorate::{NodeId, WitnessProblem};
use quorate_kv::AlarmAction;
use quorate_member::{Caller, Lifecycle, Replica, recover};
use tokio::time::sleep;

use super::clients::Read;
use super::cluster::{Cluster, PATIENCE};
use super::machine::Machine;
use super::serve::DATA;
use super::{CURRENT_LEVEL, doctor};

/// The ID under which a replica lists this member.
fn id_of(replica: &Replica, machine: &Machine<'_>) -> Option<NodeId> {
    let status = replica.node().status();
    let mut members = status.membership.members.iter();
    members.find_map(|(id, member)| (member.name == machine.name()).then_some(*id))
}

fn is_serving(machine: &Machine<'_>) -> bool {
    machine.advice().is_none()
        && machine.replica().is_some_and(|replica| {
            replica.common().leader().is_some() && replica.common().lifecycle() == Lifecycle::Ready
        })
}

impl<'a> Cluster<'a> {
    /// All remedies that are named, each with the member that it applies to.
    async fn named_remedies(&self) -> Vec<(Remedy, Rc<Machine<'a>>)> {
        let mut named = Vec::new();
        for machine in &self.members {
            let mut own = machine.advice().map(|advice| advice.remedies).unwrap_or_default();
            // A service manager does this too.
            own.push(Start);
            named.extend(own.into_iter().map(|remedy| (remedy, machine.clone())));
            if machine
                .advice()
                .is_some_and(|it| it.cause == Cause::OutdatedPeers)
            {
                named.extend(self.members.iter().map(|other| (Upgrade, other.clone())));
            }
            let has_old_leader = self.has_old_leader(machine);
            for (remedy, name) in doctor::advice(machine).await {
                // The other remedies must also work under a leader that is not upgraded yet.
                if remedy == Upgrade && has_old_leader {
                    continue;
                }
                let target = self.members.iter().find(|other| Some(other.name()) == name);
                named.push((remedy, target.unwrap_or(machine).clone()));
            }
        }
        for remedy in doctor::compare_endpoints(&self.members).await {
            named.extend(
                self.members
                    .iter()
                    .map(|machine| (remedy.clone(), machine.clone())),
            );
        }
        named.sort_by_key(|(_, machine)| machine.name());
        named
    }

    /// Whether this member follows one that runs the previous release.
    fn has_old_leader(&self, machine: &Machine<'a>) -> bool {
        let leader = machine.replica().and_then(|replica| {
            let id = replica.common().leader()?;
            self.members.iter().find(|it| id_of(&replica, it) == Some(id))
        });
        leader.is_some_and(|it| it.flags.borrow().features < CURRENT_LEVEL)
    }

    /// Carries out the most harmless remedy that is named and has not been `tried` on that member since anything more
    /// drastic was done. Returns it, or `None` if there is none.
    pub async fn intervene(&self, tried: &mut Vec<(Remedy, String)>) -> Option<Remedy> {
        let mut named = self.named_remedies().await;
        named.retain(|(remedy, machine)| {
            let was_tried = |(earlier, name): &(Remedy, String)| {
                earlier == remedy
                    && (*name == machine.name() || matches!(remedy, RecoverFrom { .. } | RecoverOffline))
            };
            !tried.iter().any(was_tried)
        });
        if named
            .iter()
            .any(|(remedy, machine)| self.applies(remedy, machine))
        {
            named.retain(|(remedy, machine)| self.applies(remedy, machine));
        } else {
            named.retain(|(remedy, _)| *remedy == RecoverOffline);
            if named.is_empty() || !self.is_stuck_behind_repair().await {
                return None;
            }
        }
        let remedy = named.iter().map(|(remedy, _)| remedy).min()?.clone();
        named.retain(|(other, _)| *other == remedy);
        named.dedup_by_key(|(_, machine)| machine.name());
        // Members are added one at a time.
        if remedy == AddAgain {
            named.truncate(1);
        }
        tried.retain(|(earlier, _)| *earlier >= remedy || matches!(earlier, RecoverFrom { .. }));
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

    /// Whether the leader is under repair and no voter has caught up with it. A voter may look ready all the same.
    async fn is_stuck_behind_repair(&self) -> bool {
        let leader = self.leader().and_then(|leader| leader.replica());
        if leader.is_none_or(|it| it.node().repair_status().current.is_none()) {
            return false;
        }
        for voter in self.voters() {
            if self.ledger.read(voter, Read::Linearizable).await.is_some() {
                return false;
            }
        }
        true
    }

    /// Whether the conditions hold that the advice states, or the operator finds something where it says to look.
    fn applies(&self, remedy: &Remedy, machine: &Machine<'a>) -> bool {
        let serves = self.leader().is_some_and(|leader| is_serving(&leader));
        match remedy {
            // Its last words may show that a plain start is of no use.
            Start => {
                !machine.is_running()
                    && machine
                        .advice()
                        .is_none_or(|it| it.remedies.contains(&Start) || !it.remedies.contains(&Rejoin))
            }
            CheckSettings => false,
            FreeSpace => machine.volume.is_filled(),
            CheckAddresses => self.members.iter().any(|it| it.is_crossed.get()),
            CheckVolumes => self.members.iter().any(|it| it.unmounted.borrow().is_some()),
            StopClone => self.clones.borrow().iter().any(|clone| clone.is_running()),
            Upgrade => machine.flags.borrow().features < CURRENT_LEVEL,
            Rejoin => !machine.flags.borrow().auto_rejoin,
            // Of two clusters, the operator keeps that of the first leader.
            MoveAway | AddAgain => {
                let kept = self.leader().and_then(|leader| leader.cluster());
                serves && (!is_serving(machine) || machine.cluster() != kept)
            }
            DeleteWitnessRecord => self.leader().is_some(),
            // No recovered cluster has replaced this one.
            MoveWitness => {
                let mut clusters = self.members.iter().filter_map(|it| it.cluster());
                let problem = machine.replica().and_then(|it| it.node().witness()?.problem);
                // The store is sound. Only a deletion between two concurrent creations makes it look otherwise.
                let is_explained = match problem {
                    Some(WitnessProblem::NotAtomic(_)) => self.world.journal.mentions("record becomes None"),
                    problem => problem == Some(WitnessProblem::Foreign),
                };
                is_explained && self.leader().is_some() && clusters.all(|it| Some(it) == machine.cluster())
            }
            RecoverFrom { .. } => self.leader().is_none(),
            RecoverOffline => !self.voters().iter().any(|voter| is_serving(voter)),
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
            DeleteWitnessRecord => self.bucket().replace(None),
            MoveWitness => {
                let leader = self.leader().ok_or("there is no leader")?;
                let location = format!("moved-{}", self.world.journal.now().as_secs());
                let moved = leader.call(PATIENCE * 20, |replica| async move {
                    let (cluster, caller) = (replica.cluster(), Caller::default());
                    cluster.remove_witness(&caller).await?;
                    cluster.add_witness(&caller, &location).await
                });
                moved
                    .await
                    .ok_or("no response")?
                    .map_err(|error| error.to_string())?;
            }
            CheckAddresses => {
                let crossed = self.members.iter().filter(|it| it.is_crossed.get());
                crossed.for_each(|machine| self.cross_routes(machine, false));
            }
            CheckVolumes => self.mount_again(&self.members).await,
            Rejoin | MoveAway => {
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
            RecoverFrom { name, cluster } => self.recover_from(name, *cluster).await,
            RecoverOffline => self.recover_from_intact(false).await?,
            ChooseStore => self.recover_from_intact(true).await?,
            RestoreBackup => {}
            other => unreachable!("the operator cannot carry out {other:?}"),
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
        for machine in &self.members {
            machine.stop().await;
            machine.flags.borrow_mut().recover_from = Some((name.to_owned(), cluster));
        }
        self.start(&self.members).await;
    }

    /// `quorate recover --keep-members`, and the steps that it prints.
    pub async fn recover_offline(&self, source: &Machine<'a>, moves_others_away: bool) -> Result<(), String> {
        self.recover_among(&self.members, source, moves_others_away).await
    }

    /// The same, by an operator who can reach only these machines.
    pub async fn recover_among(
        &self,
        machines: &[Rc<Machine<'a>>],
        source: &Machine<'a>,
        moves_others_away: bool,
    ) -> Result<(), String> {
        for machine in machines {
            machine.stop().await;
        }
        let recovered = source.offline(|| {
            let (remains, _) = recover::verify(Path::new(DATA))?;
            recover::recover_with(Path::new(DATA), Recovery::of(remains.cluster).keep_members(true))
        });
        if let Ok(recovered) = &recovered {
            self.is_lossless.set(false);
            let others = machines.iter().filter(|machine| machine.label != source.label);
            for machine in others {
                self.prepare_rejoin(machine, moves_others_away);
                machine.flags.borrow_mut().recover_from = Some((source.name(), recovered.before.cluster));
            }
        }
        self.start(machines).await;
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
            Ok::<_, quorate_member::Error>(())
        });
        disarmed
            .await
            .ok_or("no response")?
            .map_err(|error| error.to_string())
    }

    /// Stops all members, and returns the one with the newest log among those that `quorate recover` accepts. A member
    /// that has refused another cluster's directory does not count.
    pub fn newest_intact(&self) -> Option<&Rc<Machine<'a>>> {
        let is_refused = |it: &Machine| {
            it.is_foreign.get() && it.advice().is_some_and(|it| it.cause == Cause::WrongDirectory)
        };
        self.members.iter().for_each(|machine| machine.kill());
        let intact = self
            .members
            .iter()
            .filter(|it| !is_refused(it))
            .filter_map(|machine| {
                let (remains, _) = machine.offline(|| recover::verify(Path::new(DATA))).ok()?;
                Some(((remains.last_log.term, remains.last_log.index), machine))
            });
        intact.max_by_key(|(last, _)| *last).map(|(_, machine)| machine)
    }
}
