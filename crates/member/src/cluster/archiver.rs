//! What a continuous backup needs from a replica. The backup itself is in `quorate-backup`.

use std::fmt::Debug;

use bytes::Bytes;
use quorate_base::{Disk, Index, LogRetention, NodeId};
use quorate_kv::{Command, Response};

use crate::gate::auth::USERS_LEVEL;
use crate::store::peer_requests::{self, Request};
use crate::{Error, Unchecked};

/// The feature level from which all members apply an encryption marker alike.
const ENCRYPTION_MARKER_LEVEL: u32 = 7;

/// Follows the state machine on behalf of a backup. The methods run on the node's thread and must be quick.
pub trait Archiver: Debug + Send + Sync {
    /// The store was opened at this index and revision.
    fn opened(&self, disk: &dyn Disk, applied: Index, revision: i64);

    /// The store has applied an entry or installed a snapshot.
    fn applied(&self, index: Index, revision: i64);

    /// Reports the last [encryption marker](Command::encryption_marker), before the entry or snapshot that has it counts
    /// as applied.
    #[doc(hidden)]
    fn marked(&self, _is_encrypted: bool) {}

    /// The entries that the log must keep because they are not archived yet.
    fn log_retention(&self) -> LogRetention;

    /// The archive's position, for members that ask with [`Unchecked::archive_position_at`]. Empty if it is
    /// unknown.
    fn encoded_position(&self) -> Bytes;

    /// The ID of the key that encrypts the archive, for members that ask with [`Unchecked::archive_key_at`]. Empty
    /// if there is none.
    #[doc(hidden)]
    fn key_id(&self) -> String {
        String::new()
    }

    /// The archive's location without credentials, for members that ask with [`Unchecked::archive_location_at`].
    fn location(&self) -> String {
        String::new()
    }
}

impl Unchecked {
    /// The [encoded position](Archiver::encoded_position) that another member knows. `None` if it does not
    /// answer.
    pub async fn archive_position_at(&self, member: NodeId) -> Option<Bytes> {
        peer_requests::send(self.own_store(), member, &Request::BackupPosition)
            .await
            .ok()
    }

    /// Another member's [key ID](Archiver::key_id). `None` if it does not answer.
    #[doc(hidden)]
    pub async fn archive_key_at(&self, member: NodeId) -> Option<String> {
        self.text_from(member, &Request::BackupKey).await
    }

    /// Another member's [location](Archiver::location). `None` if it does not answer; 0.4.0 never does.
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
    #[doc(hidden)]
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
