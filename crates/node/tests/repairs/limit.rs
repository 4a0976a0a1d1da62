//! The limit on repairs, for a member that restarts between them.

use quorate_base::DamageKind::Corrupt;
use quorate_node::repair::RepairEvent::{Rebuilt, Saved};
use quorate_node::repair::RepairOp::{End, Save};
use quorate_node::repair::RepairPhase::{Done, Failed};
use quorate_node::repair::{Ledger, RepairLimit, RepairSetup};
use quorate_testkit::disk::MemDisk;

use super::script::{Script, entry};

#[test]
fn the_limit_holds_across_restarts_and_ends_with_its_period() {
    let disk = MemDisk::default();
    for (seconds, outcome) in [(0, Done), (10, Done), (20, Failed), (30, Failed), (65, Done)] {
        let setup = RepairSetup::new(Ledger::load(&disk).unwrap(), RepairLimit::new(2, 60), seconds);
        let mut member = Script::with(3, Some(setup), |_| {});
        member.damage(Corrupt);
        member.tell(Saved(true));
        if member.progress().phase != Failed {
            member.reports("ii");
            member.reports("77");
            member.snapshot(3, 0, entry(2));
            member.tell(Rebuilt(Some(7)));
            member.tell(Saved(true));
        }
        let [.., Save(ledger), End(end)] = &member.ops[..] else {
            panic!("after {seconds} s: {:?}", member.ops);
        };
        assert_eq!(end.phase, outcome, "after {seconds} s");
        ledger.save(&disk).unwrap();
    }
}
