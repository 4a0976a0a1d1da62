//! A deterministic, in-process cluster for testing a state machine.

#[doc(hidden)]
pub mod parts;
