//! Reading applied entries back from the log, also while the node stops.

use crate::common;

use common::*;
use quorate::*;

#[tokio::test]
async fn a_reader_gets_the_last_entries_after_a_shutdown() {
    let dir = TempDir::new();
    let (handle, running) = start_with(alone(dir.path()), Resources::default(), Sum::open)
        .await
        .unwrap();
    let reader = handle.log_reader();
    for n in 1..=3 {
        within(handle.propose(add(n))).await.unwrap();
    }
    let last = reader.applied();
    assert_eq!(
        reader.read(last.next(), Index(u64::MAX), 1).await,
        Err(LogReadError::NotApplied)
    );
    assert_eq!(reader.read(Index(1), last, 1).await.unwrap().len(), 1);

    let read = async move {
        reader.stopped().await;
        reader.read(Index(1), Index(u64::MAX), usize::MAX).await.unwrap()
    };
    let (entries, ()) = within(async { tokio::join!(read, stop((handle.clone(), running))) }).await;
    let commands: Vec<_> = entries.iter().filter_map(|entry| entry.command.clone()).collect();
    assert_eq!(commands, [add(1), add(2), add(3)]);
    assert_ne!(
        entries[entries.len() - 1].proposal,
        entries[entries.len() - 2].proposal
    );
    assert_eq!(
        handle.log_reader().read(Index(1), last, 1).await,
        Err(LogReadError::Stopped)
    );
}
