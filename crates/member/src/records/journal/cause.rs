//! Tells from a command why it deletes keys. Every member can do this, and so can the reader of a backup. Only the
//! member that served a request knows its client.

use bytes::Bytes;
use quorate_admin::Id;
use quorate_admin::history::{Cause, Deletion};
use quorate_kv::{Command, Kv, consul, keyspace, reserved, zookeeper};

/// The cause of the deletes of an encoded command that `kv` has applied, and the lease that it has ended, or 0.
pub(crate) fn cause_of(kv: &Kv, command: &Bytes) -> (Cause, i64) {
    let cause = if zookeeper::Command::is_encoded_in(command) {
        match zookeeper::Command::decode(command) {
            Ok(zookeeper::Command::Close(_)) => Cause::SessionClosed,
            Ok(zookeeper::Command::Sweep { .. }) => Cause::Cleanup,
            _ => Cause::Request,
        }
    } else if consul::Proposal::is_encoded_in(command) {
        match consul::Proposal::decode(command).map(|proposal| proposal.command) {
            Ok(consul::Command::DestroySession(_)) => Cause::SessionClosed,
            Ok(consul::Command::EndDelays(_)) => Cause::Cleanup,
            _ => Cause::Request,
        }
    } else if let Ok((_, command)) = keyspace::Command::decode(command) {
        if matches!(command, keyspace::Command::Restore(_)) {
            Cause::Revert
        } else {
            Cause::Cleanup
        }
    } else {
        match Command::decode(command) {
            Ok(Command::LeaseRevoke { id, expiry: None }) => return (Cause::LeaseRevoked, id),
            Ok(Command::LeaseRevoke { id, .. })
                if reserved::is_lease(id) && kv.auth().has_reserved_keys() =>
            {
                Cause::SessionExpired
            }
            Ok(Command::LeaseRevoke { id, .. }) => return (Cause::LeaseExpired, id),
            Ok(Command::Txn(txn)) if is_revert(&txn) => Cause::Revert,
            _ => Cause::Request,
        }
    };
    (cause, 0)
}

/// Describes the deletes at `revision` of an encoded command that `kv` has applied, without their client.
pub fn deletion_by(kv: &Kv, command: &Bytes, revision: i64) -> Deletion {
    let (cause, lease) = cause_of(kv, command);
    Deletion {
        revision,
        cause,
        lease: Id::of_lease(lease),
        ..Deletion::default()
    }
}

/// A revision that deletes at least this many keys is logged as a mass delete.
pub const MASS_DELETE: u64 = 100;

/// The length of the longest common prefix.
pub fn common_length(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Whether an encoded command is the expiry of a lease.
pub(crate) fn is_expiry(command: &Bytes) -> bool {
    Command::conflict_key(command).is_some()
        && matches!(
            Command::decode(command),
            Ok(Command::LeaseRevoke { expiry: Some(_), .. })
        )
}

/// The name of the user who asked for an encoded command; empty if nobody did. An expiry has no author, although
/// it is proposed in the name of `root`.
pub fn author(command: &Bytes) -> &[u8] {
    if is_expiry(command) {
        &[]
    } else {
        Command::user_of(command)
    }
}

/// Whether this is the transaction of a revert. Its failure branch is one empty transaction, which does nothing
/// on any version, and lets the history name the revert on every member and in a backup.
pub(crate) fn is_revert(txn: &quorate_kv::TxnRequest) -> bool {
    matches!(&txn.failure[..], [quorate_kv::RequestOp::Txn(marker)]
        if marker.compare.is_empty() && marker.success.is_empty() && marker.failure.is_empty())
}
