//! Tests of the watch hub: every watcher gets exactly the events that match, in order, and no revision is
//! split.

mod directed;
mod random;
pub mod spans;
