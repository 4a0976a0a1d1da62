//! All integration tests of this crate, as one program.

mod broken;
mod correct;
mod hosts;
mod journal;
mod scripts;
mod store;
mod tally;
