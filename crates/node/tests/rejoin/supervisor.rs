//! The supervisor's decisions, and the advice for each state in which a member does not serve.

use quorate_node::supervisor::{Remedy, Request, Running, Source, Supervisor, successor_mark};

use super::*;

pub fn supervisor(applicant: Applicant, source: Option<&str>) -> Supervisor {
    let mut supervisor = Supervisor::default();
    supervisor.loss = (applicant.data == Data::Unusable).then_some(Cause::Damaged);
    supervisor.request = source.map(|name| Request {
        source: name.into(),
        cluster: CLUSTER,
    });
    supervisor.applicant = applicant;
    supervisor
}

/// The first action that needs more than the log.
pub fn decide(mut supervisor: Supervisor, replies: &[Reply]) -> Action {
    let mut actions = std::iter::repeat_with(|| supervisor.decide(replies)).take(3);
    actions
        .find(|it| !matches!(it, Action::ReadLog | Action::DeclineRecovery))
        .expect("each happens once")
}

fn with_data(n: u64, data: Data) -> Applicant {
    changed(empty(n), |it| {
        (it.data, it.former, it.last) = (data, Some(NodeId(n)), LogId::new(2, 10 + n))
    })
}

fn held(n: u64) -> Applicant {
    changed(with_data(n, Data::Intact), |it| it.awaits_recovery = true)
}

/// What may be at the address of member `n`.
fn peers(n: u64) -> Vec<Option<Reply>> {
    let waiting = [
        empty(n),
        changed(empty(n), |it| it.cluster += 1),
        with_data(n, Data::Unusable),
        with_data(n, Data::Intact),
        held(n),
    ];
    let running = [
        follower(n, three()),
        changed(follower(n, three()), |it| it.is_damaged = true),
        leader(n, three()),
        leader(n, without(1)),
        changed(leader(n, three()), |it| it.cluster += 1),
    ];
    waiting
        .map(Reply::Waiting)
        .into_iter()
        .chain(running.map(Reply::Member))
        .map(Some)
        .chain([None])
        .collect()
}

fn surveys() -> impl Iterator<Item = Vec<Reply>> {
    peers(2).into_iter().flat_map(|second| {
        peers(3)
            .into_iter()
            .map(move |third| second.clone().into_iter().chain(third).collect())
    })
}

fn running() -> Running {
    let mut own = Running::default();
    (own.view, own.history, own.features) = (follower(1, three()), Some(5), FEATURE_LEVEL);
    own.addresses = empty(1).addresses;
    own
}

#[track_caller]
fn assert_helpful(cause: &Cause, is_automatic: bool, replies: &[Reply]) {
    let remedies = cause.remedies(is_automatic);
    assert!(!remedies.is_empty(), "{cause:?}");
    for view in replies.iter().filter_map(Reply::view) {
        let is_wrong = |remedy: &Remedy| match remedy {
            Remedy::RecoverFrom { name, .. } => {
                view.leads || (view.is_damaged && *name == format!("n{}", view.member.0))
            }
            _ => false,
        };
        assert!(!remedies.iter().any(is_wrong), "{remedies:?} after {replies:?}");
    }
}

/// `decide` asserts the safety rules itself.
#[test]
fn every_state_that_does_not_start_has_a_remedy() {
    for replies in surveys() {
        for own in [
            empty(1),
            with_data(1, Data::Unusable),
            with_data(1, Data::Intact),
            held(1),
        ] {
            for (limit, source) in [(None, None), (Some(3), None), (Some(3), Some("n2"))] {
                match decide(
                    supervisor(changed(own.clone(), |it| it.limit = limit), source),
                    &replies,
                ) {
                    Action::Wait(cause) | Action::Refuse(cause) => {
                        assert_helpful(&cause, limit.is_some(), &replies)
                    }
                    Action::Bootstrap => assert_eq!(source, None, "a requested recovery comes first"),
                    action => assert_ne!(action, Action::Recover, "it is not the source"),
                }
            }
        }
        assert_helpful(
            &running().diagnose(&replies).expect("it has no leader"),
            true,
            &replies,
        );
    }
}

#[test]
fn every_disagreement_between_initial_members_is_named() {
    let differences: [fn(&mut Applicant); 4] = [
        |it| it.cluster += 1,
        |it| it.founders.clear(),
        |it| it.founders.extend([NodeId(4)]),
        |it| it.founders.retain(|id| id.0 != 2),
    ];
    for difference in differences {
        let third = changed(empty(3), difference);
        let mut started = follower(3, three());
        (started.cluster, started.config.voters, started.has_served) =
            (third.cluster, third.founders.clone(), false);
        for reply in [Reply::Waiting(third), Reply::Member(started)] {
            let action = decide(supervisor(empty(1), None), &[Reply::Waiting(empty(2)), reply]);
            assert_eq!(action, Action::Wait(Cause::SettingsDiffer));
        }
    }
}

#[test]
fn a_member_that_has_joined_and_received_nothing_shows_that_the_cluster_is_lost() {
    let mut joined = follower(7, Default::default());
    (joined.has_served, joined.last) = (false, Default::default());
    let action = decide(
        supervisor(empty(1), None),
        &[Reply::Waiting(empty(2)), Reply::Member(joined)],
    );
    assert!(matches!(action, Action::Wait(Cause::NoQuorum(_))), "{action:?}");
}

#[test]
fn a_newer_log_holds_up_a_recovery_only_if_its_state_is_intact() {
    let mut source = supervisor(with_data(1, Data::Intact), Some("n1"));
    source.source = Some(Source {
        view: follower(1, three()),
        can_start: true,
    });
    assert!(matches!(
        decide(source.clone(), &[Reply::Waiting(held(2))]),
        Action::Wait(Cause::NewerLog { .. })
    ));
    let newer = changed(supervisor(held(2), Some("n1")), |it| it.can_verify = true);
    assert_eq!(
        decide(newer, &[Reply::Waiting(source.applicant.clone())]),
        Action::Verify
    );
    let damaged = changed(held(2), |it| it.last = LogId::ZERO);
    assert_eq!(
        decide(source.clone(), &[Reply::Waiting(damaged)]),
        Action::Recover
    );
    assert_eq!(
        decide(source, &[Reply::Member(leader(2, three()))]),
        Action::Start
    );
}

#[test]
fn only_the_successor_of_its_own_history_stops_a_member() {
    let is_stopped_by = |cluster, history| {
        let mut other = changed(leader(2, three()), |it| it.cluster = 99);
        other.config.removed.insert(successor_mark(cluster, history));
        running().is_succeeded_by(&other)
    };
    assert!(is_stopped_by(CLUSTER, Some(5)));
    assert!(
        !is_stopped_by(CLUSTER, Some(6))
            && !is_stopped_by(CLUSTER, None)
            && !is_stopped_by(CLUSTER + 1, Some(5))
    );
}

#[test]
fn members_that_run_a_predecessor_do_not_hold_up_a_recovery() {
    let mut source = Source {
        view: follower(1, three()),
        can_start: true,
    };
    let others = [Reply::Member(changed(leader(2, three()), |it| it.cluster = 99))];
    assert_eq!(source.decide(&others), Action::Wait(Cause::AwaitsOthers));
    keep_places(&mut source.view.config, &three(), 99);
    assert_eq!(source.decide(&others), Action::Recover);
}

#[test]
fn a_member_that_waits_for_its_successor_gives_up_the_former_cluster() {
    let mut successor = changed(follower(2, three()), |it| it.cluster = 99);
    keep_places(&mut successor.config, &three(), CLUSTER);
    let action = |view: &View| {
        decide(
            supervisor(with_data(1, Data::Intact), None),
            &[Reply::Member(view.clone())],
        )
    };
    assert!(
        matches!(action(&successor), Action::Wait(_)),
        "it may be another history's"
    );
    successor.config.removed.insert(successor_mark(CLUSTER, None));
    assert_eq!(action(&successor), Action::Retire);
}

#[test]
fn two_recovered_members_that_name_each_other_start_one_after_the_other() {
    let recovered = |n| changed(with_data(n, Data::Intact), |it| it.cluster += n);
    let waits = |own, other: Applicant| {
        let mut supervisor = supervisor(recovered(own), Some(&other.name));
        let replies = [Reply::Waiting(other)];
        let actions = std::iter::repeat_with(|| supervisor.decide(&replies)).take(100);
        actions.take_while(|it| matches!(it, Action::Wait(_))).count()
    };
    assert_eq!([waits(1, recovered(2)), waits(2, recovered(1))], [4, 12]);
    assert_eq!(waits(1, with_data(2, Data::Intact)), 0);
}
