use std::cell::RefCell;

use futures_util::FutureExt;

use super::*;
use crate::{Hash, Object, Parent};

/// A store, and logs that lack the entries from 4 to 9. It has only what [`append`] uses.
#[derive(Default)]
struct LogsWithHole {
    uploaded: RefCell<Vec<String>>,
}

impl Store for LogsWithHole {
    async fn put(&self, path: &str, _: Bytes) -> Result<(), Error> {
        self.uploaded.borrow_mut().push(path.to_owned());
        Ok(())
    }
    async fn folders(&self) -> Result<Vec<String>, Error> {
        unreachable!()
    }
    async fn list(&self, _: &str) -> Result<Vec<Object>, Error> {
        unreachable!()
    }
    async fn get(&self, _: &str) -> Result<Option<Bytes>, Error> {
        unreachable!()
    }
    async fn delete(&self, _: Vec<String>) -> Result<(), Error> {
        unreachable!()
    }
}

impl Member for LogsWithHole {
    type View = ();

    async fn read_log(&self, index: u64, _: u64) -> Result<LogRead, Error> {
        Ok(match index {
            4..10 => LogRead::Compacted { first: 10 },
            _ => LogRead::Entries(vec![Entry {
                index,
                ..Entry::default()
            }]),
        })
    }
    fn now(&self) -> Millis {
        1
    }
    fn report(&self, _: Report) {}
    fn random(&self) -> Result<u64, Error> {
        unreachable!()
    }
    fn cluster(&self) -> u64 {
        unreachable!()
    }
    fn restored_from(&self) -> Option<Parent> {
        unreachable!()
    }
    fn position(&self) -> Option<Position> {
        unreachable!()
    }
    fn applied(&self) -> u64 {
        unreachable!()
    }
    async fn pause(&self) {}
    async fn catch_up(&self) -> Result<Applied, Error> {
        unreachable!()
    }
    async fn confirm_leadership(&self) -> Result<(), Error> {
        unreachable!()
    }
    async fn mark(&self, _: u64) -> Result<u64, Error> {
        unreachable!()
    }
    async fn view(&self) -> Result<((), Applied), Error> {
        unreachable!()
    }
    async fn hash(&self, (): &()) -> Result<Hash, Error> {
        unreachable!()
    }
    async fn upload(&self, (): (), _: &str) -> Result<(), Error> {
        unreachable!()
    }
}

#[test]
fn the_entries_before_a_hole_are_archived() {
    for (piece_bytes, pieces) in [(1, 3), (1 << 20, 1)] {
        let logs = LogsWithHole::default();
        let position = Position {
            timeline: 1,
            tip: Manifest::new(1).origin(),
            retain_after: 0,
        };
        let mut session = Session::new(Takeover {
            position,
            history: 1,
            continued: None,
            loss: None,
        });
        let result = append(&logs, &logs, &mut session, 12, piece_bytes).now_or_never();
        assert!(matches!(result, Some(Err(Error::Compacted(4)))), "{result:?}");
        assert_eq!(
            (session.position.tip.index, logs.uploaded.borrow().len()),
            (3, pieces)
        );
    }
}
