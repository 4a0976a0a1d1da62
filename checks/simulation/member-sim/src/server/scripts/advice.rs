//! The causes and remedies that members name, for each way in which their flags can disagree, and after a restart.

use std::path::Path;

use quorate::Remedy;
use quorate::recover::Recovery;
use quorate::rejoin::Cause;
use quorate_member::recover::recover_with;
use quorate_testkit::campaign::{first_seed, short_or_full};
use tokio::time::sleep;

use crate::server::cluster::{Cluster, HOME, VOTERS, machines};
use crate::server::reproducers::on_members;
use crate::server::serve::{DATA, Flags};
use crate::server::{SETTLING, doctor, heal};
use crate::world::{Access, World};

/// How the flags of `n3` differ from those of the other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    Token,
    ExtraMember,
    MissingMember,
    NoOtherMember,
    OwnName,
    PeersName,
    SameName,
    OwnAddress,
    PeersAddress,
    StateExisting,
    AutoRejoin,
    RecoverFrom(&'static str),
    NoWitness,
}
use Mistake::*;

const MISTAKES: [Mistake; 15] = [
    Token,
    ExtraMember,
    MissingMember,
    NoOtherMember,
    OwnName,
    PeersName,
    SameName,
    OwnAddress,
    PeersAddress,
    StateExisting,
    AutoRejoin,
    RecoverFrom("n1"),
    RecoverFrom("n3"),
    RecoverFrom("nobody"),
    NoWitness,
];

impl Mistake {
    fn make(self, flags: &mut Flags, cluster: u64) {
        let (members, nowhere) = (&mut flags.members, "127.0.0.9:2380".to_owned());
        match self {
            Token => flags.token += "-other",
            ExtraMember => drop(members.insert("n9".into(), nowhere)),
            MissingMember => drop(members.remove("n1")),
            NoOtherMember => members.retain(|name, _| name == "n3"),
            OwnName => {
                let address = members.remove("n3").unwrap();
                members.insert("n9".into(), address);
                flags.name = "n9".into();
            }
            PeersName => {
                let address = members.remove("n1").unwrap();
                members.insert("n9".into(), address);
            }
            SameName => flags.name = "n1".into(),
            OwnAddress => drop(members.insert("n3".into(), nowhere)),
            PeersAddress => drop(members.insert("n1".into(), nowhere)),
            StateExisting => flags.joins = true,
            AutoRejoin => flags.auto_rejoin ^= true,
            RecoverFrom(name) => flags.recover_from = Some((name.into(), cluster)),
            NoWitness => flags.witness = None,
        }
    }
}

/// The mistake does no harm, or each member that it keeps from serving points to the settings. Once they are corrected, the
/// members' advice leads to a healthy cluster without a recovery.
async fn disagree(world: &World, mistake: Mistake, auto_rejoin: bool, has_data: bool) -> Result<(), String> {
    let witness = (mistake == NoWitness).then(|| Access(world.bucket()));
    let voters = VOTERS + usize::from(witness.is_some());
    let flags = Flags {
        auto_rejoin,
        witness,
        voters,
        ..Flags::default()
    };
    let cluster = Cluster::new(world, machines(world, HOME, voters, &flags));
    let (odd, mut id) = (&cluster.members[2], 1);
    if has_data {
        cluster.bootstrap(&cluster.members).await?;
        id = odd.replica().ok_or("it runs no node")?.node().status().cluster;
        odd.stop().await;
    }
    let right = odd.flags.borrow().clone();
    mistake.make(&mut odd.flags.borrow_mut(), id);
    cluster.start(&cluster.members).await;
    if cluster
        .wait_until_healthy(&cluster.members, SETTLING / 2)
        .await
        .is_ok()
    {
        return Ok(());
    }
    let advice = Vec::from_iter(cluster.members.iter().filter_map(|machine| machine.advice()));
    let names_it = |remedy: &Remedy| {
        *remedy == Remedy::CheckSettings || (mistake == SameName && *remedy == Remedy::StopClone)
    };
    if let Some(wrong) = advice.iter().find(|it| !it.remedies.iter().any(names_it)) {
        return Err(format!("this does not point to the settings: {wrong:?}"));
    }
    // Two clusters may have formed, in which every member serves.
    if advice.is_empty() && doctor::compare_endpoints(&cluster.members).await.is_empty() {
        return Err("nobody names a cause".into());
    }
    odd.stop().await;
    odd.flags.replace(right);
    if mistake == NoOtherMember {
        // It has bootstrapped alone. `quorate serve` asks for this when its flags list other members.
        odd.replace_data(None);
    }
    odd.start();
    let remedies = heal(&cluster).await?;
    if remedies.iter().any(|remedy| *remedy > Remedy::AddAgain) {
        return Err(format!("it has needed {remedies:x?}"));
    }
    Ok(())
}

#[test]
fn every_disagreement_of_flags_has_a_remedy() {
    let modes = [(false, false), (false, true), (true, false), (true, true)];
    let seed = first_seed();
    for (number, mistake) in MISTAKES.into_iter().enumerate() {
        let modes = modes.into_iter().cycle().skip(number + (seed % 4) as usize);
        for (auto_rejoin, has_data) in modes.take(short_or_full(1, 4)) {
            let run = World::run(0, async |world| {
                disagree(world, mistake, auto_rejoin, has_data).await
            });
            run.expect_success(format!("{mistake:?}, auto-rejoin {auto_rejoin}, data {has_data}"));
        }
    }
}

#[test]
fn a_superseded_member_says_so_after_a_restart() {
    let run = on_members(0, VOTERS, async |cluster| {
        let (source, other) = (&cluster.members[0], &cluster.members[1]);
        let former = source.replica().ok_or("it runs no node")?.node().status().cluster;
        cluster.members.iter().for_each(|machine| machine.kill());
        source
            .offline(|| recover_with(Path::new(DATA), Recovery::of(former)))
            .unwrap();
        source.start();
        other.flags.borrow_mut().auto_rejoin = false;
        for _ in 0..3 {
            other.start();
            sleep(SETTLING / 4).await;
            assert!(!other.is_running());
            assert_eq!(other.advice().map(|it| it.cause), Some(Cause::Superseded));
        }
        Ok(())
    });
    run.expect_success(0);
}
