//! Asks a state machine whether it has [failed](StateMachine::failure). Only that method can report an error of a
//! method that returns none, or of the machine's own threads. So every caller asks before it relies on the state.

use std::io;

use quorate_base::StateMachine;

/// The machine need not repeat an error, so the caller must act on it.
pub fn check(machine: &mut impl StateMachine) -> io::Result<()> {
    machine.failure().map_or(Ok(()), Err)
}

/// Ends a batch of entries or a restore. A storage engine may commit its transaction here.
pub fn end_batch(machine: &mut impl StateMachine) -> io::Result<()> {
    machine.batch_applied();
    check(machine)
}

/// Runs the machine's next job on this thread, and returns whether it had one. A state that has failed is not saved.
pub fn run_job(machine: &mut impl StateMachine, urgent: bool) -> io::Result<bool> {
    check(machine)?;
    let job = machine.job(urgent);
    check(machine)?;
    let Some(job) = job else { return Ok(false) };
    job()?;
    check(machine).map(|()| true)
}
