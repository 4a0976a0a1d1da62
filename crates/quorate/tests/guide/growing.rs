use quorate::{
    Builder, ChangeError, Checkpointed, Handle, Member, MemberChange, NodeId, Promote, Running, State,
    StateMachine,
};

/// Call this on an existing node before the new node starts for the first time.
pub async fn add<S: StateMachine>(node: &Handle<S>, id: u64, address: &str) -> Result<(), ChangeError> {
    let add = MemberChange::AddLearner {
        id: NodeId(id),
        promote: Promote::WhenCaughtUp, // a learner receives the log but does not vote
        member: Member::new(format!("words-{id}"), address),
    };
    node.change_membership(vec![add], false).await.map(drop)
}

/// Call this on the new node at every start. The first start gets the member's identity from the cluster;
/// later starts read it from `dir`.
pub async fn join<S: State + Default>(
    dir: &std::path::Path,
    own: &str, // the advertised address, `host:port`
    listen: std::net::SocketAddr,
    others: &[String],
) -> Result<(Handle<Checkpointed<S>>, Running), Box<dyn std::error::Error>> {
    let node = match Builder::resume(dir)? {
        Some(node) => node,
        None => Builder::joining(quorate::join(others, &[own.to_owned()]).await?, dir),
    };
    Ok(node
        .configure(|config| drop(config.members.insert(config.id, own.into()))) // it may have changed
        .listen(listen)
        .start(|disk| Checkpointed::open(disk, S::default()))
        .await?)
}
