//! The checks pass on what is right, and fail on everything that is broken. One program for all of them,
//! since each would be linked with everything below it.

mod broken_disks;
mod broken_machines;
mod disks;
mod machines;
mod transports;
