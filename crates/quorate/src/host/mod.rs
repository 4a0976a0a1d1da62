//! The parts that a process has once, whatever the number of its Raft groups: the threads that write, and the
//! connections to other members. Frames name their group, see `quorate_node::wire`.
//!
//! | what | where |
//! | --- | --- |
//! | the threads that run Raft and apply commands | [`executor`] and its [`wakers`] |
//! | the thread of the log, the threads of the stores | [`disk_thread`], [`flusher`] on a [`pool`]; [`work`] queues |
//! | an incoming snapshot on the disk; damage in the log | [`staging`]; [`log_damage`] |
//! | the thread that checks that the data still exists | [`watch`] |
//! | connections to the other members | [`peer`] |
//! | what many groups share: messages, memory, statistics | [`router`], [`inquiries`]; [`budget`]; [`census`] |
//! | threads that give way to requests | [`priority`] |

pub(crate) mod budget;
pub(crate) mod census;
pub(crate) mod disk_thread;
pub(crate) mod executor;
pub(crate) mod flusher;
pub(crate) mod inquiries;
pub(crate) mod log_damage;
pub(crate) mod peer;
pub(crate) mod pool;
pub(crate) mod priority;
pub(crate) mod router;
pub(crate) mod staging;
pub(crate) mod wakers;
pub(crate) mod watch;
pub(crate) mod work;
