//! Scripts that reach a state under any seed, whereas a case of the matrix may stop reaching it when the schedule changes.
//! Each is a campaign, and so can be listed as a known failure.

use std::path::Path;

use quorate::recover::Recovery;
use quorate_dir::names;
use quorate_member::Caller;
use quorate_member::recover::recover_with;
use tokio::time::sleep;

use super::clients::Read;
use super::cluster::{Cluster, HOME, VOTERS, machines};
use super::faults::{Faults, WRONG, falsify_store};
use super::machine::Machine;
use super::serve::{DATA, Flags};
use super::{Fault, Remedy, SETTLING, heal};
use crate::world::{Run, World};

pub const DISPUTED_READ: &str = "disputed-read";

type Script = fn(u64) -> Run<()>;

/// The scripts, by the names of their campaigns.
pub const SCRIPTS: [(&str, Script); 10] = [
    ("test-copy", test_copy),
    ("older-source", older_source),
    ("files", lost_files),
    ("damaged-survivor", damaged_survivor),
    (DISPUTED_READ, disputed_read),
    ("unconfirmed-snapshot", unconfirmed_snapshot),
    ("former-majority", former_majority),
    ("empty-founders", empty_founders),
    ("lost-source", lost_source),
    ("quick-rollback", quick_rollback),
];

/// Runs a script on a healthy cluster of this many members, with short logs.
pub fn on_members(
    seed: u64,
    count: usize,
    script: impl AsyncFnOnce(&Cluster<'_>) -> Result<(), String>,
) -> Run<()> {
    World::run(seed, async |world| {
        let flags = Flags {
            auto_rejoin: true,
            has_short_log: true,
            ..Flags::default()
        };
        let cluster = Cluster::new(world, machines(world, HOME, count, &flags));
        cluster.bootstrap(&cluster.members).await?;
        script(&cluster).await
    })
}

pub async fn make_leader(cluster: &Cluster<'_>, machine: &Machine<'_>) -> Result<(), String> {
    let target = machine.replica().ok_or("it runs no node")?.common().id();
    let leader = cluster.leader().ok_or("there is no leader")?;
    let transfer = leader.call(SETTLING, |it| async move {
        it.cluster().transfer_leadership(&Caller::default(), target).await
    });
    transfer
        .await
        .ok_or("no response")?
        .map(drop)
        .map_err(|error| error.to_string())
}

/// Kills all members, and recovers one. Returns the value of `--recover-from` that the command prints.
fn recover(cluster: &Cluster<'_>, source: &Machine<'_>) -> Result<(String, u64), String> {
    let former = source.replica().ok_or("it runs no node")?.node().status().cluster;
    cluster.members.iter().for_each(|machine| machine.kill());
    cluster.is_lossless.set(false);
    let recovered = source.offline(|| recover_with(Path::new(DATA), Recovery::of(former).keep_members(true)));
    recovered
        .map(|_| (source.name(), former))
        .map_err(|error| error.to_string())
}

/// A member serves no wrong value once a comparison has found that all stores differ.
fn disputed_read(seed: u64) -> Run<()> {
    on_members(seed, VOTERS, async |cluster| {
        for machine in &cluster.members[1..] {
            machine.stop().await;
            let falsified = machine.offline(|| falsify_store(&machine.volume, Some(&machine.label)));
            falsified.map_err(|error| error.to_string())?;
            machine.start();
            cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        }
        cluster.compare().await;
        if !cluster.world.journal.mentions("raising the CORRUPT alarm") {
            return Err("the script has caused no alarm".into());
        }
        let rows = cluster
            .ledger
            .read(&cluster.members[1], Read::Linearizable)
            .await
            .unwrap_or_default();
        if rows.values().any(|value| value.starts_with(WRONG.as_bytes())) {
            return Err("a wrong value is served during the alarm".into());
        }
        Ok(())
    })
}

/// A lagging member keeps its right value when a diverged leader sends it a snapshot.
fn unconfirmed_snapshot(seed: u64) -> Run<()> {
    on_members(seed, VOTERS, async |cluster| {
        let (diverged, lagging) = (&cluster.members[0], &cluster.members[1]);
        lagging.stop().await;
        sleep(SETTLING / 4).await;
        for _ in 0..30 {
            cluster.write(diverged).await?;
        }
        Faults::new(cluster)
            .inject(Fault::Diverged, &vec![diverged.clone()])
            .await?;
        sleep(SETTLING / 4).await;
        make_leader(cluster, diverged).await?;
        lagging.start();
        sleep(SETTLING / 4).await;
        if !cluster.world.journal.mentions("restored the snapshot") {
            return Err("the script has caused no snapshot".into());
        }
        // The log before a snapshot is never read again.
        let data = lagging.volume.copy(DATA).ok_or("it has no directory")?;
        if !data
            .markers(&|name| !names::is_segment(name))
            .is_superset(&cluster.ledger.falsified.borrow())
        {
            return Err("the store with the right value is gone".into());
        }
        cluster.check().await
    })
}

/// A majority that has resumed its cluster stops serving when it meets the recovered one.
fn former_majority(seed: u64) -> Run<()> {
    on_members(seed, VOTERS, async |cluster| {
        let (source, former) = (&cluster.members[0], &cluster.members[1..]);
        recover(cluster, source)?;
        // The flag of a second recovery does not name the cluster that the others still have.
        if seed % 2 == 1 {
            source.start();
            sleep(SETTLING / 4).await;
            let request = recover(cluster, source)?;
            for machine in former {
                machine.flags.borrow_mut().recover_from = Some(request.clone());
            }
        }
        cluster.start(former).await;
        sleep(SETTLING / 2).await;
        cluster.write(&former[0]).await?;
        source.start();
        sleep(SETTLING / 2).await;
        cluster.write(source).await?;
        cluster.check().await?;
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        cluster.check_end(true).await
    })
}

/// Empty members with `--recover-from` wait for the source, even if it is not an initial member.
fn empty_founders(seed: u64) -> Run<()> {
    on_members(seed, VOTERS + 1, async |cluster| {
        let source = &cluster.members[VOTERS];
        let request = recover(cluster, source)?;
        for machine in cluster.voters() {
            machine.replace_data(None);
            machine.flags.borrow_mut().recover_from = Some(request.clone());
            machine.start();
        }
        sleep(SETTLING / 2).await;
        if cluster.leader().is_some() {
            return Err("the empty members have bootstrapped another cluster".into());
        }
        source.start();
        cluster.wait_until_healthy(&cluster.members, SETTLING).await
    })
}

/// Members that wait for the source of a recovery name a remedy if it has lost its data.
fn lost_source(seed: u64) -> Run<()> {
    on_members(seed, VOTERS + 1, async |cluster| {
        let source = &cluster.members[VOTERS];
        let request = recover(cluster, source)?;
        source.replace_data(None);
        source.flags.borrow_mut().auto_rejoin = false;
        for machine in cluster.voters() {
            machine.flags.borrow_mut().recover_from = Some(request.clone());
        }
        cluster.start(&cluster.members).await;
        heal(cluster).await.map(drop)
    })
}

/// A follower that returns at once from an older copy catches up or rejoins.
fn quick_rollback(seed: u64) -> Run<()> {
    on_members(seed, VOTERS, async |cluster| {
        // The leader records acknowledgements once a second, and so notices some of these rollbacks.
        for follower in cluster.members.iter().cycle().take(2 * VOTERS) {
            if cluster
                .leader()
                .is_some_and(|leader| leader.label == follower.label)
            {
                continue;
            }
            let copy = follower.volume.copy(DATA);
            cluster.write(follower).await?;
            cluster.write(follower).await?;
            follower.kill();
            follower.replace_data(copy);
            follower.start();
            cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        }
        Ok(())
    })
}

/// Each of a member's files is intact, missing or corrupt, with or without `--auto-rejoin`. The first 4,374 seeds have every
/// combination. The others have a quorum, so nothing needs more than that flag.
fn lost_files(seed: u64) -> Run<()> {
    const FILES: [&str; 7] = [
        "identity",
        "boots",
        "peers",
        "whereabouts",
        "quorate-history",
        "wal-",
        "store",
    ];
    const COUNT: u64 = 2 * 3_u64.pow(FILES.len() as u32);
    on_members(seed, VOTERS, async |cluster| {
        // The factor is coprime to the count, so that consecutive seeds differ in many files.
        let (machine, mut digits) = (&cluster.members[0], (seed % COUNT + 1) * 2705 % COUNT);
        machine.stop().await;
        for prefix in FILES {
            for name in machine
                .volume
                .list(DATA)
                .iter()
                .filter(|name| name.starts_with(prefix))
            {
                let path = Path::new(DATA).join(name);
                match digits % 3 {
                    0 => continue,
                    1 => drop(machine.volume.replace(path, None)),
                    _ => machine.volume.corrupt(path, 16),
                }
                cluster.world.journal.log(
                    "fault",
                    &format!("{name} is {}", ["missing", "corrupt"][digits as usize % 3 - 1]),
                );
            }
            digits /= 3;
        }
        let is_automatic = digits == 1;
        machine.flags.borrow_mut().auto_rejoin = is_automatic;
        machine.start();
        match &heal(cluster).await?[..] {
            [] => Ok(()),
            [Remedy::Rejoin] if !is_automatic => Ok(()),
            remedies => Err(format!("it has needed {remedies:x?}")),
        }
    })
}

/// Two of four members are wiped, and the survivor that would be chosen has lost its store. The first advice works.
fn damaged_survivor(seed: u64) -> Run<()> {
    World::run(seed, async |world| {
        let flags = Flags {
            auto_rejoin: true,
            has_short_log: true,
            voters: 4,
            ..Flags::default()
        };
        let cluster = Cluster::new(world, machines(world, HOME, 4, &flags));
        cluster.bootstrap(&cluster.members).await?;
        let damaged = &cluster.members[3];
        // This drops the first entries of its log, from which it could rebuild the store.
        damaged.stop().await;
        damaged.start();
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        cluster.members.iter().for_each(|machine| machine.kill());
        cluster.is_lossless.set(false);
        cluster.members[..2]
            .iter()
            .for_each(|machine| drop(machine.replace_data(None)));
        damaged.volume.replace(Path::new(DATA).join("store"), None);
        cluster.start(&cluster.members).await;
        match &heal(&cluster).await?[..] {
            [Remedy::RecoverFrom { name, .. }] if name == "n3" => Ok(()),
            remedies => Err(format!("it has needed {remedies:x?}")),
        }
    })
}

/// A recovery defers to a member with a newer log, unless that member's store is damaged.
fn older_source(seed: u64) -> Run<()> {
    on_members(seed, VOTERS, async |cluster| {
        let [wiped, source, newer] = &cluster.members[..] else {
            unreachable!()
        };
        let former = source.replica().ok_or("it runs no node")?.node().status().cluster;
        source.stop().await;
        sleep(SETTLING / 4).await;
        cluster.write(newer).await?;
        newer.stop().await;
        wiped.kill();
        wiped.replace_data(None);
        for machine in [newer, wiped, source] {
            machine.flags.borrow_mut().recover_from = Some((source.name(), former));
            machine.start();
            sleep(SETTLING / 20).await;
        }
        sleep(SETTLING / 2).await;
        if cluster.leader().is_some() {
            return Err("the cluster was recovered from the older log".into());
        }
        [source, newer].iter().for_each(|machine| machine.kill());
        newer.volume.replace(Path::new(DATA).join("store"), None);
        newer.start();
        sleep(SETTLING / 20).await;
        source.start();
        cluster.is_lossless.set(false);
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        cluster.check_end(true).await
    })
}

/// A copy that was recovered at another address takes no member, even an empty one whose cluster has no leader.
fn test_copy(seed: u64) -> Run<()> {
    on_members(seed, VOTERS, async |cluster| {
        let (original, wiped) = (&cluster.members[0], &cluster.members[1]);
        let former = original
            .replica()
            .ok_or("it runs no node")?
            .node()
            .status()
            .cluster;
        let mut flags = original.flags.borrow().clone();
        flags.members = [(original.name(), "127.0.1.1:2380".into())].into();
        let copy = Machine::new(cluster.world, "copy".into(), HOME, flags);
        copy.replace_data(original.volume.copy(DATA));
        copy.offline(|| recover_with(Path::new(DATA), Recovery::of(former).keep_members(true)))
            .map_err(|error| error.to_string())?;
        copy.start();
        cluster.write(original).await?;
        [original, wiped].iter().for_each(|machine| machine.kill());
        wiped.replace_data(None);
        wiped.start();
        sleep(SETTLING).await;
        if !cluster.world.journal.mentions("or a recovered copy") {
            return Err("the empty member has not turned the copy down".into());
        }
        original.start();
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        cluster.check().await
    })
}
