//! The directories of three hosts that version 0.1.2 wrote: its `shards` example with four groups, killed after it
//! had stopped host 3 and written the keys 4 to 7. The log segments are stored without their trailing zeros.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use quorate::typed::{self, TypedState};
use quorate::{Builder, GroupId, LogId, NodeId};
use serde::{Deserialize, Serialize};

use crate::common::TempDir;

const CLUSTER: u64 = 0x5a4d;
const GROUPS: u64 = 4;
const SEGMENT_BYTES: u64 = 16 << 20;

#[derive(Default, Serialize, Deserialize)]
struct Shard(BTreeMap<u64, String>);

#[derive(Serialize, Deserialize)]
enum Command {
    Put { key: u64, value: String },
}

impl TypedState for Shard {
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, _at: LogId, Command::Put { key, value }: Command) {
        self.0.insert(key, value);
    }
}

fn unpack(host: NodeId, to: &Path) {
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/fixtures/groups-0.1.2/host-{host}"));
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let copy = to.join(file.file_name());
        fs::copy(file.path(), &copy).unwrap();
        if file.file_name().as_encoded_bytes().starts_with(b"wal-") {
            let segment = File::options().write(true).open(copy).unwrap();
            segment.set_len(SEGMENT_BYTES).unwrap();
        }
    }
}

#[tokio::test]
async fn the_shared_logs_and_the_catalog_of_version_0_1_2_open_whole() {
    let dir = TempDir::new();
    let listeners = [1, 2, 3].map(|id| (NodeId(id), TcpListener::bind("127.0.0.1:0").unwrap()));
    let mut hosts = Vec::new();
    for (id, listener) in &listeners {
        let data = dir.path().join(id.to_string());
        unpack(*id, &data);
        let mut builder = Builder::new(*id, CLUSTER, data).listener(listener.try_clone().unwrap());
        for (peer, listener) in &listeners {
            builder = builder.member(*peer, listener.local_addr().unwrap().to_string());
        }
        let started = builder.start_groups(|_id, disk| typed::open::<Shard>(disk));
        hosts.push(started.await.unwrap());
    }
    let check = async {
        for (host, _) in &hosts {
            for group in 0..GROUPS {
                let found = loop {
                    if let Ok(replica) = host.wait_for(GroupId(group + 1)).await
                        && let Ok(found) = replica.read(|shard| shard.0.clone()).await
                    {
                        break found;
                    }
                    tokio::time::sleep(Duration::from_millis(50)).await;
                };
                let expected = [group, group + GROUPS].map(|key| (key, format!("value {key}")));
                assert_eq!(found, BTreeMap::from(expected), "on host {}", host.id());
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(180), check)
        .await
        .expect("every replica answers");
    for (host, running) in hosts {
        host.shutdown().await;
        running.await.unwrap();
    }
}
