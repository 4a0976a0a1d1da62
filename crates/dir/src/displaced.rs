//! Displaced data.

pub mod placeholders;
pub mod state;
