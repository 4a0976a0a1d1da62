use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use quorate::tls::{TlsOptions, TlsTransport};
use quorate::{Builder, Checkpointed, Handle, NodeId, Running, State};

/// The files that `quorate cert` created for a member.
fn files(certs: &Path, name: &str) -> TlsOptions {
    let file = |end: &str| certs.join(format!("{name}.{end}"));
    TlsOptions::mutual(file("crt"), file("key"), certs.join("ca.crt"))
}

/// Starts one of the initial members, which have these addresses.
pub async fn found<S: State + Default>(
    me: u64,
    addresses: &[String],
    listen: SocketAddr,
    certs: &Path,
    dir: &Path,
) -> Result<(Handle<Checkpointed<S>>, Running), Box<dyn std::error::Error>> {
    let mut node = Builder::new(NodeId(me), 0x5eed, dir);
    for (id, address) in (1..).zip(addresses) {
        node = node.member(NodeId(id), address);
    }
    Ok(node
        .listen(listen)
        .tls(files(certs, &format!("n{me}")))
        .start(|disk| Checkpointed::open(disk, S::default()))
        .await?)
}

/// Starts a member that was added later.
pub async fn join<S: State + Default>(
    name: &str,
    own: &str,
    listen: SocketAddr,
    others: &[String],
    certs: &Path,
    dir: &Path,
) -> Result<(Handle<Checkpointed<S>>, Running), Box<dyn std::error::Error>> {
    let node = match Builder::resume(dir)? {
        Some(node) => node,
        None => {
            let ask = Arc::new(TlsTransport::outgoing(files(certs, name))?);
            Builder::joining(quorate::join_over(ask, others, &[own.to_owned()]).await?, dir)
        }
    };
    Ok(node
        .listen(listen)
        .tls(files(certs, name))
        .start(|disk| Checkpointed::open(disk, S::default()))
        .await?)
}
