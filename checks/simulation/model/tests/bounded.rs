//! The searches of every test run: each model from empty logs and from each state of the corpus, up to a
//! number of states. Other tests show that the checker finds bugs.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_model::cluster::Cluster;
use quorate_model::kind::Kind;
use quorate_model::node::Rules;
use quorate_model::report;
use quorate_model::script::{Played, Script, corpus, status, told, walks};
use quorate_model::search::{End, Limits, Report, Violation, search};
use quorate_model::state::{Bounds, State};
use quorate_raft::Membership;
use quorate_testkit::campaign::{is_full, short_or_full};
use stateright::Model;

/// Limits for a test run. The command line searches further.
fn limits(states: usize) -> Limits {
    Limits {
        // The number of states ends a search, not the clock, so that every machine searches the same.
        time: Duration::from_secs(3600),
        memory: u64::MAX,
        states,
        depth_first: false,
    }
}

fn must_hold(kind: Kind, name: &str, level: u8, report: &Report) {
    println!("{}", report::line(kind, name, level, report));
    if let Some(violation) = &report.violation {
        panic!("{name}: {}\n{}", violation.invariant, violation.path.join("\n"));
    }
}

/// Searches the first level of each model completely, and checks that it contains what the model is about.
#[test]
fn the_invariants_hold_on_the_first_level_of_each_model() {
    let first_levels: [(&str, usize, &[&str]); 4] = [
        ("initial", 5_000, &["leads", "commits", "applies"]),
        (
            "elected-to-change",
            50_000,
            &["enters a joint configuration", "changes the configuration"],
        ),
        (
            "elected-to-compact",
            10_000,
            &["compacts", "sends a snapshot", "installs a snapshot"],
        ),
        (
            "witness-elected",
            500,
            &["writes to the witness", "commits under a cover"],
        ),
    ];
    for (kind, (name, least, contained)) in Kind::ALL.into_iter().zip(first_levels) {
        let (cluster, state) = start(kind, name);
        let bounds = kind.bounds(1);
        let before = cluster.seen();
        let report = search_from(cluster, &state, bounds);
        must_hold(kind, name, 1, &report);
        assert_eq!(report.end, End::Exhausted, "all of the first level");
        assert!(report.unique > least, "only {} states", report.unique);
        for what in contained {
            let more = report.seen.get(what) > before.get(what);
            assert!(more, "nobody {what} at the first level of {kind}");
        }
    }
}

/// The cluster and the state of the start with this name.
fn start(kind: Kind, name: &str) -> (Cluster, State) {
    if name == "initial" {
        let cluster = kind.cluster(None, None);
        let first = cluster.first().clone();
        return (cluster, first);
    }
    let mut stories = told().expect("a readable corpus");
    stories.retain(|script| script.name == name);
    let played = stories.remove(0).play().expect("it can be played");
    assert_eq!(played.kind, kind);
    (played.cluster, played.state)
}

fn search_from(mut cluster: Cluster, state: &State, bounds: Bounds) -> Report {
    cluster.start_from(state, bounds);
    search(cluster, limits(usize::MAX))
}

/// Searches from each script twice: far within small bounds, and a few steps within large ones. Returns the
/// number of events by kind, and the number of starts of each model. The short campaign searches a tenth of
/// the states.
fn hold_from_each(
    scripts: Vec<Script>,
    levels: [(u8, usize); 2],
    least: usize,
) -> (BTreeMap<&'static str, u64>, BTreeMap<Kind, usize>) {
    let mut seen: BTreeMap<&'static str, u64> = BTreeMap::new();
    let mut kinds: BTreeMap<Kind, usize> = BTreeMap::new();
    let divisor = short_or_full(10, 1);
    for script in scripts {
        let mut unique = 0;
        for (level, states) in levels {
            let played = script
                .play()
                .unwrap_or_else(|error| panic!("{}: {error}", script.name));
            let mut cluster = played.cluster;
            let bounds = played.kind.bounds_from(level, &cluster, &played.state);
            cluster.start_from(&played.state, bounds);
            let report = search(cluster, limits(states / divisor));
            must_hold(played.kind, &script.name, level, &report);
            unique += report.unique;
            for (what, count) in report.seen {
                *seen.entry(what).or_default() += count;
            }
        }
        assert!(unique >= least / divisor, "{}: only {unique} states", script.name);
        *kinds.entry(script.kind().expect("it was played")).or_default() += 1;
    }
    (seen, kinds)
}

#[test]
fn the_invariants_hold_from_each_state_that_a_walk_has_found() {
    let stories = walks().expect("a readable corpus");
    let (_, kinds) = hold_from_each(stories, [(2, 4_000), (7, 3_000)], 3_000);
    assert!(
        kinds.values().sum::<usize>() >= 30 && kinds.len() == 3,
        "{kinds:?}"
    );
}

#[test]
fn the_invariants_hold_from_each_handwritten_state() {
    let stories = told().expect("a readable corpus");
    let (seen, kinds) = hold_from_each(stories, [(2, 14_000), (7, 8_000)], 8_000);
    println!("{kinds:?} {seen:?}");
    assert!(
        kinds.values().sum::<usize>() >= 30 && kinds.len() == 4,
        "{kinds:?}"
    );
    if !is_full() {
        return;
    }
    let needed = [
        "leads",
        "commits",
        "truncates its disk",
        "restarts",
        "serves a read",
        "enters a joint configuration",
        "changes the configuration",
        "sends a snapshot",
        "installs a snapshot",
        "compacts",
        "has two writes on their way",
        "takes two inputs at once",
        "fills a cold Append",
    ];
    for what in needed {
        assert!(seen.contains_key(what), "nobody {what} anywhere");
    }
}

/// Three voters that forget their vote at a restart.
fn forgetful() -> Cluster {
    forgetful_by(Kind::Static.rules(), false)
}

/// The same with lease reads on, and with symmetry if `nameless`.
fn leasing_and_forgetful(nameless: bool) -> Cluster {
    forgetful_by(Kind::Static.leasing(), nameless)
}

fn forgetful_by(mut rules: Rules, nameless: bool) -> Cluster {
    rules.forgetful = true;
    let config = Membership::of((1..=3).map(quorate_base::NodeId));
    let mut cluster = Cluster::new(3, &config, rules);
    if nameless {
        cluster.take_names_for_nothing();
    }
    let bounds = Bounds {
        campaigns: 2,
        crashes: 1,
        ..Bounds::default()
    };
    let first = cluster.first().clone();
    cluster.start_from(&first, bounds);
    cluster
}

#[test]
fn the_checker_finds_a_forgotten_vote_and_prints_a_valid_path() {
    let report = search(forgetful(), limits(usize::MAX));
    let violation = report.violation.expect("two votes in a term");
    assert!(
        violation.invariant.contains("(S1)") || violation.invariant.contains("(S8)"),
        "{}",
        violation.invariant
    );
    let cluster = forgetful();
    let mut state = cluster.init_states().remove(0);
    for words in &violation.path {
        let action = cluster
            .read(&state, words)
            .unwrap_or_else(|| panic!("{words} is possible"));
        state = cluster.next_state(&state, action).expect("it makes a difference");
    }
    assert_eq!(state.violation, Some(violation.invariant));
}

/// `check` prints one action a line, and `replay` must accept each.
#[test]
fn replaying_a_printed_path_leads_to_the_same_state() {
    let show = |played: &Played| {
        let network = played.cluster.network(&played.state);
        let mut lines: Vec<String> = network.iter().map(|(_, parcel)| parcel.to_string()).collect();
        let node = |id| played.cluster.node(&played.state, quorate_base::NodeId(id));
        lines.extend((1..).map_while(node).map(|node| status(&node)));
        lines.sort();
        lines
    };
    for script in corpus().expect("a readable corpus") {
        let played = script.play().expect("it can be played");
        let violation = Violation {
            invariant: "two\nlines".into(),
            path: Vec::new(),
        };
        let name = script.name;
        let text = report::path(&played, &violation);
        let again = Script { name, text };
        let again = again
            .play()
            .unwrap_or_else(|error| panic!("{}: {error}", again.name));
        assert_eq!(show(&played), show(&again));
    }
}

#[test]
fn the_same_search_sees_the_same_states() {
    let run = |depth_first| {
        let (mut cluster, state) = start(Kind::Snapshots, "elected-to-compact");
        cluster.start_from(&state, Kind::Snapshots.bounds(1));
        let all = Limits {
            depth_first,
            ..limits(usize::MAX)
        };
        search(cluster, all).unique
    };
    assert_eq!(run(false), run(false));
    assert_eq!(
        run(false),
        run(true),
        "breadth first and depth first see the same"
    );
}

#[test]
fn each_level_allows_more_than_the_one_before() {
    for kind in Kind::ALL {
        for level in 1..20 {
            let (less, more) = (kind.bounds(level), kind.bounds(level + 1));
            assert!(
                less.is_within(&more) && less != more,
                "{kind}, level {level}: {less} / {more}"
            );
        }
    }
}

/// With symmetry, a path is printed with the node ids of its beginning.
#[test]
fn a_path_found_with_symmetry_is_valid_without() {
    let report = search(leasing_and_forgetful(true), limits(usize::MAX));
    let violation = report.violation.expect("two votes in a term");
    let cluster = leasing_and_forgetful(false);
    let mut state = cluster.init_states().remove(0);
    for words in &violation.path {
        let action = cluster
            .read(&state, words)
            .unwrap_or_else(|| panic!("{words} is possible"));
        state = cluster.next_state(&state, action).expect("it makes a difference");
    }
    assert_eq!(state.violation, Some(violation.invariant));
}
