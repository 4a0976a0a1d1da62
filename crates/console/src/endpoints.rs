//! The rule of `doctor`'s check `endpoints`. The client applies it, because a member knows nothing of other clusters.

use std::collections::{BTreeMap, BTreeSet};

use quorate::Remedy;
use quorate_admin::{Id, Millis};

/// What to do about a [`difference`].
pub const FIX: &str = "The other checks cover only the first endpoint that responded. If these should be one cluster, \
                       check that each member has its own volume mounted. Otherwise choose the cluster to keep. \
                       Stop the members of the others, inspect their data with `quorate diff`, \
                       move it away, and add them with `quorate member add`.";
/// The steps of [`FIX`]. The operator chooses the members.
pub const REMEDIES: [Remedy; 3] = [Remedy::CheckVolumes, Remedy::MoveAway, Remedy::AddAgain];

/// What one endpoint says about its cluster. etcd, earlier versions and users without the `root` role provide only a
/// part, and the rest stays empty.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The cluster ID.
    pub cluster: u64,
    /// The history ID.
    pub history: Option<Id>,
    /// The ID of the member that responds.
    pub member: u64,
    /// The term and its leader.
    pub leader: Option<(u64, u64)>,
    /// The name of each member.
    pub members: BTreeMap<u64, String>,
    /// When the process of each member started.
    pub started: BTreeMap<Id, Millis>,
}

/// Why two views cannot be of one cluster. A member that lags or is cut off must not count as different.
pub fn difference(a: &View, b: &View) -> Option<String> {
    if a.cluster != b.cluster && a.cluster != 0 && b.cluster != 0 {
        return Some(format!(
            "their cluster IDs are {:x} and {:x}",
            a.cluster, b.cluster
        ));
    }
    if let (Some(first), Some(second)) = (a.history, b.history)
        && first != second
    {
        return Some(format!("their history IDs are {first} and {second}"));
    }
    if let (Some((term, leader)), Some((other_term, other_leader))) = (a.leader, b.leader)
        && term == other_term
        && leader != other_leader
    {
        return Some(format!("they have different leaders in term {term}"));
    }
    let [first, second] = [a, b].map(|view| BTreeSet::from_iter(view.members.keys()));
    if !first.is_empty() && !second.is_empty() && first.is_disjoint(&second) {
        return Some("they have no member in common".to_owned());
    }
    let names = a.members.get(&a.member).zip(b.members.get(&b.member));
    let is_renamed = a.member == b.member && names.is_some_and(|(first, second)| first != second);
    let is_other_process =
        |(id, started): &(&Id, &Millis)| b.started.get(id).is_some_and(|it| it != *started);
    let twin = a.started.iter().find(is_other_process).map(|(id, _)| *id);
    let twin = twin.or(is_renamed.then_some(Id(a.member)))?;
    Some(format!("each has its own process for the member {twin}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(member: u64) -> View {
        View {
            cluster: 7,
            history: Some(Id(8)),
            member,
            leader: Some((2, 1)),
            members: [(1, "n1".into()), (2, "n2".into())].into(),
            started: [(Id(1), 100), (Id(2), 200)].into(),
        }
    }

    fn difference_after(change: fn(&mut View)) -> Option<String> {
        let mut other = member(2);
        change(&mut other);
        difference(&member(1), &other)
    }

    #[test]
    fn any_contradiction_is_a_difference() {
        let says = |why: &str, change| assert!(difference_after(change).unwrap().contains(why), "{why}");
        says("cluster IDs", |it| it.cluster = 9);
        says("history IDs", |it| it.history = Some(Id(9)));
        says("leaders in term 2", |it| it.leader = Some((2, 2)));
        says("no member in common", |it| it.members = [(3, "n3".into())].into());
        says("own process for the member 2", |it| {
            it.started = [(Id(2), 201)].into()
        });
        says("own process for the member 1", |it| {
            (it.member, it.members) = (1, [(1, "other".into())].into());
        });
    }

    #[test]
    fn lag_and_ignorance_are_no_difference() {
        assert_eq!(difference_after(|it| *it = member(1)), None);
        assert_eq!(difference_after(|it| *it = View::default()), None);
        assert_eq!(difference_after(|it| it.leader = Some((1, 2))), None);
        assert_eq!(difference_after(|it| drop(it.members.remove(&1))), None);
        assert_eq!(difference_after(|it| it.history = None), None);
    }
}
