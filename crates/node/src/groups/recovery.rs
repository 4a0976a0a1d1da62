//! The log records with which a group, or the catalog, continues from one replica after it has lost its majority.
//!
//! A group's recovery takes an unused replica ID, the *fence*. All earlier replicas except the source belong to the
//! abandoned history. The source's new configuration lists the fence as removed, which shows that the recovery is
//! done, and has it in the source's description, so that the source ignores those replicas even without the catalog.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::{LogId, NodeId};
use quorate_raft::{HardState, Membership, Promote};
use quorate_wal::Record;

use super::catalog::RESHAPE_LEVEL;
use super::placement::Replica;
use crate::boot::{Survey, begun};
use crate::entry::{Content, Entry};
use crate::handshake::AUTOMATIC_LEVEL;
use crate::message::RequestId;
use crate::stored::state_record;

/// The decision that a group continues from one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// That replica.
    pub source: Replica,
    /// See the module.
    pub fence: NodeId,
}

impl Recovery {
    /// Whether the source is a new replica that starts from a snapshot.
    pub fn is_restore(self) -> bool {
        self.source.id > self.fence
    }

    /// Whether a replica belongs to the abandoned history.
    pub fn abandons(self, id: NodeId) -> bool {
        id < self.fence && id != self.source.id
    }

    /// Whether a configuration is from after this recovery, or after a later one.
    pub fn precedes(self, config: &Membership) -> bool {
        config.removed.last() >= Some(&self.fence)
    }

    /// The batch that makes the source the only member. It commits the source's whole log, since the lost replicas
    /// may have acknowledged all of it.
    pub fn continue_log(self, log: &Survey) -> Vec<Record> {
        force(log, [Content::Config(self.config())])
    }

    /// The first batch of a source whose state machine has restored a snapshot of this entry.
    pub fn begin_log(self, at: LogId) -> Vec<Record> {
        begun(at, self.config(), AUTOMATIC_LEVEL)
    }

    fn config(self) -> Membership {
        Membership {
            removed: [self.fence].into(),
            about: [(self.source.id, self.source.about_fenced(self.fence))].into(),
            level: AUTOMATIC_LEVEL,
            ..Membership::of([self.source.id])
        }
    }
}

/// The batch that makes `me` the catalog's only voter and then commits `command`. The `survivors` keep their IDs, and
/// vote again once they have caught up if they did before. All other hosts are removed.
pub fn continue_catalog(
    log: &Survey,
    me: NodeId,
    survivors: &BTreeSet<NodeId>,
    command: Bytes,
) -> Vec<Record> {
    let before = &log.config;
    let mut config = Membership {
        removed: before.removed.clone(),
        about: before.about.clone(),
        level: before.level.max(RESHAPE_LEVEL),
        ..Membership::of([me])
    };
    for id in before.members().into_iter().filter(|id| *id != me) {
        if survivors.contains(&id) {
            config
                .learners
                .insert(id, *before.learners.get(&id).unwrap_or(&Promote::WhenCaughtUp));
        } else {
            config.about.remove(&id);
            config.removed.insert(id);
        }
    }
    let request = RequestId {
        node: me.0,
        boot: 0,
        seq: 0,
    };
    force(
        log,
        [Content::Config(config), Content::Command { request, command }],
    )
}

/// Appends committed entries in a new term.
fn force(log: &Survey, contents: impl IntoIterator<Item = Content>) -> Vec<Record> {
    let (term, mut index) = (log.term.next(), log.last.index);
    let mut records = Vec::new();
    for content in contents {
        index = index.next();
        let at = LogId { term, index };
        records.push(Record::Entry {
            index,
            body: Entry { at, content }.encode(),
        });
    }
    records.push(state_record(&HardState {
        term,
        vote: None,
        commit: index,
    }));
    records
}
