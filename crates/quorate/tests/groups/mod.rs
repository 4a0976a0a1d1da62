//! Many groups on each host, through [`quorate::Groups`]. Hosts run in this process, on disks and a network in
//! memory unless a test is about files or sockets.

mod directories;
mod disks;
mod handles;
mod leaders;
mod life_cycle;
mod machines;
mod memory;
mod moves;
mod released;
mod sleep;
mod support;
