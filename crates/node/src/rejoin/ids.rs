//! Member IDs that record their origin. The membership keeps every ID that was ever used, so these records are
//! replicated, survive the loss of a member's disk, and need no format that earlier releases cannot read.
//!
//! The ID of a replacement is a hash of its address (24 bits), the Unix time in seconds (32 bits) and a counter
//! (8 bits). A recovered cluster lists a hash of the former cluster's ID among its removed members.

use quorate_base::NodeId;
use quorate_raft::{Membership, Promote};

use crate::about::About;

/// The period, in seconds, in which replacements count toward the limit.
pub const LIMIT_PERIOD: u32 = 24 * 3600;

const TAG_SHIFT: u32 = 40;
const TIME_SHIFT: u32 = 8;

/// The addresses of a member in the configuration.
pub(super) fn addresses(config: &Membership, id: NodeId) -> Vec<String> {
    describe(config, id).addresses
}

pub(crate) fn describe(config: &Membership, id: NodeId) -> About {
    let about = config.about.get(&id).and_then(|about| About::decode(about).ok());
    about.unwrap_or_default()
}

/// What the IDs of all replacements in this member's place begin with. It is never 0, unlike the beginning of
/// the small IDs that applications choose.
fn tag(config: &Membership, place: NodeId) -> u64 {
    let address = addresses(config, place).into_iter().next().unwrap_or_default();
    u64::from(crc32c::crc32c(address.to_ascii_lowercase().as_bytes()) >> 8).max(1)
}

/// The first ID from `id` on that the cluster has never used.
fn unused(config: &Membership, mut id: u64) -> NodeId {
    while id == 0 || config.is_member(NodeId(id)) || config.removed.contains(&NodeId(id)) {
        id = id.wrapping_add(1);
    }
    NodeId(id)
}

/// The ID for the replacement of `place` at the Unix time `now`.
pub(super) fn replacement(config: &Membership, place: NodeId, now: u32) -> NodeId {
    unused(
        config,
        tag(config, place) << TAG_SHIFT | u64::from(now) << TIME_SHIFT,
    )
}

/// Whether this member got its ID as the replacement of one that had lost its data.
pub fn is_replacement(config: &Membership, id: NodeId) -> bool {
    id.0 >> TAG_SHIFT == tag(config, id)
}

/// How often the member in this place was replaced within [`LIMIT_PERIOD`] of the Unix time `now`. Later times
/// count as well, since the leaders' clocks may differ.
pub fn recent_replacements(config: &Membership, place: NodeId, now: u32) -> u32 {
    let tag = tag(config, place);
    let is_recent =
        |id: &&NodeId| id.0 >> TAG_SHIFT == tag && ((id.0 >> TIME_SHIFT) as u32).abs_diff(now) < LIMIT_PERIOD;
    let count = config.removed.iter().chain([&place]).filter(is_recent).count();
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Members of all releases compare the result, so it never changes.
pub(crate) fn hash(words: [u64; 2]) -> u64 {
    let half = |[a, b]: [u64; 2]| u64::from(crc32c::crc32c(&[a.to_le_bytes(), b.to_be_bytes()].concat()));
    half(words) << 32 | half([words[1], words[0]])
}

fn marker(cluster: u64) -> NodeId {
    NodeId(hash([cluster, u64::from_le_bytes(*b"recovery")]))
}

/// Whether this configuration belongs to a cluster that was recovered from `cluster` with [`keep_places`].
pub fn is_successor(config: &Membership, cluster: u64) -> bool {
    config.removed.contains(&marker(cluster))
}

/// Adds a learner to `recovered`, the first configuration of a recovered cluster, for each other member of
/// `former`, the last configuration of the cluster `cluster`. Former voters are promoted when they have caught up.
pub fn keep_places(recovered: &mut Membership, former: &Membership, cluster: u64) {
    recovered.removed.insert(marker(cluster));
    let voters = former.voters.iter().map(|id| (id, &Promote::WhenCaughtUp));
    for (id, promote) in voters.chain(&former.learners) {
        if let Some(about) = former.about.get(id).filter(|_| !recovered.is_member(*id)) {
            let place = unused(recovered, hash([cluster, id.0]));
            recovered.learners.insert(place, *promote);
            recovered.about.insert(place, about.clone());
        }
    }
}
