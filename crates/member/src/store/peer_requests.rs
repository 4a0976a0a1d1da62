//! What the servers of a cluster ask each other over the peer link: lease operations, which only the leader
//! may do, the attributes of members, and the backup's position and key. Only this file
//! knows the encoding. The first byte is the kind of request, so later versions can add more.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use quorate::{PeerRequestError, Reason};
use quorate_base::{Index, NodeId};
use quorate_proto::etcdserverpb as pb;

use super::Store;
use super::leases::Remaining;
use crate::error::{Code, Error};

/// A request to another member.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Request {
    /// Renew a lease. Only a leader does that.
    Renew { id: i64 },
    /// Renew leases, all with one round.
    RenewAll { ids: Vec<i64> },
    /// The remaining time of a lease. Only a leader knows it.
    TimeToLive { id: i64 },
    /// The sender's attributes. The receiver responds with its own.
    Attributes(pb::Member),
    /// How far the backup is.
    BackupPosition,
    /// The ID of the key with which the receiver encrypts the backup.
    BackupKey,
    /// Where the receiver writes the backup.
    BackupLocation,
    /// Whether the leader may batch entries for the sender.
    AllowLag(bool),
    /// The sender's store is this far behind the log.
    Behind(Duration),
    /// A question of the admin API.
    Question(Bytes),
    /// An event for the receiver's event log, as JSON.
    Event(Bytes),
    /// A question about damage.
    Repair(RepairQuery),
    /// Whether this user, or an anonymous caller, has the `root` role.
    CheckRoot(Option<String>),
    /// The state of the sender's disk. The receiver responds with its own.
    Space(Bytes),
    /// A question about the checks of Consul's catalog.
    Checks(Bytes),
    /// Applied entries from the receiver's log.
    ReadLog { first: Index, last: Index },
}

const RENEW: u8 = 1;
const TIME_TO_LIVE: u8 = 2;
const ATTRIBUTES: u8 = 3;
const RENEW_ALL: u8 = 4;
// 5 is reserved: members up to version 0.2.0 asked for the hash of the keys with it.
const BACKUP_POSITION: u8 = 6;
const ALLOW_LAG: u8 = 7;
const BEHIND: u8 = 8;
const QUESTION: u8 = 9;
const EVENT: u8 = 10;
const REPAIR: u8 = 21;
const CHECK_ROOT: u8 = 11;
const SPACE: u8 = 20;
const CHECKS: u8 = 22;
const READ_LOG: u8 = 23;
const BACKUP_KEY: u8 = 24;
const BACKUP_LOCATION: u8 = 25;

const OK: u8 = 0;
const FAILED: u8 = 1;
const NOT_LEADER: u8 = 2;

impl Request {
    fn encode(&self) -> Bytes {
        match self {
            Request::Renew { id } => tagged(RENEW, &pb::LeaseKeepAliveRequest { id: *id }),
            Request::TimeToLive { id } => {
                tagged(TIME_TO_LIVE, &pb::LeaseTimeToLiveRequest { id: *id, keys: false })
            }
            Request::Attributes(member) => tagged(ATTRIBUTES, member),
            Request::Repair(message) => Bytes::from(vec![REPAIR, *message as u8]),
            Request::BackupPosition => Bytes::from_static(&[BACKUP_POSITION]),
            Request::BackupKey => Bytes::from_static(&[BACKUP_KEY]),
            Request::BackupLocation => Bytes::from_static(&[BACKUP_LOCATION]),
            Request::AllowLag(allow) => Bytes::from(vec![ALLOW_LAG, u8::from(*allow)]),
            Request::Behind(lag) => tagged_numbers(BEHIND, [lag.as_millis() as i64].into_iter()),
            Request::Question(question) => [&[QUESTION][..], question].concat().into(),
            Request::Event(event) => [&[EVENT][..], event].concat().into(),
            Request::Checks(question) => [&[CHECKS][..], question].concat().into(),
            Request::Space(report) => [&[SPACE][..], report].concat().into(),
            // A user's name is never empty.
            Request::CheckRoot(user) => [&[CHECK_ROOT], user.as_deref().unwrap_or("").as_bytes()]
                .concat()
                .into(),
            Request::RenewAll { ids } => tagged_numbers(RENEW_ALL, ids.iter().copied()),
            Request::ReadLog { first, last } => {
                tagged_numbers(READ_LOG, [first.0, last.0].map(u64::cast_signed).into_iter())
            }
        }
    }

    pub fn decode(mut bytes: Bytes) -> Option<Request> {
        if bytes.is_empty() {
            return None;
        }
        let kind = bytes.split_to(1)[0];
        match kind {
            RENEW => pb::LeaseKeepAliveRequest::decode(bytes)
                .ok()
                .map(|r| Request::Renew { id: r.id }),
            TIME_TO_LIVE => pb::LeaseTimeToLiveRequest::decode(bytes)
                .ok()
                .map(|r| Request::TimeToLive { id: r.id }),
            ATTRIBUTES => <pb::Member as Message>::decode(bytes)
                .ok()
                .map(Request::Attributes),
            BACKUP_POSITION => Some(Request::BackupPosition),
            BACKUP_KEY => Some(Request::BackupKey),
            BACKUP_LOCATION => Some(Request::BackupLocation),
            ALLOW_LAG => bytes.first().map(|allow| Request::AllowLag(*allow != 0)),
            BEHIND => {
                let millis = u64::try_from(*decode_numbers(&bytes)?.first()?).ok()?;
                Some(Request::Behind(Duration::from_millis(millis)))
            }
            REPAIR => RepairQuery::decode(*bytes.first()?).map(Request::Repair),
            QUESTION => Some(Request::Question(bytes)),
            EVENT => Some(Request::Event(bytes)),
            CHECKS => Some(Request::Checks(bytes)),
            SPACE => Some(Request::Space(bytes)),
            CHECK_ROOT => {
                let user = String::from_utf8(bytes.into()).ok()?;
                Some(Request::CheckRoot(Some(user).filter(|user| !user.is_empty())))
            }
            RENEW_ALL => decode_numbers(&bytes).map(|ids| Request::RenewAll { ids }),
            READ_LOG => {
                let range: [i64; 2] = decode_numbers(&bytes)?.try_into().ok()?;
                let [first, last] = range.map(|index| Index(index.cast_unsigned()));
                Some(Request::ReadLog { first, last })
            }
            _ => None,
        }
    }
}

fn tagged(tag: u8, message: &impl Message) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + message.encoded_len());
    out.put_u8(tag);
    message.encode_raw(&mut out);
    out.freeze()
}

fn tagged_numbers(tag: u8, all: impl ExactSizeIterator<Item = i64>) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + 8 * all.len());
    out.put_u8(tag);
    all.for_each(|number| out.put_i64(number));
    out.freeze()
}

fn decode_numbers(bytes: &[u8]) -> Option<Vec<i64>> {
    let (numbers, rest) = bytes.as_chunks();
    rest.is_empty()
        .then(|| numbers.iter().map(|number| i64::from_be_bytes(*number)).collect())
}

/// The response to a [`Request`].
pub(crate) trait Response: Sized {
    fn encode(&self) -> Bytes;
    fn decode(bytes: Bytes) -> Option<Self>;
}

impl Response for Option<i64> {
    fn encode(&self) -> Bytes {
        tagged(
            OK,
            &pb::LeaseKeepAliveResponse {
                ttl: self.unwrap_or(0),
                ..Default::default()
            },
        )
    }

    fn decode(bytes: Bytes) -> Option<Self> {
        let ttl = pb::LeaseKeepAliveResponse::decode(bytes).ok()?.ttl;
        Some((ttl > 0).then_some(ttl))
    }
}

impl Response for Vec<Option<i64>> {
    fn encode(&self) -> Bytes {
        tagged_numbers(OK, self.iter().map(|ttl| ttl.unwrap_or(0)))
    }

    fn decode(bytes: Bytes) -> Option<Self> {
        let all = decode_numbers(&bytes)?;
        Some(all.into_iter().map(|ttl| (ttl > 0).then_some(ttl)).collect())
    }
}

impl Response for Option<Remaining> {
    fn encode(&self) -> Bytes {
        let message = match self {
            None => pb::LeaseTimeToLiveResponse {
                ttl: -1,
                ..Default::default()
            },
            Some(left) => pb::LeaseTimeToLiveResponse {
                ttl: left.ttl,
                granted_ttl: left.granted,
                keys: left.keys.clone(),
                ..Default::default()
            },
        };
        tagged(OK, &message)
    }

    fn decode(bytes: Bytes) -> Option<Self> {
        let message = pb::LeaseTimeToLiveResponse::decode(bytes).ok()?;
        let remaining = Remaining {
            ttl: message.ttl,
            granted: message.granted_ttl,
            keys: message.keys,
        };
        Some((message.ttl >= 0).then_some(remaining))
    }
}

/// Bytes that only the two ends understand.
impl Response for Bytes {
    fn encode(&self) -> Bytes {
        [&[OK][..], self].concat().into()
    }

    fn decode(bytes: Bytes) -> Option<Self> {
        Some(bytes)
    }
}

impl Response for pb::Member {
    fn encode(&self) -> Bytes {
        tagged(OK, self)
    }

    fn decode(bytes: Bytes) -> Option<Self> {
        <pb::Member as Message>::decode(bytes).ok()
    }
}

/// Sends a request to a member and waits for the response. If the request or the response is lost, the error
/// is [`Refusal::NotLeader`], so the caller looks up the leader again.
pub(crate) async fn send<T: Response>(store: &Store, to: NodeId, request: &Request) -> Result<T, Refusal> {
    let failed = |error| Err(Refusal::Failed(error));
    match store.handle.ask(to, request.encode()).await {
        Ok(response) => decode_response(response),
        Err(PeerRequestError::Refused) => Err(Refusal::NotTaken),
        Err(PeerRequestError::Unreachable | PeerRequestError::Lost | PeerRequestError::NotMember) => {
            Err(Refusal::NotLeader)
        }
        Err(PeerRequestError::TooLarge) => failed(Error::NotExecuted(Reason::TooLarge)),
        Err(PeerRequestError::Timeout) => failed(Error::OutcomeUnknown(Reason::Timeout)),
        Err(PeerRequestError::Stopped) => failed(Error::Stopped),
    }
}

/// The error for a response that cannot be decoded.
pub(crate) fn invalid_response() -> Refusal {
    Refusal::Failed(Error::Internal(
        "etcdserver: another member's answer is not understood".into(),
    ))
}

fn decode_response<T: Response>(mut bytes: Bytes) -> Result<T, Refusal> {
    if bytes.is_empty() {
        return Err(invalid_response());
    }
    let kind = bytes.split_to(1)[0];
    match kind {
        OK => T::decode(bytes).ok_or_else(invalid_response),
        NOT_LEADER => Err(Refusal::NotLeader),
        FAILED if !bytes.is_empty() => Err(Refusal::Failed(Error::Forwarded {
            code: Code::from_number(bytes[0]),
            message: String::from_utf8_lossy(&bytes[1..]).into_owned(),
        })),
        _ => Err(invalid_response()),
    }
}

pub(crate) fn encode_response<T: Response>(response: Result<T, Refusal>) -> Bytes {
    match response {
        Ok(response) => response.encode(),
        Err(Refusal::NotLeader | Refusal::NotTaken) => Bytes::from_static(&[NOT_LEADER]),
        Err(Refusal::Failed(error)) => {
            let mut out = BytesMut::new();
            out.put_u8(FAILED);
            out.put_u8(error.code() as u8);
            out.put_slice(error.to_string().as_bytes());
            out.freeze()
        }
    }
}

/// A request with the answer yes or no.
#[derive(Clone, Copy, Debug, PartialEq)]
#[repr(u8)]
pub(crate) enum RepairQuery {
    // 1 is reserved: version 0.2.0 asked with it whether the receiver's repair was stuck.
    /// The receiver's keys differ from a majority's. It answers whether it repairs them.
    Diverged = 2,
    /// The sender's repair is blocked. The receiver answers whether it has raised the alarm.
    Blocked = 3,
    /// The sender's comparison has confirmed the receiver's store. Releases up to 0.4.0 refuse it.
    Confirmed = 4,
}

impl RepairQuery {
    pub fn decode(byte: u8) -> Option<RepairQuery> {
        let all = [
            RepairQuery::Diverged,
            RepairQuery::Blocked,
            RepairQuery::Confirmed,
        ];
        all.into_iter().find(|message| *message as u8 == byte)
    }
}

/// Why a member did not do the leader's part of a request.
#[derive(Clone, Debug)]
pub(crate) enum Refusal {
    /// The member does not lead. Look up the leader again.
    NotLeader,
    /// The other member refused the request: it does not know this kind, or too many wait.
    NotTaken,
    Failed(Error),
}

/// Serves a request here if this member leads, or on the leader. Tries again when leadership
/// moves, which is safe since these requests may be repeated.
pub(crate) async fn on_leader<T, Local, Remote>(
    store: &Store,
    local: impl Fn() -> Local,
    remote: impl Fn(NodeId) -> Remote,
) -> Result<T, Error>
where
    Local: Future<Output = Result<T, Refusal>>,
    Remote: Future<Output = Result<T, Refusal>>,
{
    let deadline = tokio::time::Instant::now() + store.member.config.timeout;
    loop {
        let leader: Option<NodeId> = store.member.leader();
        let result = match leader {
            None => Err(Refusal::NotLeader),
            Some(leader) if leader == store.member.config.id => local().await,
            // A leader that hangs does not respond, and a lease may expire before the request times out.
            Some(leader) => quorate_env::select! {
                result = remote(leader) => result,
                () = store.member.replaced(leader) => continue,
            },
        };
        match result {
            Ok(response) => return Ok(response),
            Err(Refusal::Failed(error)) => return Err(error),
            Err(Refusal::NotLeader | Refusal::NotTaken) => {
                let left = deadline.saturating_duration_since(tokio::time::Instant::now());
                if left.is_zero() {
                    return Err(if leader.is_none() {
                        Error::NO_LEADER
                    } else {
                        Error::OutcomeUnknown(Reason::Timeout)
                    });
                }
                store
                    .member
                    .leadership_changed(left.min(store.member.config.heartbeat))
                    .await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_decoded_and_garbage_is_refused() {
        for request in [
            Request::Renew { id: i64::MAX },
            Request::RenewAll {
                ids: vec![i64::MAX, 1],
            },
            Request::TimeToLive { id: 7 },
            Request::ReadLog {
                first: Index(3),
                last: Index(u64::MAX),
            },
            Request::BackupKey,
            Request::BackupLocation,
            Request::CheckRoot(None),
            Request::CheckRoot(Some("root".into())),
            Request::Repair(RepairQuery::Blocked),
            Request::Repair(RepairQuery::Confirmed),
            Request::AllowLag(true),
            Request::AllowLag(false),
            Request::Question("member\n{}".into()),
            Request::Behind(Duration::from_millis(1_500)),
            Request::Attributes(pb::Member {
                id: 3,
                name: "n".into(),
                ..Default::default()
            }),
        ] {
            assert_eq!(Request::decode(request.encode()), Some(request));
        }
        for garbage in [
            &b""[..],
            b"\xf0",
            b"\x08",
            b"\x01\xff",
            b"\x04\x01",
            b"\x05",
            b"\x15\x01",
        ] {
            assert_eq!(Request::decode(Bytes::from_static(garbage)), None);
        }
    }

    #[test]
    fn responses_and_refusals_are_decoded() {
        let remaining = Some(Remaining {
            ttl: 0,
            granted: 9,
            keys: vec!["a".into()],
        });
        let read = decode_response::<Option<Remaining>>(encode_response(Ok(remaining.clone())));
        assert_eq!(read.expect("an answer"), remaining);
        assert_eq!(
            decode_response::<Option<i64>>(encode_response(Ok(None::<i64>))).expect("an answer"),
            None
        );
        let renewed = vec![Some(9), None, Some(i64::MAX)];
        let read = decode_response::<Vec<Option<i64>>>(encode_response(Ok(renewed.clone())));
        assert_eq!(read.expect("an answer"), renewed);
        let refused = decode_response::<Option<i64>>(encode_response::<Option<i64>>(Err(Refusal::NotLeader)));
        assert!(matches!(refused, Err(Refusal::NotLeader)));
        let failed =
            encode_response::<Option<i64>>(Err(Refusal::Failed(Error::NotExecuted(Reason::Timeout))));
        let Err(Refusal::Failed(status)) = decode_response::<Option<i64>>(failed) else {
            panic!("a failure")
        };
        assert_eq!(
            (status.code(), &*status.to_string()),
            (Code::Unavailable, "etcdserver: request timed out")
        );
        assert!(matches!(
            decode_response::<Option<i64>>(Bytes::new()),
            Err(Refusal::Failed(_))
        ));
    }
}
