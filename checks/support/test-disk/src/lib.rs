//! The model of a crashing disk. It decides what survives a power failure for all of Quorate's test disks, which add
//! an interface and their own ways to inject faults. Only [`rng::Rng`] is a stable API.
//!
//! Synced data survives. For everything else, a `Crash` chooses among these outcomes:
//!
//! | unsynced | what may survive | where |
//! | --- | --- | --- |
//! | a sector | any version since the last sync, whole, and regardless of other sectors | `file` |
//! | a length | any length since the last sync; growth by a write may end between any two sectors | `file` |
//! | a truncation | the old length, with the old data or with zeros in some of the truncated sectors | `file` |
//! | directory entries | a prefix or a subset of the changes, or a subset of the changed entries, regardless of the files' contents | `drive` |
//!
//! Files are sparse and copies share their pages, so a test can afford to crash a copy at every step.

mod crash;
mod drive;
mod file;
mod image;
pub mod rng;
#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use {
    crash::{Crash, Keep, Tally},
    drive::{Drive, Edit, Inode, Names, Order, ROOT},
    file::Contents,
    image::SECTOR,
};
