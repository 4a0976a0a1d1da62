//! `checks/benchmarks/compare`: Quorate and etcd side by side, and the report made of it.

use anyhow::{Result, bail};
use clap::{Args, Parser, Subcommand};
use quorate_bench_compare::options::Common;
use quorate_bench_compare::{
    children, filled, goals, growth, kubernetes, lists, many, rates, report, results, rounds, scenario,
    space, suite, survey, sweep, threads,
};

/// Measures Quorate and a real etcd side by side: three nodes each, with their defaults, on the same disk,
/// under the same load, in turn.
#[derive(Debug, Parser)]
#[command(
    name = "checks/benchmarks/compare",
    args_conflicts_with_subcommands = true,
    after_help = "Examples:\n  checks/benchmarks/compare                         five rounds against etcd 3.7, and restarts after 500,000 puts\n  \
                  checks/benchmarks/compare --quick                 one short round, to see where one stands\n  \
                  checks/benchmarks/compare --etcd 3.6,3.7          against both\n  \
                  checks/benchmarks/compare --tls                   over TLS\n  \
                  checks/benchmarks/compare all                     everything that docs/performance.md shows\n  \
                  checks/benchmarks/compare rates                   everyday request rates from an ordinary client\n  \
                  checks/benchmarks/compare survey --only history/  CPU time of many kinds of work; here, reads of history\n  \
                  checks/benchmarks/compare lists                   30 lists of 1 GB under a memory limit of 512 MiB\n  \
                  checks/benchmarks/compare sweep                   how cost grows with values, clients, nodes and keys (long)\n  \
                  checks/benchmarks/compare growth                  CPU per put at 10 million keys against 100,000 (long)\n  \
                  checks/benchmarks/compare space                   latency of puts while a cluster gives space back (long)\n  \
                  checks/benchmarks/compare kubernetes              the load of a Kubernetes cluster\n  \
                  checks/benchmarks/compare many                    latency and memory with many watchers, leases, connections\n  \
                  checks/benchmarks/compare threads                 time of the leader's busiest threads per operation\n  \
                  checks/benchmarks/compare report                  tables and plots of docs/performance.md from the results of all"
)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    run: Run,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Every measurement that docs/performance.md shows, in about half an hour
    All(With<suite::Options>),
    /// CPU, latency, wake-ups and log syncs at everyday request rates
    Rates(With<rates::Plan>),
    /// CPU time of one member for many kinds of work, each at two sizes
    Survey(With<survey::Plan>),
    /// Concurrent lists of a store that is larger than the memory limit
    Lists(With<lists::Plan>),
    /// How cost grows with value size, clients, nodes and keys
    Sweep(Sweep),
    /// CPU per put at many keys against 100,000
    Growth(Growth),
    /// Latency of puts while a cluster gives back the space of deleted data
    Space(Space),
    /// Latency and CPU under the load of Kubernetes clusters
    Kubernetes(Kubernetes),
    /// Latency of puts and memory with many watchers, leases and connections
    Many(Many),
    /// Time that an operation takes on the leader's busiest threads: what bounds a member with many cores
    Threads(Threads),
    /// Tables and plots of docs/performance.md, from the results of `all`
    Report(report::Options),
}

/// The common options and those of one measurement.
#[derive(Debug, Args)]
struct With<T: Args> {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    plan: T,
}

#[derive(Debug, Args)]
struct Run {
    #[command(flatten)]
    common: Common,
    /// Rounds of all scenarios
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// One round with a fifth of the operations and a fifth of the filling. For orientation
    #[arg(long)]
    quick: bool,
    /// Only these scenarios, with commas between
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    only: Vec<String>,
    /// Do not fill a cluster with 500,000 puts: no memory, size or restarts
    #[arg(long)]
    no_fill: bool,
    /// With TLS for clients and between members, and certificates for both. Without the service that does
    /// nothing
    #[arg(long)]
    tls: bool,
    /// Do not measure what gRPC alone costs
    #[arg(long)]
    no_floor: bool,
}

#[derive(Debug, Args)]
struct Sweep {
    #[command(flatten)]
    common: Common,
    /// Only these, with commas between: by-value-size, by-clients, by-nodes, by-keys
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    only: Vec<String>,
}

#[derive(Debug, Args)]
struct Growth {
    #[command(flatten)]
    common: Common,
    /// Keys at the end
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(100_001..))]
    keys: u64,
    /// Puts at each size
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1..))]
    puts: u64,
}

#[derive(Debug, Args)]
struct Space {
    #[command(flatten)]
    common: Common,
    /// Bytes of data before 90 % of them are deleted, in GiB
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=1000))]
    size: u64,
}

#[derive(Debug, Args)]
struct Many {
    #[command(flatten)]
    common: Common,
    /// Only these, with commas between: many-watchers, many-leases, many-connections, many-returning
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    only: Vec<String>,
    /// Duration of each latency measurement
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(3..))]
    seconds: u32,
}

#[derive(Debug, Args)]
struct Kubernetes {
    #[command(flatten)]
    common: Common,
    /// Numbers of nodes, with commas between
    #[arg(long, value_delimiter = ',', default_value = "5000", value_name = "NUMBERS")]
    nodes: Vec<u64>,
    /// Pods that each node has from the start
    #[arg(long, default_value_t = 30)]
    pods_per_node: u64,
    /// Duration of the measurement
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
}

#[derive(Debug, Args)]
struct Threads {
    #[command(flatten)]
    common: Common,
    /// Rounds with each number of threads
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Threads for clients' connections, with commas between; 1: the one that does everything
    #[arg(long, value_delimiter = ',', default_value = "1,2", value_name = "NUMBERS")]
    client_threads: Vec<u32>,
}

fn main() -> Result<()> {
    let cli = Cli::parse();
    children::end_on_signals()?;
    match cli.command {
        None => run(&cli.run),
        Some(Command::All(options)) => suite::run(&options.common, &options.plan),
        Some(Command::Rates(options)) => {
            let mut bench = options.common.bench("rates")?;
            rates::run(&mut bench, &options.plan)?;
            println!("{}", rates::table(&bench.results, bench.peer()).text());
            bench.finish()
        }
        Some(Command::Survey(options)) => {
            let mut bench = options.common.bench("survey")?;
            println!("{}", survey::run(&mut bench, &options.plan)?);
            bench.finish()
        }
        Some(Command::Lists(mut options)) => {
            options.common.etcd.clear();
            let mut bench = options.common.bench("lists")?;
            lists::run(&mut bench, &options.plan)?;
            println!("{}", lists::table(&bench.results).text());
            bench.finish()
        }
        Some(Command::Sweep(options)) => {
            let mut bench = options.common.bench("sweep")?;
            sweep::run(&mut bench, &options.only)?;
            bench.finish()
        }
        Some(Command::Growth(growth)) => {
            let mut bench = growth.common.bench("growth")?;
            growth::run(&mut bench, growth.keys, growth.puts)?;
            println!("{}", growth::table(&bench.results, bench.peer()).text());
            println!("{}", growth::count_table(&bench.results, bench.peer()).text());
            bench.finish()
        }
        Some(Command::Space(mut options)) => {
            // The peer gives space back only when it is asked, and serves nobody meanwhile.
            options.common.etcd.clear();
            let mut bench = options.common.bench("space")?;
            space::run(&mut bench, options.size << 30)?;
            println!("{}", space::table(&bench.results).text());
            bench.finish()
        }
        Some(Command::Kubernetes(options)) => {
            let mut bench = options.common.bench("kubernetes")?;
            kubernetes::run(&mut bench, &options.nodes, options.pods_per_node, options.seconds)?;
            println!("{}", kubernetes::table(&bench.results, bench.peer()).text());
            bench.finish()
        }
        Some(Command::Many(options)) => {
            let mut bench = options.common.bench("many")?;
            many::run(&mut bench, &options.only, options.seconds.into())?;
            println!("{}", many::table(&bench.results).text());
            bench.finish()
        }
        Some(Command::Threads(mut options)) => {
            // The bound is our own, so no peer is fetched.
            options.common.etcd.clear();
            let mut bench = options.common.bench("threads")?;
            threads::run(&mut bench, options.rounds, &options.client_threads, 1.0)?;
            println!("{}", threads::table(&bench.results).text());
            bench.finish()
        }
        Some(Command::Report(options)) => report::run(&options),
    }
}

fn run(run: &Run) -> Result<()> {
    let (rounds, share) = if run.quick { (1, 0.2) } else { (run.rounds, 1.0) };
    let mut scenarios = scenario::all(share);
    if let Some(unknown) = run
        .only
        .iter()
        .find(|name| !scenarios.iter().any(|s| s.name == *name))
    {
        let names: Vec<&str> = scenarios.iter().map(|scenario| scenario.name).collect();
        bail!("there is no scenario {unknown}; there are {}", names.join(", "));
    }
    if !run.only.is_empty() {
        scenarios.retain(|scenario| run.only.iter().any(|name| name == scenario.name));
    }
    let plan = filled::Plan {
        puts: if run.quick { 100_000 } else { 500_000 },
        restarts: if run.quick { 1 } else { 3 },
    };
    let mut bench = run.common.bench("compare")?;
    if run.tls {
        bench.use_tls()?;
    }
    let floor = match run.no_floor || run.tls {
        true => None,
        false => Some(bench.floor()?),
    };
    rounds::run(&mut bench, floor.as_ref(), rounds, &scenarios)?;
    if !run.no_fill {
        filled::run(&mut bench, plan)?;
    }
    if run.quick {
        println!(
            "Quick: one short round, and {} puts in place of 500,000.\n",
            plan.puts
        );
    }
    for peer in bench.results.peers() {
        println!("{}", goals::measured(&bench.results, peer).text());
    }
    let prefix = if run.tls { results::TLS } else { "" };
    println!("{}", report::costs(&bench.results, prefix).text());
    bench.finish()
}

/// Clap checks its own rules in tests only.
#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_well_formed() {
        super::Cli::command().debug_assert();
    }
}
