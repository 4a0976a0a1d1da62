//! etcd's history in a store with a tree, if no automatic compaction is configured.

use std::time::Duration;

use quorate_kv::keyspace;
use quorate_member::Error;

use super::*;
use crate::{get, put};

/// Whether a revision can still be read after 40 minutes with writes.
async fn history_lasts(test: &str, level: u32) -> bool {
    let one = One::start_with(test, |config| config.features = level).await;
    let (replica, anyone) = (&one.replica, &Caller::default());
    while replica.node().feature_level() < level {
        let _ = replica.node().finalize_upgrade().await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    one.plant_tree().await;
    let revision = replica.etcd().put(anyone, put("key")).await.unwrap().revision;
    for _ in 0..40 {
        // A clock that stayed paused would skip to the next timeout whenever the member waits for its disk.
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(60)).await;
        tokio::time::resume();
        replica.etcd().put(anyone, put("key")).await.unwrap();
    }
    let old = RangeRequest {
        revision,
        ..get("key")
    };
    let lasts = match replica.etcd().range(anyone, old, false).await {
        Ok(_) => true,
        Err(Error::Store(quorate_kv::Error::Compacted)) => false,
        Err(error) => panic!("{error}"),
    };
    one.stop().await;
    lasts
}

#[tokio::test]
async fn etcds_history_is_compacted_unasked_only_while_the_tree_shares_it() {
    assert!(!history_lasts("shared-history", keyspace::FEATURE_LEVEL - 1).await);
    assert!(history_lasts("separate-history", keyspace::FEATURE_LEVEL).await);
}
