//! The admin API and the web console, as a front end of a [`Replica`]. `quorate-admin` has the API's types, and
//! `docs/reference/admin-api.md` describes it. The replica decides what a caller may see.
//!
//! This crate is internal to Quorate, and may change in any release.
//!
//! | Modules | Job |
//! | --- | --- |
//! | `calls`, `audit`, `error` | Runs a call by its name, with progress reports and its line in the audit log |
//! | [`http`], `grpc`, `transfer` | The two transports, and their share of the memory budget |
//! | [`pages`] | The web console's files, which are in `web/` |
//! | [`decode`] | Describes Kubernetes objects and compressed values |
//! | `endpoints` | Whether two endpoints belong to one cluster |
//! | `peers` | Questions to the other members |
//! | `session`, `keys`, `history`, `activity`, `leases`, `cluster`, `events`, `backups`, `repairs`, `upgrade`, `doctor` | The calls |
//! | [`Environment`] | What only the server process knows |
//!
//! The simulation of members runs `doctor`, so the modules that gather its evidence use `quorate_env`.

mod activity;
mod audit;
mod backups;
mod calls;
mod cluster;
pub mod decode;
mod doctor;
pub mod endpoints;
mod environment;
mod error;
mod events;
mod grpc;
mod handles;
mod history;
pub mod http;
mod keys;
mod keyspaces;
mod leases;
pub mod pages;
mod peers;
mod repairs;
mod session;
mod transfer;
mod upgrade;
mod witness;

use std::sync::Arc;

use quorate_member::{Caller, Replica, Reporter, Root};

pub use doctor::{Advice, Examination, Step};
pub use environment::{Counts, Environment, OpenFiles};
use error::Error;
use handles::Handles;

/// Serves the admin API on one thread.
#[derive(Clone)]
pub struct Console {
    handles: Arc<Handles>,
    environment: Arc<dyn Environment>,
}

impl Console {
    /// A front end for this replica.
    pub fn new(replica: Arc<Replica>, environment: Arc<dyn Environment>) -> Console {
        Console {
            handles: Handles::of(&replica),
            environment,
        }
    }
}

/// One call in progress.
struct Context {
    console: Console,
    caller: Caller,
    progress: Reporter,
}

impl Context {
    fn handles(&self) -> &Arc<Handles> {
        &self.console.handles
    }

    /// Fails unless the caller has the `root` role.
    async fn root(&self) -> Result<Root, Error> {
        Ok(self.handles().cluster.authorize_root(&self.caller).await?)
    }
}
