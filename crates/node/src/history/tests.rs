//! Comparisons of histories, by example and against a model of logs that fork.

use bytes::Bytes;

use super::*;

/// Each epoch is a term, its first and last index, and its number. 0 means that there is no ID or number.
pub(crate) fn history(id: u64, epochs: &[(u64, u64, u64, u64)]) -> History {
    let epoch = |&(term, first, last, number): &(u64, u64, u64, u64)| Epoch {
        term: Term(term),
        first: Index(first),
        last: Index(last),
        number: Some(number).filter(|number| *number != 0),
    };
    History {
        id: Some(id).filter(|id| *id != 0),
        epochs: epochs.iter().map(epoch).collect(),
    }
}

#[test]
fn each_relation_is_recognized() {
    use Relation::*;
    let cluster = history(9, &[(2, 5, 10, 22), (4, 11, 20, 44)]);
    for (other, relation) in [
        (history(9, &[(2, 5, 8, 22)]), Ancestor),
        (cluster.clone(), Ancestor),
        (history(9, &[(4, 15, 30, 44)]), Descendant),
        // Its last entries were replaced.
        (history(9, &[(2, 5, 12, 22)]), Forked),
        // It has a term that the cluster has skipped.
        (history(9, &[(2, 5, 10, 22), (3, 11, 11, 33)]), Forked),
        // Only the number shows that another leader had this term.
        (history(9, &[(2, 5, 10, 22), (4, 11, 20, 45)]), Forked),
        (history(8, &[(2, 5, 10, 23)]), Unrelated),
        (history(8, &[(1, 1, 3, 11)]), Unrelated),
        (history(9, &[(1, 1, 3, 11)]), Unknown),
        (history(0, &[(2, 5, 8, 0)]), Unknown),
        (History::default(), Unknown),
    ] {
        assert_eq!(other.relation_to(&cluster), relation, "{other:?}");
    }
}

#[test]
fn a_leader_whose_id_nobody_heard_is_no_stranger() {
    let first = history(11, &[(1, 1, 3, 11)]);
    let others = history(22, &[(1, 1, 3, 0), (2, 4, 9, 22)]);
    assert_eq!(first.relation_to(&others), Relation::Unknown);
    let mut returned = first;
    returned.learn_from(&others);
    assert_eq!(returned, history(22, &[(1, 1, 3, 11)]));
}

/// A log, as the term and the leader's number of each entry.
type Log = Vec<(u64, u64)>;

/// Every log of four entries in which each leader is one of two, and begins a term that is higher by one or two. A
/// leader's number identifies the log before its term too, since no other fork has that leader.
fn logs() -> Vec<Log> {
    let mut logs = vec![vec![(1, 1)], vec![(1, 2)]];
    for _ in 1..4 {
        let continue_log = |log: &Log| {
            let (term, number) = *log.last().unwrap();
            let new = |step, leader| {
                (
                    term + step,
                    number * 100 + log.len() as u64 * 10 + step * 2 + leader,
                )
            };
            [(term, number), new(1, 0), new(1, 1), new(2, 0)].map(|entry| [&log[..], &[entry]].concat())
        };
        logs = logs.iter().flat_map(continue_log).collect();
    }
    logs
}

/// The history of a log. A bit in `lost` drops a term's number, or for the higher bits the whole term.
fn history_of(log: &[(u64, u64)], lost: u8) -> History {
    let mut epochs: Vec<(u64, u64, u64, u64)> = Vec::new();
    for (&(term, number), index) in log.iter().zip(1..) {
        match epochs.last_mut().filter(|epoch| epoch.0 == term) {
            Some(epoch) => epoch.2 = index,
            None => epochs.push((
                term,
                index,
                index,
                if lost >> (term % 2) & 1 == 0 { number } else { 0 },
            )),
        }
    }
    let last = epochs.last().unwrap().0;
    epochs.retain(|epoch| epoch.0 == last || lost >> (2 + epoch.0 % 2) & 1 == 0);
    history(log[0].1, &epochs)
}

#[test]
fn lost_records_make_a_relation_unknown_but_never_wrong() {
    let logs = logs();
    for (ours, theirs) in logs
        .iter()
        .flat_map(|a| logs.iter().step_by(3).map(move |b| (a, b)))
    {
        for len in 1..=4 {
            let (ours, is_prefix) = (&ours[..len], theirs.starts_with(&ours[..len]));
            for lost in [0, 1, 2, 3, 4, 9, 15] {
                let relation =
                    history_of(ours, lost).relation_to(&history_of(theirs, lost.rotate_left(1) & 15));
                match relation {
                    Relation::Ancestor => assert!(is_prefix, "{ours:?} {theirs:?}"),
                    Relation::Unknown => assert_ne!(lost, 0, "{ours:?} {theirs:?}"),
                    conflict => assert!(!is_prefix && conflict.is_conflict(), "{ours:?} {theirs:?}"),
                }
            }
        }
    }
}

#[test]
fn the_oldest_terms_are_dropped() {
    let terms: Vec<_> = (1..=MAX_EPOCHS as u64 + 1).map(|n| (n, n, n, n)).collect();
    let mut long = history(9, &terms[1..]);
    long.learn_from(&history(9, &terms[..2]));
    assert_eq!(long, history(9, &terms[1..]));
}

#[test]
fn the_file_has_a_fixed_format_and_any_flipped_bit_is_noticed() {
    let provenance = Provenance {
        history: history(9, &[(2, 5, 10, 22)]),
        source: Some(NodeId(3)),
        ..Provenance::default()
    };
    let file = HistoryFile::new(7, 8, provenance);
    let bytes = file.encode();
    let numbers = |numbers: &[u64]| numbers.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>();
    let expected = [
        &b"QUORHIS1"[..],
        &numbers(&[7, 8, 9]),
        &[1, 0, 0, 0],
        &numbers(&[2, 5, 10, 22]),
        &[1],
        &numbers(&[3]),
        &[0],
    ];
    assert_eq!(bytes[..bytes.len() - 4], expected.concat());
    assert_eq!(HistoryFile::decode(&bytes), Some(file));
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(HistoryFile::decode(&flipped), None);
    }
}

#[test]
fn a_history_whose_terms_do_not_ascend_is_refused() {
    for epochs in [
        [(2, 1, 4, 0), (1, 5, 6, 0)],
        [(1, 1, 5, 0), (2, 5, 6, 0)],
        [(1, 1, 2, 0), (2, 6, 5, 0)],
    ] {
        let mut bytes = Vec::new();
        history(1, &epochs).write(&mut bytes);
        assert!(History::read(&mut Reader::new(Bytes::from(bytes))).is_err());
    }
}
