//! Many clients list a store that is larger than the members' memory limit, all at once. The run fails unless
//! every list is complete, every member's peak resident memory stays under the limit and no election happens.
//! Only Quorate is measured: etcd would hold all responses in memory.

mod verify;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use http_body_util::BodyExt;
use hyper::{HeaderMap, Method};
use prost::Message;
use quorate_proto::etcdserverpb::RangeRequest;
use tokio::task::JoinSet;

use crate::client::{Connections, Pace, Request, Until};
use crate::cluster::Cluster;
use crate::dataset::Dataset;
use crate::options::Bench;
use crate::probe::{self, Ask};
use crate::results::{QUORATE, Results, Sample};
use crate::rounds::NODES;
use crate::table::Table;
use crate::{http, scenario};
use verify::{Expected, GrpcList, JsonList};

const SCENARIO: &str = "lists";
const MIB: f64 = 1024.0 * 1024.0;
/// The listed range.
const PREFIX: &str = "listed/";
const RANGE_END: &str = "listed0";
/// The small puts, which go to keys outside that range.
const PUT_PACE: Pace = Pace::Rate(200);
const PUT_KEYS: u64 = 1000;
const QUIET_SECONDS: f64 = 5.0;

/// What `lists` measures.
#[derive(Clone, Debug, Args)]
pub struct Plan {
    /// Total size of the values in the store
    #[arg(long, default_value = "1GB", value_parser = parse_size)]
    pub size: u64,
    /// Size of one value
    #[arg(long, default_value = "4KiB", value_parser = parse_size, value_name = "SIZE")]
    pub value_size: u64,
    /// Clients; each lists the whole store once
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..))]
    pub clients: u32,
    /// The members' --memory-limit
    #[arg(long, default_value = "512MiB", value_parser = parse_size, value_name = "SIZE")]
    pub memory_limit: u64,
    /// Start the members without --memory-limit; their peak memory is still checked against it
    #[arg(long)]
    pub no_limit_flag: bool,
    /// List through the JSON gateway instead of gRPC
    #[arg(long)]
    pub json: bool,
    /// Seconds after which an unfinished list fails
    #[arg(long, default_value_t = 600, value_name = "SECONDS")]
    pub timeout: u64,
}

/// Parses a positive number of bytes with an optional unit.
fn parse_size(text: &str) -> Result<u64> {
    let units = [
        ("KiB", 1 << 10),
        ("MiB", 1 << 20),
        ("GiB", 1 << 30),
        ("kB", 1000),
        ("MB", 1_000_000),
        ("GB", 1_000_000_000),
    ];
    let split = units
        .iter()
        .find_map(|(unit, factor)| Some((text.strip_suffix(unit)?, *factor)));
    let (digits, factor) = split.unwrap_or((text, 1));
    let bytes = digits
        .parse::<u64>()
        .ok()
        .and_then(|number| number.checked_mul(factor));
    bytes
        .filter(|bytes| *bytes > 0)
        .context("expected a size such as 4096, 512MiB or 1GB")
}

/// Measures the first system.
pub fn run(bench: &mut Bench, plan: &Plan) -> Result<()> {
    let outcome = measure(bench, plan);
    bench.note("quorate, lists", outcome);
    bench.save()
}

fn measure(bench: &mut Bench, plan: &Plan) -> Result<()> {
    let quota = format!(
        "--quota-backend-bytes={}",
        plan.size.saturating_mul(4).max(2 << 30)
    );
    let limit = if plan.memory_limit.is_multiple_of(1 << 20) {
        format!("--memory-limit={}MiB", plan.memory_limit >> 20)
    } else {
        format!("--memory-limit={}", plan.memory_limit)
    };
    let flags: &[&str] = if plan.no_limit_flag {
        &[&quota]
    } else {
        &[&quota, &limit]
    };
    let mut cluster = Cluster::start_with(&bench.systems[0], NODES, &bench.dir, flags)?;
    let endpoints = cluster.endpoints();
    // This notices at once if a member has rejected its flags.
    bench.probe.leader(&mut cluster)?;
    bench.probe.first_answer(&endpoints, Ask::Put, Instant::now())?;
    let dataset = Dataset {
        prefix: PREFIX,
        value_size: usize::try_from(plan.value_size)?,
    };
    let keys = plan.size.div_ceil(plan.value_size);
    eprintln!("writing {keys} keys of {} bytes", plan.value_size);
    dataset.write(&endpoints, 0..keys)?;
    scenario::idle_after_load(&mut cluster)?;
    let puts = Connections::open(&endpoints, Dataset::DEFAULT, PUT_KEYS)?;
    let quiet = puts.run(Request::Put, PUT_PACE, &Until::seconds(QUIET_SECONDS)?)?;

    let leader = bench.probe.leader(&mut cluster)?;
    let term = bench.probe.term(&cluster)?;
    let peaks = cluster.peak_memory()?;
    eprintln!("peak RSS before the lists: {}", mebibytes(&peaks));
    eprintln!(
        "{} lists at n{}, pids {:?}",
        plan.clients,
        leader + 1,
        cluster.pids()?
    );
    let (done, begun) = (Arc::new(AtomicBool::new(false)), Instant::now());
    let until = Until::Flag(done.clone());
    // The puts have their own thread, so that reading the lists does not delay them in the client.
    let putting = std::thread::spawn(move || puts.run(Request::Put, PUT_PACE, &until));
    let listed = list_concurrently(&endpoints[leader], Expected::new(dataset, keys), plan);
    let seconds = begun.elapsed().as_secs_f64();
    done.store(true, Ordering::Relaxed);
    let busy = putting
        .join()
        .map_err(|_| anyhow!("the thread of the puts panicked"))?;

    let listed = listed?;
    let complete = listed.iter().filter(|outcome| outcome.is_ok()).count();
    let what = format!("quorate, {} of {} lists", listed.len() - complete, listed.len());
    bench.note(&what, listed.into_iter().collect::<Result<()>>());
    let busy = bench.note("quorate, puts during the lists", busy);
    let peaks = cluster.peak_memory()?;
    eprintln!("peak RSS after the lists: {}", mebibytes(&peaks));
    let peak = peaks.iter().copied().max().unwrap_or(0);
    let new_terms = bench.probe.term(&cluster)?.saturating_sub(term);
    let mut sample = Sample::new(QUORATE, SCENARIO, 1)
        .with("bytes", (keys * plan.value_size) as f64)
        .with("clients", plan.clients.into())
        .with("complete", complete as f64)
        .with("seconds", seconds)
        .with("limit_bytes", plan.memory_limit as f64)
        .with("peak_bytes", peak as f64)
        .with("new_terms", new_terms as f64)
        .with("quiet_p99_ms", quiet.percentile_ms(99));
    if let Some(busy) = busy {
        sample = sample
            .with("p99_ms", busy.percentile_ms(99))
            .with("max_ms", busy.percentile_ms(100));
    }
    bench.add(sample);
    bench.note("quorate, lists", check_bounds(peak, plan.memory_limit, new_terms));
    cluster.stop()
}

fn check_bounds(peak: u64, limit: u64, new_terms: u64) -> Result<()> {
    ensure!(
        peak < limit,
        "peak RSS of {} exceeds the limit of {}",
        mebibytes(&[peak]),
        mebibytes(&[limit])
    );
    ensure!(new_terms == 0, "the term increased by {new_terms}");
    Ok(())
}

fn mebibytes(sizes: &[u64]) -> String {
    let sizes: Vec<String> = sizes.iter().map(|bytes| (bytes >> 20).to_string()).collect();
    format!("{} MiB", sizes.join(", "))
}

/// The outcome of each client's list.
fn list_concurrently(endpoint: &str, expected: Expected, plan: &Plan) -> Result<Vec<Result<()>>> {
    let (json, timeout) = (plan.json, Duration::from_secs(plan.timeout));
    Ok(probe::runtime()?.block_on(async {
        let mut clients = JoinSet::new();
        for _ in 0..plan.clients {
            let endpoint = endpoint.to_owned();
            let list = async move {
                if json {
                    list_json(&endpoint, expected).await
                } else {
                    list_grpc(&endpoint, expected).await
                }
            };
            clients.spawn(async move { tokio::time::timeout(timeout, list).await? });
        }
        clients.join_all().await
    }))
}

async fn list_grpc(endpoint: &str, expected: Expected) -> Result<()> {
    let request = RangeRequest {
        key: PREFIX.into(),
        range_end: RANGE_END.into(),
        ..RangeRequest::default()
    };
    let response = http::grpc(endpoint, "/etcdserverpb.KV/Range", &request.encode_to_vec()).await?;
    // A response without a body has its status in the headers.
    let (head, mut body) = response.into_parts();
    let (mut trailers, mut list) = (head.headers, GrpcList::new(expected));
    while let Some(frame) = body.frame().await {
        match frame?.into_data() {
            Ok(data) => list.feed(&data)?,
            Err(frame) => trailers = frame.into_trailers().unwrap_or_default(),
        }
    }
    check_status(&trailers)?;
    list.finish()
}

fn check_status(trailers: &HeaderMap) -> Result<()> {
    let text = |name| trailers.get(name).and_then(|value| value.to_str().ok());
    let status = text("grpc-status").context("the response has no grpc-status")?;
    ensure!(
        status == "0",
        "gRPC status {status}: {}",
        text("grpc-message").unwrap_or_default()
    );
    Ok(())
}

async fn list_json(endpoint: &str, expected: Expected) -> Result<()> {
    let request = serde_json::json!({
        "key": BASE64_STANDARD.encode(PREFIX),
        "range_end": BASE64_STANDARD.encode(RANGE_END),
    });
    let response = http::request(endpoint, Method::POST, "/v3/kv/range", request.to_string().into()).await?;
    let (mut body, mut list) = (response.into_body(), JsonList::new(expected));
    while let Some(frame) = body.frame().await {
        if let Some(data) = frame?.data_ref() {
            list.feed(data)?;
        }
    }
    list.finish()
}

/// One row per figure.
pub fn table(results: &Results) -> Table {
    let mut table = Table::new(&["figure", "value"]);
    for (title, figure, unit, digits) in [
        ("size of the values, MB", "bytes", 1e6, 0),
        ("clients", "clients", 1.0, 0),
        ("complete lists", "complete", 1.0, 0),
        ("time until the last list ends, s", "seconds", 1.0, 1),
        ("memory limit, MiB", "limit_bytes", MIB, 0),
        ("highest peak RSS of a member, MiB", "peak_bytes", MIB, 0),
        ("elections", "new_terms", 1.0, 0),
        ("put p99 without the lists, ms", "quiet_p99_ms", 1.0, 1),
        ("put p99 during the lists, ms", "p99_ms", 1.0, 1),
        ("slowest put during the lists, ms", "max_ms", 1.0, 1),
    ] {
        if let Some(found) = results.spread(QUORATE, SCENARIO, figure) {
            table.row(vec![
                title.to_owned(),
                format!("{:.digits$}", found.median / unit),
            ]);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_binary_and_decimal_units() {
        let sizes = ["7", "512MiB", "1GB", "0", "1.5GB", "MiB"].map(|text| parse_size(text).ok());
        assert_eq!(
            sizes,
            [Some(7), Some(512 << 20), Some(1_000_000_000), None, None, None]
        );
    }

    #[test]
    fn exceeding_the_limit_or_an_election_fails_the_run() {
        assert!(check_bounds(9, 10, 0).is_ok());
        assert!(check_bounds(10, 10, 0).is_err());
        assert!(check_bounds(9, 10, 1).is_err());
    }
}
