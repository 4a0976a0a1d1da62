//! Carries out the work that [`Sessions`](quorate_zookeeper_proto::Sessions) asks for, and reports the results.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate::Reason;
use quorate_kv::zookeeper::{ErrorCode, Limit};
use quorate_member::activity::TreeClient;
use quorate_member::budget::{MemoryError, Reservation};
use quorate_member::{Error, Latest, PinnedView, ZooKeeper};
use quorate_zookeeper_proto::{ConnectionId, Job, LongRead, Outcome, ReadSummary, Reads, TICK_MS};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use crate::Frontend;

/// The pause before a job that was not executed is repeated.
const RETRY: Duration = Duration::from_millis(20);

/// The work of reads that do not wait for a turn.
const SMALL: Limit = Limit {
    rows: 256,
    bytes: 16 << 10,
};

/// The result of a job: the memory of its output, or why the connection must be closed.
pub(crate) type Done = Result<Option<Reservation>, Error>;

/// What is left to do after the reads between two entries.
enum Rest {
    Nothing(Option<Reservation>),
    /// The first read is not small.
    NeedsTurn(Box<Reads>),
    Long(Box<(LongRead, PinnedView)>),
    /// A long read is needed, and there is no memory for its view.
    Postponed,
}

pub(crate) async fn run(frontend: Frontend, id: ConnectionId, job: Job) -> Done {
    match job {
        Job::Propose(command) => propose(&frontend, id, command).await,
        Job::Read(reads) => read(&frontend, id, reads).await,
        Job::Sync => {
            match frontend.handle.sync_tree().await {
                Ok(revision) => frontend
                    .shared
                    .lock()
                    .sessions
                    .synced(id, revision, frontend.shared.now()),
                Err(_) => postpone(&frontend, id).await,
            }
            Ok(None)
        }
    }
}

async fn postpone(frontend: &Frontend, id: ConnectionId) {
    tokio::time::sleep(RETRY).await;
    frontend.shared.lock().sessions.postponed(id);
}

/// Identifies the requests of a job that begins now, for the activity view.
fn client(frontend: &Frontend, id: ConnectionId) -> TreeClient {
    let address = frontend
        .shared
        .lock()
        .tasks
        .get(&id)
        .and_then(|task| task.address);
    TreeClient {
        address: address.map(|address| address.ip()),
        begun: Instant::now(),
    }
}

async fn propose(frontend: &Frontend, id: ConnectionId, command: Bytes) -> Done {
    let client = client(frontend, id);
    let outcome = match frontend.handle.propose_to_tree(command.clone()).await {
        Ok(()) => Outcome::Applied,
        Err(Error::OutcomeUnknown(_)) => Outcome::Unknown,
        Err(Error::NotExecuted(
            Reason::NoLeader | Reason::LeaderChanged | Reason::LinkDown | Reason::Timeout | Reason::Busy,
        )) => {
            tokio::time::sleep(RETRY).await;
            Outcome::NotExecuted
        }
        Err(error) => return Err(error),
    };
    let is_applied = matches!(outcome, Outcome::Applied);
    let mut state = frontend.shared.lock();
    state.sessions.proposed(id, outcome);
    let results = state
        .tasks
        .get_mut(&id)
        .map(|task| std::mem::take(&mut task.results));
    drop(state);
    if is_applied {
        frontend
            .handle
            .record_tree_results(client, &command, &results.unwrap_or_default());
    }
    Ok(None)
}

fn record_read(handle: &ZooKeeper, client: TreeClient, read: ReadSummary<'_>) {
    match read.error {
        // A long read is recorded when it has its reply.
        _ if read.reply_bytes == 0 => {}
        // As in the other protocols, a missing node is a result.
        None | Some(ErrorCode::NoNode) => handle.record_tree_read(client, read.path, read.reply_bytes),
        Some(code) => handle.record_tree_error(client, code, Some(read.path)),
    }
    if read.counted > 0 {
        handle.record_tree_scan(client, read.path, read.counted);
    }
}

/// The part of a job that runs between two entries.
fn quick_reads(
    frontend: &Frontend,
    id: ConnectionId,
    client: TreeClient,
    mut reads: Reads,
    has_turn: bool,
) -> impl FnOnce(Latest<'_>) -> Result<Rest, Error> + use<> {
    let (shared, handle) = (frontend.shared.clone(), frontend.handle.clone());
    move |latest| {
        let mut limit = latest.limit();
        if !has_turn {
            if reads.unlimited_paths() > SMALL.rows {
                return Ok(Rest::NeedsTurn(Box::new(reads)));
            }
            (limit.rows, limit.bytes) = (SMALL.rows, limit.bytes.min(SMALL.bytes));
        }
        let mut record = |read: ReadSummary<'_>| record_read(&handle, client, read);
        reads.execute_observed(latest.tree(), limit, &mut record)?;
        if reads.is_long() && !has_turn {
            reads.rewind();
            return Ok(Rest::NeedsTurn(Box::new(reads)));
        }
        let view = match reads.is_long().then(|| latest.view()) {
            Some(None) => return Ok(Rest::Postponed),
            view => view.flatten(),
        };
        let memory = latest.charge(reads.output_bytes());
        let mut state = shared.lock();
        let long = state.sessions.finish_reads(id, reads, shared.now());
        state.wake(Some(id));
        Ok(long
            .zip(view)
            .map_or(Rest::Nothing(memory), |long| Rest::Long(Box::new(long))))
    }
}

async fn read(frontend: &Frontend, id: ConnectionId, reads: Reads) -> Done {
    let (handle, client) = (&frontend.handle, client(frontend, id));
    let mut rest = handle
        .read_tree(quick_reads(frontend, id, client, reads, false))
        .await??;
    let (long, view) = loop {
        match rest {
            Rest::Nothing(memory) => return Ok(memory),
            Rest::NeedsTurn(reads) => {
                let read = quick_reads(frontend, id, client, *reads, true);
                rest = Box::pin(handle.read_tree_in_turn(client.address, read)).await??;
            }
            Rest::Long(long) => break *long,
            Rest::Postponed => {
                handle.wait_for_tree_view().await;
                postpone(frontend, id).await;
                return Ok(None);
            }
        }
    };
    let long = Arc::new(long);
    let shared_long = long.clone();
    let (reply, memory) = match frontend
        .handle
        .read_tree_view(view, move |tree, limit| shared_long.execute(tree, limit))
        .await
    {
        Ok((reply, memory)) => (reply, Some(memory)),
        Err(Error::Memory(MemoryError::Response(_))) => (long.refusal(), None),
        Err(error) => return Err(error),
    };
    if let Some(read) = long.summary(&reply) {
        record_read(&frontend.handle, client, read);
    }
    frontend
        .shared
        .lock()
        .sessions
        .finish_long_read(id, reply, frontend.shared.now());
    Ok(memory)
}

/// Ticks while there are connections. A round that hangs does not delay the ticks.
pub(crate) async fn renew_sessions(frontend: Frontend) {
    let mut ticks = tokio::time::interval(Duration::from_millis(TICK_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut rounds = JoinSet::new();
    loop {
        if frontend.shared.lock().tasks.is_empty() {
            frontend.shared.connected.notified().await;
        }
        ticks.tick().await;
        while let Some(ended) = rounds.try_join_next() {
            ended.expect("a renewal does not panic");
        }
        let mut state = frontend.shared.lock();
        if let Some(renewal) = state.sessions.tick(frontend.shared.now()) {
            let (handle, shared) = (Arc::clone(&frontend.handle), Arc::clone(&frontend.shared));
            rounds.spawn(async move {
                let result = handle.renew_sessions(renewal.leases()).await;
                let mut state = shared.lock();
                state.sessions.renewed(renewal, result.as_deref().ok());
                state.wake(None);
            });
        }
        state.wake(None);
    }
}
