//! Asking a member of a running cluster for the membership: one question and one answer on a connection of
//! their own.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use quorate_net::Transport;
use quorate_node::handshake::{ANSWER_HEAD, Answer, Hello, UPGRADE_PATH, Welcome, answer_len};
use quorate_node::rejoin::{Question, Reply};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::admission::ADMIT_TIMEOUT;

/// The time limit of the whole exchange.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How a TLS server answers a greeting in plain text: the type of an alert, and the major version.
const TLS_ALERT: [u8; 2] = [21, 3];

/// Asks the listener at `address` (`host:port`) for cluster and membership. `own` are the addresses of this
/// node's peer listeners.
///
/// # Errors
/// A text for people: the listener cannot be reached, or does not tell.
pub(crate) async fn inquire(
    transport: &dyn Transport,
    address: &str,
    features: u32,
    own: Vec<String>,
) -> Result<Welcome, String> {
    let asking = async {
        let connecting = transport.connect(address);
        let mut stream = connecting.await.map_err(|error| error.to_string())?;
        match exchange(&mut stream, &Hello::inquiry(features, own).encode())
            .await?
            .0
        {
            Answer::Welcome(welcome) => Ok(welcome),
            Answer::Refused { why, .. } => Err(format!("refused: {why}")),
            Answer::Accepted => {
                Err("unexpected handshake response: it treats this node as a member".to_owned())
            }
        }
    };
    timeout(TIMEOUT, asking)
        .await
        .unwrap_or_else(|_| Err("no response".to_owned()))
}

/// Asks the process at `address` on behalf of one that looks for its place.
///
/// # Errors
/// As [`inquire`], and if the process runs a release before 0.4.0.
pub(crate) async fn ask(
    transport: &dyn Transport,
    address: &str,
    question: Question,
    own: Vec<String>,
) -> Result<Reply, String> {
    let reply = ask_any_release(transport, address, question, own).await?;
    reply.ok_or_else(old_release)
}

/// Why this node does not use a process that it has connected to.
pub(super) fn old_release() -> String {
    format!("it runs a release that is too old, and {UPGRADE_PATH}")
}

/// Like [`ask`], but returns `None` for the reply of a release before 0.4.0.
pub(super) async fn ask_any_release(
    transport: &dyn Transport,
    address: &str,
    question: Question,
    own: Vec<String>,
) -> Result<Option<Reply>, String> {
    let asking = async {
        let connecting = transport.connect(address);
        let mut stream = connecting.await.map_err(|error| error.to_string())?;
        let (head, body) = round_trip(&mut stream, &question.greeting(own).encode()).await?;
        if Reply::body_len(&head).is_some() {
            let received = ANSWER_HEAD + body.len();
            let reply = Reply::decode(body).map_err(|error| error.to_string())?;
            // Replies of 0.2.0 and 0.3.0 lack the last fields.
            return Ok((received >= reply.encode().len()).then_some(reply));
        }
        match Answer::decode(&head, body).map_err(|error| error.to_string())? {
            // Releases up to 0.1.2 take every question for a plain inquiry.
            Answer::Welcome(_) => Ok(None),
            Answer::Refused { why, .. } => Err(format!("refused: {why}")),
            Answer::Accepted => Err("unexpected handshake response".to_owned()),
        }
    };
    let limit = match question {
        Question::Admit(_) => ADMIT_TIMEOUT + TIMEOUT,
        _ => TIMEOUT,
    };
    timeout(limit, asking)
        .await
        .unwrap_or_else(|_| Err("no response".to_owned()))
}

/// Whether the process that has started with this nonce is the first to answer at these addresses. `None` if nothing answers.
pub(crate) async fn runs_at(
    transport: &dyn Transport,
    nonce: Option<u64>,
    addresses: &[String],
) -> Option<bool> {
    let reply = survey_first(transport, addresses).await?;
    Some(reply.view().is_some_and(|view| view.nonce == nonce))
}

/// The reply to a survey from the first of these addresses that gives one.
pub(super) async fn survey_first(transport: &dyn Transport, addresses: &[String]) -> Option<Reply> {
    for address in addresses {
        if let Ok(reply) = ask(transport, address, Question::Survey, Vec::new()).await {
            return Some(reply);
        }
    }
    None
}

/// Why a connection ended before the greeting did. `hung_up` is the text for a transport that knows only that
/// the other side has closed it.
pub(super) fn why_gone(error: &io::Error, hung_up: &str) -> String {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    match error.kind() {
        BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof => hung_up.to_owned(),
        _ => error.to_string(),
    }
}

/// Sends a greeting and reads the answer. Its head tells some kinds of refusal apart.
pub(super) async fn exchange(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    greeting: &[u8],
) -> Result<(Answer, [u8; ANSWER_HEAD]), String> {
    let (head, body) = round_trip(stream, greeting).await?;
    let answer = Answer::decode(&head, body).map_err(|error| error.to_string())?;
    Ok((answer, head))
}

/// Sends a greeting and reads the head and the body of the answer.
async fn round_trip(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    greeting: &[u8],
) -> Result<([u8; ANSWER_HEAD], Bytes), String> {
    let hung_up = |error| why_gone(&error, "it closed the connection during the handshake");
    // The listener may refuse the greeting before it has read all of it. Its answer says more than a failed
    // write.
    let _ = stream.write_all(greeting).await;
    let _ = stream.flush().await;
    let mut head = [0; ANSWER_HEAD];
    stream.read_exact(&mut head).await.map_err(hung_up)?;
    if head.starts_with(&TLS_ALERT) {
        return Err(
            "it uses TLS, but this node does not: members with `https://` URLs need certificates".into(),
        );
    }
    let len = Reply::body_len(&head).map_or_else(|| answer_len(&head), Ok);
    let len = len.map_err(|error| error.to_string())?;
    let mut body = vec![0; len];
    stream.read_exact(&mut body).await.map_err(hung_up)?;
    Ok((head, body.into()))
}
