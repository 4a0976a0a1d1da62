//! The decisions about processes without usable data, case by case. The simulator runs them on whole clusters.

mod supervisor;

use quorate_base::{LogId, NodeId};
use quorate_node::About;
use quorate_node::handshake::{ANSWER_HEAD, FEATURE_LEVEL, Hello};
use quorate_node::rejoin::*;
use quorate_node::supervisor::{Action, Cause, Outage, Visitors, should_recover};
use quorate_raft::{Change, Membership, Promote};

const CLUSTER: u64 = 7;
const NOW: u32 = 1_800_000_000;

fn about(n: u64) -> Box<[u8]> {
    let about = About {
        name: format!("n{n}"),
        addresses: vec![format!("h{n}:1")],
        ..About::default()
    };
    about.encode()
}

fn three() -> Membership {
    let mut config = Membership::of([1, 2, 3].map(NodeId));
    config.about = [1, 2, 3].map(|n| (NodeId(n), about(n))).into();
    config
}

/// `config` with a learner at the address of initial member `n`.
fn added(config: &Membership, id: u64, n: u64, promote: Promote) -> Membership {
    let (id, about) = (NodeId(id), about(n));
    config
        .after(&[Change::AddLearner { id, promote, about }])
        .unwrap()
}

fn without(n: u64) -> Membership {
    three().after(&[Change::Remove(NodeId(n))]).unwrap()
}

/// The empty initial member `n`.
fn empty(n: u64) -> Applicant {
    let mut applicant = Applicant::default();
    (applicant.nonce, applicant.features, applicant.limit) = (100 + n, FEATURE_LEVEL, Some(3));
    (applicant.name, applicant.addresses) = (format!("n{n}"), vec![format!("H{n}:1")]);
    (applicant.cluster, applicant.id, applicant.founders) = (CLUSTER, NodeId(n), three().voters);
    applicant
}

fn changed<T>(mut value: T, change: impl FnOnce(&mut T)) -> T {
    change(&mut value);
    value
}

fn follower(n: u64, config: Membership) -> View {
    let mut view = View::default();
    (view.cluster, view.member, view.config) = (CLUSTER, NodeId(n), config);
    (view.last, view.has_served) = (LogId::new(2, 10 + n), true);
    view
}

fn leader(n: u64, config: Membership) -> View {
    changed(follower(n, config), |view| view.leads = true)
}

fn action(applicant: &Applicant, replies: &[Reply]) -> Action {
    supervisor::decide(supervisor::supervisor(applicant.clone(), None), replies)
}

fn confirmed(applicant: Applicant, now: u32) -> Evidence {
    let mut evidence = Evidence::default();
    (evidence.nonce, evidence.found) = (applicant.nonce, Some(applicant));
    (evidence.has_started, evidence.now) = (true, now);
    evidence
}

#[test]
fn a_replacement_is_granted_once_and_keeps_the_role() {
    for (config, n, promote) in [
        (three(), 3, Promote::WhenCaughtUp),
        (added(&three(), 4, 4, Promote::Never), 4, Promote::Never),
    ] {
        let evidence = confirmed(empty(n), NOW);
        let grant = judge(&config, NodeId(n), &evidence).unwrap();
        assert_ne!(grant.id, NodeId(n), "a member that has started gets a new ID");
        let after = config.after(&grant.changes).unwrap();
        assert!(after.removed.contains(&NodeId(n)) && is_replacement(&after, grant.id));
        assert_eq!(
            (after.learners[&grant.id], &after.about[&grant.id]),
            (promote, &about(n))
        );
        // The reply was lost.
        let evidence = changed(evidence, |evidence| evidence.has_started = false);
        let again = judge(&after, grant.id, &evidence).unwrap();
        assert_eq!((again.id, again.changes), (grant.id, Vec::new()));
    }
}

#[test]
fn the_leader_replaces_no_member_that_may_be_working() {
    let denial = |change: fn(&mut Evidence)| {
        let config = changed(three(), |config| config.level = FEATURE_LEVEL);
        judge(&config, NodeId(3), &changed(confirmed(empty(3), NOW), change)).err()
    };
    assert_eq!(denial(|_| {}), None);
    assert_eq!(denial(|seen| seen.found = None), Some(Denial::Unconfirmed));
    assert_eq!(denial(|seen| seen.nonce += 1), Some(Denial::Unconfirmed));
    assert_eq!(denial(|seen| seen.is_connected = true), Some(Denial::Connected));
    let old = |seen: &mut Evidence| seen.found.as_mut().unwrap().features = 2;
    assert_eq!(denial(old), Some(Denial::Features));
    let removed = added(&without(3), 4, 4, Promote::Never);
    assert_eq!(place_of(&removed, &empty(3).addresses), Err(Denial::NotMember));
    let twice = added(&three(), 9, 3, Promote::Never);
    assert_eq!(place_of(&twice, &empty(3).addresses), Err(Denial::Ambiguous));
}

#[test]
fn the_limit_is_counted_in_the_membership_for_each_address() {
    let (mut config, mut place) = (three(), NodeId(3));
    for _ in 0..3 {
        let grant = judge(&config, place, &confirmed(empty(3), NOW)).unwrap();
        (config, place) = (config.after(&grant.changes).unwrap(), grant.id);
    }
    let at = |now| judge(&config, place, &confirmed(empty(3), now)).err();
    assert_eq!(
        [at(NOW + LIMIT_PERIOD - 1), at(NOW - 60)],
        [Some(Denial::Limit); 2]
    );
    assert_eq!(at(NOW + LIMIT_PERIOD), None);
    assert_eq!(recent_replacements(&config, NodeId(2), NOW), 0);
}

#[test]
fn a_cluster_is_bootstrapped_only_if_every_initial_member_is_empty() {
    let step = |third: Option<Reply>| {
        let replies: Vec<Reply> = [Reply::Waiting(empty(2))].into_iter().chain(third).collect();
        action(&empty(1), &replies)
    };
    let waiting = |change: fn(&mut Applicant)| Some(Reply::Waiting(changed(empty(3), change)));
    let started = changed(follower(3, three()), |view| view.has_served = false);
    assert_eq!(step(waiting(|_| {})), Action::Bootstrap);
    assert_eq!(step(Some(Reply::Member(started.clone()))), Action::Bootstrap);
    let unconfirmed = || Cause::Unconfirmed([NodeId(3)].into());
    for (third, cause) in [
        (None, unconfirmed()),
        (waiting(|other| other.cluster += 1), Cause::SettingsDiffer),
        (waiting(|other| other.founders.clear()), Cause::SettingsDiffer),
        (waiting(|other| other.id = NodeId(2)), unconfirmed()),
        (
            Some(Reply::Member(changed(started, |view| view.knows_asker = true))),
            unconfirmed(),
        ),
    ] {
        assert_eq!(step(third), Action::Wait(cause));
    }
    for third in [
        waiting(|other| other.data = Data::Unusable),
        Some(Reply::Member(follower(3, three()))),
    ] {
        assert!(matches!(step(third), Action::Wait(Cause::NoQuorum(_))));
    }
}

#[test]
fn a_bootstrap_waits_for_members_that_only_their_connections_make_known() {
    let replies = [Reply::Waiting(empty(2)), Reply::Waiting(empty(3))];
    let action = |change: fn(&mut Visitors)| {
        changed(supervisor::supervisor(empty(1), None), |it| {
            change(&mut it.visitors)
        })
        .decide(&replies)
    };
    assert_eq!(action(|_| {}), Action::Bootstrap);
    assert_eq!(action(|it| it.may_still_connect = true), Action::Listen);
    assert_eq!(action(|it| it.has_unsurveyed = true), Action::SurveyAgain);
    assert_eq!(action(|it| it.has_unverified = true), Action::Pause);
}

#[test]
fn beside_earlier_data_only_a_running_majority_lets_a_member_start_empty() {
    let may_start = |replies: &[Reply]| supervisor::supervisor(empty(3), None).may_start_empty(replies);
    let running = |n| Reply::Member(follower(n, three()));
    assert!(may_start(&[running(1), running(2)]));
    let replaced = added(&without(2), 9, 2, Promote::WhenCaughtUp);
    assert!(may_start(
        &[1, 9].map(|n| Reply::Member(follower(n, replaced.clone())))
    ));
    assert!(
        !may_start(&[running(1), running(1)]),
        "one member has two addresses"
    );
    assert!(!may_start(&[running(1), Reply::Waiting(empty(2))]));
    assert!(!may_start(&[running(1), Reply::Member(follower(2, without(3)))]));
}

#[test]
fn without_a_limit_only_an_added_place_is_taken() {
    let manual = |n| changed(empty(n), |applicant| applicant.limit = None);
    let step = |applicant: &Applicant, configs: &[Membership]| {
        let views = configs
            .iter()
            .map(|config| Reply::Member(follower(1, config.clone())));
        action(applicant, &views.collect::<Vec<_>>())
    };
    let readded = added(&without(3), 9, 3, Promote::WhenCaughtUp);
    assert_eq!(step(&manual(3), &[]), Action::Start);
    assert_eq!(step(&manual(3), &[three()]), Action::Start, "it may be late");
    assert_eq!(step(&manual(3), &[without(3)]), Action::Refuse(Cause::Removed));
    assert_eq!(step(&manual(3), &[three(), readded]), Action::Join(1, NodeId(9)));
    let lagging = added(&without(3), 9, 3, Promote::WhenCaughtUp);
    let promoted = lagging.after(&[Change::Promote(NodeId(9))]).unwrap();
    assert_eq!(
        step(&manual(3), &[lagging, promoted]),
        Action::Refuse(Cause::NotReplaced)
    );
    let fourth = changed(manual(4), |applicant| {
        applicant.cluster += 1;
        applicant.founders.insert(NodeId(4));
    });
    let not_added = Action::Refuse(Cause::Denied(Denial::NotMember));
    assert_eq!(step(&fourth, &[three()]), not_added);
    let other_token = changed(fourth, |applicant| applicant.founders = [NodeId(4)].into());
    assert_eq!(step(&other_token, &[three()]), Action::Start);
}

#[test]
fn data_is_given_up_only_for_a_recovered_cluster_and_only_without_a_leader() {
    let mut config = Membership::of([NodeId(1)]);
    let alone = config.clone();
    keep_places(&mut config, &added(&three(), 4, 4, Promote::Never), CLUSTER);
    let role = |n| config.learners[&place_of(&config, &empty(n).addresses).unwrap()];
    let voter = Promote::WhenCaughtUp;
    assert_eq!([2, 3, 4].map(role), [voter, voter, Promote::Never]);
    let recovered = |config| Reply::Member(changed(leader(1, config), |view| view.cluster = 8));
    let intact = changed(empty(2), |applicant| applicant.data = Data::Intact);
    let former = |view: fn(u64, Membership) -> View| Reply::Member(view(3, three()));
    assert_eq!(
        action(&intact, &[former(follower), recovered(config.clone())]),
        Action::Rejoin(1)
    );
    assert_eq!(
        action(&intact, &[former(leader), recovered(config.clone())]),
        Action::Start
    );
    assert_eq!(action(&intact, &[recovered(alone.clone())]), Action::Start);
    assert_eq!(
        action(&intact, &[recovered(added(&alone, 9, 2, voter))]),
        Action::Rejoin(0)
    );
    assert_eq!(
        action(&empty(2), &[former(leader), recovered(config)]),
        Action::Rejoin(1)
    );
}

#[test]
fn an_outage_names_the_newest_log() {
    let running = |n| Reply::Member(follower(n, three()));
    let rejected = |n, index| {
        Reply::Waiting(changed(empty(n), |applicant| {
            (applicant.data, applicant.last) = (Data::Unusable, LogId::new(2, index));
        }))
    };
    let of = |replies: &[Reply]| {
        Outage::of(replies).map(|outage| (outage.is_permanent, outage.survivor.unwrap().0))
    };
    assert_eq!(of(&[running(1), running(2), rejected(3, 5)]), None);
    assert_eq!(of(&[running(1), rejected(3, 5)]), Some((false, "n1".into())));
    assert_eq!(
        of(&[running(1), rejected(2, 50), rejected(3, 5)]),
        Some((true, "n2".into()))
    );
}

#[test]
fn a_named_member_recovers_only_if_the_others_cannot_be_a_working_cluster() {
    let decide = |can_start, replies: &[Reply]| should_recover(&follower(1, three()), can_start, replies);
    let (running, waiting) = (Reply::Member(follower(2, three())), Reply::Waiting(empty(3)));
    assert_eq!(decide(true, &[]), None);
    assert_eq!(decide(true, std::slice::from_ref(&waiting)), Some(true));
    let both = [running, waiting];
    assert_eq!(
        [decide(true, &both), decide(false, &both)],
        [Some(false), Some(true)]
    );
    let intact = |awaits_recovery, index| {
        [Reply::Waiting(changed(empty(3), |other| {
            (other.data, other.last) = (Data::Intact, LogId::new(2, index));
            other.awaits_recovery = awaits_recovery;
        }))]
    };
    let held = |index| [intact(true, index)[0].clone(), Reply::Waiting(empty(2))];
    assert_eq!(decide(true, &intact(false, 5)), None, "it is only starting");
    assert_eq!(decide(true, &intact(true, 5)), Some(true));
    assert_eq!(
        [11, 12].map(|index| decide(true, &held(index))),
        [Some(true), None]
    );
    let recovered_before = changed(empty(3), |other| (other.data, other.cluster) = (Data::Intact, 8));
    assert_eq!(decide(true, &[Reply::Waiting(recovered_before)]), None);
    let mut config = Membership::of([NodeId(2)]);
    keep_places(&mut config, &three(), CLUSTER);
    let successor = Reply::Member(changed(leader(2, config), |view| view.cluster = 8));
    assert_eq!(decide(true, &[Reply::Waiting(empty(3)), successor]), Some(false));
}

#[test]
fn messages_arrive_whole_or_not_at_all() {
    for question in [Question::Survey, Question::Admit(5), Question::Bootstrap(6)] {
        let hello = Hello::decode(question.greeting(vec!["h1:1".into()]).encode()).unwrap();
        assert!(hello.is_inquiry(), "earlier releases answer it as one");
        assert_eq!(Question::of(&hello), Some(question));
    }
    assert_eq!(Question::of(&Hello::inquiry(4, Vec::new())), None);
    for reply in [
        Reply::Member(follower(1, three())),
        Reply::Waiting(changed(empty(2), |applicant| applicant.former = Some(NodeId(9)))),
        Reply::Granted(NodeId(9), leader(1, three())),
        Reply::Denied(Denial::WouldLoseQuorum),
    ] {
        let bytes = reply.encode();
        let (head, body) = (bytes.first_chunk().unwrap(), bytes.slice(ANSWER_HEAD..));
        assert_eq!(Reply::body_len(head), Some(body.len()));
        assert_eq!(Reply::decode(body.clone()), Ok(reply));
        for at in 0..body.len() {
            assert!(Reply::decode(body.slice(..at)).is_err());
            assert!(Reply::decode(changed(body.to_vec(), |body| body[at] ^= 4).into()).is_err());
        }
    }
}
