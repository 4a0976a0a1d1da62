//! Typed states in many groups: their sessions, and the memory that a move takes.

use quorate::typed::{self, TypedSession, TypedState};

use super::support::*;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Blocks(Vec<String>);

impl TypedState for Blocks {
    type Command = usize;
    type Reply = usize;

    fn apply(&mut self, _: LogId, mebibytes: usize) -> usize {
        self.0.extend(vec!["x".repeat(1 << 20); mebibytes]);
        self.0.len()
    }
}

async fn start(builder: Builder) -> Groups<typed::Machine<Blocks>> {
    within(builder.start_groups(|_, disk| typed::open(disk)))
        .await
        .unwrap()
        .0
}

#[tokio::test]
async fn a_session_belongs_to_its_group_and_older_ones_keep_working() {
    let dir = TempDir::new();
    let builder = || timed(Builder::new(A, CLUSTER, dir.path())).member(A, "127.0.0.1:0");
    let host = start(builder().configure(|config| config.features = 4)).await;
    done(|| host.create(G3, [A])).await.unwrap();
    let mut old = within(host.get(G3).unwrap().session()).await.unwrap();
    assert_eq!(
        (old.id(), within(old.execute(1)).await),
        (SessionId(Index(2)), Ok(1))
    );
    within(host.shutdown()).await;

    let host = start(builder()).await;
    within(host.finalize_upgrade()).await.unwrap();
    let mut ids = Vec::new();
    for group in [G1, G2] {
        done(|| host.create(group, [A])).await.unwrap();
        let mut session = within(host.get(group).unwrap().session()).await.unwrap();
        assert_eq!(within(session.execute(1)).await, Ok(1));
        ids.push(session.id());
    }
    let resume = |group, id| TypedSession::from(Session::resume(host.get(group).unwrap(), id, 0));
    let expired = Err(typed::Error::Propose(SessionError::Expired { maybe_done: false }));
    assert_eq!(within(resume(G2, ids[0]).execute(1)).await, expired);
    assert_eq!(within(resume(G2, old.id()).execute(1)).await, expired);
    assert_eq!(within(resume(G1, ids[0]).execute(1)).await, Ok(1));
    assert_eq!(within(resume(G3, old.id()).execute(1)).await, Ok(1));
    within(host.shutdown()).await;
}

/// Memory can only be measured for a whole process, so this test runs again in one of its own.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_move_streams_the_state() {
    const MEBIBYTES: usize = 100;
    if std::env::var_os("QUORATE_TEST_IS_ALONE").is_none() {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "groups::typed::a_move_streams_the_state"]);
        // With a fixed threshold, glibc returns each freed block at once.
        command.envs([
            ("QUORATE_TEST_IS_ALONE", "1"),
            ("MALLOC_MMAP_THRESHOLD_", "131072"),
        ]);
        let text = String::from_utf8(command.output().unwrap().stdout).unwrap();
        return assert!(text.contains("ok. 1 passed"), "{text}");
    }
    let peak = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let mut words = status.split_whitespace().skip_while(|word| *word != "VmHWM:");
        words.nth(1).unwrap().parse::<usize>().unwrap() >> 10
    };
    let (mut cluster, dir, mut hosts) = (Hosts::prepare(&[A, B]), TempDir::new(), Vec::new());
    for host in [A, B] {
        let builder = cluster
            .founder(host, dir.path().join(address(host)))
            .configure(|config| config.timeout = crate::common::PATIENCE)
            .log_retention(0, 0);
        hosts.push(start(builder.transport(cluster.network.transport(host))).await);
    }
    done(|| hosts[0].create(G1, [A])).await.unwrap();
    let (before, replica) = (peak(), hosts[0].get(G1).unwrap());
    within(within(replica.session()).await.unwrap().execute(MEBIBYTES))
        .await
        .unwrap();
    within(replica.checkpoint()).await.unwrap();
    done(|| hosts[1].relocate(G1, A, B)).await.unwrap();
    assert_eq!(
        within(hosts[1].get(G1).unwrap().local(|blocks| blocks.0.len())).await,
        Ok(MEBIBYTES)
    );
    // Both hosts have the state at the end of the move.
    println!("peak: {} MiB", peak() - before);
    assert!(peak() - before < MEBIBYTES * 5 / 2);
    for host in hosts {
        within(host.shutdown()).await;
    }
}
