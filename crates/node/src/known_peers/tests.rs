//! Every rule, and that no peer is ever accepted with less data than it had.

use proptest::prelude::*;

use super::*;
use crate::handshake::Verdict;

const PEER: NodeId = NodeId(1);

/// The greeting of a node whose data directory is in this state.
fn greeting(incarnation: u64, nonces: &[u64], boot: u64, term: u64, last: u64) -> Hello {
    Hello {
        features: 2,
        cluster: 9,
        from: PEER,
        to: NodeId(2),
        boot,
        lane: 0,
        info: NodeInfo {
            incarnation,
            nonces: nonces.to_vec(),
            term: Term(term),
            last: Index(last),
            ..NodeInfo::default()
        },
    }
}

/// This node saw the peer at start 3 (nonce 33) of incarnation 7 in term 5. The peer has since acknowledged
/// index 40 in term 6.
fn peers() -> KnownPeers {
    let mut peers = KnownPeers::new(9, NodeId(2));
    let first = greeting(7, &[11, 22, 33], 3, 5, 30);
    assert_eq!(peers.admit(PEER, &first), Ok(Changed::MustSave));
    assert!(peers.note(PEER, Term(6), Index(40)));
    peers
}

fn refused(hello: &Hello) -> Refusal {
    let mut after = peers();
    let refusal = after.admit(PEER, hello).unwrap_err();
    assert_eq!(after, peers(), "a refusal leaves no trace");
    refusal
}

#[test]
fn the_same_run_may_connect_again_after_it_has_moved_on() {
    let mut peers = peers();
    let again = greeting(7, &[11, 22, 33], 3, 5, 30);
    assert_eq!(peers.admit(PEER, &again), Ok(Changed::No));
    assert_eq!(peers.known(PEER).unwrap().term, Term(6));
}

#[test]
fn a_later_run_with_all_its_data_is_recorded() {
    let mut peers = peers();
    let next = greeting(7, &[11, 22, 33, 44], 4, 6, 40);
    assert_eq!(peers.admit(PEER, &next), Ok(Changed::MustSave));
    let known = *peers.known(PEER).unwrap();
    assert_eq!((known.boot, known.nonce, known.matched), (4, 44, Index(40)));
    // The peer may have started several times without greeting this node.
    let much_later = greeting(7, &[33, 44, 55, 66, 77], 7, 6, 41);
    assert_eq!(peers.admit(PEER, &much_later), Ok(Changed::MustSave));
}

#[test]
fn a_wiped_disk_is_refused() {
    let (known, shown) = (7, 8);
    let wiped = Refusal::Wiped {
        id: PEER,
        known,
        shown,
    };
    assert_eq!(refused(&greeting(8, &[1], 1, 0, 0)), wiped);
    assert_eq!(
        refused(&greeting(8, &[11, 22, 33, 44], 4, 9, 99)),
        wiped,
        "however far it has come"
    );
}

#[test]
fn a_copy_from_before_is_refused() {
    let older = |older| Refusal::OlderData { id: PEER, older };
    let (shown, seen) = (2, 3);
    assert_eq!(
        refused(&greeting(7, &[11, 22], 2, 6, 40)),
        older(Older::Boot { shown, seen })
    );
    let (shown, seen) = (Term(5), Term(6));
    assert_eq!(
        refused(&greeting(7, &[11, 22, 33, 44], 4, 5, 40)),
        older(Older::Term { shown, seen })
    );
    let (shown, seen) = (Index(39), Index(40));
    assert_eq!(
        refused(&greeting(7, &[11, 22, 33, 44], 4, 6, 39)),
        older(Older::Log { shown, seen })
    );
}

#[test]
fn a_second_process_from_a_copy_is_refused() {
    let duplicate = Refusal::Duplicate { id: PEER, boot: 3 };
    assert_eq!(refused(&greeting(7, &[11, 22, 34], 3, 5, 30)), duplicate);
    assert_eq!(
        refused(&greeting(7, &[11, 22, 34, 44], 4, 9, 99)),
        duplicate,
        "and so are its later starts"
    );
}

#[test]
fn a_nonce_list_that_does_not_reach_back_is_accepted() {
    let mut peers = peers();
    let nonces: Vec<u64> = (100..132).collect();
    assert_eq!(
        peers.admit(PEER, &greeting(7, &nonces, 35, 6, 40)),
        Ok(Changed::MustSave)
    );
    let nonces: Vec<u64> = (100..132).collect();
    assert_eq!(
        refused(&greeting(7, &nonces, 34, 6, 40)),
        Refusal::Duplicate { id: PEER, boot: 3 },
        "the oldest of its nonces is that of the recorded start"
    );
}

#[test]
fn a_greeting_without_a_nonce_or_a_boot_is_refused() {
    assert_eq!(refused(&greeting(7, &[], 4, 9, 99)), Refusal::NotAPeer);
    assert_eq!(refused(&greeting(7, &[33], 0, 9, 99)), Refusal::NotAPeer);
}

/// The bytes are what the first release wrote.
#[test]
fn the_first_release_writes_the_same_file() {
    let mut bytes = b"quopeers\x01\0\0\0".to_vec();
    [9, 2].iter().for_each(|number| bytes.put_u64(*number));
    bytes.put_u32(1);
    [1, 77, 3, 6, 5, 7]
        .iter()
        .for_each(|number| bytes.put_u64(*number));
    bytes.extend_from_slice(b"\x5b\x5f\xaf\x92");
    let mut peers = KnownPeers::new(9, NodeId(2));
    peers.admit(PEER, &greeting(77, &[4, 5, 6], 3, 3, 8)).unwrap();
    assert!(peers.note(PEER, Term(5), Index(7)));
    assert_eq!(peers.encode(), bytes);
    assert_eq!(KnownPeers::decode(&bytes).unwrap(), peers);
}

#[test]
fn nothing_is_recorded_of_a_peer_that_never_greeted() {
    assert!(!peers().note(NodeId(5), Term(9), Index(9)));
}

#[test]
fn a_limited_number_of_peers_is_recorded() {
    let mut peers = KnownPeers::new(9, NodeId(2));
    let hello = greeting(7, &[1], 1, 0, 0);
    for id in 0..MAX_PEERS as u64 {
        assert_eq!(peers.admit(NodeId(100 + id), &hello), Ok(Changed::MustSave));
    }
    assert_eq!(peers.admit(PEER, &hello), Err(Refusal::Crowded));
    peers.forget(&BTreeSet::from([NodeId(100)]));
    assert_eq!(peers.admit(PEER, &hello), Ok(Changed::MustSave));
    assert_eq!(KnownPeers::decode(&peers.encode()).unwrap(), peers);
}

#[test]
fn only_durable_terms_are_taken_from_messages() {
    let raft = |body| PeerMessage::Raft(Message { term: Term(4), body });
    let last = quorate_base::LogId::new(3, 9);
    let ask = Body::PreVote { next: Term(5), last };
    assert_eq!(durable_term(&raft(ask)), None);
    for body in [
        Body::Vote {
            last,
            transfer: false,
        },
        Body::VoteResponse { granted: true },
        Body::Appended { upto: Index(3) },
    ] {
        assert_eq!(durable_term(&raft(body)), Some(Term(4)));
    }
}

#[test]
fn damage_to_the_file_is_always_noticed() {
    let peers = peers();
    let bytes = peers.encode();
    assert_eq!(KnownPeers::decode(&bytes).unwrap(), peers);
    for cut in 0..bytes.len() {
        assert!(KnownPeers::decode(&bytes[..cut]).is_err(), "cut at {cut}");
    }
    for bit in 0..8 * bytes.len() {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let error = KnownPeers::decode(&flipped).unwrap_err();
        assert!(error.to_string().contains("delete only that file"), "{error}");
    }
}

/// What a data directory shows at its next start.
#[derive(Clone, Debug)]
struct Directory {
    incarnation: u64,
    nonces: Vec<u64>,
    term: u64,
    last: u64,
}

#[derive(Clone, Debug)]
enum Step {
    /// Directory `n`, perhaps a copy, is started, and its node greets.
    Start(usize),
    /// The running node gets further, and the listener learns of it.
    Advance { term: u64, last: u64 },
    /// The running node gets further, and the listener does not learn of it.
    Silently { term: u64, last: u64 },
    /// The running node's directory is copied.
    Backup,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0..6_usize).prop_map(Step::Start),
        (0..3_u64, 0..5_u64).prop_map(|(term, last)| Step::Advance { term, last }),
        (0..3_u64, 0..5_u64).prop_map(|(term, last)| Step::Silently { term, last }),
        Just(Step::Backup),
    ]
}

proptest! {
    /// Copies are made and started in any order. A peer that is accepted has all data that the listener knows
    /// of, and the record only grows. A directory that is never copied is always accepted.
    #[test]
    fn an_accepted_peer_never_has_less_data_than_before(steps in proptest::collection::vec(step(), 1..40)) {
        let fresh = Directory { incarnation: 7, nonces: Vec::new(), term: 0, last: 0 };
        let mut copies = vec![fresh];
        let mut running: Option<usize> = None;
        let mut peers = KnownPeers::new(9, NodeId(2));
        let mut nonce = 0;
        for step in steps {
            let before = peers.known(PEER).copied();
            match step {
                Step::Start(n) => {
                    let n = n % copies.len();
                    nonce += 1;
                    let copy = &mut copies[n];
                    copy.nonces.push(nonce);
                    let boot = copy.nonces.len() as u64;
                    let shown = &copy.nonces[copy.nonces.len().saturating_sub(32)..];
                    let hello = greeting(copy.incarnation, shown, boot, copy.term, copy.last);
                    let honest = copies.len() == 1;
                    let copy = &copies[n];
                    match peers.admit(PEER, &hello) {
                        Ok(_) => {
                            let known = before.map_or((0, 0), |known| (known.term.0, known.matched.0));
                            prop_assert!(copy.term >= known.0 && copy.last >= known.1);
                            running = Some(n);
                        }
                        Err(why) => prop_assert!(!honest, "{why}"),
                    }
                }
                Step::Advance { term, last } => if let Some(n) = running {
                    copies[n].term += term;
                    copies[n].last += last;
                    peers.note(PEER, Term(copies[n].term), Index(copies[n].last));
                },
                Step::Silently { term, last } => if let Some(n) = running {
                    copies[n].term += term;
                    copies[n].last += last;
                },
                Step::Backup => copies.push(copies[running.unwrap_or(0)].clone()),
            }
            if let (Some(before), Some(after)) = (before, peers.known(PEER)) {
                prop_assert!(after.incarnation == before.incarnation && after.boot >= before.boot);
                prop_assert!(after.term >= before.term && after.matched >= before.matched);
            }
            prop_assert_eq!(&KnownPeers::decode(&peers.encode()).unwrap(), &peers);
        }
    }
}

fn founders(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// The greeting of a peer that founded its cluster with these members. `served` says whether it has had a
/// leader.
fn founder(ids: &[u64], served: bool) -> Hello {
    let mut hello = greeting(7, &[11], 1, 0, 0);
    (hello.info.founding, hello.info.served) = (Founding::of(founders(ids)), Served::new(served));
    hello
}

/// The records of a member that founded its cluster with these members, and that no peer has greeted yet.
fn founded(ids: &[u64], served: bool) -> KnownPeers {
    let mut peers = KnownPeers::new(9, NodeId(2));
    let config = Membership::of(founders(ids));
    peers.begin(Founding::of(founders(ids)), Served::new(served), &config);
    peers
}

#[test]
fn founders_who_disagree_refuse_each_other() {
    // One more, one fewer, another one, and a cluster of one that should become three.
    for (one, other) in [
        (&[1, 2, 3][..], &[1, 2, 3, 4][..]),
        (&[1, 2, 3], &[1, 2]),
        (&[1, 2, 3], &[1, 2, 4]),
        (&[1], &[1, 2, 3]),
    ] {
        for (ours, theirs) in [(one, other), (other, one)] {
            let met = founded(ours, false).admit(PEER, &founder(theirs, false));
            let refused = Refusal::Founding {
                id: PEER,
                late: false,
            };
            assert_eq!(met, Err(refused), "{ours:?} and {theirs:?}");
        }
    }
    let met = founded(&[1, 2, 3], false).admit(PEER, &founder(&[3, 2, 1], false));
    assert_eq!(met, Ok(Changed::MustSave), "the order is no matter");
}

#[test]
fn only_a_dialler_without_a_leader_stops_and_only_for_a_listener_with_one() {
    for (ours, theirs, verdict) in [
        (true, false, Verdict::Final),
        (false, false, Verdict::Retry),
        (false, true, Verdict::Retry),
        (true, true, Verdict::Retry),
    ] {
        let refusal = founded(&[1, 2], ours).admit(PEER, &founder(&[1, 2, 3], theirs));
        let refusal = refusal.unwrap_err();
        assert_eq!(refusal.verdict(), verdict, "{ours} {theirs}");
        let said = refusal.to_string();
        assert!(
            said.contains("change_membership") && said.contains("`join`"),
            "{said}"
        );
    }
}

/// The records of a node that joined and knows no members yet.
fn joining() -> KnownPeers {
    let mut peers = KnownPeers::new(9, NodeId(2));
    peers.begin(Founding::UNKNOWN, Served::new(false), &Membership::default());
    peers
}

#[test]
fn a_node_that_joins_waits_for_founders_that_have_had_a_leader() {
    let mut peers = joining();
    let early = peers.admit(PEER, &founder(&[1, 2, 3], false)).unwrap_err();
    assert_eq!((early, early.verdict()), (Refusal::NotJoined, Verdict::Retry));
    let met = peers.admit(PEER, &founder(&[1, 2, 3], true));
    assert_eq!(met, Ok(Changed::MustSave));
    let met = peers.admit(NodeId(5), &greeting(7, &[11], 1, 0, 0));
    assert_eq!(met, Ok(Changed::MustSave), "it founded nothing");
}

#[test]
fn a_stranger_is_refused_as_soon_as_the_members_are_known() {
    let stranger = NodeId(4);
    let mut hello = founder(&[2, 3, 4], true);
    hello.info.term = Term(1);
    let mut peers = joining();
    assert_eq!(peers.admit(stranger, &hello), Ok(Changed::MustSave));
    let mut restarted = KnownPeers::decode(&peers.encode()).unwrap();
    let config = Membership::of(founders(&[1, 2, 3]));
    restarted.begin(Founding::UNKNOWN, Served::new(true), &config);
    peers.learn_members(&config);
    let refusal = Refusal::Founding {
        id: stranger,
        late: false,
    };
    assert_eq!(peers.admit(stranger, &hello), Err(refusal));
    assert_eq!(restarted.admit(stranger, &hello), Err(refusal));
}

#[test]
fn a_node_that_joined_knows_the_founders_as_former_members() {
    let mut config = Membership::of(founders(&[2, 3]));
    config.removed.insert(NodeId(1));
    let mut peers = KnownPeers::new(9, NodeId(2));
    let (first, stranger) = (founder(&[1, 2, 3], true), founder(&[2, 3, 4], false));
    peers.begin(Founding::UNKNOWN, Served::new(true), &config);
    // Another rule refuses it as a removed member.
    assert_eq!(peers.clone().admit(PEER, &first), Ok(Changed::MustSave));
    let (id, late) = (NodeId(4), true);
    let met = peers.clone().admit(id, &stranger);
    assert_eq!(met, Err(Refusal::Founding { id, late }));
    let joining = greeting(7, &[11], 1, 0, 0);
    assert_eq!(
        peers.admit(id, &joining),
        Ok(Changed::MustSave),
        "it founded nothing"
    );
}

/// Members of the first release may have been founded with different lists, and have worked together since.
/// Greetings alone do not count as work.
#[test]
fn the_founders_do_not_matter_to_peers_that_have_worked_together() {
    let mut peers = KnownPeers::new(9, NodeId(2));
    let peer = founder(&[1, 2, 3, 4], true);
    assert_eq!(peers.admit(PEER, &peer), Ok(Changed::MustSave));
    peers.begin(
        Founding::of(founders(&[1, 2, 3])),
        Served::new(true),
        &Membership::of(founders(&[1, 2, 3])),
    );
    let (id, late) = (PEER, false);
    let met = peers.clone().admit(PEER, &peer);
    assert_eq!(met, Err(Refusal::Founding { id, late }));
    assert!(peers.note(PEER, Term(1), Index::ZERO));
    assert_eq!(peers.admit(PEER, &peer), Ok(Changed::No));
}
