//! All integration tests of this crate, as one program.

mod broken;
mod correct;
mod journal;
mod scripts;
mod store;
mod tally;
