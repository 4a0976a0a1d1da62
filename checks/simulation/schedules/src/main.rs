//! Runs one scenario under many thread schedules. `run` builds and starts this program.
//!
//! The scenarios keep their own records under std's locks and atomics. Those are not scheduling points, so a record
//! changes in the same step as the call before it. Such a lock must never be held across a scheduling point.

mod disk;
mod random;
mod scenarios;
mod scheduler;
mod stand_ins;

// Through `include!`, so that rustfmt leaves the copies alone.
include!("shipped.rs");

use shuttle::{Config, FailurePersistence, MaxSteps, Runner};

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name, first, count, command] = arguments
        .try_into()
        .expect("a scenario, a seed, a count and a command");
    let (first, count): (u64, u64) = (first.parse().expect("a seed"), count.parse().expect("a count"));
    let scenario = scenarios::named(&name);

    let mut config = Config::new();
    config.failure_persistence = FailurePersistence::None;
    config.silence_warnings = true;
    // A thread that polls for something that never happens.
    config.max_steps = MaxSteps::FailAfter(30_000_000);

    // Shuttle installs its panic hook in its first run. Ours replaces it, and exits before anything can catch the panic.
    Runner::new(scheduler::Stalling::new(0..1), config.clone()).run(|| {});
    let failing = name.clone();
    std::panic::set_hook(Box::new(move |panic| {
        let seed = random::seed();
        eprintln!(
            "{failing}: FAILED in schedule {}: {:.1000}",
            seed - first + 1,
            panic.to_string()
        );
        if count == 1 && std::env::var_os("RUST_BACKTRACE").is_some() {
            eprintln!("{}", std::backtrace::Backtrace::capture());
        }
        eprintln!("replay: {command} --only {failing} --seed {seed} --schedules 1");
        std::process::exit(1);
    }));
    Runner::new(scheduler::Stalling::new(first..first + count), config).run(scenario);

    println!(
        "{name}: {count} schedules from seed {first} passed, {} steps",
        scheduler::STEPS.get()
    );
    for (mark, hits) in quorate_marks::take() {
        println!("{hits:>12} {mark}");
    }
}
