//! Follows the changes of keys. When its server goes away, a watch continues at another endpoint from the
//! revision after the last one seen.

use std::time::Duration;

use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::login::{self, Connection, Token};
use crate::{Attempts, Call, Cluster, Error, Fault};

/// Why a watch has ended. `E` is the error of the caller's handler.
#[derive(Debug, thiserror::Error)]
pub enum WatchError<E> {
    /// A server rejected the request, or none responded within the time limit.
    #[error(transparent)]
    Request(Error),
    /// The server canceled the watch for this reason.
    #[error("the server canceled the watch: {0}")]
    Canceled(String),
    /// The next changes have been compacted.
    #[error("revisions before {oldest} have been compacted")]
    Compacted {
        /// The oldest revision that can still be watched.
        oldest: i64,
    },
    /// The handler failed.
    #[error(transparent)]
    Handler(E),
}

/// How the watch of one server ended.
enum End<E> {
    /// The server or the connection went away, so the watch continues elsewhere.
    Lost(String),
    /// The server refuses this token, for this reason. The watch continues with a new one.
    Refused(Token, String),
    /// The watch cannot continue.
    Failed(WatchError<E>),
}

/// Passes each answer to `seen`, except the one that confirms the watch, and except periodic reports of
/// progress that `request` does not ask for. It ends when no endpoint has answered for the command timeout,
/// or when `seen` fails. Notifying `progress` asks the server for its revision.
pub async fn follow<E>(
    cluster: &Cluster,
    mut request: WatchCreateRequest,
    progress: &Notify,
    mut seen: impl AsyncFnMut(&WatchResponse) -> Result<(), E>,
) -> WatchError<E> {
    let give_up_after = cluster.timeout(Call::Read);
    let mut heard = tokio::time::Instant::now();
    let mut refused = None;
    loop {
        let mut attempts = Attempts::default();
        for endpoint in cluster.endpoints() {
            let before = request.start_revision;
            let mut connected = false;
            match follow_at(
                cluster,
                endpoint,
                refused.as_ref(),
                &mut request,
                progress,
                &mut connected,
                &mut seen,
            )
            .await
            {
                // A new token was refused at once, so another one would not help. A token that has worked
                // for a while has only expired.
                End::Refused(_, why) if refused.is_some() && !connected => return WatchError::Canceled(why),
                End::Refused(token, why) => {
                    if connected {
                        heard = tokio::time::Instant::now();
                    }
                    refused = Some(token);
                    attempts.push(endpoint, why);
                    continue;
                }
                End::Failed(error) => return error,
                End::Lost(why) => attempts.push(endpoint, why),
            }
            if connected || request.start_revision != before {
                refused = None;
                heard = tokio::time::Instant::now();
            }
        }
        if heard.elapsed() > give_up_after {
            return WatchError::Request(Error::NoEndpoint(attempts));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Passes on what one server reports, and advances `request.start_revision`.
async fn follow_at<E>(
    cluster: &Cluster,
    endpoint: &str,
    refused: Option<&Token>,
    request: &mut WatchCreateRequest,
    progress: &Notify,
    connected: &mut bool,
    seen: &mut impl AsyncFnMut(&WatchResponse) -> Result<(), E>,
) -> End<E> {
    let (channel, token) = match cluster.connect(endpoint, refused).await {
        Ok(connected) => connected,
        Err(Fault::Status(status)) => return lost_or_failed(cluster, *status),
        Err(fault) => return End::Lost(fault.to_string()),
    };
    let mut client =
        WatchClient::new(Connection::new(channel, token.clone())).max_decoding_message_size(usize::MAX);
    let (ask, asked) = mpsc::channel(1);
    // Reports of progress let an idle watch continue elsewhere after a compaction. So this asks for them even
    // if the caller does not want to see them.
    let create = WatchCreateRequest {
        progress_notify: true,
        ..request.clone()
    };
    let create = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    // This cannot fail or wait: the channel has room for one message, and its receiver is still here.
    let _ = ask.send(create).await;
    let mut answers = match client.watch(ReceiverStream::new(asked)).await {
        Ok(answers) => answers.into_inner(),
        Err(status) => return lost_or_failed(cluster, status),
    };
    // Closing `ask` would end the watch, so it stays open.
    let end = loop {
        let answer = tokio::select! {
            answer = answers.message() => answer,
            () = progress.notified() => {
                let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
                // This fails only if the stream has ended. The next answer says so.
                let _ = ask.send(WatchRequest { request_union }).await;
                continue;
            }
        };
        match answer {
            Ok(Some(answer)) => {
                let why = reason(&answer.cancel_reason);
                if answer.canceled && cluster.has_login() && is_about_the_token(why) {
                    break End::Refused(token, why.to_owned());
                }
                if let Err(end) = advance(&answer, request, connected) {
                    break end;
                }
                let is_wanted = request.progress_notify || !is_periodic_progress(&answer);
                if !answer.created
                    && is_wanted
                    && let Err(error) = seen(&answer).await
                {
                    break End::Failed(WatchError::Handler(error));
                }
            }
            Ok(None) => break End::Lost("the server closed the stream".to_owned()),
            Err(status) => break lost_or_failed(cluster, status),
        }
    };
    drop(ask);
    end
}

/// Why the server cancelled a watch. etcd gives its error as text: `rpc error: code = Unauthenticated desc =
/// etcdserver: invalid auth token`.
fn reason(given: &str) -> &str {
    given.rsplit(" desc = ").next().unwrap_or(given)
}

fn is_about_the_token(why: &str) -> bool {
    let codes = [Code::Unauthenticated, Code::InvalidArgument];
    codes.into_iter().any(|code| login::is_refused_token(code, why))
}

fn lost_or_failed<E>(cluster: &Cluster, status: tonic::Status) -> End<E> {
    match cluster.fault(status) {
        Fault::Status(status) => match status.code() {
            Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal => {
                End::Lost(status.message().to_owned())
            }
            _ => End::Failed(WatchError::Request(Error::Rejected(status))),
        },
        fault => End::Lost(fault.to_string()),
    }
}

/// Whether the server says by itself how far the watch is. Progress that was asked for belongs to no watch of
/// the stream.
fn is_periodic_progress(answer: &WatchResponse) -> bool {
    answer.events.is_empty() && !answer.created && !answer.canceled && answer.watch_id >= 0
}

/// Notes the revision from which the watch continues after this answer.
fn advance<E>(
    answer: &WatchResponse,
    request: &mut WatchCreateRequest,
    connected: &mut bool,
) -> Result<(), End<E>> {
    let revision = answer.header.as_ref().map_or(0, |header| header.revision);
    if answer.canceled {
        return Err(End::Failed(match answer.compact_revision {
            0 => WatchError::Canceled(reason(&answer.cancel_reason).to_owned()),
            oldest => WatchError::Compacted { oldest },
        }));
    }
    if is_periodic_progress(answer) {
        // All changes up to here have arrived. Before etcd 3.5.8, that is not sure of progress that was asked
        // for.
        request.start_revision = request.start_revision.max(revision + 1);
    }
    if answer.created {
        *connected = true;
        // A watch "from now on" may lose its server later. It must then continue from this revision, or it
        // would miss the changes in between.
        if request.start_revision == 0 {
            request.start_revision = revision + 1;
        }
    }
    let revisions = answer
        .events
        .iter()
        .filter_map(|event| event.kv.as_ref())
        .map(|kv| kv.mod_revision);
    request.start_revision = request.start_revision.max(revisions.max().unwrap_or(0) + 1);
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::ResponseHeader;

    use super::*;

    #[test]
    fn an_idle_watch_continues_after_the_last_progress() {
        let answer = |revision, created| WatchResponse {
            header: Some(ResponseHeader {
                revision,
                ..ResponseHeader::default()
            }),
            created,
            ..WatchResponse::default()
        };
        let (mut request, mut connected) = (WatchCreateRequest::default(), false);
        let mut next = |answer: WatchResponse| {
            assert!(advance::<()>(&answer, &mut request, &mut connected).is_ok());
            request.start_revision
        };
        assert_eq!(next(answer(5, true)), 6);
        assert_eq!(next(answer(90, false)), 91);
        // Another server may be behind. It confirms a watch from a later revision.
        assert_eq!(next(answer(80, true)), 91);
        assert_eq!(next(answer(80, false)), 91);
        let asked_for = WatchResponse {
            watch_id: -1,
            ..answer(95, false)
        };
        assert_eq!(next(asked_for), 91);
    }
}
