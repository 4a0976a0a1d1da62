//! Sends the same generated requests to two servers, a real etcd and Quorate, and compares the answers field
//! by field, status codes and texts included.
//!
//! | module | what is in it |
//! | --- | --- |
//! | [`generate`] | makes up steps from a seed |
//! | [`step`] | one step: who asks, and for what |
//! | [`schema`] | requests and answers as JSON, protobuf and text |
//! | [`server`], [`client`], [`watch`], [`waiting`], [`paths`] | one server, and how to ask it |
//! | [`pair`] | two servers that get the same steps |
//! | [`normal`] | what may differ, and the first field that does |
//! | [`series`] | the metrics of both |
//! | [`order`] | the order of keys that are equal to a sort |
//! | [`known`] | the differences that are meant, with reasons |
//! | [`shrink`] | finds the steps that a difference needs |

mod client;
mod generate;
mod known;
mod normal;
mod order;
mod pair;
mod paths;
mod schema;
mod series;
mod server;
mod shrink;
mod step;
mod waiting;
mod watch;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

use crate::generate::Generator;
use crate::normal::Difference;
use crate::pair::{Outcome, Pair};
use crate::server::Ports;
use crate::step::Step;

/// Sends the same generated requests to two servers and compares the answers.
///
/// A server is a command that takes etcd's flags, such as "target/debug/quorate serve", or the address of one
/// that runs and is empty, such as 127.0.0.1:2379.
#[derive(Parser)]
struct Arguments {
    /// The server that is right: a real etcd.
    left: String,
    /// The server that is checked.
    right: String,
    /// What the requests are made up from. The second pair of servers gets the next seed, and so on.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many requests to send.
    #[arg(long, default_value_t = 10_000)]
    requests: usize,
    /// How many requests one pair of servers gets before the next pair is started.
    #[arg(long, default_value_t = 2_000)]
    each: usize,
    /// Only requests that need no users.
    #[arg(long)]
    without_users: bool,
    /// After a difference, go on with the next seed, and list each kind of difference once.
    #[arg(long)]
    keep_going: bool,
    /// After a difference, look for the steps that it needs: at most this many attempts, each with new
    /// servers.
    #[arg(long, default_value_t = 0)]
    shrink: usize,
    /// Send the steps of this file instead: one JSON object a line, as a difference prints them.
    #[arg(long)]
    replay: Option<PathBuf>,
    /// Print each step before it is sent.
    #[arg(long)]
    verbose: bool,
    /// Where the data directories go.
    #[arg(long, default_value_os_t = std::env::temp_dir().join("quorate-compare"))]
    directory: PathBuf,
    /// The first of 200 ports on 127.0.0.1 that the servers may use.
    #[arg(long, default_value_t = 32_000)]
    ports: u16,
}

/// What a run has seen.
#[derive(Default)]
struct Summary {
    requests: usize,
    /// How often each answer came, by method.
    answers: BTreeMap<(String, String), BTreeMap<String, usize>>,
    known: BTreeMap<&'static str, (&'static str, usize)>,
    differences: BTreeMap<String, usize>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // Whatever ends the run drops the servers, which ends their processes.
    tokio::select! {
        outcome = run(&arguments) => outcome,
        _ = interrupt.recv() => anyhow::bail!("interrupted"),
        _ = terminate.recv() => anyhow::bail!("terminated"),
    }
}

async fn run(arguments: &Arguments) -> Result<ExitCode> {
    let mut ports = Ports::from(arguments.ports);
    let mut summary = Summary::default();
    if let Some(file) = &arguments.replay {
        let text = std::fs::read_to_string(file).with_context(|| file.display().to_string())?;
        let steps: serde_json::Result<Vec<Step>> = text
            .lines()
            .filter(|line| line.starts_with('{'))
            .map(serde_json::from_str)
            .collect();
        replay(arguments, &steps?, &mut ports, &mut summary).await?;
    } else {
        let mut seed = arguments.seed;
        while summary.requests < arguments.requests
            && (summary.differences.is_empty() || arguments.keep_going)
        {
            generated(arguments, seed, &mut ports, &mut summary).await?;
            seed += 1;
        }
    }
    summary.print();
    Ok(ExitCode::from(u8::from(!summary.differences.is_empty())))
}

/// Sends the steps that a seed gives to a new pair, up to the first difference.
async fn generated(arguments: &Arguments, seed: u64, ports: &mut Ports, summary: &mut Summary) -> Result<()> {
    let mut pair = start(arguments, ports).await?;
    let mut generator = Generator::new(seed, !arguments.without_users);
    let mut steps = Vec::new();
    while steps.len() < arguments.each && summary.requests < arguments.requests {
        let step = generator.next();
        steps.push(step.clone());
        if arguments.verbose {
            println!("{} {step}", steps.len());
        }
        match pair
            .run(&step)
            .await
            .with_context(|| format!("seed {seed}, step {}: {step}", steps.len()))?
        {
            Outcome::Same(answer) => {
                summary.count(&step, &answer);
                generator.observe(&step, &answer);
            }
            Outcome::NoJudge => {
                println!(
                    "seed {seed}, step {}: the left server has ended by itself: {step}",
                    steps.len()
                );
                return Ok(());
            }
            Outcome::Different(difference) => {
                match summary.explain(&step, &difference) {
                    Some(known) if known.ends_the_run(&difference) => return Ok(()),
                    Some(_) => continue,
                    None => {}
                }
                let is_new = summary.differ(&step, &difference);
                if !is_new {
                    return Ok(());
                }
                println!("\nseed {seed}, step {}: {step}", steps.len());
                print_difference(&difference);
                drop(pair);
                if arguments.shrink > 0 {
                    let steps = shorter(arguments, steps, &difference, ports).await?;
                    println!("  these steps are enough:");
                    for step in &steps {
                        println!("    {step}");
                    }
                    println!("  for --replay:");
                    for step in &steps {
                        println!("{}", serde_json::to_string(step)?);
                    }
                }
                return Ok(());
            }
        }
    }
    // By now most series have samples.
    for difference in pair.compare_metrics().await? {
        if !summary.differences.contains_key(&difference.field) {
            println!("\nseed {seed}, /metrics:");
            print_difference(&difference);
        }
        *summary.differences.entry(difference.field).or_default() += 1;
    }
    Ok(())
}

async fn start(arguments: &Arguments, ports: &mut Ports) -> Result<Pair> {
    let directory: &Path = &arguments.directory;
    Pair::start([&arguments.left, &arguments.right], directory, ports).await
}

/// Sends the steps of a file, and prints each with what came of it.
async fn replay(
    arguments: &Arguments,
    steps: &[Step],
    ports: &mut Ports,
    summary: &mut Summary,
) -> Result<()> {
    let mut pair = start(arguments, ports).await?;
    for step in steps {
        println!("{step}");
        match pair.run(step).await? {
            Outcome::Same(answer) => {
                summary.count(step, &answer);
                println!(
                    "  both: {} {} {}",
                    answer.code,
                    answer.text,
                    serde_json::to_string(&answer.messages)?
                );
            }
            Outcome::NoJudge => {
                println!("  the left server has ended by itself");
                return Ok(());
            }
            Outcome::Different(difference) => {
                print_difference(&difference);
                if summary.explain(step, &difference).is_none() {
                    summary.differ(step, &difference);
                }
            }
        }
    }
    Ok(())
}

/// The steps that a difference needs.
async fn shorter(
    arguments: &Arguments,
    steps: Vec<Step>,
    wanted: &Difference,
    ports: &mut Ports,
) -> Result<Vec<Step>> {
    let ports = tokio::sync::Mutex::new(ports);
    shrink::shrink(steps, arguments.shrink, async |steps: &[Step]| {
        let mut pair = start(arguments, *ports.lock().await).await?;
        for (i, step) in steps.iter().enumerate() {
            if let Outcome::Different(difference) = pair.run(step).await?
                && known::explain(step, &difference).is_none()
            {
                return Ok((kind(&difference) == kind(wanted)).then_some((i, difference)));
            }
        }
        Ok(None)
    })
    .await
}

fn print_difference(difference: &Difference) {
    println!(
        "  {}\n    left:  {}\n    right: {}",
        difference.field, difference.left, difference.right
    );
}

/// What two differences of one cause have in common: the field without indexes, and a status' texts.
fn kind(difference: &Difference) -> String {
    let field: String = difference.field.chars().filter(|c| !c.is_ascii_digit()).collect();
    match field.as_str() {
        "status" => {
            let said = |text: &str| text.split(" {").next().unwrap_or_default().to_owned();
            format!("status: {} / {}", said(&difference.left), said(&difference.right))
        }
        _ => field,
    }
}

impl Summary {
    fn count(&mut self, step: &Step, answer: &client::Answer) {
        self.requests += 1;
        let said = (answer.code.clone(), answer.text.clone());
        *self
            .answers
            .entry(said)
            .or_default()
            .entry(step.call.name())
            .or_default() += 1;
    }

    /// The entry that explains a difference, if it is a known one.
    fn explain(&mut self, step: &Step, difference: &Difference) -> Option<&'static known::Known> {
        let known = known::explain(step, difference)?;
        self.requests += 1;
        self.known.entry(known.name).or_insert((known.reason, 0)).1 += 1;
        Some(known)
    }

    /// Counts a difference, and says whether it is the first of its kind.
    fn differ(&mut self, step: &Step, difference: &Difference) -> bool {
        self.requests += 1;
        let times = self
            .differences
            .entry(format!("{}: {}", step.call.name(), kind(difference)))
            .or_default();
        *times += 1;
        *times == 1
    }

    fn print(&self) {
        println!("\n{:>8}  answer, and the methods that gave it", "times");
        for ((code, text), methods) in &self.answers {
            let times: usize = methods.values().sum();
            let names: Vec<&str> = methods.keys().map(String::as_str).collect();
            println!("{times:>8}  {code} {text}\n{:>10}{}", "", names.join(" "));
        }
        for (name, (reason, times)) in &self.known {
            println!("known difference, {times} times: {name} ({reason})");
        }
        for (kind, times) in &self.differences {
            println!("DIFFERENT, {times} times: {kind}");
        }
        let kinds: usize = self.answers.len();
        println!(
            "{} requests, {kinds} different statuses, {} kinds of differences",
            self.requests,
            self.differences.len()
        );
    }
}
