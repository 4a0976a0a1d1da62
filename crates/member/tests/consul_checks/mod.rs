//! The memory accounting of service checks.

use quorate_kv::consul::catalog::{
    Agent, Check, Command, Definition, FEATURE_LEVEL, Kind, MAX_OUTPUT_BYTES, Register, Status,
};
use quorate_member::Caller;

use crate::One;

#[tokio::test]
async fn live_outputs_count_against_the_memory_limit() {
    let one = One::start("live-outputs").await;
    let (replica, caller) = (&one.replica, Caller::default());
    replica
        .node()
        .wait_for(|now| now.membership.level >= FEATURE_LEVEL)
        .await;
    let agent = Agent {
        node: "node".into(),
        origin: None,
    };
    let ids = Vec::from_iter((0..16).map(|number| format!("check-{number}")));
    let check = |id: &String| Check {
        id: id.clone(),
        status: Status::Passing.into(),
        definition: Definition {
            kind: Kind::Ttl.into(),
            interval_ms: 3_600_000,
            ..Definition::default()
        },
        ..Check::default()
    };
    let register = Register {
        node: agent.node.clone(),
        checks: ids.iter().map(check).collect(),
        ..Register::default()
    };
    replica
        .consul()
        .change_catalog(&caller, Command::Register(Box::new(register)))
        .await
        .unwrap()
        .unwrap();
    // The status does not change, so these outputs are not stored.
    let output = "x".repeat(MAX_OUTPUT_BYTES);
    for id in &ids {
        replica
            .consul()
            .report_check(&caller, agent.clone(), id, Status::Passing, &output)
            .await
            .unwrap();
    }
    let found = replica.consul().agent_checks(&caller, agent).await.unwrap();
    let checks = found.value.nodes.values().flat_map(|node| &node.checks);
    let bytes: usize = checks.map(|check| check.output.len()).sum();
    assert_eq!(bytes, ids.len() * MAX_OUTPUT_BYTES);
    let charged = found.memory.map_or(0, |memory| memory.bytes());
    assert!(charged >= bytes, "{charged} of {bytes} bytes are charged");
    one.stop().await;
}
