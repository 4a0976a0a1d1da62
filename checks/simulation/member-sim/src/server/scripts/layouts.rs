//! The first start under etcd's name moves a member's files to `member/quorate`.

use std::time::Duration;

use quorate_dir::layout::Program;
use tokio::time::sleep;

use crate::server::SETTLING;
use crate::server::serve::DATA;
use crate::world::Countdown;

#[test]
fn a_member_keeps_its_id_if_the_power_fails_at_any_step_of_the_move() {
    super::on_cluster(0, async |cluster| {
        let machine = &cluster.members[0];
        let id = || machine.replica().map(|it| it.common().id());
        let before = id();
        machine.stop().await;
        machine.flags.borrow_mut().program = Program::Etcd;
        let (flat, mut interruptions) = (machine.volume.copy(DATA), 0);
        let has = |name: &str| machine.volume.list(DATA).iter().any(|it| it == name);
        // The peers must not see these starts, or they would reject the next copy as outdated.
        cluster.world.network.partition([machine.address.clone()].into());
        for operations in 0.. {
            machine.volume.replace(DATA, flat.clone());
            machine.volume.arm(Countdown {
                operations,
                only_names: true,
            });
            machine.start();
            sleep(Duration::from_millis(100)).await;
            assert!(!machine.is_running(), "the power has failed");
            let was_complete = !has("quorate-moving") && !has("identity");
            interruptions += u32::from(has("quorate-moving"));

            machine.start();
            sleep(Duration::from_secs(10)).await;
            assert_eq!(id(), before, "after {operations} operations");
            assert_eq!(
                machine.volume.list(DATA),
                ["member"],
                "after {operations} operations"
            );
            if was_complete {
                break;
            }
            machine.kill();
        }
        assert!(interruptions > 10, "only {interruptions} moves were interrupted");
        cluster.world.network.partition([].into());
        cluster.wait_until_healthy(&cluster.members, SETTLING).await
    });
}
