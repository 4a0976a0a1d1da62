//! Recovers the tree and the sessions from a snapshot and the logs after it, without loading the whole tree.
//!
//! 1. A pass over the logs collects the paths that they name.
//! 2. A pass over the snapshot verifies it, and loads those nodes into an [`Overlay`].
//! 3. A second pass over the logs applies them to the overlay.
//! 4. [`Source::nodes`] streams the other nodes from the snapshot, followed by the overlay.
//!
//! All damage is found in the first three steps, before anything is written.

use std::collections::HashSet;
use std::iter;
use std::path::{Path, PathBuf};

use super::error::{Defect, SourceError, Warning};
use super::files::{DataFile, Files};
use super::log;
use super::node::{self, Node};
use super::replay::Overlay;
use super::snapshot::{Sessions, SnapshotReader};
use super::survey::{QUOTA, Survey, is_imported};

const CONFIG: &str = "/zookeeper/config";
const BUILT_IN: [&str; 3] = ["/", "/zookeeper", QUOTA];

/// What a data directory of ZooKeeper contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The snapshot that is used. ZooKeeper 3.4 runs without one at first.
    pub snapshot: Option<PathBuf>,
    /// The number of transactions after the snapshot.
    pub transactions: u64,
    /// The last zxid.
    pub zxid: i64,
    /// The highest zxid that a client can have seen. It is higher after an election without a later transaction.
    pub visible_zxid: i64,
    /// The number of nodes to import.
    pub nodes: u64,
    /// The bytes of their paths and data, which the new data directory needs at least.
    pub bytes: u64,
    /// The number of open sessions.
    pub sessions: usize,
    /// Whether ZooKeeper logged a digest of its final tree, and the recovered tree matches it.
    pub matches_digest: bool,
    /// What is left out, or may not work after the import.
    pub warnings: Vec<Warning>,
}

pub struct Source {
    pub summary: Summary,
    files: Files,
    tree: Tree,
}

/// A snapshot, and the overlay that replaces a part of it.
#[derive(Default)]
struct Tree {
    snapshot: Option<DataFile>,
    /// The paths for which the overlay counts, and not the snapshot.
    touched: HashSet<String>,
    overlay: Overlay,
}

impl Source {
    pub fn open(data_dir: &Path, log_dir: Option<&Path>) -> Result<Source, SourceError> {
        let files = Files::find(data_dir, log_dir)?;
        let recovered = recover_newest(&files);
        // This comes first, because concurrent writes look like damage.
        files.check_unchanged()?;
        let (tree, summary) = recovered?;
        Ok(Source { summary, files, tree })
    }

    pub fn sessions(&self) -> &Sessions {
        &self.tree.overlay.sessions
    }

    /// All nodes with their paths, in an order that depends only on the files. Each has an ACL.
    pub fn nodes(&self) -> Result<impl Iterator<Item = Result<(String, Node), SourceError>>, SourceError> {
        let mut reader = self
            .tree
            .snapshot
            .as_ref()
            .map(SnapshotReader::open)
            .transpose()?;
        let stored = iter::from_fn(move || {
            let next = reader.as_mut()?.next_node().transpose();
            reader.take_if(|_| !matches!(next, Some(Ok(_))));
            next
        });
        let untouched =
            stored.filter(|next| !matches!(next, Ok((path, _)) if self.tree.touched.contains(path)));
        let overlay = self.tree.overlay.nodes.iter();
        Ok(untouched
            .chain(overlay.map(|(path, node)| Ok((path.clone(), node.clone()))))
            .filter(|next| !matches!(next, Ok((path, _)) if !is_imported(path))))
    }

    /// Fails if the files have changed since they were opened.
    pub fn check_unchanged(&self) -> Result<(), SourceError> {
        self.files.check_unchanged()
    }
}

/// Uses the newest snapshot, unless ZooKeeper was stopped while it wrote that one.
///
/// An older snapshot replaces an incomplete one only if the logs have the transaction after which the latter is
/// named. Otherwise it came from the leader, in place of transactions that were never logged here.
fn recover_newest(files: &Files) -> Result<(Tree, Summary), SourceError> {
    let mut incomplete: Vec<&DataFile> = Vec::new();
    let mut first_error = None;
    for snapshot in files.snapshots.iter().rev().map(Some).chain([None]) {
        let required = incomplete.iter().map(|file| file.zxid).collect();
        match (recover(files, snapshot, required), snapshot) {
            (Ok(Some((tree, mut summary))), _) => {
                let paths = incomplete.iter().map(|file| file.path.clone());
                summary
                    .warnings
                    .splice(..0, paths.map(Warning::IncompleteSnapshot));
                return Ok((tree, summary));
            }
            (
                Err(
                    error @ SourceError::Snapshot {
                        defect: Defect::Truncated,
                        ..
                    },
                ),
                Some(snapshot),
            ) => {
                incomplete.push(snapshot);
                first_error.get_or_insert(error);
            }
            (Ok(None), _) => break,
            (Err(error), _) => return Err(first_error.unwrap_or(error)),
        }
    }
    Err(first_error.expect("only an incomplete snapshot continues the search"))
}

/// Returns `None` if one of the `required` zxids is neither the snapshot's nor in the logs after it.
fn recover(
    files: &Files,
    snapshot: Option<&DataFile>,
    mut required: HashSet<i64>,
) -> Result<Option<(Tree, Summary)>, SourceError> {
    let base = snapshot.map_or(0, |snapshot| snapshot.zxid);
    // A member of an ensemble writes a snapshot in its first epoch. Without one, a later epoch would hide a gap.
    if let (None, Some(log)) = (snapshot, files.logs.first())
        && !matches!(log.zxid, 1 | 0x1_0000_0001)
    {
        return Err(SourceError::NoSnapshot(log.path.clone()));
    }
    let mut tree = Tree {
        snapshot: snapshot.cloned(),
        ..Tree::default()
    };
    tree.touch(QUOTA);
    tree.touch(CONFIG);
    required.remove(&base);
    let (mut transactions, mut logged_digest) = (0, None);
    let end = log::read_after(&files.logs, base, |txn| {
        txn.changes
            .iter()
            .filter_map(|change| change.path())
            .for_each(|path| tree.touch(path));
        required.remove(&txn.zxid);
        transactions += 1;
        // A failed request is logged without a digest, and leaves the previous one valid.
        logged_digest = txn.digest.or(logged_digest.filter(|_| txn.changes.is_empty()));
        Ok(())
    })?;
    if !required.is_empty() {
        return Ok(None);
    }

    let (mut survey, mut digest) = (Survey::default(), 0_u64);
    tree.load(end.zxid, |path, node| {
        survey.add(path, node);
        digest = digest.wrapping_add(node.digest(path));
    })?;
    let overlay = &mut tree.overlay;
    log::read_after(&files.logs, base, |txn| overlay.apply(txn))?;
    for (path, node) in &overlay.nodes {
        digest = digest.wrapping_add(node.digest(path));
    }

    let mut warnings = [&files.warnings[..], &end.warnings].concat();
    // ZooKeeper also only warns: some releases log wrong digests, and they depend on the JVM's default charset.
    if logged_digest.is_some_and(|logged| logged != digest) {
        warnings.push(Warning::DigestMismatch { zxid: end.zxid });
    }
    let mut orphans = overlay.delete_orphans(end.zxid)?;
    let count = orphans.len() as u64;
    warnings.extend(
        orphans
            .pop_first()
            .map(|example| Warning::OrphanedEphemerals { count, example }),
    );
    reset_built_in_nodes(overlay);
    for (path, node) in &overlay.nodes {
        survey.add(path, node);
    }
    let (nodes, bytes) = (survey.nodes, survey.bytes);
    survey.finish(&mut warnings)?;
    let summary = Summary {
        snapshot: snapshot.map(|snapshot| snapshot.path.clone()),
        transactions,
        zxid: end.zxid,
        visible_zxid: end.zxid.max(files.epoch_start()?),
        nodes,
        bytes,
        sessions: overlay.sessions.len(),
        matches_digest: logged_digest == Some(digest),
        warnings,
    };
    Ok(Some((tree, summary)))
}

impl Tree {
    /// Assigns a path and its parent to the overlay.
    fn touch(&mut self, path: &str) {
        for path in iter::once(path).chain(node::parent(path)) {
            if !self.touched.contains(path) {
                self.touched.insert(path.to_owned());
            }
        }
    }

    /// Fills the overlay from the snapshot, and passes all other nodes to `untouched`. The logs end at `last`.
    fn load(&mut self, last: i64, mut untouched: impl FnMut(&str, &Node)) -> Result<(), SourceError> {
        if let Some(file) = self.snapshot.clone() {
            let mut reader = SnapshotReader::open(&file)?;
            let mut needed = 0;
            // Children come first, so touching a node reaches all of its ancestors.
            while let Some((path, node)) = reader.next_node()? {
                needed = needed.max(node.pzxid);
                // The configuration's mzxid is its version, which needs no transaction.
                if path != CONFIG {
                    needed = needed.max(node.czxid).max(node.mzxid);
                }
                if node.session().is_some() || self.touched.contains(&path) {
                    self.touch(&path);
                    self.overlay.insert(path, node);
                } else {
                    untouched(&path, &node);
                }
            }
            // The start of an epoch is not a transaction either.
            if node::counter(reader.end_zxid) != 0 {
                needed = needed.max(reader.end_zxid);
            }
            if needed > last {
                let path = file.path;
                return Err(SourceError::LogsEndEarly { path, needed, last });
            }
            self.overlay.sessions = reader.sessions;
        }
        ensure_built_in_nodes(&mut self.overlay);
        Ok(())
    }
}

fn ensure_built_in_nodes(overlay: &mut Overlay) {
    for path in BUILT_IN {
        overlay.ensure_built_in(path, Node::built_in(node::ALL));
    }
}

/// Leaves no quotas, and an empty configuration: clients would adopt the old servers' addresses from it.
fn reset_built_in_nodes(overlay: &mut Overlay) {
    ensure_built_in_nodes(overlay);
    // ZooKeeper 3.4 has no such node.
    let config = Node {
        aversion: -1,
        ..Node::built_in(node::READ)
    };
    overlay.ensure_built_in(CONFIG, config.clone());
    if let Some(node) = overlay.nodes.get_mut(CONFIG) {
        *node = Node {
            children: node.children,
            created: node.created,
            pzxid: node.pzxid,
            ..config
        };
    }
    if let Some(node) = overlay.nodes.get_mut(QUOTA) {
        node.children = 0;
    }
}
