//! `quorate bench`: turns the options into a load for [`quorate_load`], shows its progress and prints the result.

pub mod args;
pub mod check;
mod report;

use std::cell::RefCell;
use std::io::IsTerminal;

use args::{BenchCommand, LoadArgs};
use quorate_load::{Error, Kind, Load, MIN_WATCHED_VALUE_SIZE, Observer, Outcome, Pace, kubernetes};
use report::Report;

use crate::args::Output;
use crate::client::advice::with_advice;
use crate::client::progress::{Done, Progress};
use crate::client::{Cluster, Failure};
use crate::output;

/// `quorate bench …`
pub async fn run(command: BenchCommand) -> Result<(), Failure> {
    let (kind, watchers, args) = match command {
        BenchCommand::Put(load) => (Kind::Put, 0, load),
        BenchCommand::Range(range) => {
            let kind = Kind::Range {
                serializable: range.serializable,
                limit: range.limit,
            };
            (kind, 0, range.load)
        }
        BenchCommand::Txn(load) => (Kind::Txn, 0, load),
        BenchCommand::Connect(load) => (Kind::Connect, 0, load),
        BenchCommand::Watch(watch) => (Kind::Watched, watch.watchers, watch.load),
        BenchCommand::Lease(lease) => {
            let kind = Kind::Lease {
                renewals: lease.renewals,
            };
            (kind, 0, lease.load)
        }
        BenchCommand::Kubernetes(args) => {
            let (nodes, load) = (args.nodes, args.load());
            if !args.filled {
                let writers = plan(Kind::Put, 0, &load)?;
                kubernetes::fill(&writers, nodes, args.pods_per_node, &Terminal::new()).await?;
            }
            (Kind::Kubernetes { nodes }, args.api_servers, load)
        }
    };
    let load = plan(kind, watchers, &args)?;
    let outcome = measure(&load, args.warm_up, args.pace()).await?;
    crate::profile::warn();
    let report = Report {
        load: &load,
        args: &args,
        outcome: &outcome,
    };
    match args.generator.output {
        Output::Json => output::print(report.json().as_bytes()),
        Output::Table => output::print(report.table(output::styled()).as_bytes()),
    }
    Ok(outcome.verify(&load)?)
}

fn plan(kind: Kind, watchers: u32, args: &LoadArgs) -> Result<Load, Failure> {
    if kind == Kind::Watched && (args.value_size as usize) < MIN_WATCHED_VALUE_SIZE {
        return Err(Failure::usage(format!(
            "--value-size must be at least {MIN_WATCHED_VALUE_SIZE}: each watched value begins with a timestamp"
        )));
    }
    let (generator, keys) = (&args.generator, args.keys()?);
    let cluster = Cluster::with_servers(&generator.servers, &generator.tls, Some(generator.timeout))?;
    Ok(Load {
        kind,
        keys,
        value_size: args.value_size as usize,
        cluster: cluster.client().clone(),
        clients: generator.clients as usize,
        watchers: watchers as usize,
        connections: generator.connections as usize,
        // A thread without a connection would have nothing to do.
        threads: generator.threads.min(generator.connections) as usize,
        timeout: generator.timeout,
        dial_timeout: generator.servers.dial_timeout,
        seed: generator.seed,
    })
}

/// Runs a load under the control of the terminal.
async fn measure(load: &Load, warm_up: u64, pace: Pace) -> Result<Outcome, Failure> {
    Ok(quorate_load::measure(load, warm_up, pace, &Terminal::new()).await?)
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Connect(_) => Failure::unreachable(error.to_string()),
            Error::AllFailed(message) => {
                Failure::refused(Error::AllFailed(with_advice(&message)).to_string())
            }
            _ => Failure::refused(error.to_string()),
        }
    }
}

/// Stops a run at Ctrl-C, and draws a progress bar if standard error is a terminal.
struct Terminal(Option<RefCell<Progress>>);

impl Terminal {
    fn new() -> Terminal {
        Terminal(
            std::io::stderr()
                .is_terminal()
                .then(|| RefCell::new(Progress::new())),
        )
    }
}

impl Observer for Terminal {
    fn progress(&self, run: quorate_load::Progress) {
        let Some(bar) = &self.0 else { return };
        let rate = run.begun as f64 / run.elapsed.as_secs_f64().max(0.001);
        let by_total = run.pace.total.map(|all| Done { done: run.begun, all });
        // An estimate from the rate so far.
        let by_time = run.pace.duration.map(|all| Done {
            done: run.begun,
            all: (rate * all.as_secs_f64()) as u64,
        });
        // The limit that ends the run first.
        let done = by_total.into_iter().chain(by_time).min_by_key(|done| done.all);
        let what = if run.is_warm_up {
            "warming up"
        } else {
            run.kind.name()
        };
        bar.borrow_mut().show(&format!("{what}, {rate:.0}/s"), done);
    }

    async fn interrupted(&self) {
        if tokio::signal::ctrl_c().await.is_err() {
            // Without a handler the signal ends the program by itself.
            std::future::pending::<()>().await;
        }
    }
}
