//! Each check on both sides of each of its thresholds.

use quorate::Remedy;
use quorate_admin::Id;
use quorate_admin::cluster::{
    BackupState, Certificate, Contact, Follower, Member, MemberReport, Replication,
};
use quorate_admin::doctor::Severity::{self, Critical, Info, Ok, Unknown, Warning};
use quorate_admin::doctor::{Diagnosis, Finding};
use quorate_admin::repair::RepairState;
use quorate_admin::upgrade::{Upgrade, UpgradeState};

use super::failover::Probe;
use super::history::History;
use super::vitals::Vitals;
use super::{Advice, CHECKS, Evidence, diagnose};
use crate::cluster::health::assess;
use crate::cluster::health::tests::{NOW, healthy, report, silence};
use crate::{Counts, OpenFiles};
use quorate_admin::witness::WitnessView;

const DAY: u64 = 86_400_000;

/// A cluster to diagnose.
pub(super) struct Scene {
    pub members: Vec<Member>,
    /// Those of n1. The other members that report have healthy ones.
    pub vitals: Vitals,
    pub history: History,
    pub upgrade: Upgrade,
    /// The members' views, if there is a witness.
    pub witness: Vec<WitnessView>,
}

fn healthy_vitals() -> Vitals {
    Vitals {
        corrupt_block: Some(false),
        suspect: Some(false),
        repairs: Some(super::repairs::tests::healthy()),
        memory_limit: Some(1000),
        recent: Some(Counts::default()),
        files: Some(OpenFiles {
            limit: 1000,
            max_connections: 850,
            ..OpenFiles::default()
        }),
        ..Vitals::default()
    }
}

impl Scene {
    fn of(members: &[Member]) -> Scene {
        Scene {
            members: members.to_vec(),
            vitals: healthy_vitals(),
            history: History::Small,
            witness: Vec::new(),
            upgrade: Upgrade {
                state: UpgradeState::Finalized,
                ..Upgrade::default()
            },
        }
    }

    pub fn healthy() -> Scene {
        Scene::of(&healthy(3))
    }

    /// Makes this a healthy cluster of two members with a witness, and returns the view of n1.
    pub fn with_witness(&mut self) -> &mut WitnessView {
        self.members = healthy(2);
        let view = |member: &Member| WitnessView {
            id: member.id,
            name: member.name.clone(),
            ready: true,
            ..WitnessView::default()
        };
        self.witness = self.members.iter().map(view).collect();
        &mut self.witness[0]
    }

    pub fn recent(&mut self) -> &mut Counts {
        self.vitals.recent.as_mut().unwrap()
    }

    pub fn files(&mut self) -> &mut OpenFiles {
        self.vitals.files.as_mut().unwrap()
    }

    fn evidence(&self) -> Evidence {
        let vitals = |id| {
            if id == Id(1) {
                self.vitals.clone()
            } else {
                healthy_vitals()
            }
        };
        let reporting = self.members.iter().filter(|it| it.report.is_some());
        let (witness, witness_advice) = crate::witness::assess(
            self.witness.first().map(|_| "s3://b/w".into()),
            self.members.len(),
            self.witness.iter().cloned().map(Into::into).collect(),
        );
        Evidence {
            is_auth_enabled: true,
            cluster: assess(
                Id(7),
                Id(1),
                self.members.clone(),
                self.witness.iter().any(|it| !it.copies.is_empty()),
            ),
            witness,
            witness_advice,
            vitals: reporting.map(|it| (it.id, vitals(it.id))).collect(),
            probes: Default::default(),
            history: self.history.clone(),
            upgrade: Some(self.upgrade.clone()),
        }
    }

    pub fn findings(&self, check: &str) -> Vec<Finding> {
        let findings = diagnosis_of(&self.evidence()).findings.into_iter();
        findings.filter(|finding| finding.check == check).collect()
    }

    pub fn worst(&self, check: &str) -> Finding {
        self.findings(check).remove(0)
    }
}

fn diagnosis(members: &[Member]) -> Diagnosis {
    diagnosis_of(&Scene::of(members).evidence())
}

/// The simulated operator must not know more than one who reads the text.
fn assert_describes_remedies(Advice { finding, remedies }: &Advice) {
    for (remedy, member) in remedies {
        let words: &[&str] = match remedy {
            Remedy::Start => &["start ", "bring the other voters back"],
            Remedy::FreeSpace => &["free space", "free disk space"],
            Remedy::CheckAddresses => &["peer url", "the network"],
            Remedy::CheckVolumes => &["own volumes"],
            Remedy::Upgrade => &["upgrade"],
            Remedy::DeleteWitnessRecord => &["delete s3:"],
            Remedy::MoveWitness => &["move the witness"],
            Remedy::MoveAway => &["move the directory away"],
            Remedy::AddAgain => &["replace the member"],
            Remedy::StopClone => &["second copy"],
            Remedy::RecoverOffline => &["`quorate recover"],
            Remedy::ChooseStore => &["with an intact store", "if no majority agrees"],
            Remedy::RestoreBackup => &["restore a backup", "`quorate restore"],
            _ => &[],
        };
        let fix = finding.fix.as_ref().unwrap().to_lowercase();
        assert!(words.iter().any(|it| fix.contains(it)), "{remedy:?}: {fix}");
        // The check `quorum` names the members that are down.
        if let Some(name) = member.as_ref().filter(|_| *remedy != Remedy::Start) {
            assert!(
                finding.message.contains(name) || fix.contains(name),
                "{name}: {finding:?}"
            );
        }
    }
}

/// Diagnoses a cluster, and checks what must hold for any diagnosis.
fn diagnosis_of(evidence: &Evidence) -> Diagnosis {
    let examination = diagnose(evidence);
    examination.advice.iter().for_each(assert_describes_remedies);
    let diagnosis = Diagnosis::from(examination);
    let findings = &diagnosis.findings;
    // A feature that is not in use has no finding.
    let has_audit_log = evidence.vitals.values().any(|it| it.audit.is_some());
    let may_be_absent = |name| ["witness", "services"].contains(&name) || name == "audit" && !has_audit_log;
    for (name, _) in CHECKS {
        let is_found = findings.iter().any(|it| it.check == *name);
        assert!(is_found || may_be_absent(*name), "{name}");
    }
    assert!(findings.iter().all(|it| it.fix.is_none() == (it.severity == Ok)));
    assert!(findings.iter().all(|it| it.severity <= diagnosis.severity));
    diagnosis
}

fn worst(check: &str, members: &[Member]) -> Finding {
    Scene::of(members).worst(check)
}

/// Changes the leader's report in a cluster of three, once for each value, and expects its severity.
#[track_caller]
fn expect<T: Copy + std::fmt::Debug>(
    check: &str,
    cases: &[(T, Severity)],
    set: impl Fn(&mut MemberReport, T),
) {
    expect_of_scene(check, cases, |scene, value| {
        set(report(&mut scene.members, 1), value)
    });
}

/// Like [`expect`], for any change.
#[track_caller]
fn expect_of_scene<T: Copy + std::fmt::Debug>(
    check: &str,
    cases: &[(T, Severity)],
    set: impl Fn(&mut Scene, T),
) {
    for &(value, severity) in cases {
        let mut scene = Scene::healthy();
        set(&mut scene, value);
        let finding = scene.worst(check);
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
fn no_check_of_all_members_passes_while_one_is_silent() {
    let mut members = healthy(3);
    silence(&mut members, 3, Contact::None);
    let findings = diagnosis(&members).findings.into_iter();
    let passed: Vec<_> = findings.filter(|it| it.severity == Ok).collect();
    assert_eq!(passed, []);
}

#[test]
fn a_member_that_sends_no_vitals_is_not_taken_for_healthy() {
    let incomplete = |evidence: &Evidence| -> Vec<String> {
        let findings = diagnosis_of(evidence).findings.into_iter();
        findings
            .filter(|it| it.severity == Unknown)
            .map(|it| it.check)
            .collect()
    };
    let mut evidence = Scene::healthy().evidence();
    evidence.vitals.insert(Id(3), Vitals::default());
    assert_eq!(
        incomplete(&evidence),
        [
            "peers",
            "integrity",
            "repairs",
            "scrub",
            "requests",
            "clients",
            "memory",
            "files"
        ]
    );
    evidence.vitals.remove(&Id(3));
    assert_eq!(incomplete(&evidence).len(), 10);
    // Advice about one member does not hide that another was not checked.
    let recent = evidence.vitals.get_mut(&Id(1)).unwrap().recent.as_mut().unwrap();
    recent.refused_origins = 1;
    assert_eq!(incomplete(&evidence).len(), 10);
}

#[test]
fn elections_and_restarts() {
    expect_of_scene("elections", &[(3, Ok), (4, Warning)], |it, count| {
        it.vitals.failovers.extend(0..count)
    });
    let mut evidence = Scene::healthy().evidence();
    evidence
        .vitals
        .values_mut()
        .for_each(|it| it.failovers.extend([3, 4]));
    assert_eq!(diagnosis_of(&evidence).severity, Info, "all know the same two");
    let leaderless = [
        ((9_999, 1000), Ok),
        ((10_000, 1000), Critical),
        ((14_999, 5000), Ok),
    ];
    expect_of_scene("elections", &leaderless, |it, (time, timeout)| {
        (
            it.vitals.leaderless_ms,
            report(&mut it.members, 1).election_timeout_ms,
        ) = (time, timeout);
    });
    expect_of_scene("restarts", &[(2, Ok), (3, Warning)], |it, crashes| {
        it.vitals.crashes = crashes
    });
}

#[test]
fn a_rate_needs_enough_failures() {
    let calls = [((9, 9), Ok), ((10, 200), Ok), ((10, 199), Warning)];
    expect_of_scene("requests", &calls, |it, (failed, all)| {
        it.recent().calls = [("Unavailable".into(), failed), ("Canceled".into(), all - failed)].into();
    });
    let writes = [((9, 9), Ok), ((10, 1000), Ok), ((10, 999), Warning)];
    expect_of_scene("requests", &writes, |it, (slow, all)| {
        (it.recent().slow_writes, it.recent().writes) = (slow, all);
    });
    expect_of_scene("clients", &[(0, Ok), (9, Info), (10, Warning)], |it, count| {
        it.recent().failed_handshakes = count;
    });
}

#[test]
fn memory_and_open_files() {
    expect_of_scene("memory", &[(9_999, Ok), (10_000, Warning)], |it, time| {
        it.vitals.memory_wait_ms = time
    });
    expect_of_scene("memory", &[(200, Ok), (201, Warning)], |it, bytes| {
        it.vitals.connection_bytes = Some(bytes)
    });
    let held = [((100, 0), Ok), ((101, 0), Info), ((100, 1), Info)];
    expect_of_scene("memory", &held, |it, (bytes, wait)| {
        it.vitals.largest_client.get_or_insert_default().bytes = bytes;
        it.vitals.memory_wait_ms = wait;
    });
    let limits = [(899, Info), (900, Ok), (1100, Ok), (2000, Info)];
    expect_of_scene("memory", &limits, |it, limit| {
        it.vitals.memory_limit = Some(limit)
    });
    expect_of_scene("files", &[(800, Ok), (801, Warning)], |it, open| {
        it.files().open = open
    });
    let connections = [(680, Ok), (681, Warning), (765, Warning), (766, Critical)];
    expect_of_scene("files", &connections, |it, count| it.files().connections = count);
}

#[test]
fn an_earlier_measurement_of_the_history_can_warn_but_not_pass() {
    expect_of_scene(
        "history",
        &[(1, Unknown), (2_000_000_000, Warning)],
        |it, history| {
            it.history = History::AtLeast { live: 1, history };
            report(&mut it.members, 1).store.auto_compaction = false;
        },
    );
}

#[test]
fn history_is_compared_with_the_quota_and_the_live_data() {
    const MB: u64 = 1_000_000;
    let cases = [
        ((1, 15, None, false), Ok),
        ((1, 39, None, false), Info),
        ((40, 39, None, false), Ok),
        ((1, 1000, None, false), Warning),
        ((1, 1000, None, true), Ok),
        ((50, 24, Some(100), true), Ok),
        ((50, 25, Some(100), true), Warning),
    ];
    expect_of_scene("history", &cases, |it, (live, history, quota, is_automatic)| {
        let (live, history) = (live * MB, history * MB);
        it.history = History::Measured { live, history };
        for id in 1..=3 {
            let store = &mut report(&mut it.members, id).store;
            (store.quota_bytes, store.auto_compaction) = (quota.map(|quota| quota * MB), is_automatic);
            store.compacted_revision = 1;
        }
    });
    expect_of_scene("history", &[("busy", Unknown)], |it, why| {
        it.history = History::Uncompacted(Box::new(History::Unmeasured(why.into())))
    });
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
fn a_one_way_connection_is_found_and_is_critical_only_at_the_leader() {
    let mut members = healthy(3);
    report(&mut members, 2).raft.connected = vec![Id(1)];
    let message = worst("connections", &members).message;
    assert_eq!(message, "n2 has no connection to a running member: n3.");
    assert_eq!(worst("quorum", &members).severity, Warning);
    report(&mut members, 1).raft.connected = vec![Id(2)];
    assert_eq!(worst("quorum", &members).severity, Critical);
}

#[test]
fn a_voter_that_could_not_carry_on_does_not_count() {
    fn vitals(evidence: &mut Evidence) -> &mut Vitals {
        evidence.vitals.get_mut(&Id(2)).unwrap()
    }
    fn probe(evidence: &mut Evidence) -> &mut Probe {
        evidence.probes.get_mut(&Id(2)).unwrap()
    }
    let defects: [fn(&mut Evidence); 11] = [
        |it| probe(it).is_current = false,
        |it| probe(it).unreachable = vec![Id(3), Id(4), Id(5)],
        |it| vitals(it).is_joining = true,
        |it| vitals(it).suspect = Some(true),
        |it| vitals(it).corrupt_block = Some(true),
        |it| vitals(it).repairs.as_mut().unwrap().state = RepairState::Rebuilding,
        |it| drop(it.vitals.remove(&Id(2))),
        |it| report(&mut it.cluster.members, 2).raft.restoring = true,
        |it| report(&mut it.cluster.members, 2).apply_stalled_ms = 10_000,
        |it| report(&mut it.cluster.members, 2).store.disk_free_bytes = Some(0),
        |it| silence(&mut it.cluster.members, 2, Contact::Indirect),
    ];
    for (size, left, verdict) in [
        (3, 0, "may stop the cluster."),
        (5, 1, "tolerates 1 more failure."),
    ] {
        for (number, defect) in defects.iter().enumerate() {
            let mut evidence = Scene::of(&healthy(size)).evidence();
            evidence.probes.entry(Id(2)).or_default().is_current = true;
            assert_eq!(diagnose(&evidence).tolerated_failures, left + 1);
            defect(&mut evidence);
            assert_eq!(diagnose(&evidence).tolerated_failures, left, "defect {number}");
            let mut findings = diagnosis_of(&evidence).findings.into_iter();
            let message = findings.find(|it| it.check == "quorum").unwrap().message;
            assert!(message.contains("n2") && message.ends_with(verdict), "{message}");
        }
    }
    expect("quorum", &[("CORRUPT", Warning)], |it, alarm| {
        it.store.alarms = vec![alarm.into()]
    });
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
    expect_of_scene(
        "space",
        &[(None, Critical), (Some(700), Warning), (Some(1400), Ok)],
        |it, exempt| {
            let store = &mut report(&mut it.members, 1).store;
            (store.size_bytes, store.quota_bytes) = (1500, Some(1000));
            it.vitals.quota_exempt_bytes = exempt;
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

#[test]
fn a_small_history_that_nothing_compacts_is_mentioned() {
    for (compacted, is_daily, is_automatic, severity, text) in [
        (0, false, false, Info, "off, and no client has ever compacted"),
        (5, false, false, Info, "off, and n1 has seen no client compact"),
        (5, true, false, Ok, "A client compacts"),
        (0, false, true, Ok, "Automatic compaction is on"),
        (5, false, true, Ok, "Automatic compaction is on"),
    ] {
        let mut scene = Scene::healthy();
        if !is_daily {
            scene.history = History::Uncompacted(Box::new(History::Small));
        }
        for report in scene.members.iter_mut().flat_map(|it| &mut it.report) {
            let store = &mut report.store;
            (store.revision, store.compacted_revision, store.auto_compaction) = (6, compacted, is_automatic);
        }
        let finding = scene.worst("history");
        assert!(
            finding.severity == severity && finding.message.contains(text),
            "{finding:?}"
        );
    }
}

pub(super) fn writing(age: u64) -> BackupState {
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
    silence(&mut members, 1, Contact::Indirect);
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
            ..Certificate::default()
        }];
    });
    expect("certificates", &cases, |it, expires| {
        it.certificates = vec![Certificate {
            expires: NOW + 365 * DAY,
            ca_expires: Some(expires),
            ..Certificate::default()
        }];
    });
}

#[test]
fn a_rolling_upgrade_is_only_a_version_skew() {
    expect("versions", &[("0.1.2", Ok), ("0.2.0", Warning)], |it, version| {
        it.version = version.into()
    });
    let mut members = healthy(3);
    (2..=3).for_each(|id| report(&mut members, id).version = "0.2.0".into());
    let findings = diagnosis(&members).findings.into_iter();
    let problems: Vec<_> = findings
        .filter(|it| it.severity > Unknown)
        .map(|it| it.message)
        .collect();
    assert_eq!(problems, ["Versions differ: 0.1.2 on n1; 0.2.0 on n2, n3."]);
}

#[test]
fn an_anonymous_zookeeper_port_is_reported_while_authentication_is_enabled() {
    let mut members = healthy(3);
    for (value, severity) in [("true", Ok), ("false", Warning)] {
        report(&mut members, 1)
            .settings
            .insert("zookeeper-require-auth".into(), value.into());
        assert_eq!(worst("settings", &members).severity, severity);
    }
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

#[test]
fn an_upgrade_is_reported_until_it_is_finalized() {
    let mut scene = Scene::healthy();
    assert_eq!(scene.worst("upgrade").severity, Ok);
    scene.upgrade.state = UpgradeState::Reversible;
    let finding = scene.worst("upgrade");
    assert_eq!(finding.severity, Info);
    assert!(finding.fix.unwrap().contains("quorate upgrade finalize"));
    scene.upgrade.stale = true;
    assert_eq!(scene.worst("upgrade").severity, Unknown);
}

#[test]
fn a_rejected_member_is_told_to_rejoin() {
    let mut scene = Scene::healthy();
    scene.recent().rejected_members = 1;
    assert!(!scene.worst("peers").fix.unwrap().contains("--auto-rejoin"));
    silence(&mut scene.members, 3, Contact::None);
    for check in ["peers", "quorum"] {
        assert!(
            scene.worst(check).fix.unwrap().contains("`--auto-rejoin`"),
            "{check}"
        );
    }
}

#[test]
fn only_a_sole_voter_is_told_to_salvage() {
    for size in 1..=3 {
        let mut scene = Scene::of(&healthy(size));
        scene.vitals.corrupt_block = Some(true);
        let fix = scene.worst("integrity").fix.unwrap();
        assert_eq!(fix.contains("quorate salvage"), size == 1, "{fix}");
    }
}

#[test]
fn a_full_disk_reduces_the_margin() {
    for (size, severity) in [(1, Critical), (3, Critical), (5, Warning)] {
        let mut scene = Scene::of(&healthy(size));
        scene.vitals.disk_full = Some(true);
        let finding = scene.worst("quorum");
        assert_eq!(finding.severity, severity, "{finding:?}");
        assert!(
            finding
                .message
                .starts_with("A full disk has put n1 out of service.")
        );
    }
}

#[test]
fn the_fix_for_nospace_depends_on_its_cause() {
    let fix = |scene: &Scene| {
        let mut findings = diagnosis_of(&scene.evidence()).findings.into_iter();
        let alarm = findings.find(|it| it.message.starts_with("The NOSPACE alarm"));
        alarm.unwrap().fix.unwrap()
    };
    let mut scene = Scene::healthy();
    report(&mut scene.members, 1).store.alarms = vec!["NOSPACE".into()];
    scene.vitals.disk_full = Some(true);
    assert!(fix(&scene).starts_with("Free disk space on n1."));
    silence(&mut scene.members, 3, Contact::None);
    assert!(fix(&scene).starts_with("Start n3, or free disk space on n1."));
    let store = &mut report(&mut scene.members, 1).store;
    (store.size_bytes, store.quota_bytes) = (1000, Some(1000));
    assert!(fix(&scene).starts_with("Find what fills the store"));
}

#[test]
fn a_witness_counts_in_the_margin_only_while_it_can_vote() {
    let mut scene = Scene::healthy();
    scene.with_witness();
    assert!(scene.worst("quorum").message.ends_with("tolerates 1 failure."));
    assert_eq!(scene.worst("witness").severity, Severity::Ok);

    let view = scene.with_witness();
    (view.ready, view.problem) = (false, Some("no response".into()));
    assert!(scene.worst("quorum").message.ends_with("tolerates 0 failures."));

    scene.with_witness().copies = vec!["n1".into()];
    silence(&mut scene.members, 2, Contact::None);
    assert!(
        scene
            .worst("quorum")
            .message
            .ends_with("One more failure stops the cluster.")
    );
    assert!(scene.worst("witness").message.starts_with("Running on one copy"));
}

#[test]
fn a_witness_counts_only_if_either_half_could_take_over() {
    let defects: [fn(&mut Evidence); 4] = [
        |it| it.witness.members[0].copies = vec!["n1".into()],
        |it| drop(it.witness.members.pop()),
        |it| it.probes.entry(Id(2)).or_default().is_current = false,
        |it| report(&mut it.cluster.members, 1).store.alarms = vec!["CORRUPT".into()],
    ];
    for (number, defect) in defects.iter().enumerate() {
        let mut scene = Scene::healthy();
        scene.with_witness();
        let mut evidence = scene.evidence();
        assert_eq!(diagnose(&evidence).tolerated_failures, 1);
        defect(&mut evidence);
        assert_eq!(diagnose(&evidence).tolerated_failures, 0, "defect {number}");
    }
}
