//! Creates a member's data directory from the snapshots and transaction logs of ZooKeeper 3.4 to 3.9.
//!
//! | Modules | Job |
//! | --- | --- |
//! | `files` | Finds the files, and detects changes to them |
//! | `jute`, `snappy`, `node`, `snapshot`, `txn`, `log` | The file formats |
//! | `replay` | Applies transactions to a fuzzy snapshot |
//! | `source`, `survey` | Recover and check the tree, with only a part of it in memory |

mod error;
mod export;
mod files;
mod jute;
mod log;
mod node;
mod replay;
mod snappy;
mod snapshot;
mod source;
mod survey;
#[cfg(test)]
mod tests;
mod txn;

use std::io;
use std::path::Path;

use bytes::Bytes;
use quorate::{Disk, LogId, StartError};
use quorate_kv::zookeeper::import::Import;
use quorate_kv::zookeeper::import::session_password;
use quorate_kv::zookeeper::{self as tree, Mode};
use quorate_kv::{Contents, Event, Kv, Options};
use ring::digest::{SHA256, digest};

use crate::replay::Replay;
use crate::{NodeConfigSource, Restored};
pub use error::{Defect, SourceError, Warning};
pub use export::{Exported, export};
use node::Node;
use source::Source;
pub use source::Summary;

/// Progress is reported after this many nodes.
const PROGRESS_EVERY: u64 = 10_000;

/// The verified state of a stopped ZooKeeper server.
pub struct DataDir(Source);

impl DataDir {
    /// Reads and verifies the files, and changes none of them. `data_dir` and `log_dir` are the `dataDir` and
    /// `dataLogDir` of zoo.cfg, or their `version-2` subdirectories.
    ///
    /// Memory use is proportional to the ephemeral nodes and the nodes that changed after the last snapshot.
    ///
    /// # Errors
    /// If a file is missing or corrupt, or changes while it is read.
    pub fn open(data_dir: &Path, log_dir: Option<&Path>) -> Result<DataDir, SourceError> {
        let mut source = Source::open(data_dir, log_dir)?;
        let warning = survey::long_timeouts(source.sessions());
        source.summary.warnings.extend(warning);
        Ok(DataDir(source))
    }

    /// What will be imported.
    pub fn summary(&self) -> &Summary {
        &self.0.summary
    }

    /// Creates the data directory of a founding member whose cluster begins with this state. The same files give
    /// the same state and cluster ID on every member. `progress` receives the number of nodes written so far.
    ///
    /// # Errors
    /// If the directory cannot be created, or the files have changed. No server starts on what was written.
    pub fn import(
        &self,
        config: &dyn NodeConfigSource,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Restored, StartError> {
        let config = config.node_config();
        let options = Options::of_member(config.id.0);
        let mut revision = 0;
        let cluster = quorate::found(config, |disk, first| {
            let created = self.create_store(&*disk, &options, first, progress);
            self.0.check_unchanged().map_err(io::Error::other)?;
            created?;
            let store = Replay::open(disk, &options)?;
            revision = store.revision();
            store.finish()
        })?;
        Ok(Restored { cluster, revision })
    }

    fn create_store(
        &self,
        disk: &dyn Disk,
        options: &Options,
        applied: LogId,
        progress: &mut dyn FnMut(u64),
    ) -> io::Result<()> {
        let (mut import, marker) = Import::begin(self.summary().visible_zxid);
        let mut first = vec![marker];
        for (&id, &timeout) in self.0.sessions() {
            let hash = digest(&SHA256, &session_password(id));
            let hash = hash.as_ref().try_into().expect("SHA-256 has 32 bytes");
            let session = import.session(id, timeout.max(0).cast_unsigned(), hash);
            first.push(session.map_err(io::Error::other)?);
        }
        let contents = Contents {
            applied,
            ..import.contents()
        };
        let nodes = self.0.nodes().map_err(io::Error::other)?;
        let rest = nodes.zip(1..).flat_map(|(next, done)| {
            if done % PROGRESS_EVERY == 0 || done == self.summary().nodes {
                progress(done);
            }
            let next = next.map_err(io::Error::other);
            match next.and_then(|(path, node)| events(&mut import, &path, node)) {
                Ok(events) => events.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            }
        });
        Kv::create(
            disk,
            options,
            &contents,
            &mut first.into_iter().map(Ok).chain(rest),
        )
    }
}

fn events(import: &mut Import, path: &str, node: Node) -> io::Result<Vec<Event>> {
    let missing = || {
        io::Error::other(SourceError::MissingAcl {
            node: path.to_owned(),
        })
    };
    let entries = node.acl.as_deref().ok_or_else(missing)?.iter();
    let entries: Vec<_> = entries
        .map(|entry| tree::AclEntry {
            permissions: entry.permissions,
            id: tree::Id {
                scheme: entry.scheme.clone().into(),
                id: entry.id.clone().into(),
            },
        })
        .collect();
    let mode = match (node.session(), node.ttl()) {
        (Some(session), _) => Mode::Ephemeral(session),
        (_, Some(ttl)) => Mode::Ttl(ttl),
        _ if node.owner == node::CONTAINER => Mode::Container,
        _ => Mode::Persistent,
    };
    let metadata = tree::Node {
        czxid: node.czxid,
        mzxid: node.mzxid,
        pzxid: node.pzxid,
        ctime: node.ctime,
        mtime: node.mtime,
        version: node.version,
        aversion: node.aversion,
        sequence: node.created,
        num_children: node.children.cast_signed(),
        data_length: None,
        mode,
        acl: tree::Acl::new(&entries),
    };
    let events = import.node(path.as_bytes(), metadata, node.data.map(Bytes::from));
    events.map_err(|error| io::Error::other(format!("cannot import {path:?}: {error}")))
}
