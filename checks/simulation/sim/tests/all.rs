//! Campaigns and scripted scenarios of the simulator.

mod backups;
mod campaign;
mod groups;
mod linearizable;
mod lying_disks;
mod scenarios;
mod seeds;
mod speed;
mod zookeeper;

/// With the system's allocator, allocation takes about a seventh of a campaign's time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
