//! Follows the membership in the log: connects to the members at their addresses, and records the
//! descriptions that the log lacks.

mod moved;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_base::{NodeId, StateMachine};
use quorate_node::MEMBERSHIP_LEVEL;
use quorate_node::event::{Event, Nanos};
use quorate_raft::{self as raft, Change, Raft};
use tokio::sync::oneshot;

use super::Context;
use crate::group::inbox::ChangeReply;
use crate::membership::{Member, Membership};

/// The members, and the addresses at which this node dials them.
pub(crate) struct Members {
    /// The last known addresses of every member, from the log or from elsewhere. A node that has just joined
    /// has none from the log, and neither has a cluster below the feature level of membership changes.
    known_addresses: BTreeMap<NodeId, Vec<String>>,
    /// The members in this node's configuration. The leader adds these descriptions to the log where it has
    /// none.
    configured: BTreeMap<NodeId, Member>,
    pub(crate) membership: Arc<Membership>,
    /// The state for which the links were updated last: whether the configuration in force was committed, the
    /// number of peers to which the leader replicated, and the leader. `None` after a change of the
    /// configuration.
    sent_to_links: Option<(bool, usize, Option<NodeId>)>,
    /// When the leader may next add descriptions to the log.
    describe_at: Nanos,
    /// The task that corrects this member's addresses in the log has started.
    updates_address: bool,
}

impl Members {
    pub(crate) fn new(
        known_addresses: BTreeMap<NodeId, Vec<String>>,
        configured: BTreeMap<NodeId, Member>,
        membership: Membership,
    ) -> Members {
        Members {
            known_addresses,
            configured,
            membership: Arc::new(membership),
            sent_to_links: None,
            describe_at: 0,
            updates_address: false,
        }
    }

    /// Follows a new configuration.
    pub(crate) fn replace(&mut self, membership: Membership) {
        self.membership = Arc::new(membership);
        self.sent_to_links = None;
        for (id, member) in &self.membership.members {
            // An address stays known after the removal, since the leader still has to tell the member that it
            // was removed.
            if !member.addresses.is_empty() {
                self.known_addresses.insert(*id, member.addresses.clone());
            }
        }
    }

    /// The addresses of a member in this node's configuration. Ids may be computed from addresses. So a
    /// member that has moved may have another id there, even the id of the member whose address it has now.
    /// Therefore the name decides.
    fn configured_addresses(&self, id: NodeId) -> &[String] {
        let name = self.membership.members.get(&id).map_or("", |member| &member.name);
        let differs = |member: &Member| !name.is_empty() && !member.name.is_empty() && member.name != name;
        let by_id = self.configured.get(&id).filter(|member| !differs(member));
        let by_name = || {
            let mut all = self.configured.values();
            all.find(|member| !name.is_empty() && member.name == name)
        };
        by_id.or_else(by_name).map_or(&[], |member| &member.addresses)
    }

    /// The addresses of this node, whose ID is `id`, in its own configuration.
    pub(super) fn own_addresses(&self, id: NodeId) -> &[String] {
        match (self.configured_addresses(id), self.configured.get(&id)) {
            // The log still has the name from before a rename.
            ([], Some(own)) => &own.addresses,
            (found, _) => found,
        }
    }

    /// The nodes to connect to, and their addresses.
    fn peer_addresses(&self, raft: &Raft) -> BTreeMap<NodeId, Vec<String>> {
        let config = raft.config();
        if config.voters.is_empty() {
            return self.known_addresses.clone();
        }
        // These are more than the members. The leader has peers that were removed and do not know it yet. A
        // member under removal is needed until the configuration without it is committed, and a leader under
        // removal until another one leads.
        let peers = raft.peers().map(|(id, _)| id);
        let committed = raft.log().config_at(raft.commit()).members();
        let everyone = config.members().into_iter().chain(committed);
        let everyone = everyone.chain(peers).chain(raft.leader());
        everyone
            .map(|id| {
                // The addresses in the log come first. Those in this node's configuration may be out of date,
                // or newer, since members may have moved together.
                let mut addresses = self.known_addresses.get(&id).cloned().unwrap_or_default();
                let configured = self.configured_addresses(id).iter();
                let further: Vec<String> = configured.filter(|at| !addresses.contains(at)).cloned().collect();
                addresses.extend(further);
                (id, addresses)
            })
            .collect()
    }

    /// Describes the members that have no description in the log and have one in this node's configuration.
    fn members_to_describe(&self, config: &raft::Membership) -> Vec<Change> {
        let missing = |id: &NodeId| !config.about.contains_key(id);
        let describe = |id| {
            let about = self.configured.get(&id)?.encode();
            Some(Change::Describe { id, about })
        };
        let members = config.members().into_iter();
        members.filter(missing).filter_map(describe).collect()
    }
}

/// Updates the links to the other members, if the members have changed.
pub(super) fn update_links<S: StateMachine>(cx: &mut Context<S>) {
    let Some(links) = cx.attachment.links() else {
        return;
    };
    let raft = cx.node.raft();
    let committed = raft.log().config_index() <= raft.commit();
    let now = Some((committed, raft.peers().count(), raft.leader()));
    if cx.members.sent_to_links != now {
        cx.members.sent_to_links = now;
        cx.members.update_own_address(raft.id(), links, &cx.shared);
        let removed = raft.log().config_at(raft.commit()).removed.clone();
        links.set_members(cx.members.peer_addresses(raft), raft.config().clone(), removed);
    }
}

/// As the leader, adds missing descriptions of members to the log, once the feature level allows that.
pub(super) fn record_descriptions<S: StateMachine>(cx: &mut Context<S>, now: Nanos) {
    let raft = cx.node.raft();
    let config = raft.config();
    let due = now >= cx.members.describe_at && config.level >= MEMBERSHIP_LEVEL;
    if !due || !cx.is_leader() || !raft.config_is_settled() {
        return;
    }
    let changes = cx.members.members_to_describe(config);
    if changes.is_empty() {
        return;
    }
    cx.members.describe_at = now + 2 * cx.election;
    tracing::info!("recording the member descriptions in the log");
    // Nobody waits for the answer. If the change fails now, the leader tries again later.
    let (reply, _) = oneshot::channel();
    propose_change(cx, now, changes, false, now + cx.election, reply);
}

pub(super) fn propose_change<S: StateMachine>(
    cx: &mut Context<S>,
    now: Nanos,
    changes: Vec<Change>,
    force: bool,
    deadline: Nanos,
    reply: ChangeReply,
) {
    let token = cx.replies.add_change(reply);
    cx.node.step(
        now,
        Event::Reconfigure {
            token,
            changes,
            force,
            deadline,
        },
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> raft::Membership {
        raft::Membership::of([NodeId(1), NodeId(2), NodeId(3)])
    }

    #[test]
    fn addresses_in_the_log_replace_older_ones_and_stay_known_after_a_removal() {
        let known_addresses = BTreeMap::from([(NodeId(2), vec!["old:2".to_owned()])]);
        let mut members = Members::new(known_addresses, BTreeMap::new(), Membership::of(&three()));
        let mut config = three();
        config
            .about
            .insert(NodeId(2), Member::new("two", "new:2").encode());
        members.replace(Membership::of(&config));
        assert_eq!(members.known_addresses[&NodeId(2)], ["new:2"]);
        members.replace(Membership::of(&raft::Membership::of([NodeId(1), NodeId(3)])));
        assert_eq!(members.known_addresses[&NodeId(2)], ["new:2"]);
    }

    #[test]
    fn a_member_at_the_former_address_of_another_is_found_by_its_name() {
        let about = |name: &str, at: &str| Member::new(name, at);
        // Ids are computed from addresses. The third member now has the address that the second had when it
        // was founded.
        let configured = [
            (1, about("one", "a:1")),
            (2, about("three", "b:1")),
            (9, about("two", "d:1")),
        ];
        let configured = configured.map(|(id, member)| (NodeId(id), member));
        let mut members = Members::new(BTreeMap::new(), configured.into(), Membership::of(&three()));
        let mut config = three();
        for (id, name) in [(1, "one"), (2, "two"), (3, "three")] {
            config.about.insert(NodeId(id), about(name, "old:1").encode());
        }
        members.replace(Membership::of(&config));
        let at = [1, 2, 3].map(|id| members.configured_addresses(NodeId(id)).join(" "));
        assert_eq!(at, ["a:1", "d:1", "b:1"]);
    }

    #[test]
    fn only_members_without_a_description_in_the_log_get_one() {
        let member = |n: u64| (NodeId(n), Member::new("", format!("host:{n}")));
        let members = Members::new(
            BTreeMap::new(),
            BTreeMap::from([member(1), member(2), member(9)]),
            Membership::of(&three()),
        );
        let mut config = three();
        config
            .about
            .insert(NodeId(1), Member::new("one", "host:1").encode());
        let (id, about) = (NodeId(2), member(2).1.encode());
        assert_eq!(
            members.members_to_describe(&config),
            [Change::Describe { id, about }]
        );
    }
}
