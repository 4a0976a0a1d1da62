//! Totals and checks over the nodes of an import, before anything is written.

use quorate_kv::zookeeper::path::is_valid;

use super::error::{SourceError, Warning};
use super::node::{self, Node};
use super::snapshot::Sessions;

pub const QUOTA: &str = "/zookeeper/quota";

const SCHEMES: [&str; 5] = ["world", "digest", "ip", "sasl", "x509"];
const MAX_REQUEST: usize = 0xf_ffff;

#[derive(Default)]
pub struct Survey {
    pub nodes: u64,
    /// The bytes of all paths and data.
    pub bytes: u64,
    quota_nodes: u64,
    /// About the first node that cannot be imported.
    error: Option<SourceError>,
    unsupported_scheme: Finding,
    large: Finding,
}

/// How many nodes have some property, and the first of them.
#[derive(Default)]
struct Finding(Option<(u64, String)>);

impl Finding {
    fn add(&mut self, path: &str) {
        self.0.get_or_insert_with(|| (0, path.to_owned())).0 += 1;
    }
}

/// Whether an import keeps the node at `path`.
pub fn is_imported(path: &str) -> bool {
    !node::is_below(path, QUOTA)
}

impl Survey {
    pub fn add(&mut self, path: &str, node: &Node) {
        if !is_imported(path) {
            self.quota_nodes += 1;
            return;
        }
        let size = path.len() + node.data.as_ref().map_or(0, Vec::len);
        self.nodes += 1;
        self.bytes += size as u64;
        if size > MAX_REQUEST {
            self.large.add(path);
        }
        if !is_valid(path.as_bytes()) {
            self.error.get_or_insert(SourceError::InvalidPath {
                node: path.to_owned(),
            });
        }
        match &node.acl {
            None => {
                self.error.get_or_insert(SourceError::MissingAcl {
                    node: path.to_owned(),
                });
            }
            Some(acl) if acl.iter().all(|entry| SCHEMES.contains(&&*entry.scheme)) => {}
            Some(_) => self.unsupported_scheme.add(path),
        }
    }

    /// Fails if a node cannot be imported.
    pub fn finish(self, warnings: &mut Vec<Warning>) -> Result<(), SourceError> {
        if let Some(error) = self.error {
            return Err(error);
        }
        if let count @ 1.. = self.quota_nodes {
            warnings.push(Warning::Quotas { count });
        }
        if let Some((count, example)) = self.unsupported_scheme.0 {
            warnings.push(Warning::UnsupportedScheme { count, example });
        }
        if let Some((count, example)) = self.large.0 {
            warnings.push(Warning::LargeNodes { count, example });
        }
        Ok(())
    }
}

/// Warns about timeouts above the default of `--zookeeper-max-session-timeout`.
pub fn long_timeouts(sessions: &Sessions) -> Option<Warning> {
    let long = sessions.values().filter(|timeout_ms| **timeout_ms > 40_000);
    Some(Warning::LongTimeouts {
        seconds: long.clone().max()?.cast_unsigned().div_ceil(1000),
        count: long.count() as u64,
    })
}
