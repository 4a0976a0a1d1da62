//! Tells from a command why it deletes keys. Every member can do this, and so can the reader of a backup. Only the
//! member that served a request knows its client.

use bytes::Bytes;
use quorate_admin::Id;
use quorate_admin::history::{Cause, Deletion};
use quorate_kv::{Command, Kv, consul, reserved, zookeeper};

use crate::diagnostics::revert::is_revert;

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
    let mut deletion = Deletion::default();
    (deletion.revision, deletion.cause, deletion.lease) = (revision, cause, Id::of_lease(lease));
    deletion
}
