//! A minimal ZooKeeper client on a raw stream. It shares no code with the server, sends no pings of its own and
//! never reconnects, so a test sees every frame.

use std::collections::VecDeque;
use std::net::SocketAddr;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::in_time;

/// Flags of `create`.
pub const PERSISTENT: i32 = 0;
pub const EPHEMERAL: i32 = 1;
pub const SEQUENTIAL: i32 = 2;

/// Error codes.
pub const MARSHALLING_ERROR: i32 = -5;
pub const NO_NODE: i32 = -101;
pub const NO_AUTH: i32 = -102;

/// Types of notifications.
pub const DELETED: i32 = 2;
pub const DATA_CHANGED: i32 = 3;

/// Long enough that a session without pings survives a slow machine, if the server allows it.
pub const LONG_TIMEOUT_MS: i32 = 600_000;

const NOTIFICATION_XID: i32 = -1;

/// Builds a record field by field.
#[derive(Clone, Default)]
pub struct Record(pub Vec<u8>);

impl Record {
    /// Begins a request.
    pub fn request(opcode: i32) -> Record {
        Record::default().int(opcode)
    }

    pub fn raw(mut self, bytes: &[u8]) -> Record {
        self.0.extend(bytes);
        self
    }

    pub fn int(self, value: i32) -> Record {
        self.raw(&value.to_be_bytes())
    }

    pub fn long(self, value: i64) -> Record {
        self.raw(&value.to_be_bytes())
    }

    pub fn boolean(self, value: bool) -> Record {
        self.raw(&[value.into()])
    }

    /// A string or a buffer.
    pub fn string(self, value: impl AsRef<[u8]>) -> Record {
        self.int(value.as_ref().len().try_into().expect("a length"))
            .raw(value.as_ref())
    }

    /// The record with its length in front.
    pub fn frame(&self) -> Vec<u8> {
        Record::default().string(&self.0).0
    }
}

pub fn create(path: &str, data: impl AsRef<[u8]>, flags: i32) -> Record {
    create_for(("world", "anyone"), path, data, flags)
}

/// Creates a node on which only this scheme and ID have permissions.
pub fn create_for((scheme, id): (&str, &str), path: &str, data: impl AsRef<[u8]>, flags: i32) -> Record {
    let node = Record::request(1).string(path).string(data);
    node.int(1).int(31).string(scheme).string(id).int(flags)
}

pub fn exists(path: &str, watch: bool) -> Record {
    Record::request(3).string(path).boolean(watch)
}

pub fn get_data(path: &str, watch: bool) -> Record {
    Record::request(4).string(path).boolean(watch)
}

pub fn set_data(path: &str, data: impl AsRef<[u8]>) -> Record {
    Record::request(5).string(path).string(data).int(-1)
}

pub fn get_children(path: &str) -> Record {
    Record::request(8).string(path).boolean(false)
}

pub fn sync() -> Record {
    Record::request(9).string("/")
}

pub fn close_session() -> Record {
    Record::request(-11)
}

/// A reply, whose body is read from the front.
#[derive(Debug)]
pub struct Reply {
    pub zxid: i64,
    pub error: i32,
    pub body: Bytes,
}

impl Reply {
    pub fn buffer(&mut self) -> Bytes {
        let length = self.body.get_i32().max(0);
        self.body.split_to(length as usize)
    }

    pub fn string(&mut self) -> String {
        String::from_utf8(self.buffer().into()).expect("text")
    }

    pub fn strings(&mut self) -> Vec<String> {
        (0..self.body.get_i32()).map(|_| self.string()).collect()
    }
}

/// What a client needs to open or resume a session.
#[derive(Clone, Debug)]
pub struct Session {
    pub id: i64,
    pub password: Bytes,
    /// 0 in a response that refuses the session.
    pub timeout_ms: i32,
    pub last_zxid: i64,
}

impl Session {
    /// Asks for a new session.
    pub fn new(timeout_ms: i32) -> Session {
        Session {
            id: 0,
            password: vec![0; 16].into(),
            timeout_ms,
            last_zxid: 0,
        }
    }

    pub fn handshake(&self) -> Record {
        let record = Record::default().int(0).long(self.last_zxid).int(self.timeout_ms);
        record.long(self.id).string(&self.password).boolean(false)
    }
}

pub struct Client<S = TcpStream> {
    pub stream: S,
    pub session: Session,
    /// The types and paths of the notifications that arrived while a reply was awaited.
    pub notifications: VecDeque<(i32, String)>,
    sent: i32,
    answered: i32,
}

pub async fn dial(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).await.expect("a connection");
    stream.set_nodelay(true).expect("a socket");
    stream
}

impl Client {
    /// Opens a session.
    pub async fn connect(address: SocketAddr) -> Client {
        Client::resume(address, Session::new(LONG_TIMEOUT_MS)).await
    }

    /// Repeats the handshake until the server responds. It does not while it has no leader.
    pub async fn resume(address: SocketAddr, session: Session) -> Client {
        in_time(async {
            loop {
                if let Some(client) = Client::handshake(dial(address).await, session.clone()).await {
                    return client;
                }
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
        })
        .await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    /// `None` if the server closes the connection instead of responding.
    pub async fn handshake(mut stream: S, mut session: Session) -> Option<Client<S>> {
        stream.write_all(&session.handshake().frame()).await.ok()?;
        let mut body = read_frame(&mut stream).await?;
        assert_eq!(body.get_i32(), 0, "the protocol version");
        (session.timeout_ms, session.id) = (body.get_i32(), body.get_i64());
        session.password = Reply {
            zxid: 0,
            error: 0,
            body,
        }
        .buffer();
        Some(Client {
            stream,
            session,
            notifications: VecDeque::new(),
            sent: 0,
            answered: 0,
        })
    }

    /// Sends requests without waiting for their replies.
    pub async fn send(&mut self, requests: impl IntoIterator<Item = Record>) {
        self.try_send(requests).await.expect("an open connection");
    }

    pub async fn try_send(&mut self, requests: impl IntoIterator<Item = Record>) -> std::io::Result<()> {
        let mut bytes = Vec::new();
        for request in requests {
            self.sent += 1;
            bytes.extend(Record::default().int(self.sent).raw(&request.0).frame());
        }
        in_time(self.stream.write_all(&bytes)).await
    }

    /// The next reply, which must be in order. `None` if the connection is closed.
    pub async fn receive(&mut self) -> Option<Reply> {
        loop {
            if let Some(reply) = self.receive_frame().await? {
                return Some(reply);
            }
        }
    }

    /// Returns `Some(None)` after a notification.
    async fn receive_frame(&mut self) -> Option<Option<Reply>> {
        let mut body = read_frame(&mut self.stream).await?;
        let (xid, zxid, error) = (body.get_i32(), body.get_i64(), body.get_i32());
        let mut reply = Reply { zxid, error, body };
        if xid == NOTIFICATION_XID {
            let (kind, _state) = (reply.body.get_i32(), reply.body.get_i32());
            self.notifications.push_back((kind, reply.string()));
            return Some(None);
        }
        self.answered += 1;
        assert_eq!(xid, self.answered, "replies are in the order of the requests");
        assert!(
            zxid >= self.session.last_zxid,
            "zxid {zxid} after {}",
            self.session.last_zxid
        );
        self.session.last_zxid = zxid;
        Some(Some(reply))
    }

    pub async fn call(&mut self, request: Record) -> Reply {
        self.send([request]).await;
        self.receive().await.expect("a reply")
    }

    /// The reply to a request that must succeed.
    pub async fn ok(&mut self, request: Record) -> Reply {
        let reply = self.call(request).await;
        assert_eq!(reply.error, 0, "the error code");
        reply
    }

    /// Waits for the next notification.
    pub async fn notification(&mut self) -> (i32, String) {
        if self.notifications.is_empty() {
            let reply = self.receive_frame().await.expect("an open connection");
            assert!(reply.is_none(), "expected a notification: {reply:?}");
        }
        self.notifications.pop_front().expect("one has arrived")
    }
}

async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> Option<Bytes> {
    let mut frame = vec![0; in_time(stream.read_u32()).await.ok()? as usize];
    in_time(stream.read_exact(&mut frame)).await.ok()?;
    Some(frame.into())
}

/// All that the server sends until it closes or resets the connection.
pub async fn read_until_closed(mut stream: impl AsyncRead + Unpin) -> Vec<u8> {
    let mut bytes = Vec::new();
    let _ = in_time(stream.read_to_end(&mut bytes)).await;
    bytes
}

/// The response to a four-letter word.
pub async fn word(address: SocketAddr, word: &str) -> String {
    let mut stream = dial(address).await;
    stream
        .write_all(format!("{word}\n").as_bytes())
        .await
        .expect("an open connection");
    String::from_utf8(read_until_closed(stream).await).expect("text")
}
