//! `lock` and `elect`. The server keeps the queue of those who wait. A place in it belongs to a lease: a call
//! that is repeated with the same lease finds the same place, so it may go to another endpoint if one goes
//! away.

use std::cell::Cell;
use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::v3electionpb::election_client::ElectionClient;
use quorate_proto::v3electionpb::{CampaignRequest, LeaderRequest};
use quorate_proto::v3lockpb::LockRequest;
use quorate_proto::v3lockpb::lock_client::LockClient;
use tokio::signal::unix::{SignalKind, signal};
use tonic::{Response, Status};

use super::process_tree::ProcessTree;
use super::session::Session;
use super::{Call, Cluster, Failure, etcdctl, keys, signals};
use crate::args::ClientArgs;
use crate::args::leases::{ElectArgs, LockArgs};
use crate::output;
use crate::program_name::runs_as_etcdctl;

/// How long a command has to end after its lock is lost, before it is killed.
const GRACE: Duration = Duration::from_secs(5);
/// How long killed processes have to disappear.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the processes of a command that is being stopped are listed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// `quorate lock`
pub async fn lock(args: LockArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let ttl = match args.ttl {
        1.. => args.ttl,
        // etcdctl takes its default instead.
        _ if runs_as_etcdctl() => 60,
        _ => return Err(Failure::usage("--ttl must be at least 1")),
    };
    let session = Session::start(&cluster, ttl).await?;
    let held = hold(&cluster, &session, &args).await;
    let ended = session.end().await;
    held.and(ended)
}

async fn hold(cluster: &Cluster, session: &Session, args: &LockArgs) -> Result<(), Failure> {
    let request = LockRequest {
        name: args.name.clone().into_vec().into(),
        lease: session.lease,
    };
    let call = |channel| {
        let request = request.clone();
        async move {
            LockClient::new(channel)
                .lock(request)
                .await
                .map(Response::into_inner)
        }
    };
    let locked = session
        .keep(
            cluster
                .waiting_for_others(runs_as_etcdctl())
                .call(Call::Read, call),
        )
        .await?;
    let Some((program, words)) = args.command.split_first() else {
        show(cluster, &args.client, &locked.key, true).await?;
        return until_stopped(session).await;
    };
    let revision = locked.header.map_or(0, |header| header.revision);
    let mut command = Command::new(program);
    command
        .args(words)
        .env("ETCD_LOCK_KEY", OsStr::from_bytes(&locked.key))
        .env("ETCD_LOCK_REV", revision.to_string());
    run(command, session).await
}

/// Runs a command while the lease lives. Its exit code is this program's.
async fn run(mut command: Command, session: &Session) -> Result<(), Failure> {
    let program = command.get_program().to_owned();
    let cannot = |error| Failure::refused(format!("cannot run {}: {error}", program.display()));
    let mut child_ended = signal(SignalKind::child()).map_err(cannot)?;
    let tree = Arc::new(Mutex::new(ProcessTree::new().map_err(cannot)?));
    let abandoned = tree.clone();
    session.before_exit(move || {
        let mut tree = locked(&abandoned);
        if let Err(why) = kill(&mut tree) {
            output::report(&why);
        }
        // The main thread must not start the command, or report its end, before this thread exits.
        std::mem::forget(tree);
    });
    locked(&tree).spawn(&mut command).map_err(cannot)?;
    let mut lost = loop {
        let code = locked(&tree).reap();
        match code {
            // A signal has ended the command. With Ctrl-C, that can happen before this program notices its own.
            Some(129..=159) => break None,
            // As without a lock, a command that ends by itself may leave a daemon behind.
            Some(code) => return ended(code),
            None => {}
        }
        tokio::select! {
            biased;
            failure = session.lost() => break Some((failure, Instant::now())),
            () = session.stopped() => break None,
            _ = child_ended.recv() => {}
        }
    };
    // While the lease lives, the lock stays held for as long as the command needs to end.
    let stopped = loop {
        let running = locked(&tree).terminate();
        let code = locked(&tree).reap();
        match (running, code) {
            (Ok(running), Some(code)) if running.is_empty() => break Ok(code),
            (Err(error), _) => break Err(format!("the command may still be running: {error}")),
            _ if lost.as_ref().is_some_and(|(_, since)| since.elapsed() > GRACE) => {
                break kill(&mut locked(&tree)).map(|()| 1);
            }
            _ => {}
        }
        tokio::select! {
            failure = session.lost(), if lost.is_none() => lost = Some((failure, Instant::now())),
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    };
    let Some((failure, _)) = lost else {
        return ended(stopped.map_err(Failure::refused)?);
    };
    let outcome = stopped
        .err()
        .unwrap_or_else(|| "the command was stopped".to_owned());
    Err(Failure {
        message: format!("{}; {outcome}", failure.message),
        ..failure
    })
}

fn locked(tree: &Mutex<ProcessTree>) -> MutexGuard<'_, ProcessTree> {
    tree.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Kills the command's processes and waits for their end, or says which remain.
fn kill(tree: &mut ProcessTree) -> Result<(), String> {
    let began = Instant::now();
    loop {
        let running = tree.kill();
        let running = running.map_err(|error| format!("the command may still be running: {error}"))?;
        if running.is_empty() {
            return Ok(());
        }
        if began.elapsed() > KILL_TIMEOUT {
            let ids = Vec::from_iter(running.iter().map(|id| id.as_raw_nonzero().to_string()));
            return Err(format!(
                "these processes of the command could not be stopped: {}",
                ids.join(", ")
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn ended(code: i32) -> Result<(), Failure> {
    match u8::try_from(code).unwrap_or(1) {
        0 => Ok(()),
        code => Err(Failure::of_command(code)),
    }
}

/// `quorate elect`
pub async fn elect(args: ElectArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let Some(proposal) = &args.proposal else {
        return observe(&cluster, &args).await;
    };
    let session = Session::start(&cluster, ELECTION_TTL).await?;
    let led = lead(&cluster, &session, &args, proposal).await;
    let ended = session.end().await;
    led.and(ended)
}

/// Seconds after which another candidate leads if this process dies.
const ELECTION_TTL: i64 = 60;

async fn lead(
    cluster: &Cluster,
    session: &Session,
    args: &ElectArgs,
    proposal: &OsStr,
) -> Result<(), Failure> {
    let request = CampaignRequest {
        name: args.name.clone().into_vec().into(),
        lease: session.lease,
        value: proposal.as_bytes().to_vec().into(),
    };
    let call = |channel| {
        let request = request.clone();
        async move {
            ElectionClient::new(channel)
                .campaign(request)
                .await
                .map(Response::into_inner)
        }
    };
    let elected = session
        .keep(
            cluster
                .waiting_for_others(runs_as_etcdctl())
                .call(Call::Read, call),
        )
        .await?;
    let key = elected.leader.unwrap_or_default().key;
    show(cluster, &args.client, &key, false).await?;
    until_stopped(session).await
}

/// `quorate elect --listen`: shows the leader and each later one, until Ctrl-C.
async fn observe(cluster: &Cluster, args: &ElectArgs) -> Result<(), Failure> {
    signals::end_the_program();
    let heard = &Cell::new(false);
    let call = |channel| {
        let request = LeaderRequest {
            name: args.name.clone().into_vec().into(),
        };
        async move {
            let mut leaders = ElectionClient::new(channel).observe(request).await?.into_inner();
            while let Some(leader) = leaders.message().await? {
                heard.set(true);
                let pair = leader.kv.unwrap_or_default();
                let answer = quorate_proto::etcdserverpb::RangeResponse {
                    header: leader.header,
                    count: 1,
                    kvs: vec![pair],
                    ..Default::default()
                };
                etcdctl::print(&args.client, &answer, || two_lines(&answer.kvs));
            }
            Err::<(), _>(Status::unavailable("the server closed the stream"))
        }
    };
    let cluster = cluster.waiting_for_others(runs_as_etcdctl());
    loop {
        match cluster.call(Call::Read, &call).await {
            // An endpoint has answered since the last attempt, so the cluster can be reached: start over.
            Err(failure) if failure.is_unreachable() && heard.take() => {}
            ended => return ended,
        }
    }
}

/// Prints the key of a lock that is held, or key and proposal of a candidate that is elected.
async fn show(cluster: &Cluster, args: &ClientArgs, key: &[u8], is_lock: bool) -> Result<(), Failure> {
    let request = RangeRequest {
        key: key.to_vec().into(),
        ..RangeRequest::default()
    };
    let answer = keys::range(cluster, request).await?;
    if answer.kvs.is_empty() {
        return Err(Failure::refused(
            "the lease expired or was revoked immediately after the acquisition",
        ));
    }
    etcdctl::print(args, &answer, || match is_lock {
        true => format!("{}\n", output::readable(key)),
        false => two_lines(&answer.kvs),
    });
    Ok(())
}

fn two_lines(pairs: &[quorate_proto::mvccpb::KeyValue]) -> String {
    let lines = pairs.iter().flat_map(|pair| [&pair.key, &pair.value]);
    lines.map(|text| output::readable(text) + "\n").collect()
}

async fn until_stopped(session: &Session) -> Result<(), Failure> {
    tokio::select! {
        failure = session.lost() => Err(failure),
        () = session.stopped() => Ok(()),
    }
}
