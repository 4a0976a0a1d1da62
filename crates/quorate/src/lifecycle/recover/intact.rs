//! Keeps a new cluster from beginning with a damaged state machine. It could never send that state to another member,
//! and the members that wait for the recovery would have given up their own copies for it.

use std::io;
use std::sync::Arc;

use quorate_base::{Damage, DamageKind, Disk, StateMachine};
use quorate_dir::identity::is_bad_sector;
use quorate_node::repair::Ledger;

use crate::lifecycle::salvage::read_whole;

/// Opens the state machine with `open`, unless it is damaged.
pub(super) fn open<S: StateMachine>(
    disk: Arc<dyn Disk>,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> io::Result<S> {
    // Checksums show neither that a state has diverged, nor that a rebuilt one is still unconfirmed.
    if let Some(damage) = Ledger::load(&*disk)?.damage() {
        return Err(refusal(
            damage.kind(),
            &format!("its repair has not finished ({damage})"),
        ));
    }
    read_whole(disk, open).map_err(|error| match Damage::of(&error) {
        Some(damage) => refusal(damage.kind(), &damage.to_string()),
        None if is_bad_data(&error) => refusal(DamageKind::Corrupt, &error.to_string()),
        None => error,
    })
}

/// Other errors are the caller's own, or say nothing about the data.
fn is_bad_data(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
    ) || is_bad_sector(error)
}

fn refusal(kind: DamageKind, why: &str) -> io::Error {
    let text = format!(
        "{why}. A new cluster cannot begin with damaged data. Keep this member stopped, and recover from another \
         survivor"
    );
    Damage::new(kind, text).into()
}
