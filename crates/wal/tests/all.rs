//! The log against a model, crashes, damage and failing disks. One program for all of them, since each
//! would be linked with everything below it.

mod basics;
mod common;
mod crash;
mod damage;
mod faults;
mod format;
mod groups;
mod lone_bits;
mod model;
mod repair;
mod short_writes;
