//! What members ask each other about checks. Followers pass heartbeats to the leader and read its latest outputs. The
//! leader asks for a second opinion on each target that it cannot reach, so a status does not depend on who leads.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use prost::{Message, Oneof};
use quorate_kv::consul::catalog::{Listing, Probe, Record, Report, Status, Update};
use tokio::time::Instant;

use super::Verdict;
use crate::gate::budget::Reservation;
use crate::gate::caller::ANONYMOUS;
use crate::gate::permit::Permit;
use crate::keyspaces::consul::RESPONSE_COPIES;
use crate::store::peer_requests::{Refusal, Request, invalid_response, on_leader, send};
use crate::{Consul, Error};

/// A second opinion must arrive before the request between members times out.
const SECOND_TIMEOUT_MS: u64 = 3000;
/// With this many checks, a question and its answer fit in a peer message.
const OUTPUTS_PER_QUESTION: usize = 100;

#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(oneof = "Question", tags = "1, 2, 3")]
    question: Option<Question>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Question {
    /// The answer is a byte: 1 if nothing needs to be written.
    #[prost(message, tag = "1")]
    Renew(Update),
    /// The answer is a list of the same length. An epoch of 0 means that there is no output yet.
    #[prost(message, tag = "2")]
    Outputs(Report),
    /// The answer is a [`Verdict`].
    #[prost(message, tag = "3")]
    Probe(Probe),
}

impl Question {
    fn into_request(self) -> Request {
        Request::Checks(Envelope { question: Some(self) }.encode_to_vec().into())
    }
}

impl Verdict {
    fn encode(&self) -> Bytes {
        let (kind, output) = match self {
            Verdict::Responded(status, output) => (*status as u8, output),
            Verdict::Unreachable(output) => (3, output),
            Verdict::Forbidden(output) => (4, output),
        };
        [&[kind], output.as_bytes()].concat().into()
    }

    fn decode(bytes: &[u8]) -> Option<Verdict> {
        let (kind, output) = bytes.split_first()?;
        let output = String::from_utf8_lossy(output).into_owned();
        Some(match kind {
            3 => Verdict::Unreachable(output),
            4 => Verdict::Forbidden(output),
            status => Verdict::Responded(*Status::ALL.get(usize::from(*status))?, output),
        })
    }
}

/// Answers another member.
pub(crate) async fn answer(consul: &Arc<Consul>, question: &[u8]) -> Result<Bytes, Refusal> {
    let question = Envelope::decode(question)
        .ok()
        .and_then(|envelope| envelope.question);
    match question.ok_or_else(invalid_response)? {
        Question::Probe(probe) => {
            let (runtime, consul) = (super::runtime(consul), consul.clone());
            // After that time, the leader does not wait any more.
            let probing = async move {
                tokio::time::timeout(consul.member.config.timeout, probe_here(&consul, &probe))
                    .await
                    .ok()
            };
            let verdict = quorate_env::spawn_on(probing, &runtime);
            Ok(verdict.await.ok().flatten().ok_or(Refusal::NotTaken)?.encode())
        }
        question => answer_as_leader(consul, &question),
    }
}

fn answer_as_leader(consul: &Consul, question: &Question) -> Result<Bytes, Refusal> {
    let term = consul.member.leading_term().ok_or(Refusal::NotLeader)?;
    let answer = consul.state.monitor.with(term, |schedule| match question {
        Question::Renew(update) => vec![schedule.renew(update, Instant::now()).into()],
        Question::Outputs(Report { updates, .. }) => {
            let updates = updates
                .iter()
                .map(|wanted| schedule.latest(wanted).unwrap_or_default())
                .collect();
            Report {
                term: term.0,
                updates,
            }
            .encode_to_vec()
        }
        Question::Probe(_) => unreachable!("any member probes"),
    });
    answer.map(Bytes::from).ok_or(Refusal::NotLeader)
}

async fn ask_leader(consul: &Consul, permit: Permit<'_>, question: Question) -> Result<Bytes, Error> {
    let (store, question) = (permit.store(), &question);
    let remote = |leader| async move { send(store, leader, &question.clone().into_request()).await };
    on_leader(store, || async { answer_as_leader(consul, question) }, remote).await
}

/// Restarts a TTL. Returns false if the leader knows another status, which only a write can overrule.
pub(crate) async fn renew(consul: &Consul, permit: Permit<'_>, update: &Update) -> Result<bool, Error> {
    Ok(ask_leader(consul, permit, Question::Renew(update.clone())).await?[..] == [1])
}

/// Replaces the stored outputs with those of the latest probes and heartbeats, and adds their size to `memory`.
pub async fn refresh_outputs(
    consul: &Consul,
    permit: Permit<'_>,
    listing: &mut Listing,
    memory: &mut Option<Reservation>,
) -> Result<(), Error> {
    let mut checks = Vec::new();
    for record in listing.instances.iter_mut().chain(listing.nodes.values_mut()) {
        // An instance also shows the checks of its host, which are stored with the host's node.
        let mut host = Record::default();
        host.node.clone_from(if record.service.is_some() {
            &record.origin
        } else {
            &record.node
        });
        let row = record.row();
        for check in record.checks.iter_mut().filter(|check| check.is_monitored()) {
            checks.push((
                if check.service_id.is_empty() {
                    host.row()
                } else {
                    row.clone()
                },
                check,
            ));
        }
    }
    for batch in checks.chunks_mut(OUTPUTS_PER_QUESTION) {
        let updates = batch
            .iter()
            .map(|(row, check)| Update {
                row: row.clone(),
                check_id: check.id.clone(),
                ..Update::default()
            })
            .collect();
        let answer = ask_leader(consul, permit, Question::Outputs(Report { term: 0, updates })).await?;
        let outputs = consul.gate.budget.charge_response(answer.len() * RESPONSE_COPIES);
        match memory {
            Some(memory) => memory.merge(outputs),
            None => *memory = Some(outputs),
        }
        let answer = Report::decode(&answer[..]).map_err(|_| Error::mismatched_response())?;
        for ((_, check), latest) in batch.iter_mut().zip(answer.updates) {
            if latest.epoch == check.epoch {
                check.output = latest.output;
            }
        }
    }
    Ok(())
}

/// Whether a target passes now. This member decides alone, and does not wait long.
pub(crate) async fn passes(consul: &Consul, mut probe: Probe) -> bool {
    probe.timeout_ms = probe.timeout_ms.min(SECOND_TIMEOUT_MS / 2);
    let (runtime, consul) = (super::runtime(consul), consul.clone());
    let verdict = quorate_env::spawn_on(async move { probe_here(&consul, &probe).await }, &runtime);
    matches!(
        verdict.await,
        Ok(Verdict::Responded(Status::Passing | Status::Warning, _))
    )
}

async fn probe_here(consul: &Consul, probe: &Probe) -> Verdict {
    match &consul.options.prober {
        Some(prober) => prober.probe(probe).await,
        None => Verdict::Forbidden("HTTP and TCP checks need --consul-check-networks".to_owned()),
    }
}

/// Probes from this member, and if that fails, from the others. `None` if no majority has tried.
pub(super) async fn probe(consul: &Consul, probe: &Probe) -> Option<Verdict> {
    match probe_here(consul, probe).await {
        verdict @ Verdict::Responded(..) => Some(verdict),
        own => Box::pin(second_opinion(consul, probe, own)).await,
    }
}

async fn second_opinion(consul: &Consul, probe: &Probe, mut own: Verdict) -> Option<Verdict> {
    let store = consul.gate.admit_local(&ANONYMOUS).await.ok()?.store();
    let request = &Question::Probe(Probe {
        timeout_ms: probe.timeout_ms.min(SECOND_TIMEOUT_MS),
        ..probe.clone()
    })
    .into_request();
    let membership = consul.member.membership();
    let voters = &membership.voters;
    let mut answers = FuturesUnordered::new();
    for voter in voters.iter().filter(|voter| **voter != consul.id()) {
        answers.push(send::<Bytes>(store, *voter, request));
    }
    // With a witness, half of the voters may be all that serve.
    let copies = store.handle.witness().and_then(|witness| witness.copies);
    let quorum = copies.map_or(voters.len() / 2 + 1, |copies| copies.len());
    let mut tried = 1;
    loop {
        // A missing member may be the only one that is allowed to connect.
        let needed = if matches!(own, Verdict::Forbidden(_)) {
            voters.len()
        } else {
            quorum
        };
        // A member that hangs must not delay every failure.
        let next = if tried >= needed {
            tokio::time::timeout(consul.member.config.election, answers.next())
                .await
                .ok()
                .flatten()
        } else {
            answers.next().await
        };
        let Some(answer) = next else {
            return (tried >= needed).then_some(own);
        };
        match answer.ok().and_then(|answer| Verdict::decode(&answer)) {
            None => continue,
            Some(verdict @ Verdict::Responded(..)) => {
                let count = consul.state.monitor.delegated.fetch_add(1, Relaxed) + 1;
                *super::lock(&consul.state.monitor.last_delegated) = Some(Instant::now());
                if count.is_power_of_two() {
                    tracing::warn!(
                        host = probe.local_host,
                        count,
                        "the leader cannot reach a service that another member reaches"
                    );
                }
                return Some(verdict);
            }
            Some(verdict)
                if matches!(own, Verdict::Forbidden(_)) && matches!(verdict, Verdict::Unreachable(_)) =>
            {
                own = verdict
            }
            Some(_) => {}
        }
        tried += 1;
    }
}
