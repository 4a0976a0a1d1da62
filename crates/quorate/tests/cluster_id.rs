//! Zero is an ordinary cluster ID.

use quorate::Builder;

use crate::common::{Cluster, add, breathe, within};

#[tokio::test]
async fn a_cluster_with_the_id_0_replicates_and_restarts() {
    let mut cluster = Cluster::start_adjusted(2, |config| config.cluster = 0).await;
    for _ in 0..2 {
        // The majority includes both members. A busy machine may cause an election.
        within(async {
            while cluster.handle(1).propose(add(1)).await.is_err() {
                breathe().await;
            }
        })
        .await;
        assert_eq!(cluster.handle(2).status().cluster, 0);
        cluster.stop(2).await;
        let resumed = Builder::resume(cluster.dirs[&2].path()).unwrap().unwrap();
        resumed.configure(|config| assert_eq!(config.cluster, 0));
        cluster.start_member(2).await;
    }
    cluster.stop_all().await;
}
