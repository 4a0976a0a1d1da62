//! The log of a waiting repair has taken the space that the snapshot needs.

use std::time::Duration;

use quorate_kv::DeleteRangeRequest;
use quorate_member::Caller;
use tokio::time::sleep;

use crate::Excuse;
use crate::server::SETTLING;
use crate::server::cluster::{PATIENCE, VOTERS};
use crate::server::reproducers::{make_leader, on_members};

#[test]
fn a_healthy_majority_repairs_a_member_whose_log_has_filled_its_disk() {
    let run = on_members(0, VOTERS, async |cluster| {
        let [leader, away, damaged] = &cluster.members[..] else {
            unreachable!("there are three voters");
        };
        make_leader(cluster, leader).await?;
        away.kill();
        damaged.stop().await;
        damaged.delete_store();
        damaged.start();
        sleep(Duration::from_secs(5)).await;
        for _ in 0..80 {
            cluster.write(leader).await?;
            // It takes space only in the log.
            let request = DeleteRangeRequest {
                key: vec![b'x'; 256 << 10].into(),
                ..DeleteRangeRequest::default()
            };
            let deleted = leader.call(PATIENCE, |it| async move {
                it.etcd().delete_range(&Caller::default(), request).await
            });
            deleted.await.ok_or("no response")?.map_err(|it| it.to_string())?;
        }
        damaged.volume.fill(Some(0));
        sleep(SETTLING).await;
        cluster.check().await?;

        away.start();
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        cluster.check().await
    });
    assert_eq!(run.result, Ok(()), "{}", run.log.join("\n"));
    assert_eq!(Vec::from_iter(run.excuses.into_keys()), [Excuse::NoSpaceForBoth]);
}
