//! Each check on both sides of each of its thresholds.

use quorate_admin::Id;
use quorate_admin::cluster::{
    BackupState, Certificate, Contact, Follower, Member, MemberReport, Replication,
};
use quorate_admin::doctor::Severity::{self, Critical, Info, Ok, Unknown, Warning};
use quorate_admin::doctor::{Diagnosis, Finding};

use super::{CHECKS, diagnose};
use crate::cluster::health::assess;
use crate::cluster::health::tests::{NOW, healthy, report, silence};

const DAY: u64 = 86_400_000;

/// Diagnoses a cluster, and checks what must hold for any diagnosis.
fn diagnosis(members: &[Member]) -> Diagnosis {
    let diagnosis = diagnose(&assess(Id(7), Id(1), members.to_vec()));
    let findings = &diagnosis.findings;
    assert!(
        CHECKS
            .iter()
            .all(|(name, _)| findings.iter().any(|it| it.check == *name))
    );
    assert!(findings.iter().all(|it| it.fix.is_none() == (it.severity == Ok)));
    assert!(findings.iter().all(|it| it.severity <= diagnosis.severity));
    diagnosis
}

fn worst(check: &str, members: &[Member]) -> Finding {
    let mut findings = diagnosis(members).findings.into_iter();
    findings.find(|finding| finding.check == check).unwrap()
}

/// Changes the leader's report in a cluster of three, once for each value, and expects its severity.
#[track_caller]
fn expect<T: Copy + std::fmt::Debug>(
    check: &str,
    cases: &[(T, Severity)],
    set: impl Fn(&mut MemberReport, T),
) {
    for &(value, severity) in cases {
        let mut members = healthy(3);
        set(report(&mut members, 1), value);
        let finding = worst(check, &members);
        assert_eq!(finding.severity, severity, "{value:?}: {finding:?}");
    }
}

#[test]
fn a_healthy_cluster_of_any_size_has_no_warning() {
    for (size, quorum) in [(1, Info), (2, Info), (3, Ok), (4, Info), (5, Ok)] {
        assert_eq!(diagnosis(&healthy(size)).severity, Info, "{size}");
        assert_eq!(worst("quorum", &healthy(size)).severity, quorum, "{size}");
    }
}

#[test]
fn the_quorum_margin_shrinks_with_each_voter_that_is_down() {
    let mut members = healthy(5);
    for (id, severity, text) in [
        (
            5,
            Warning,
            "No response from n5. The cluster tolerates 1 more failure.",
        ),
        (
            4,
            Critical,
            "No response from n4, n5. One more failure stops the cluster.",
        ),
        (3, Critical, "No quorum: n1 gets no response from n3, n4, n5."),
    ] {
        silence(&mut members, id, Contact::None);
        let finding = worst("quorum", &members);
        assert_eq!((finding.severity, finding.message.as_str()), (severity, text));
    }
    assert_eq!(worst("replication", &members).severity, Unknown);
    assert!(
        worst("disk", &members)
            .message
            .ends_with("Not checked: n3, n4, n5.")
    );
}

#[test]
fn a_learner_that_is_down_does_not_reduce_the_margin() {
    let mut members = healthy(4);
    report(&mut members, 1).raft.voters.pop();
    silence(&mut members, 4, Contact::None);
    let finding = worst("quorum", &members);
    assert_eq!(
        (finding.severity, finding.message.as_str()),
        (Warning, "No response from n4 (not voting).")
    );
}

#[test]
fn a_one_way_connection_is_found_and_costs_margin_only_at_the_leader() {
    let mut members = healthy(3);
    report(&mut members, 2).raft.connected = vec![Id(1)];
    let message = worst("connections", &members).message;
    assert_eq!(message, "n2 has no connection to a running member: n3.");
    assert_eq!(worst("quorum", &members).severity, Ok);
    report(&mut members, 1).raft.connected = vec![Id(2)];
    assert_eq!(worst("quorum", &members).severity, Critical);
}

#[test]
fn lagging_stuck_and_restoring_members() {
    expect("replication", &[(10_000, Ok), (10_001, Warning)], |it, commit| {
        (it.raft.commit, it.raft.applied) = (commit, commit);
    });
    expect("replication", &[(9_999, Ok), (10_000, Critical)], |it, time| {
        it.apply_stalled_ms = time
    });
    expect("replication", &[(true, Warning)], |it, restoring| {
        (it.raft.restoring, it.apply_stalled_ms) = (restoring, 60_000);
    });
    let states = [(Replication::Probe, Ok), (Replication::Snapshot, Warning)];
    expect("replication", &states, |it, state| {
        it.raft.followers = vec![Follower {
            id: Id(2),
            state,
            ..Follower::default()
        }];
    });
}

#[test]
fn latencies_are_compared_with_the_timeouts() {
    let syncs = [
        (128.0, Ok),
        (256.0, Warning),
        (512.0, Warning),
        (1024.0, Critical),
    ];
    expect("disk", &syncs, |it, time| it.sync_p99_ms = Some(time));
    expect("disk", &[(1024.0, Ok)], |it, time| {
        (it.sync_p99_ms, it.heartbeat_ms, it.election_timeout_ms) = (Some(time), 1000, 10_000);
    });
    expect("disk", &[(0, Ok), (1, Warning)], |it, stalls| {
        it.disk_stalls = stalls
    });
    let trips = [(99.9, Ok), (100.0, Warning), (499.0, Warning), (500.0, Critical)];
    expect("network", &trips, |it, time| {
        it.round_trips_ms.extend([(Id(3), time)])
    });
    let mut members = healthy(2);
    (1..=2).for_each(|id| report(&mut members, id).round_trips_ms.clear());
    assert_eq!(worst("network", &members).severity, Unknown);
}

#[test]
fn quota_disk_and_alarms() {
    expect(
        "space",
        &[(799, Ok), (800, Warning), (949, Warning), (950, Critical)],
        |it, size| {
            (it.store.size_bytes, it.store.quota_bytes) = (size, Some(1000));
        },
    );
    let free = [(1000, Ok), (999, Warning), (200, Warning), (199, Critical)];
    expect("space", &free, |it, megabytes| {
        it.store.disk_free_bytes = Some(megabytes * 1_000_000)
    });
    expect("space", &[(100, Ok), (101, Warning)], |it, gigabytes| {
        it.store.used_bytes = gigabytes * 1_000_000_000;
    });
    expect(
        "space",
        &[("NOSPACE", Critical), ("CORRUPT", Critical)],
        |it, alarm| {
            it.store.alarms = vec![alarm.into()];
        },
    );
    expect("space", &[(true, Unknown)], |it, stale| it.store.stale = stale);
}

#[test]
fn history_grows_without_compaction() {
    let cases = [
        ((100_999, 0, false), Info),
        ((101_000, 0, false), Warning),
        ((9_000_000, 0, true), Ok),
        ((5_001_000, 1, false), Ok),
        ((5_001_001, 1, false), Warning),
    ];
    expect("history", &cases, |it, (revision, compacted, is_automatic)| {
        (it.store.revision, it.store.compacted_revision) = (revision, compacted);
        (it.store.keys, it.store.auto_compaction) = (Some(1000), is_automatic);
    });
}

fn writing(age: u64) -> BackupState {
    BackupState {
        writing: true,
        writing_since: Some(NOW - age),
        complete_until: Some(NOW - age),
        ..BackupState::default()
    }
}

#[test]
fn backup_age_failures_and_gaps() {
    let ages = [
        (60_000, Ok),
        (60_001, Warning),
        (300_000, Warning),
        (300_001, Critical),
    ];
    expect("backup", &ages, |it, age| it.backup = Some(writing(age)));
    expect(
        "backup",
        &[(1000, Unknown), (60_001, Warning), (300_001, Critical)],
        |it, age| {
            it.backup = Some(BackupState {
                complete_until: None,
                ..writing(age)
            });
        },
    );
    expect("backup", &[("disk full", Warning)], |it, error| {
        it.backup = Some(BackupState {
            error: Some(error.into()),
            ..writing(0)
        });
    });
    expect("backup", &[(1, Warning)], |it, gaps| {
        it.backup = Some(BackupState { gaps, ..writing(0) })
    });
    let mut members = healthy(3);
    assert_eq!(worst("backup", &members).severity, Info);
    report(&mut members, 2).backup = Some(BackupState::default());
    assert_eq!(
        worst("backup", &members).severity,
        Critical,
        "the leader has none"
    );
    silence(&mut members, 1, Contact::OlderVersion);
    assert_eq!(worst("backup", &members).severity, Unknown);
}

#[test]
fn certificates_expire() {
    let cases = [
        (NOW + 30 * DAY, Ok),
        (NOW + 30 * DAY - 1, Warning),
        (NOW + 7 * DAY, Warning),
        (NOW + 7 * DAY - 1, Critical),
        (NOW - 1, Critical),
    ];
    expect("certificates", &cases, |it, expires| {
        it.certificates = vec![Certificate {
            purpose: "peer port".into(),
            expires,
        }];
    });
}

#[test]
fn a_rolling_upgrade_is_only_a_version_skew() {
    expect("versions", &[("0.1.2", Ok), ("0.1.3", Warning)], |it, version| {
        it.version = version.into()
    });
    let mut members = healthy(3);
    (2..=3).for_each(|id| silence(&mut members, id, Contact::OlderVersion));
    let findings = diagnosis(&members).findings.into_iter();
    let problems: Vec<_> = findings
        .filter(|it| it.severity > Info)
        .map(|it| it.message)
        .collect();
    assert_eq!(
        problems,
        ["Versions differ: 0.1.1 or earlier on n2, n3; 0.1.2 on n1."]
    );
}

#[test]
fn settings_are_compared_between_the_members_that_report_them() {
    let mut members = healthy(3);
    report(&mut members, 1)
        .settings
        .insert("backup-to".into(), "/backup".into());
    assert_eq!(worst("settings", &members).severity, Ok);
    report(&mut members, 3)
        .settings
        .insert("backup-to".into(), String::new());
    let finding = worst("settings", &members);
    assert_eq!(finding.severity, Warning);
    assert_eq!(
        finding.message,
        "`--backup-to` differs: /backup on n1; not set on n3."
    );
}

#[test]
fn clocks_may_differ_by_a_second() {
    for (offset, severity) in [(1000, Ok), (1001, Warning), (-1000, Ok), (-1001, Warning)] {
        let mut members = healthy(3);
        members[1].clock_offset_ms = Some(offset);
        assert_eq!(worst("clocks", &members).severity, severity, "{offset}");
    }
}

#[test]
fn nothing_passes_without_any_report() {
    let mut members = healthy(1);
    silence(&mut members, 1, Contact::None);
    assert!(
        diagnosis(&members)
            .findings
            .iter()
            .all(|it| it.severity == if it.check == "quorum" { Critical } else { Unknown })
    );
}
