//! The parts that a process has once, whatever the number of its Raft groups: the threads that write, and the
//! connections to other members. Frames name their group, see `quorate_node::wire`.
//!
//! | what | where |
//! | --- | --- |
//! | the threads that run Raft and apply commands | [`executor`] and its [`wakers`] |
//! | the thread of the log, the threads of the stores | [`disk_thread`], [`flusher`] on a [`pool`]; [`work`] queues |
//! | the disk that they write to | [`disk`], [`staging`] of an incoming snapshot |
//! | connections to the other members | [`peer`], over a [`transport`]; TLS is in `tls` |
//! | connecting to a host name | [`net`] |
//! | a Unix domain socket | [`unix_socket`] |
//! | a bound for connections that send nothing | [`pending_connections`] |
//! | threads that give way to requests | [`priority`] |

mod attempts;
pub(crate) mod disk;
pub(crate) mod disk_thread;
pub(crate) mod executor;
pub(crate) mod flusher;
pub mod net;
pub(crate) mod peer;
pub(crate) mod pending_connections;
pub(crate) mod pool;
pub(crate) mod priority;

pub(crate) mod staging;
#[cfg(feature = "tls")]
pub mod tls;
pub(crate) mod transport;
pub(crate) mod unix_socket;
pub(crate) mod wakers;
pub(crate) mod work;
