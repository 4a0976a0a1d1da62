//! Many groups on each host, through [`quorate::Groups`]. Hosts run in this process, on disks and a network in
//! memory unless a test is about files or sockets.

mod changes;
mod damage;
mod directories;
mod disks;
mod handles;
mod leaders;
mod life_cycle;
mod machines;
mod memory;
mod moves;
mod overload;
mod recovery;
mod released;
mod skipped_indexes;
mod sleep;
mod support;
mod typed;
