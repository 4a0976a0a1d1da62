//! Every alert rule, and every condition on the troubleshooting page, with the check that finds it. The tests read
//! those two files, so a new rule or table row fails them until it is listed here. The conditions are provoked on
//! constructed reports; the CLI's process tests provoke a selection on real members.

use std::fs;
use std::path::Path;

use quorate_admin::Id;
use quorate_admin::cluster::{BackupState, Certificate, Contact, MemberReport};
use quorate_admin::doctor::Severity::{self, Critical, Info, Warning};
use quorate_admin::repair::{ConflictKind, RepairState};

use super::clients::FAILURE_CODES;
use super::conflicts::tests::conflict;
use super::history::History;
use super::repairs::tests as repairs;
use super::tests::{Scene, writing};
use crate::cluster::health::tests::{NOW, report, silence};

/// The names of one condition, the check that finds it, the severity, and how to provoke it. A name is that of an
/// alert, a part of the first cell of a table row, or a heading, which then stands for its whole section.
type Condition = (&'static [&'static str], &'static str, Severity, fn(&mut Scene));

const CONDITIONS: &[Condition] = &[
    (
        // A process that has exited cannot say why, so the finding points to its log.
        &[
            "QuorateMemberDown",
            "## A member does not start",
            "`is corrupt at offset`",
            "`has reached its repair limit`",
            "`the disk is probably failing`",
            "`was replaced by a recovered one`",
            "`permanently removed from the cluster`",
            "`unhealthy cluster`",
            "`not enough started members`",
        ],
        "quorum",
        Critical,
        |it| down(it, 3),
    ),
    (
        &["QuorateNoMajority", "A majority is down"],
        "quorum",
        Critical,
        |it| {
            (2..=3).for_each(|id| down(it, id));
        },
    ),
    (
        &["`another membership change is under way`"],
        "quorum",
        Info,
        |it| {
            leader(it).raft.outgoing_voters = vec![Id(1), Id(2)];
        },
    ),
    (&["QuorateWitnessUnusable"], "witness", Warning, |it| {
        it.with_witness().problem = Some("no response".into())
    }),
    (&["QuorateRunningOnWitness"], "witness", Critical, |it| {
        it.with_witness().copies = vec!["n1".into()]
    }),
    (&["QuorateMemberOutdated"], "witness", Critical, |it| {
        it.with_witness().outdated_by = vec!["n2".into()]
    }),
    (&["QuorateNoLeader"], "elections", Critical, |it| {
        it.vitals.leaderless_ms = 60_000
    }),
    (
        &[
            "QuorateLeaderChanges",
            "`n1 is transferring leadership",
            "`the process of leader n1 has ended`",
            "`no heartbeat from leader",
            "`leader n1 has stepped down or restarted`",
            "`lost contact with a majority`",
            "`saw a higher term",
        ],
        "elections",
        Warning,
        |it| it.vitals.failovers.extend(3..7),
    ),
    (&["`first election after its start`"], "restarts", Warning, |it| {
        it.vitals.crashes = 3
    }),
    (
        &["QuoratePeerDisconnected", "Members cannot reach each other"],
        "connections",
        Warning,
        |it| report(&mut it.members, 2).raft.connected = vec![Id(1)],
    ),
    (
        &[
            "QuorateMemberRefused",
            "`was last seen with a different data directory`",
            "`is older than when it was last seen`",
            "`has diverged from the one last seen`",
        ],
        "peers",
        Critical,
        |it| {
            down(it, 3);
            it.recent().rejected_members = 1;
        },
    ),
    (
        &[
            "`cluster ID mismatch`",
            "`--lease-reads` settings differ",
            "`does not use TLS`",
            "`the peer presented`",
        ],
        "peers",
        Warning,
        |it| {
            down(it, 3);
            it.recent().rejected_peer_connections = 1;
        },
    ),
    (&["`does not speak the etcd API`"], "peers", Info, |it| {
        it.recent().rejected_peer_connections = 1;
    }),
    (&["QuorateMemberBehind"], "replication", Warning, |it| {
        leader(it).raft.commit = 10_001
    }),
    (
        &["`has not caught up with the cluster`"],
        "replication",
        Warning,
        |it| it.vitals.is_joining = true,
    ),
    (&["state machine is stuck"], "replication", Critical, |it| {
        leader(it).apply_stalled_ms = 15_000
    }),
    (
        &["QuorateStoreDamaged", "`is corrupt at bytes`"],
        "integrity",
        Critical,
        |it| {
            it.vitals.corrupt_block = Some(true);
        },
    ),
    (&["The `CORRUPT` alarm"], "integrity", Critical, |it| {
        it.vitals.suspect = Some(true)
    }),
    (&["QuorateRepairBlocked"], "repairs", Critical, |it| {
        repairs::repair(it, RepairState::Blocked, 1)
    }),
    (&["QuorateRepairSlow"], "repairs", Warning, |it| {
        repairs::repair(it, RepairState::Rebuilding, 1)
    }),
    (&["QuorateRepeatedRepairs"], "repairs", Warning, |it| {
        repairs::repair(it, RepairState::Healthy, 3)
    }),
    (&["QuorateHistoryConflict"], "peers", Critical, |it| {
        conflict(it, ConflictKind::Forked)
    }),
    (&["QuorateKeptData"], "repairs", Warning, repairs::keep),
    (&["QuorateScrubOverdue"], "scrub", Warning, |it| {
        repairs::report(it).scrub.overdue = true
    }),
    (&["QuorateDiskStalls", "Disks stall"], "disk", Warning, |it| {
        leader(it).disk_stalls = 1
    }),
    (&["QuorateSlowDisk"], "disk", Critical, |it| {
        leader(it).sync_p99_ms = Some(1024.0)
    }),
    (
        &["QuorateSlowNetwork", "The network is slow"],
        "network",
        Warning,
        |it| {
            leader(it).round_trips_ms.insert(Id(2), 151.0);
        },
    ),
    (&["QuorateSlowWrites"], "requests", Warning, |it| {
        (it.recent().writes, it.recent().slow_writes) = (1000, 11);
    }),
    (
        &["QuorateFailedCalls", "`request timed out`"],
        "requests",
        Warning,
        |it| calls(it, "Unavailable"),
    ),
    (&["`too many requests`"], "requests", Warning, |it| {
        calls(it, "ResourceExhausted")
    }),
    (&["`request is too large`"], "requests", Info, |it| {
        calls(it, "InvalidArgument")
    }),
    (
        &["`required revision has been compacted`"],
        "requests",
        Info,
        |it| calls(it, "OutOfRange"),
    ),
    (&["`permission denied`"], "requests", Info, |it| {
        calls(it, "PermissionDenied")
    }),
    (
        &[
            "`closed the unencrypted connection`",
            "`signed by an unknown authority`",
            "`requires a client certificate`",
            "`is valid for`",
            "Any other rejection of a certificate",
        ],
        "clients",
        Warning,
        |it| it.recent().failed_handshakes = 10,
    ),
    (&["Only requests from a web page fail"], "clients", Info, |it| {
        it.recent().refused_origins = 1
    }),
    (
        &[
            "`the request needs more memory`",
            "`the write was applied, but its response needs more memory`",
            "`too many requests are waiting for memory`",
        ],
        "memory",
        Warning,
        |it| it.recent().memory_refusals = 1,
    ),
    (&["Large reads time out"], "memory", Warning, |it| {
        it.vitals.memory_wait_ms = 10_000
    }),
    (&["`closing a client connection`"], "memory", Warning, |it| {
        it.recent().stalled_connections = 1
    }),
    (&["QuorateOpenFiles"], "files", Warning, |it| {
        it.files().open = 801
    }),
    (
        &["New connections hang or are closed at once"],
        "files",
        Critical,
        |it| it.files().connections = 800,
    ),
    (
        &[
            "QuorateAlarm",
            "`database space exceeded`",
            "## The disk or the quota is full",
        ],
        "space",
        Critical,
        |it| leader(it).store.alarms = vec!["NOSPACE".into()],
    ),
    (
        &["QuorateDiskFull", "`member's disk is full`"],
        "space",
        Critical,
        |it| it.vitals.disk_full = Some(true),
    ),
    (&["`corrupt cluster`"], "space", Critical, |it| {
        leader(it).store.alarms = vec!["CORRUPT".into()]
    }),
    (&["QuorateQuotaNearlyReached"], "space", Warning, |it| {
        let store = &mut leader(it).store;
        (store.size_bytes, store.quota_bytes) = (901, Some(1000));
    }),
    (&["### What fills the store"], "history", Warning, |it| {
        leader(it).store.quota_bytes = Some(60_000_000);
        it.history = History::Measured {
            live: 1_000_000,
            history: 39_000_000,
        };
    }),
    (
        &["QuorateBackupStale", "The archive falls behind"],
        "backup",
        Critical,
        |it| {
            leader(it).backup = Some(writing(300_001));
        },
    ),
    (
        &["QuorateBackupNotRunning", "No member writes the archive"],
        "backup",
        Critical,
        |it| {
            report(&mut it.members, 2).backup = Some(BackupState::default());
        },
    ),
    (&["QuorateBackupFailing"], "backup", Warning, |it| {
        leader(it).backup.insert(writing(0)).error = Some("access denied".into());
    }),
    (
        &["QuorateBackupGap", "`backup status` exits with code 1"],
        "backup",
        Warning,
        |it| {
            leader(it).backup.insert(writing(0)).gaps = 1;
        },
    ),
    (&["QuorateBackupLoss"], "backup", Warning, |it| {
        leader(it).backup = Some(writing(0));
        let follower = &mut report(&mut it.members, 2).backup;
        follower.insert(BackupState::default()).error = Some("the timeline is missing".into());
    }),
    (
        &[
            "QuorateBackupKeysDiffer",
            "`refusing to write the backup in clear text`",
        ],
        "settings",
        Warning,
        |it| {
            for (id, key) in [(1, ""), (2, "age1key")] {
                report(&mut it.members, id)
                    .settings
                    .insert("backup-key-file".into(), key.into());
            }
        },
    ),
    (&["QuorateEmptyStart"], "backup", Critical, |it| {
        it.vitals.abandoned_timeline = Some(1)
    }),
    (
        &["QuorateCertificateExpires", "`has expired`"],
        "certificates",
        Critical,
        |it| {
            let (purpose, expires) = ("client port".into(), NOW + 6 * 86_400_000);
            leader(it).certificates = vec![Certificate {
                purpose,
                expires,
                ..Certificate::default()
            }];
        },
    ),
    (
        &[
            "QuorateServiceChecksCritical",
            "Nearly all checks are critical",
            "`HTTP and TCP checks are off`",
        ],
        "services",
        Critical,
        |it| services(it).critical = 9,
    ),
    (&["An instance has disappeared"], "services", Warning, |it| {
        services(it).recently_removed = 10
    }),
    (
        &["QuorateServiceChecksDelayed", "Checks are delayed"],
        "services",
        Warning,
        |it| services(it).delay_ms = 10_001,
    ),
    (
        &[
            "QuorateServiceChecksDelegated",
            "`the leader cannot reach a service",
        ],
        "services",
        Warning,
        |it| services(it).is_delegating = true,
    ),
    (&["DNS returns SERVFAIL"], "quorum", Critical, |it| {
        (2..=3).for_each(|id| down(it, id))
    }),
    (
        &["QuorateZooKeeperDisconnects", "## ZooKeeper clients fail"],
        "clients",
        Warning,
        |it| it.recent().zookeeper_disconnects = 10,
    ),
    (
        &["QuorateConsulFailedRequests", "## Consul requests fail"],
        "requests",
        Warning,
        |it| (it.recent().consul_requests, it.recent().consul_failures) = (1000, 60),
    ),
    (&["QuorateAuditLogIncomplete"], "audit", Warning, |it| {
        it.members.truncate(1);
        it.vitals.audit.insert(Default::default()).last_drop_ms = Some(0)
    }),
    (&["`not capable`"], "versions", Warning, |it| {
        leader(it).version = "0.2.0".into()
    }),
];

/// Rows about the arguments of a command that runs without a cluster. No cluster is in such a state.
const NOT_ABOUT_A_CLUSTER: [&str; 2] = ["asks for `--backup`", "`restore` rejects a time"];

fn leader(scene: &mut Scene) -> &mut MemberReport {
    report(&mut scene.members, 1)
}

fn services(scene: &mut Scene) -> &mut quorate_member::CheckSummary {
    let summary = scene.vitals.services.insert(Default::default());
    summary.checks = 10;
    summary
}

fn down(scene: &mut Scene, id: usize) {
    silence(&mut scene.members, id, Contact::None);
}

/// Six percent of the calls end with this code.
fn calls(scene: &mut Scene, code: &str) {
    scene.recent().calls = [("OK".into(), 940), (code.into(), 60)].into();
}

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)).expect(path)
}

/// Each condition of a page as its heading and the first cell of its row. A section without a table is one
/// condition, with an empty cell. The index before the first section is skipped.
fn conditions_of(page: &str) -> Vec<(&str, &str)> {
    let (mut found, mut is_in_table) = (Vec::new(), false);
    for line in page.lines() {
        if line.starts_with("##") {
            found.push((line, ""));
        } else if let (true, Some(row), Some(&(heading, _))) =
            (is_in_table, line.strip_prefix("| "), found.last())
        {
            found.retain(|known| *known != (heading, ""));
            found.push((heading, row.split(" | ").next().unwrap_or(row)));
        }
        is_in_table = line.starts_with("| ---") || is_in_table && line.starts_with('|');
    }
    found
}

#[test]
fn every_alert_and_every_documented_condition_has_a_check() {
    let (alerts, page) = (
        read("packaging/monitoring/alerts.yml"),
        read("docs/operations/troubleshooting.md"),
    );
    let alerts = alerts
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "));
    let described: Vec<_> = alerts
        .map(|alert| (alert, ""))
        .chain(conditions_of(&page))
        .collect();
    let names = || {
        CONDITIONS
            .iter()
            .flat_map(|(names, ..)| *names)
            .chain(&NOT_ABOUT_A_CLUSTER)
    };
    let covers = |name: &str, (title, cell): (&str, &str)| name == title || cell.contains(name);

    let mut unchecked = described.clone();
    unchecked.retain(|condition| !names().any(|name| covers(name, *condition)));
    assert!(
        unchecked.is_empty(),
        "add a check, and list it in CONDITIONS: {unchecked:#?}"
    );
    let outdated: Vec<_> = names()
        .filter(|name| !described.iter().any(|it| covers(name, *it)))
        .collect();
    assert!(
        outdated.is_empty(),
        "these are no longer described: {outdated:#?}"
    );
}

#[test]
fn every_condition_is_found_by_its_check() {
    for &(names, check, severity, provoke) in CONDITIONS {
        let mut scene = Scene::healthy();
        let before = scene.findings(check);
        provoke(&mut scene);
        let after = scene.worst(check);
        assert!(
            before.iter().all(|it| it.severity < severity),
            "{names:?}: {before:?}"
        );
        assert_eq!(after.severity, severity, "{names:?}: {after:?}");
    }
}

#[test]
fn failed_calls_are_those_of_the_alert() {
    let codes = format!("grpc_code=~\"{}\"", FAILURE_CODES.join("|"));
    assert!(read("packaging/monitoring/alerts.yml").contains(&codes));
}

#[test]
fn the_manual_lists_every_check() {
    let manual = read("docs/reference/diagnostics.md");
    for (name, _) in super::CHECKS {
        assert!(manual.contains(&format!("\n| `{name}` | ")), "{name}");
    }
}
