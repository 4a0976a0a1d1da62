//! The gate: lifecycle, authentication, admission and memory.

pub(crate) mod admission;
pub(crate) mod auth;
pub mod budget;
pub(crate) mod caller;
pub(crate) mod capacity;
pub(crate) mod flow_control;
pub(crate) mod list_threads;
pub(crate) mod views;
