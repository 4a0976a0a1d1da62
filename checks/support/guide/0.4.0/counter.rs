//! A durable counter, replicated on three nodes in this process. Each run continues where the last one ended:
//! `cargo run -p quorate --example counter -- [DIRECTORY [PORT]]`

use std::{error::Error, path::Path};

use quorate::typed::{self, TypedState};
use quorate::{Builder, LogId, NodeId};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

#[derive(Serialize, Deserialize)]
enum Command {
    Add(u64),
}

impl TypedState for Counter {
    type Command = Command;
    type Reply = u64;

    fn apply(&mut self, _at: LogId, Command::Add(n): Command) -> u64 {
        self.0 = self.0.saturating_add(n);
        self.0
    }
}

/// Adds ten and returns the sum.
pub async fn run(dir: &Path, port: u16) -> Result<u64, Box<dyn Error>> {
    let address = |id: u64| format!("127.0.0.1:{}", u64::from(port) + id - 1);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let node = Builder::new(NodeId(id), 0xc0ffee, dir.join(format!("n{id}")));
        let node = (1..=3).fold(node, |node, peer| node.member(NodeId(peer), address(peer)));
        let node = node.listen(address(id).parse()?);
        nodes.push(node.start(typed::open::<Counter>).await?);
    }
    // Any node accepts commands. A session executes each one exactly once, even across a change of leader.
    let sum = nodes[0].0.session().await?.execute(Command::Add(10)).await?;
    for (node, running) in nodes {
        node.shutdown().await;
        running.await?;
    }
    Ok(sum)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let dir = std::env::args().nth(1).unwrap_or("typed-counter.data".into());
    let port = std::env::args().nth(2).map_or(Ok(7101), |port| port.parse())?;
    println!("the counter is {}", run(Path::new(&dir), port).await?);
    Ok(())
}
