//! Executes arbitrary frames on a store, and checks the outcome. The fuzz target `zookeeper_requests` includes this
//! file too.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use quorate_base::{LogId, StateMachine};
use quorate_kv::zookeeper::{AclEntry, Id, Limit, Tree, path};
use quorate_kv::{Kv, Options};
use quorate_testkit::disk::MemDisk;
use quorate_zookeeper_proto::opcode::*;
use quorate_zookeeper_proto::{Config, ConnectionId, Entropy, Job, Outcome, Sessions, jute};

const NOTIFICATION_XID: i32 = -1;

/// The first frame is the handshake, and the others are requests without their xids. Requests must be answered once
/// and in order until the connection is closed, and the tree must stay consistent. Returns the number of replies.
pub fn check(frames: &[impl AsRef<[u8]>], pipeline_depth: usize) -> usize {
    let mut member = Member::new();
    member
        .sessions
        .receive(member.id, Bytes::copy_from_slice(frames[0].as_ref()), 0);
    // The response to the handshake has no xid.
    member.run();

    let mut answered = Vec::new();
    for (xid, frame) in (1_i32..).zip(&frames[1..]) {
        member
            .sessions
            .receive(member.id, [&xid.to_be_bytes(), frame.as_ref()].concat().into(), 0);
        if (xid as usize).is_multiple_of(pipeline_depth) {
            answered.extend(xids(member.run()));
        }
    }
    answered.extend(xids(member.run()));
    assert!(
        (1..).zip(&answered).all(|(xid, &found)| found == xid),
        "{answered:?}"
    );
    let closed = member
        .sessions
        .progress(member.id)
        .expect("the connection exists")
        .closed;
    assert!(
        closed.is_some() || answered.len() == frames.len() - 1,
        "{answered:?}"
    );

    let tree = member.store.tree();
    let nodes = tree.totals().expect("the store is readable").nodes;
    assert!(nodes == 0 || nodes == count_reachable(tree, path::ROOT));
    answered.len()
}

struct Member {
    sessions: Sessions,
    id: ConnectionId,
    store: Kv,
}

impl Member {
    fn new() -> Member {
        let mut config = Config::default();
        config.credentials.sasl_users = BTreeMap::from([("user".to_owned(), "password".to_owned())]);
        let mut sessions = Sessions::new(config);
        let entropy = Entropy {
            connection: 1,
            session: 2,
            password: [3; 16],
            nonce: [0; 16],
        };
        let id = sessions.open(entropy, vec![Id::new("ip", "127.0.0.1")], 0);
        let store = Kv::open(MemDisk::default().shared(), Options::default()).expect("an empty store");
        Member { sessions, id, store }
    }

    /// Does all jobs, and returns the output.
    fn run(&mut self) -> Bytes {
        let Member { sessions, id, store } = self;
        let (id, mut output) = (*id, Vec::new());
        loop {
            match sessions.next_job(id, 0, 0) {
                Some(Job::Propose(command)) => {
                    let last = store.applied();
                    let index = last.index.next();
                    store
                        .apply(LogId { index, ..last }, &command)
                        .expect("a valid command");
                    sessions.applied(store.zookeeper_effects(), 0);
                    store.batch_applied();
                    sessions.proposed(id, Outcome::Applied);
                }
                Some(Job::Read(mut reads)) => {
                    // A small limit also produces long reads.
                    let limit = Limit { rows: 3, bytes: 1024 };
                    reads.execute(store.tree(), limit).expect("the store is readable");
                    if let Some(read) = sessions.finish_reads(id, reads, 0) {
                        let reply = read
                            .execute(store.tree(), Limit::NONE)
                            .expect("there is no limit");
                        sessions.finish_long_read(id, reply, 0);
                    }
                }
                Some(Job::Sync) => sessions.synced(id, store.revision(), 0),
                None => match sessions.take_output(id, 0) {
                    taken if taken.is_empty() => return output.into(),
                    taken => output.extend(taken),
                },
            }
        }
    }
}

/// The xids of the replies in a sequence of complete frames.
fn xids(output: Bytes) -> Vec<i32> {
    let (mut frames, mut xids) = (jute::Reader(output), Vec::new());
    while !frames.0.is_empty() {
        xids.push(frames.string().expect("a complete frame").get_i32());
    }
    xids.retain(|&xid| xid != NOTIFICATION_XID);
    xids
}

fn count_reachable(tree: Tree, path: &[u8]) -> u64 {
    let node = tree
        .node(path)
        .expect("the store is readable")
        .expect("a listed node exists");
    tree.data(path, &node).expect("each node has data");
    let names = tree
        .children(path, &node, &mut { Limit::NONE })
        .expect("there is no limit");
    assert_eq!(names.len(), node.num_children as usize);
    let prefix = path.strip_suffix(b"/").unwrap_or(path);
    1 + names
        .iter()
        .map(|name| count_reachable(tree, &[prefix, b"/", name].concat()))
        .sum::<u64>()
}

/// Valid sequences of frames, one for each kind of request.
pub fn examples() -> Vec<Vec<Vec<u8>>> {
    let int = |value: i32| value.to_be_bytes().to_vec();
    let text = |text: &str| [&int(text.len() as i32), text.as_bytes()].concat();
    let acl = |scheme, id| {
        let (mut out, id) = (Vec::new(), Id::new(scheme, id));
        jute::put_acl(&mut out, &[AclEntry { permissions: 31, id }]);
        out
    };
    let create = |path, flags| [text(path), text("data"), acl("world", "anyone"), int(flags)].concat();
    let watched = |path| [text(path), vec![1]].concat();
    let versioned = |path| [text(path), int(-1)].concat();
    let part = |opcode, body| [int(opcode), vec![0], int(-1), body].concat();
    let multi = |parts: &[Vec<u8>]| [parts.concat(), int(-1), vec![1], int(-1)].concat();
    let paths = [int(1), text("/a")].concat();
    let sasl_response = format!(
        "username=\"user\",nonce=\"{}\",nc=00000001,cnonce=\"c\",digest-uri=\"u\",response=0,qop=auth",
        "0".repeat(32)
    );

    let request = |opcode, body| [int(opcode), body].concat();
    let start = [
        [vec![0; 12], int(10_000), vec![0; 8], text("")].concat(),
        request(AUTH, [int(0), text("digest"), text("user:password")].concat()),
        request(CREATE, create("/a", 0)),
        request(ADD_WATCH, [text("/"), int(1)].concat()),
        request(SASL, text("")),
    ];
    let mut examples = Vec::new();
    for (opcode, body) in [
        (CREATE2, create("/a/b", 3)),
        (CREATE_CONTAINER, create("/c", 4)),
        (CREATE_TTL, [create("/t", 6), int(0), int(1000)].concat()),
        (DELETE, versioned("/a")),
        (SET_DATA, [text("/a"), versioned("new")].concat()),
        (SET_ACL, [text("/a"), acl("auth", ""), int(-1)].concat()),
        (SET_ACL, [text("/a"), acl("ip", "127.0.0.0/8"), int(-1)].concat()),
        (
            MULTI,
            multi(&[
                part(CHECK, versioned("/a")),
                part(DELETE, versioned("/a")),
                part(CREATE, create("/a", 1)),
            ]),
        ),
        (
            MULTI_READ,
            multi(&[part(GET_DATA, watched("/a")), part(GET_CHILDREN, watched("/"))]),
        ),
        (EXISTS, watched("/x")),
        (GET_CHILDREN2, watched("/")),
        (GET_ACL, text("/a")),
        (GET_EPHEMERALS, text("/")),
        (GET_ALL_CHILDREN_NUMBER, text("/")),
        (SET_WATCHES2, [vec![0; 8], paths.repeat(5)].concat()),
        (CHECK_WATCHES, [text("/"), int(3)].concat()),
        (REMOVE_WATCHES, [text("/"), int(3)].concat()),
        (SASL, text(&sasl_response)),
        (SYNC, text("/")),
        (WHO_AM_I, Vec::new()),
        (PING, Vec::new()),
    ] {
        let rest = [
            request(opcode, body),
            request(CREATE, create("/x", 1)),
            request(CLOSE, Vec::new()),
        ];
        examples.push([&start[..], &rest].concat());
    }
    examples
}
