//! Recoveries and forks of a cluster with a witness, where each half could be a quorum.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use quorate::Remedy;
use quorate::recover::Recovery;
use quorate_member::recover::recover_with;
use quorate_node::witness::Stored;
use tokio::time::sleep;

use crate::server::SETTLING;
use crate::server::clients::Read;
use crate::server::cluster::{Cluster, HOME, machines};
use crate::server::machine::Machine;
use crate::server::reproducers::make_leader;
use crate::server::serve::{DATA, Flags};
use crate::world::{Access, Condition, World};

const WHILE: Duration = Duration::from_secs(12);

type Half<'a> = [Rc<Machine<'a>>];
type Script = Result<(), String>;

/// Runs a script with two and with four voters. It gets the leader's half and the other.
fn on_halves(auto_rejoin: bool, script: impl for<'a> AsyncFn(&Cluster<'a>, &Half<'a>, &Half<'a>) -> Script) {
    for voters in [2, 4] {
        let run = World::run(0, async |world| {
            let witness = Some(Access(world.bucket()));
            let flags = Flags {
                voters,
                auto_rejoin,
                witness,
                ..Flags::default()
            };
            let cluster = Cluster::new(world, machines(world, HOME, voters, &flags));
            cluster.bootstrap(&cluster.members).await?;
            make_leader(&cluster, &cluster.members[0]).await?;
            sleep(WHILE / 4).await;
            cluster.is_lossless.set(false);
            let (first, second) = cluster.members.split_at(voters / 2);
            script(&cluster, first, second).await?;
            cluster.check_end(false).await
        });
        run.expect_success(format!("{voters} voters"));
    }
}

fn kill(half: &Half<'_>) {
    half.iter().for_each(|machine| machine.kill());
}

async fn start(half: &Half<'_>) {
    half.iter().for_each(|machine| machine.start());
    sleep(WHILE).await;
}

fn require(holds: bool, what: &str) -> Script {
    holds.then_some(()).ok_or_else(|| format!("not true: {what}"))
}

fn record(cluster: &Cluster<'_>) -> Stored {
    Stored::decode(&cluster.bucket().content().unwrap()).unwrap()
}

/// Returns the former cluster's ID.
fn recover(machine: &Machine<'_>) -> u64 {
    machine.kill();
    machine.offline(|| {
        let former = quorate::owner(Path::new(DATA)).unwrap().unwrap().cluster;
        recover_with(Path::new(DATA), Recovery::of(former).keep_members(true)).unwrap();
        former
    })
}

#[test]
fn a_former_half_does_not_serve_beside_a_successor_that_it_cannot_reach() {
    for has_history in [true, false] {
        on_halves(true, async |cluster, former, outdated| {
            kill(outdated);
            sleep(WHILE / 4).await;
            cluster.write(&former[0]).await?;
            kill(former);
            let (source, history) = (&outdated[0], record(cluster).history);
            if !has_history {
                source.volume.corrupt(Path::new(DATA).join("quorate-history"), 8);
            }
            recover(source);
            cluster.partition(former);
            cluster.bucket().set(Condition::Steady(400));
            source.start();
            while cluster.write(source).await.is_err() {
                sleep(Duration::from_millis(10)).await;
            }
            require(
                record(cluster).history != history,
                "it is retired before the first write",
            )?;
            start(&cluster.members).await;
            require(
                cluster.write(&former[0]).await.is_err(),
                "the former half takes no write",
            )?;
            // This includes a ready witness, and nobody has deleted the record.
            cluster.calm();
            cluster.wait_until_healthy(&cluster.members, 2 * SETTLING).await
        });
    }
}

#[test]
fn a_retirement_outlasts_an_outage_of_the_store_a_restart_and_another_recovery() {
    on_halves(true, async |cluster, _, other| {
        let (source, history) = (&other[0], record(cluster).history);
        kill(&cluster.members);
        cluster.bucket().set(Condition::Silent);
        for recovers in [true, false, true] {
            source.lose_power();
            if recovers {
                recover(source);
            }
            start(&other[..1]).await;
            cluster.write(source).await?;
        }
        cluster.calm();
        sleep(2 * WHILE).await;
        let now = record(cluster);
        require(
            now.history != history && now.record.id != 0,
            "the successor has its own record",
        )?;
        require(
            !source.volume.list(DATA).contains(&"recovered-witness".into()),
            "nothing is left to do",
        )
    });
}

#[test]
fn a_former_majority_does_not_replace_a_retired_record_even_if_that_was_missing() {
    on_halves(true, async |cluster, _, other| {
        let source = &other[0];
        kill(&cluster.members);
        let original = source.volume.copy(DATA);
        cluster.bucket().replace(None);
        recover(source);
        source.start();
        while cluster.bucket().content().is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        source.kill();
        source.replace_data(original);
        start(&cluster.members).await;
        require(record(cluster).record.id == 0, "the record is retired")
    });
}

#[test]
fn a_copy_that_was_recovered_elsewhere_retires_the_record_only_on_request() {
    on_halves(false, async |cluster, _, other| {
        let (original, id) = (&other[0], record(cluster).record.id);
        let mut copy = Machine::new(
            cluster.world,
            "copy".into(),
            HOME,
            original.flags.borrow().clone(),
        );
        copy.address = "127.0.1.1:2380".into();
        copy.replace_data(original.volume.copy(DATA));
        let (former, copy) = (recover(&copy), [Rc::new(copy)]);
        // At first it even has the original's flags.
        for step in 0..3 {
            match step {
                0 => {}
                1 => kill(&cluster.members),
                _ => drop(
                    copy[0]
                        .flags
                        .borrow_mut()
                        .members
                        .insert(original.name(), copy[0].address.clone()),
                ),
            }
            start(&copy).await;
            require(
                copy[0].replica().is_some() && record(cluster).record.id == id,
                "the record is untouched",
            )?;
            kill(&copy);
        }
        copy[0].flags.borrow_mut().recover_from = Some((original.name(), former));
        start(&copy).await;
        require(record(cluster).record.id != id, "the record is retired")
    });
}

#[test]
fn a_requested_recovery_gets_a_witness_without_an_operator() {
    on_halves(true, async |cluster, leading, _| {
        let former = leading[0].cluster().unwrap();
        kill(&cluster.members);
        cluster.recover_from(&leading[0].name(), former).await;
        cluster.wait_until_healthy(&cluster.members, 2 * SETTLING).await?;
        require(leading[0].cluster() != Some(former), "it has recovered")
    });
}

/// Stops `lost`, and lets `restored` take over from copies that lack this many writes.
async fn fork<'a>(cluster: &Cluster<'a>, lost: &Half<'a>, restored: &Half<'a>, writes: usize) -> Script {
    let copies = Vec::from_iter(restored.iter().map(|it| it.volume.copy(DATA)));
    for _ in 0..writes {
        cluster.write(&lost[0]).await?;
    }
    sleep(WHILE / 4).await;
    kill(&cluster.members);
    for (machine, copy) in restored.iter().zip(copies) {
        machine.replace_data(copy);
    }
    start(restored).await;
    require(cluster.leader().is_some(), "the copies have taken over")
}

#[test]
fn after_a_fork_the_half_with_the_witness_goes_on() {
    for auto_rejoin in [true, false] {
        on_halves(auto_rejoin, async |cluster, lost, restored| {
            fork(cluster, lost, restored, 5).await?;
            // One at a time, they never ask the witness.
            for returning in lost.chunks(1) {
                start(returning).await;
                require(returning[0].replica().is_none(), "the returning member stops")?;
                cluster.write(&restored[0]).await?;
            }
            kill(&cluster.members);
            start(&cluster.members).await;
            require(lost.iter().all(|it| it.replica().is_none()), "they stay stopped")?;
            cluster.write(&restored[0]).await.map(drop)
        });
    }
}

fn check_no_log_is_chosen(cluster: &Cluster<'_>) -> Script {
    let advice = Vec::from_iter(cluster.members.iter().filter_map(|it| it.advice()));
    let mut remedies = advice.iter().flat_map(|it| &it.remedies);
    let chooses = remedies.any(|it| matches!(it, Remedy::RecoverFrom { .. }));
    require(
        !advice.is_empty() && !chooses,
        &format!("no log is chosen in {advice:?}"),
    )
}

#[test]
fn forked_halves_wait_for_the_witness_and_leave_the_choice_to_the_operator() {
    on_halves(true, async |cluster, lost, restored| {
        fork(cluster, lost, restored, 5).await?;
        // The second time, the other half has stopped.
        for _ in 0..2 {
            kill(restored);
            cluster.bucket().set(Condition::Silent);
            start(&cluster.members).await;
            check_no_log_is_chosen(cluster)?;
            cluster.calm();
            sleep(WHILE).await;
            require(
                lost.iter().all(|it| it.replica().is_none()),
                "the other half stops",
            )?;
            cluster.write(&restored[0]).await?;
        }
        Ok(())
    });
}

#[test]
fn a_request_to_recover_from_a_fork_is_not_redirected_to_a_term_without_writes() {
    on_halves(true, async |cluster, lost, restored| {
        fork(cluster, lost, restored, 5).await?;
        let former = restored[0].cluster().unwrap();
        cluster.recover_from(&lost[0].name(), former).await;
        sleep(WHILE).await;
        check_no_log_is_chosen(cluster)?;
        cluster.recover_offline(&lost[0], false).await?;
        cluster.wait_until_healthy(&cluster.members, 2 * SETTLING).await?;
        let rows = cluster
            .ledger
            .read(&restored[0], Read::Linearizable)
            .await
            .unwrap();
        let has_all = cluster
            .ledger
            .acknowledged
            .borrow()
            .iter()
            .all(|it| rows.contains_key(it));
        require(has_all, "every write is served")
    });
}

/// The returning members may not know that their last entry was committed.
#[test]
fn a_fork_by_one_write_does_not_lose_it() {
    on_halves(true, async |cluster, lost, restored| {
        fork(cluster, lost, restored, 1).await?;
        start(lost).await;
        check_no_log_is_chosen(cluster)?;
        cluster.write(&restored[0]).await.map(drop)
    });
}

#[test]
fn forked_halves_with_a_record_each_do_not_both_go_on_once_they_meet() {
    on_halves(false, async |cluster, one, other| {
        let copy = cluster.world.bucket();
        copy.replace(cluster.bucket().content());
        kill(other);
        cluster.partition(other);
        for machine in other {
            machine.flags.borrow_mut().witness = Some(Access(copy.clone()));
        }
        start(other).await;
        let leads = |half: &Half<'_>| {
            half.iter()
                .any(|it| it.replica().is_some_and(|it| it.node().status().is_leader()))
        };
        require(leads(one) && leads(other), "both halves lead")?;
        cluster.write(&one[0]).await?;
        sleep(WHILE / 4).await;
        cluster.partition(&[]);
        sleep(WHILE).await;
        require(!leads(one) || !leads(other), "a half stops")?;
        kill(other);
        Ok(())
    });
}

#[test]
fn a_former_half_does_not_serve_beside_a_salvaged_member() {
    on_halves(true, async |cluster, former, other| {
        let (source, dir) = (&other[0], Path::new(DATA));
        kill(&cluster.members);
        source.volume.corrupt(dir.join("identity"), 8);
        source.offline(|| {
            let open = |disk| quorate_kv::Kv::open(disk, Default::default());
            let report = quorate::salvage::inspect(dir, open).unwrap();
            quorate::salvage::salvage(dir, report.cluster, &quorate_dir::names::STORE_FILES, open).unwrap();
        });
        cluster.partition(former);
        start(&other[..1]).await;
        cluster.write(source).await?;
        start(former).await;
        require(
            cluster.write(&former[0]).await.is_err(),
            "the former half takes no write",
        )
    });
}
