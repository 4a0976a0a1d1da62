//! The operator who repairs a group. It does what the library's diagnosis says, and knows nothing about the faults.
//! Each remedy must work at the first attempt, and a backup may be requested only if no usable data is left.

use std::path::Path;
use std::time::Duration;

use quorate::{CatalogError, GroupError, GroupId, GroupRemedy, Index, NodeId, ReplicaSet};
use tokio::time::sleep;

use super::SETTLING;
use super::fleet::Fleet;
use super::host::{DATA, Host};
use super::operator::{Backup, Remedy};
use crate::world::Tree;

const MAX_STEPS: usize = 10;

impl<'a> Fleet<'a> {
    /// A running host, and what it advises.
    pub async fn advice(&self, group: GroupId) -> Result<(&Host<'a>, Option<GroupRemedy>), String> {
        let running = Vec::from_iter(self.hosts.iter().filter(|host| host.groups().is_some()));
        if running.is_empty() {
            return Err("no host is running".into());
        }
        let (through, lost) = (self.world.rng().pick(&running), self.given_up.borrow().clone());
        let diagnosis = through.call(SETTLING * 3, |groups| async move {
            groups.diagnose(group, &lost).await
        });
        let remedy = match diagnosis.await.ok_or("the diagnosis does not end")? {
            Ok(None) => None,
            Ok(Some(diagnosis)) => {
                let text = format!("group {group}: {diagnosis}: {:?}", diagnosis.replicas);
                self.world.journal.log("operator", &text);
                Some(diagnosis.remedy)
            }
            Err(GroupError::Refused(CatalogError::Removed(_))) => {
                Some(GroupRemedy::Restore(ReplicaSet::new([through.id])))
            }
            Err(error) => return Err(format!("group {group} has no diagnosis: {error}")),
        };
        Ok((through, remedy))
    }

    /// Makes a group healthy. Returns the call that this took, if any.
    pub async fn repair(&self, group: GroupId, backup: &Backup) -> Result<Option<Remedy>, String> {
        let (mut steps, mut used) = (Vec::new(), None);
        while let (through, Some(remedy)) = self.advice(group).await? {
            steps.push(remedy.clone());
            if steps.len() > MAX_STEPS || (used.is_some() && remedy != GroupRemedy::Wait) {
                return Err(format!("group {group} is not repaired by {steps:?}"));
            }
            let (call, outcome) = match remedy {
                GroupRemedy::Wait => continue,
                GroupRemedy::Start(hosts) => {
                    self.start_or_give_up(hosts).await;
                    continue;
                }
                GroupRemedy::SetReplicas(hosts) => (Remedy::Move, self.relocate(through, group, hosts).await),
                GroupRemedy::Recover(hosts) => (Remedy::Recover, self.recover(through, group, hosts).await),
                GroupRemedy::Restore(hosts) => {
                    self.check_nothing_is_usable(through, group).await?;
                    (Remedy::Restore, self.restore(through, group, hosts, backup).await)
                }
                other => {
                    return Err(format!(
                        "no fault explains the remedy {other:?} for group {group}"
                    ));
                }
            };
            if !matches!(outcome, Some(Ok(()))) {
                return Err(format!(
                    "the last of {steps:?} for group {group} returns {outcome:?}"
                ));
            }
            used = Some(call);
        }
        if !self.becomes_healthy(group, Duration::from_secs(10)).await {
            return Err(format!(
                "group {group} is not healthy after {steps:?}, and has no diagnosis"
            ));
        }
        Ok(used)
    }

    async fn start_or_give_up(&self, mut hosts: Vec<NodeId>) {
        hosts.iter().for_each(|id| self.host(*id).start());
        sleep(SETTLING / 4).await;
        hosts.retain(|id| !self.host(*id).is_running());
        self.given_up.borrow_mut().extend(hosts);
    }

    /// Unlike the operator, this check knows which hosts are lost, and reads the disks of the others.
    async fn check_nothing_is_usable(&self, through: &Host<'a>, group: GroupId) -> Result<(), String> {
        let reports = through.call(SETTLING, |groups| async move { groups.inspect(group).await.ok() });
        let reports = reports.await.flatten().unwrap_or_default();
        for host in self.hosts.iter().filter(|host| !host.is_lost.get()) {
            let has_state = self
                .state(host, group, false)
                .await
                .is_some_and(|writes| !writes.is_empty());
            let has_log = reports
                .get(&host.id)
                .is_some_and(|it| it.base == Index::ZERO && it.commit > Index::ZERO);
            let has_checkpoint = host.volume.list(DATA).iter().any(|name| {
                let file = || host.volume.copy(Path::new(DATA).join(name));
                name.starts_with(&format!("group-{}.", group.0))
                    && name.ends_with("-checkpoint")
                    && matches!(file(), Some(Tree::File(file)) if is_checkpoint(&file.get(0, file.len())))
            });
            if has_state || has_log || has_checkpoint {
                return Err(format!(
                    "group {group} asks for a backup, although host {} has usable data",
                    host.id.0
                ));
            }
        }
        Ok(())
    }
}

/// Whether the file has a checkpoint's header and the right CRC-32C, by none of the product's code.
fn is_checkpoint(file: &[u8]) -> bool {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
    let add = |crc: u32, byte: &u8| (0..8).fold(crc ^ u32::from(*byte), shift);
    let parts = file
        .strip_prefix(b"QCHKPNT\x01")
        .and_then(|rest| rest.split_first_chunk());
    parts.is_some_and(|(crc, rest)| u32::from_le_bytes(*crc) == !rest.iter().fold(!0, add))
}
