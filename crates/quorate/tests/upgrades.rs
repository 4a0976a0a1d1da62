//! Finalizes an upgrade through a handle. `quorate-node` tests the rules.

use std::collections::BTreeSet;

use quorate::{FinalizeError, NodeId};
use quorate_node::handshake::{AUTOMATIC_LEVEL, FEATURE_LEVEL};

use crate::common::{Cluster, breathe, until, within};

#[tokio::test]
async fn an_upgrade_is_finalized_on_request_once_all_members_have_it() {
    let mut cluster = Cluster::start_adjusted(3, |config| config.features = AUTOMATIC_LEVEL).await;
    cluster.leader().await;
    cluster.adjust = |_| {};
    for id in 1..=3 {
        cluster.stop(id).await;
        cluster.start_member(id).await;
        cluster.connected().await;
        if id == 2 {
            let waits_for_the_third = Err(FinalizeError::NotReady(BTreeSet::from([NodeId(3)])));
            within(async {
                while cluster.handle(2).finalize_upgrade().await != waits_for_the_third {
                    breathe().await;
                }
            })
            .await;
        }
    }
    cluster.leader().await;
    assert_eq!(cluster.handle(1).feature_level(), AUTOMATIC_LEVEL);
    within(async {
        while cluster.handle(1).finalize_upgrade().await.is_err() {
            breathe().await;
        }
    })
    .await;
    until(|| (1..=3).all(|id| cluster.handle(id).feature_level() == FEATURE_LEVEL)).await;
    assert_eq!(cluster.handle(2).finalize_upgrade().await, Ok(()));
    cluster.stop_all().await;
}
