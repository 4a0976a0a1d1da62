//! Which notifications a session must get (S22). A cursor walks through the model's changes as the client's
//! stream shows progress. Every change that the cursor passes must have been notified if a watch covered it, and
//! every notification must be of the next such change.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_kv::zookeeper::ChangeKind;

use super::model::Model;
use super::tree::Change;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Watch {
    /// On a node that exists.
    Data,
    /// On a node that does not exist.
    Exists,
    Children,
    Persistent,
    Recursive,
}

impl Watch {
    fn is_one_shot(self) -> bool {
        !matches!(self, Watch::Persistent | Watch::Recursive)
    }

    fn covers(self, path: &Bytes, change: &Change) -> bool {
        let is_same = change.path == *path;
        let is_below = change
            .path
            .strip_prefix(&path[..])
            .is_some_and(|rest| rest.starts_with(b"/"));
        match self {
            Watch::Data | Watch::Exists => is_same && change.kind != ChangeKind::Children,
            Watch::Children => is_same && matches!(change.kind, ChangeKind::Children | ChangeKind::Deleted),
            Watch::Persistent => is_same,
            Watch::Recursive => (is_same || is_below) && change.kind != ChangeKind::Children,
        }
    }
}

type Set = BTreeSet<(Watch, Bytes)>;

#[derive(Debug, Default)]
pub(super) struct Watches {
    /// The watches that the member certainly has for the changes after the cursor.
    active: Set,
    /// addWatch does not tell the zxid at which it took effect. These watches may miss changes until the stream
    /// has shown a later state.
    recent: Set,
    /// The watches of earlier connections, until the reply to setWatches.
    suspended: Set,
    /// The notifications of setWatches, until its reply.
    missed: Vec<(i32, Bytes)>,
    /// The number of the model's changes that are accounted for.
    cursor: usize,
}

fn any_covers(watches: &Set, change: &Change) -> bool {
    watches.iter().any(|(watch, path)| watch.covers(path, change))
}

impl Watches {
    /// A reply has set a watch.
    pub fn add(&mut self, watch: Watch, path: Bytes) {
        let set = if watch.is_one_shot() {
            &mut self.active
        } else {
            &mut self.recent
        };
        set.insert((watch, path));
    }

    /// A new connection begins. Returns the watches to restore.
    pub fn suspend(&mut self) -> Vec<(Watch, Bytes)> {
        self.suspended.append(&mut self.active);
        self.suspended.append(&mut self.recent);
        self.missed.clear();
        self.suspended.iter().cloned().collect()
    }

    /// A reply shows all changes up to `zxid`.
    pub fn advance(&mut self, model: &Model, zxid: i64) -> Result<(), String> {
        while let Some(change) = model
            .changes
            .get(self.cursor)
            .filter(|change| change.zxid <= zxid)
        {
            if any_covers(&self.active, change) {
                return Err(format!(
                    "gets a reply at zxid {zxid} and was not notified of {change:?}"
                ));
            }
            self.cursor += 1;
        }
        Ok(())
    }

    /// The stream has shown a state of the member from after all earlier replies.
    pub fn confirm_recent(&mut self) {
        self.active.append(&mut self.recent);
    }

    pub fn notified(&mut self, model: &Model, zxid: i64, kind: i32, path: Bytes) -> Result<(), String> {
        if zxid == -1 && !self.suspended.is_empty() {
            self.missed.push((kind, path));
            return Ok(());
        }
        while let Some(change) = model
            .changes
            .get(self.cursor)
            .filter(|change| change.zxid <= zxid)
        {
            self.cursor += 1;
            let is_due = any_covers(&self.active, change);
            let is_this = (change.zxid, change.kind as i32, &change.path) == (zxid, kind, &path);
            if is_this && (is_due || any_covers(&self.recent, change)) {
                self.active
                    .retain(|(watch, path)| !(watch.is_one_shot() && watch.covers(path, change)));
                self.confirm_recent();
                return Ok(());
            }
            if is_due {
                return Err(format!(
                    "is notified of type {kind} on {path:?} at zxid {zxid} instead of {change:?}"
                ));
            }
        }
        Err(format!(
            "is notified of type {kind} on {path:?} at zxid {zxid}, for which it has no watch"
        ))
    }

    /// setWatches is answered at `zxid`. Each one-shot watch must have fired if its node has changed since the
    /// cursor, except that a node which was created and deleted again goes unnoticed. Persistent watches lose the
    /// changes in between. Returns how many have fired.
    pub fn restored(&mut self, model: &Model, zxid: i64) -> Result<usize, String> {
        let mut expected = Vec::new();
        let mut kept = Set::new();
        for (watch, path) in std::mem::take(&mut self.suspended) {
            let mut since = model.changes[self.cursor..]
                .iter()
                .take_while(|change| change.zxid <= zxid);
            let has_changed = since.any(|change| watch.covers(&path, change));
            let kind = match (watch, model.tree(zxid).0.contains_key(&path)) {
                (Watch::Data | Watch::Children, false) => Some(ChangeKind::Deleted),
                (Watch::Data, true) => Some(ChangeKind::Data),
                (Watch::Children, true) => Some(ChangeKind::Children),
                (Watch::Exists, true) => Some(ChangeKind::Created),
                _ => None,
            };
            match kind.filter(|_| has_changed) {
                Some(kind) => expected.push((kind as i32, path)),
                None => drop(kept.insert((watch, path))),
            }
        }
        let mut missed = std::mem::take(&mut self.missed);
        missed.sort();
        expected.sort();
        if missed != expected {
            return Err(format!(
                "restores its watches at zxid {zxid}, and gets {missed:?} instead of {expected:?}"
            ));
        }
        self.advance(model, zxid)?;
        self.active = kept;
        Ok(missed.len())
    }
}
