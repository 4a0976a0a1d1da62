//! How a campaign counts and judges its seeds.

use std::sync::Mutex;

use quorate_sim::campaign::{Campaign, Tally};
use quorate_sim::failure::Failure;
use quorate_sim::{Excuse, Report};

fn campaign(seeds: u64) -> Campaign {
    Campaign {
        first: 7,
        seeds,
        operations: None,
        threads: 2,
        twice: false,
        zookeeper: false,
        tiny: false,
    }
}

#[test]
fn seeds_are_counted_and_judged() {
    let seen = Mutex::new(Vec::new());
    let judge = |report: &Report| match report.params.seed {
        8 => Err("eight".to_owned()),
        _ => Ok(()),
    };
    let tally = campaign(3).run(judge, |seed, failure, _| {
        seen.lock().unwrap().push((seed, failure.is_some()));
    });
    let mut seen = seen.into_inner().unwrap();
    seen.sort_unstable();
    assert_eq!(seen, [(7, false), (8, true), (9, false)]);
    assert_eq!((tally.seeds(), tally.passed, tally.next), (3, 2, 10));
    assert_eq!(tally.failed[&8], Failure::Correctness("eight".into()));
    assert_eq!(tally.exit_code(), 12);
    assert!(tally.total() >= 2_000 && tally.elections >= 2);
}

#[test]
fn a_campaign_ends_when_it_has_its_operations() {
    let few = Campaign {
        operations: Some(1),
        threads: 1,
        twice: true,
        ..campaign(100)
    };
    let tally = few.run(|_| Ok(()), |_, _, _| {});
    assert_eq!((tally.seeds(), tally.exit_code()), (1, 0));
}

#[test]
fn more_than_one_excuse_in_a_thousand_is_a_failure() {
    let excuse = || Excuse::NoHolder {
        able: Default::default(),
        last: quorate_base::Index(1),
    };
    let mut tally = Tally {
        passed: 999,
        ..Tally::default()
    };
    assert_eq!(tally.exit_code(), 0);
    tally.excused.insert(3, excuse());
    assert_eq!(tally.exit_code(), 11);
    tally.passed = 1_000;
    assert_eq!(tally.exit_code(), 0);
    tally.failed.insert(5, Failure::Crash(String::new()));
    assert_eq!(tally.exit_code(), 10);
}
