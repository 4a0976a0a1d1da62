//! What a continuous backup needs from a replica. The backup itself is in `quorate-backup`.

use bytes::Bytes;
use quorate_base::{Index, NodeId};
use quorate_kv::{Command, Response};

use crate::gate::auth::USERS_LEVEL;
use crate::store::peer_requests::{self, Request};
use crate::{Error, Unchecked};

/// The feature level from which all members apply an encryption marker alike.
const ENCRYPTION_MARKER_LEVEL: u32 = 7;

impl Unchecked {
    /// The [encoded position](crate::Archiver::encoded_position) that another member knows. `None` if it does not
    /// answer.
    pub async fn archive_position_at(&self, member: NodeId) -> Option<Bytes> {
        peer_requests::send(self.own_store(), member, &Request::BackupPosition)
            .await
            .ok()
    }

    /// Another member's [key ID](crate::Archiver::key_id). `None` if it does not answer.
    pub async fn archive_key_at(&self, member: NodeId) -> Option<String> {
        self.text_from(member, &Request::BackupKey).await
    }

    /// Another member's [location](crate::Archiver::location). `None` if it does not answer; 0.4.0 never does.
    pub async fn archive_location_at(&self, member: NodeId) -> Option<String> {
        self.text_from(member, &Request::BackupLocation).await
    }

    async fn text_from(&self, member: NodeId, request: &Request) -> Option<String> {
        let text = peer_requests::send::<Bytes>(self.own_store(), member, request).await;
        Some(String::from_utf8_lossy(&text.ok()?).into_owned())
    }

    /// Completes if a view that is being uploaded must be dropped, to keep the store from filling its space.
    pub fn view_outgrown(&self, view: &quorate_kv::ReadView) -> impl Future<Output = Error> + Send + use<> {
        self.gate.view_outgrown(view)
    }

    /// Replicates a [history marker](Command::history_marker), and returns the index of its entry.
    ///
    /// # Errors
    /// [`Error::UpgradeRequired`] while a member runs a version without backups, and those of any write.
    pub async fn mark_history(&self, id: u64) -> Result<Index, Error> {
        self.member.check_level(USERS_LEVEL)?;
        self.propose_marker(Command::history_marker(id)).await
    }

    /// Replicates an [encryption marker](Command::encryption_marker).
    ///
    /// # Errors
    /// [`Error::UpgradeRequired`] until the upgrade from 0.3.0 is finalized, and those of any write.
    pub async fn mark_backup_encrypted(&self, is_encrypted: bool) -> Result<(), Error> {
        if self.node().feature_level() < ENCRYPTION_MARKER_LEVEL {
            return Err(Error::UpgradeRequired);
        }
        let marker = Command::encryption_marker(is_encrypted);
        self.propose_marker(marker).await.map(drop)
    }

    async fn propose_marker(&self, marker: Command) -> Result<Index, Error> {
        match self.gate.propose_own(&marker).await?.response {
            Response::Auth { index } => Ok(index),
            _ => Err(Error::mismatched_response()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::{Members, simulate};

    #[test]
    fn an_encryption_marker_waits_until_every_member_applies_it() {
        for (level, is_applied) in [(6, false), (7, true)] {
            simulate(async move |machine| {
                let mut members = Members::new(machine, 1);
                members.start_at_level(1, level).await;
                let members = members.ready().await;
                let cluster = members[1].clone();
                let leader = Unchecked { cluster };
                match leader.mark_backup_encrypted(true).await {
                    Ok(()) => assert!(is_applied),
                    Err(error) => assert!(!is_applied && matches!(error, Error::UpgradeRequired), "{error}"),
                }
                let is_marked = leader.read_unchecked(false, |kv| kv.auth().is_backup_encrypted());
                assert_eq!(is_marked.await.unwrap(), is_applied);
            });
        }
    }
}
