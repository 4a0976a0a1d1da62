//! What a server does with its `--data-dir` before the supervisor takes over.
//!
//! 1. [`DataDir::resume`] completes an interrupted change of the [`Layout`], and [inspects](crate::inspect) the node's files.
//! 2. The server checks its settings. Which of them it needs depends on [`DataDir::has_membership`].
//! 3. [`DataDir::prepare`] changes the layout if necessary, and refuses a directory where a new member would be a mistake.
//!
//! Damage to the node's files is no reason to refuse here. The supervisor judges it, and names the remedies.

mod error;

use std::path::{Path, PathBuf};

use quorate_env::fs;
use quorate_node::supervisor::Cause;

pub use self::error::DirError;
use crate::identity::Identity;
use crate::inspect::{awaits_bootstrap, identity_in};
use crate::layout::guard::try_guard_against_etcd;
use crate::layout::{Layout, Program, new_member};
use crate::operation::{Operation, nesting, reservation};
use crate::{StartError, migrate};

/// The flags of a server that concern its directory.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// The server's name, which decides the layout.
    pub program: Program,
    /// A new member joins a running cluster, and so cannot bootstrap an empty one by mistake.
    pub joins: bool,
    /// A member without usable data replaces its own ID.
    pub rejoins: bool,
    /// The files that the server logs to. They do not count as another program's.
    pub outputs: Vec<PathBuf>,
    /// Whether to refuse an empty cluster on a volume of Bitnami's etcd chart.
    pub checks_volume: bool,
}

/// A data directory that has been inspected.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    flags: Flags,
    /// Where the member's files are.
    pub layout: Layout,
    /// The directory says who the members are, so the flags need not.
    pub has_membership: bool,
    is_damaged: bool,
}

/// A directory on which the supervisor may begin.
#[derive(Debug)]
pub struct Prepared {
    /// The directory with the node's files.
    pub node_dir: PathBuf,
    /// The member that it belongs to, unless that is unknown or there is none.
    pub identity: Option<Identity>,
}

impl DataDir {
    /// Deals with whatever was interrupted, and then [inspects](DataDir::inspect) the directory.
    pub fn resume(path: &Path, flags: Flags) -> Result<DataDir, DirError> {
        match Layout::of(path)? {
            Layout::Changing(_) => change_layout(path, |_| Ok(()))?,
            Layout::Empty => {
                if !flags.joins
                    && let Some(evidence) = reservation::evidence(path)?
                {
                    let dir = path.to_owned();
                    return Err(DirError::Pending { dir, evidence });
                }
            }
            // If the restore is unfinished, the node's directory has a marker of its own.
            Layout::Flat | Layout::Nested => reservation::unmark(path),
            Layout::Etcd => {}
        }
        DataDir::inspect(path, flags)
    }

    /// Looks at the directory without changing its data.
    pub fn inspect(path: &Path, flags: Flags) -> Result<DataDir, DirError> {
        let layout = Layout::of(path)?;
        let node_dir = layout.node_dir(path, flags.program)?;
        let has_membership = || match layout {
            Layout::Etcd => Ok(flags.program == Program::Etcd),
            // An initial member that waits for the others still needs its flags, which say who the others are.
            _ => Ok(identity_in(&node_dir)?.is_some() && !awaits_bootstrap(&node_dir)?),
        };
        let has_membership = unless_damaged(has_membership())?;
        Ok(DataDir {
            path: path.to_owned(),
            flags,
            layout,
            has_membership: has_membership.unwrap_or(true),
            is_damaged: has_membership.is_none(),
        })
    }

    /// Makes the directory ready for the server. `convert` runs a [conversion](crate::operation::conversion) if etcd's
    /// data allows one.
    pub fn prepare(self, convert: impl FnOnce() -> Result<(), DirError>) -> Result<Prepared, DirError> {
        let (dir, flags) = (&self.path, &self.flags);
        // This start is bound to fail, so the files stay where the operator expects them.
        let node_dir = if self.is_damaged && !flags.rejoins {
            self.layout.node_dir(dir, flags.program)?
        } else {
            self.arrange(convert)?
        };
        let is_new = self.layout == Layout::Empty && !new_member::has_remains(&node_dir);
        if flags.checks_volume && is_new && !flags.joins {
            new_member::check_volume(dir)?;
        }
        migrate::restrict_permissions(&node_dir);
        let identity = unless_damaged(identity_in(&node_dir))?.flatten();
        Ok(Prepared { node_dir, identity })
    }

    /// Gives the directory the layout that the program needs. Returns the directory with the node's files.
    fn arrange(&self, convert: impl FnOnce() -> Result<(), DirError>) -> Result<PathBuf, DirError> {
        let (dir, program, mut layout) = (&self.path, self.flags.program, self.layout);
        if Operation::Restore.is_unfinished(&layout.node_dir(dir, program)?) {
            return Err(DirError::Unfinished(dir.clone()));
        }
        if program == Program::Etcd && matches!(layout, Layout::Flat | Layout::Etcd) {
            change_layout(dir, |layout| match layout {
                Layout::Flat => nesting::begin(dir),
                Layout::Etcd => convert(),
                _ => Ok(()),
            })?;
            layout = match Layout::of(dir)? {
                // The nesting has given up before moving a file, and could not remove its marker.
                Layout::Changing(Operation::Nesting) => Layout::Flat,
                changed => changed,
            };
        }
        if matches!(layout, Layout::Empty | Layout::Etcd) {
            return new_member::node_dir(dir, layout, &self.flags);
        }
        try_guard_against_etcd(dir);
        if layout == Layout::Nested
            && let Err(error) = migrate::collect_kept(dir)
        {
            tracing::warn!(%error, "kept data stays outside member/, where `quorate doctor` does not report it");
        }
        layout.node_dir(dir, program)
    }
}

/// Changes the layout while no other process does. `begin` gets the layout, unless a change has begun already.
fn change_layout(dir: &Path, begin: impl FnOnce(Layout) -> Result<(), DirError>) -> Result<(), DirError> {
    let _lock = fs::lock_dir(dir).map_err(DirError::io("lock", dir))?;
    match Layout::of(dir)? {
        Layout::Changing(operation) => operation.resume(dir),
        layout => begin(layout),
    }
}

/// Turns the error for a damaged file into `None`.
fn unless_damaged<T>(read: Result<T, StartError>) -> Result<Option<T>, StartError> {
    match read {
        Err(error) if error.fault().cause == Cause::Damaged => Ok(None),
        read => read.map(Some),
    }
}
