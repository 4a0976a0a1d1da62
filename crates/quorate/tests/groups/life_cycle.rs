//! Creating and removing groups, and restarting their hosts.

use super::support::*;

#[tokio::test]
async fn groups_are_independent_and_serve_on_each_of_their_hosts() {
    let hosts = Hosts::start(&THREE).await;
    let mut events = hosts.on(B).events();
    let placements = [(G1, &THREE[..]), (G2, &[B, C]), (G3, &[B])];
    for (group, on) in placements {
        done(|| hosts.on(A).create(group, on.to_vec())).await.unwrap();
        assert_eq!(hosts.on(A).get(group).is_some(), on.contains(&A));
        event(
            &mut events,
            |event| matches!(event, GroupEvent::Started(id) if *id == group),
        )
        .await;
    }
    for (group, on) in placements {
        let mut expected = Vec::new();
        for host in on {
            expected.push(host.0 + group.0);
            hosts.write(*host, group, host.0 + group.0).await;
            for host in on {
                assert_eq!(hosts.read(*host, group).await, expected);
            }
        }
        let mut placed = hosts.on(A).hosts(group).unwrap();
        placed.sort();
        assert_eq!(placed, on);
    }
    assert_eq!(hosts.on(A).ids(), [G1, G2, G3]);
    assert_eq!(hosts.on(A).local(), [G1]);
    assert_eq!(hosts.on(C).local(), [G1, G2]);
    assert_eq!(hosts.on(B).stats().replicas, 3);
    assert_eq!(hosts.on(B).hosts(GroupId(4)), None);
    let text = hosts.on(B).prometheus().to_string();
    assert!(text.contains("\nquorate_groups_replicas 3\n"), "{text}");
}

#[tokio::test]
async fn creation_can_be_repeated_and_only_one_rival_succeeds() {
    let hosts = Hosts::start(&THREE).await;
    hosts.create(1, &THREE).await;
    hosts.write(A, G1, 1).await;
    done(|| hosts.on(C).create(G1, [C, A, B])).await.unwrap();
    assert_eq!(hosts.read(C, G1).await, [1]);

    let rival = async |host| done(|| hosts.on(host).create(G2, [host])).await;
    let (winner, loser, refused) = match tokio::join!(rival(A), rival(B)) {
        (Ok(()), Err(error)) => (A, B, error),
        (Err(error), Ok(())) => (B, A, error),
        other => panic!("{other:?}"),
    };
    assert!(matches!(refused, GroupError::Refused(CatalogError::Exists(G2))));
    assert_eq!(hosts.on(loser).hosts(G2), Some(vec![winner]));
    assert_eq!(hosts.faults(loser).state().opened, [G1]);
}

#[tokio::test]
async fn invalid_operations_are_refused_and_change_nothing() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(1, &[A, B]).await;
    let (a, before) = (hosts.on(A).clone(), hosts.on(A).hosts(G1));
    for reserved in [GroupId(0), GroupId(u64::MAX)] {
        assert_eq!(
            refusal(|| a.create(reserved, THREE)).await,
            CatalogError::Reserved(reserved)
        );
        assert_eq!(
            refusal(|| a.remove(reserved)).await,
            CatalogError::NotFound(reserved)
        );
    }
    assert_eq!(refusal(|| a.create(G2, [])).await, CatalogError::Hosts);
    assert_eq!(refusal(|| a.create(G2, [A, B, A])).await, CatalogError::Hosts);
    assert_eq!(refusal(|| a.remove(G2)).await, CatalogError::NotFound(G2));
    assert_eq!(refusal(|| a.relocate(G2, A, C)).await, CatalogError::NotFound(G2));
    assert_eq!(refusal(|| a.relocate(G1, D, C)).await, CatalogError::NoReplica(D));
    assert_eq!(
        refusal(|| a.relocate(G1, A, B)).await,
        CatalogError::HasReplica(B)
    );
    assert_eq!(
        refusal(|| a.relocate(G1, A, A)).await,
        CatalogError::HasReplica(A)
    );
    let unknown = [
        done(|| a.create(G2, [A, D])).await,
        done(|| a.relocate(G1, A, D)).await,
        done(|| a.drain(D)).await,
        done(|| a.evacuate(D)).await,
    ];
    for result in unknown {
        assert!(matches!(result, Err(GroupError::UnknownHost(D))), "{result:?}");
    }
    done(|| a.drain(C)).await.unwrap();
    assert_eq!(refusal(|| a.create(G2, THREE)).await, CatalogError::Drained(C));
    assert_eq!(refusal(|| a.relocate(G1, A, C)).await, CatalogError::Drained(C));
    let stuck = done(|| a.evacuate(B)).await;
    assert!(matches!(stuck, Err(GroupError::NoDestination(G1))), "{stuck:?}");
    assert_eq!((a.ids(), a.hosts(G1)), (vec![G1], before));

    hosts.stop(A).await;
    let stopped = [
        within(a.create(G2, [A])).await,
        within(a.remove(G1)).await,
        within(a.relocate(G1, A, C)).await,
        within(a.drain(B)).await,
        within(a.undrain(C)).await,
        within(a.evacuate(B)).await,
        within(a.catch_up()).await,
        within(a.wait_for(G1)).await.map(drop),
    ];
    for result in stopped {
        assert!(matches!(result, Err(GroupError::Stopped)), "{result:?}");
    }
}

#[tokio::test]
async fn removal_deletes_records_and_files_also_on_a_host_that_was_down() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(2, &THREE).await;
    for (host, group) in THREE.into_iter().flat_map(|host| [(host, G1), (host, G2)]) {
        hosts.write(host, group, 1).await;
        within(hosts.replica(host, group).await.checkpoint())
            .await
            .unwrap();
        assert_eq!(hosts.files(host, group).len(), 1);
    }
    hosts.crash(C).await;
    let (replica, mut events) = (hosts.replica(A, G1).await, hosts.on(B).events());
    let reader = replica.log_reader();
    let last = reader.applied();
    assert_eq!(within(reader.read(last, last, 100)).await.unwrap().len(), 1);

    done(|| hosts.on(A).remove(G1)).await.unwrap();
    assert!(hosts.files(A, G1).is_empty());
    assert_eq!(hosts.faults(A).state().alive, 1);
    assert_eq!((hosts.on(A).ids(), hosts.on(A).local()), (vec![G2], vec![G2]));
    assert_eq!(
        replica.propose(insert(2)).await,
        Err(ProposeError::NotDone(Reason::Stopped))
    );
    assert_eq!(replica.local(|_| ()).await, Err(ReadError(Reason::Stopped)));
    within(replica.shutdown()).await;
    within(reader.stopped()).await;
    assert_eq!(
        within(reader.read(last, last, 100)).await.unwrap_err(),
        LogReadError::Stopped
    );
    event(&mut events, |event| matches!(event, GroupEvent::Deleted(G1))).await;
    assert!(hosts.files(B, G1).is_empty());

    hosts.restart(C).await;
    until(|| hosts.files(C, G1).is_empty()).await;
    for host in THREE {
        hosts.crash(host).await;
        hosts.faults(host).state().opened.clear();
        hosts.restart(host).await;
        let groups = hosts.on(host);
        done(|| groups.remove(G1)).await.unwrap();
        assert_eq!(
            refusal(|| groups.create(G1, THREE)).await,
            CatalogError::Removed(G1)
        );
        let waited = within(groups.wait_for(G1)).await;
        assert!(matches!(
            waited,
            Err(GroupError::Refused(CatalogError::Removed(G1)))
        ));
        assert_eq!(hosts.read(host, G2).await, [1]);
        assert_eq!(hosts.faults(host).state().opened, [G2]);
        assert_eq!((hosts.files(host, G1).len(), hosts.files(host, G2).len()), (0, 1));
    }
}

#[tokio::test]
async fn a_removal_that_the_host_does_not_finish_is_not_reported_as_done() {
    let hosts = Hosts::start(&[A]).await;
    hosts.faults(A).set(G1, Fault::BlocksInOpen);
    let groups = hosts.on(A);
    tokio::select! {
        result = done(|| groups.create(G1, [A])) => panic!("{result:?}"),
        () = until(|| hosts.faults(A).state().blocked.contains(&G1)) => {}
    }
    // The files cannot be deleted while the state machine is being opened.
    let remove = async {
        let removed = done(|| groups.remove(G1)).await;
        hosts.faults(A).clear();
        removed
    };
    let stop = async {
        until(|| groups.ids().is_empty()).await;
        within(groups.shutdown()).await;
    };
    let (removed, ()) = tokio::join!(remove, stop);
    assert!(matches!(removed, Err(GroupError::Stopped)), "{removed:?}");
}

#[tokio::test]
async fn a_host_that_was_down_at_the_creation_gets_its_replica_later() {
    let mut hosts = Hosts::start(&THREE).await;
    done(|| hosts.on(C).catch_up()).await.unwrap();
    hosts.crash(C).await;
    hosts.create(3, &THREE).await;
    for group in groups(3) {
        hosts.write(A, group, group.0).await;
    }
    done(|| hosts.on(A).remove(G2)).await.unwrap();
    hosts.restart(C).await;
    assert_eq!(
        (hosts.read(C, G1).await, hosts.read(C, G3).await),
        (vec![1], vec![3])
    );
    assert!(!hosts.faults(C).state().opened.contains(&G2));
}

#[tokio::test]
async fn all_hosts_restart_with_all_data_from_checkpoints_and_from_the_log() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(2, &THREE).await;
    for (round, is_clean) in [(1, false), (2, true)] {
        for host in THREE {
            hosts.write(host, G1, round).await;
            hosts.write(host, G2, round).await;
        }
        for host in THREE {
            hosts.read(host, G1).await;
            within(hosts.replica(host, G1).await.checkpoint()).await.unwrap();
        }
        for host in THREE {
            if is_clean {
                hosts.stop(host).await;
            } else {
                hosts.crash(host).await;
            }
        }
        for host in THREE {
            hosts.restart(host).await;
            assert_eq!(
                hosts.on(host).local(),
                [G1, G2],
                "they run without the other hosts"
            );
        }
        for host in THREE {
            for (group, has_checkpoint) in [(G1, true), (G2, false)] {
                assert_eq!(hosts.read(host, group).await, Vec::from_iter(1..=round));
                let replayed = hosts
                    .replica(host, group)
                    .await
                    .local(|shard| shard.commands)
                    .await;
                assert_eq!(replayed == Ok(0), has_checkpoint, "{replayed:?}");
            }
        }
    }
}

#[tokio::test]
async fn groups_serve_and_restart_without_a_majority_of_the_hosts() {
    let mut hosts = Hosts::start_with(&[A, B, C, D], impatient).await;
    hosts.create(1, &THREE).await;
    hosts.write(A, G1, 1).await;
    assert_eq!(hosts.read(B, G1).await, [1]);
    hosts.crash(C).await;
    hosts.crash(D).await;
    hosts.write(B, G1, 2).await;
    hosts.crash(A).await;
    hosts.restart(A).await;
    hosts.write(A, G1, 3).await;
    assert_eq!(hosts.read(B, G1).await, [1, 2, 3]);
    let (created, caught_up) = tokio::join!(hosts.on(A).create(G2, [A]), hosts.on(A).catch_up());
    assert!(matches!(created, Err(GroupError::Unavailable(_))), "{created:?}");
    assert!(
        matches!(caught_up, Err(GroupError::Unavailable(_))),
        "{caught_up:?}"
    );

    hosts.restart(D).await;
    done(|| hosts.on(A).create(G2, [A])).await.unwrap();
    hosts.write(A, G2, 1).await;
}

#[tokio::test]
async fn an_operation_is_retried_when_the_leader_of_the_catalog_is_lost() {
    let patient = |builder: Builder| builder.configure(|config| config.timeout = crate::common::PATIENCE);
    let hosts = Hosts::start_with(&THREE, patient).await;
    // The leader may change before the command is sent, which then succeeds at once.
    let needs_retry = || async {
        let leader = found(|| hosts.on(A).host_status().leader).await;
        let follower = hosts.on(if leader == A { B } else { A });
        done(|| follower.catch_up()).await.unwrap();
        let failures = follower.metrics().proposals_failed.get();
        hosts.network.silence(leader);
        let break_connections = async {
            tokio::time::sleep(HEARTBEAT).await;
            hosts.network.reconnect(leader);
        };
        let (undrained, ()) = tokio::join!(within(follower.undrain(C)), break_connections);
        undrained.unwrap();
        follower.metrics().proposals_failed.get() > failures
    };
    eventually(needs_retry).await;
}

#[tokio::test]
async fn hosts_reject_a_single_group_member_and_keep_its_id_usable() {
    let (mut hosts, dir) = (Hosts::prepare(&THREE), TempDir::new());
    hosts.restart(A).await;
    hosts.restart(B).await;
    let wrong = timed(hosts.founder(C, dir.path())).transport(hosts.network.transport(C));
    let (wrong, _running) =
        within(wrong.start(|disk| Checkpointed::open(disk, crate::common::Count::default())))
            .await
            .unwrap();
    hosts.create(1, &[A, B]).await;
    until(|| {
        [hosts.on(A).metrics(), wrong.metrics()]
            .iter()
            .all(|metrics| metrics.peer_refused.get() > 2)
    })
    .await;
    assert_eq!(wrong.status().last_log, LogId::ZERO);
    within(wrong.shutdown()).await;
    hosts.restart(C).await;
    done(|| hosts.on(C).catch_up()).await.unwrap();
}

#[tokio::test]
async fn the_catalog_skips_foreign_commands_and_stops_at_its_own_unknown_ones() {
    let (mut hosts, dir) = (Hosts::prepare(&THREE), TempDir::new());
    // Handshakes below level 5 do not show how a member was started.
    hosts.adjust = |builder| builder.configure(|config| config.features = 4);
    hosts.restart(A).await;
    hosts.restart(B).await;
    let builder = timed(hosts.founder(C, dir.path())).transport(hosts.network.transport(C));
    let starting =
        (hosts.adjust)(builder).start(|disk| Checkpointed::open(disk, crate::common::Count::default()));
    let (mistaken, _running) = within(starting).await.unwrap();
    for command in ["", "QC", "an application's command"] {
        repeat(|| mistaken.propose(command.into()), |_| true)
            .await
            .unwrap();
    }
    hosts.create(1, &[A, B]).await;
    hosts.write(B, G1, 1).await;

    // The leader may stop before it answers.
    let has_stopped = || {
        [A, B]
            .into_iter()
            .find(|host| hosts.on(*host).host_status().stopping)
    };
    let propose = async {
        let _ = repeat(|| mistaken.propose("QCAT?".into()), |_| true).await;
        std::future::pending().await
    };
    let stopped = tokio::select! {
        stopped = found(has_stopped) => stopped,
        never = propose => never,
    };
    let end = hosts.end(stopped).await;
    assert!(
        matches!(&end, Err(Fatal::Machine(why)) if why.contains("newer release")),
        "{end:?}"
    );
    within(mistaken.shutdown()).await;
}
