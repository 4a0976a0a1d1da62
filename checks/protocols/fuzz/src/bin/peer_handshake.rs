//! Reads greetings and answers. Reading a greeting incrementally must equal reading it at once, whatever is
//! accepted must survive encoding, and so must the record of the peers that sent the greetings.
//!
//! Input: a flag that keeps lengths and checksums as they are, and the messages.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use quorate_base::{Index, NodeId, Term};
use quorate_fuzz::{normalize, parts, seed};
use quorate_node::handshake::{
    ANSWER_HEAD, Answer, Founding, HELLO_LEN, Hello, NodeInfo, Refusal, Served, Welcome, answer_len,
};
use quorate_node::known_peers::KnownPeers;
use quorate_raft::Membership;

const CLUSTER: u64 = 9;
const MEMBERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fuzz_target!(init: write_seeds(), |input: &[u8]| {
    let [raw, rest @ ..] = input else { return };
    let mut peers = KnownPeers::new(CLUSTER, MEMBERS[0]);
    peers.begin(Founding::of(MEMBERS), Served::new(true), &Membership::of(MEMBERS));
    for message in parts(rest) {
        let (mut hello, mut answer) = (message.to_vec(), message.to_vec());
        if raw & 1 == 0 {
            fix(&mut hello, HELLO_LEN, 0);
            fix(&mut answer, 1, ANSWER_HEAD);
        }
        if let Some(hello) = check_hello(hello.into()) && let Err(refusal) = peers.admit(hello.from, &hello) {
            assert!(check_answer(&Answer::from(&refusal).encode()).is_some());
        }
        check_answer(&answer);
    }
    let record = peers.encode();
    assert_eq!(KnownPeers::decode(&record).expect("our own record").encode(), record);
});

/// Sets the length field at `length_at`, and the trailing checksum of the bytes from `covered_from` on.
fn fix(message: &mut [u8], length_at: usize, covered_from: usize) {
    if let Some(length @ 4..) = message.len().checked_sub(length_at + 4) {
        message[length_at..][..4].copy_from_slice(&(length as u32).to_le_bytes());
        let (covered, checksum) = message[covered_from..]
            .split_last_chunk_mut()
            .expect("long enough");
        *checksum = crc32c::crc32c(covered).to_le_bytes();
    }
}

fn check_hello(bytes: Bytes) -> Option<Hello> {
    let hello = Hello::decode(bytes.clone()).ok()?;
    assert_eq!(incremental_length(&bytes), Ok(bytes.len()));
    assert_eq!(Hello::decode(hello.encode()).as_ref(), Ok(&hello));
    Some(hello)
}

/// How many bytes a listener reads if they arrive one at a time.
fn incremental_length(bytes: &[u8]) -> Result<usize, Refusal> {
    let mut length = 0;
    while Hello::needs(&bytes[..length])? > length {
        length += 1;
    }
    Ok(length)
}

fn read_answer(bytes: &[u8]) -> Option<Answer> {
    let (head, rest) = bytes.split_first_chunk()?;
    let body = rest.get(..answer_len(head).ok()?)?;
    Answer::decode(head, Bytes::copy_from_slice(body)).ok()
}

fn check_answer(bytes: &[u8]) -> Option<Answer> {
    let mut answer = read_answer(bytes)?;
    if let Answer::Welcome(welcome) = &mut answer {
        normalize(&mut welcome.config);
    }
    match (&answer, &read_answer(&answer.encode()).expect("our own answer")) {
        // Replacing invalid UTF-8 can make the text longer than the encoder allows.
        (
            Answer::Refused { verdict, why },
            Answer::Refused {
                verdict: same,
                why: start,
            },
        ) => {
            assert!(verdict == same && why.starts_with(start));
        }
        (answer, again) => assert_eq!(answer, again),
    }
    Some(answer)
}

fn write_seeds() {
    let hello = |boot| Hello {
        features: 3,
        cluster: CLUSTER,
        from: MEMBERS[1],
        to: MEMBERS[0],
        boot,
        lane: 0,
        info: NodeInfo {
            incarnation: 77,
            nonces: (0..boot).collect(),
            term: Term(3),
            last: Index(8),
            leases: Some(1000),
            founding: Founding::of(MEMBERS),
            served: Served::new(true),
            addresses: vec!["127.0.0.1:2380".into()],
        },
    };
    let welcome = Answer::Welcome(Welcome {
        cluster: CLUSTER,
        member: MEMBERS[0],
        config: Membership::of(MEMBERS),
    });
    seed(&[0], &[hello(2).encode(), hello(3).encode(), hello(1).encode()]);
    seed(&[0], &[Hello::inquiry(3, Vec::new()).encode(), welcome.encode()]);
    seed(&[1], &[Answer::from(&Refusal::Lane).encode()]);
}
