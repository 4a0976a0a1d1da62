//! Who may see and change what: generated users and requests on a real cluster, compared with small models that
//! follow the manual and share no code with the server. `QUORATE_SEED` is added to every seed.
//!
//! | what | where |
//! | --- | --- |
//! | users, roles and what they permit | `model` |
//! | generated changes of them | `changes` |
//! | the stored data, whose names and values can be recognized in any response | `data` |
//! | requests, each with the permissions that it needs | `probes` |
//! | sending a request and judging its response | `wire`, `checker` |
//! | tokens and passwords, valid and revoked | `logins` |
//! | logins without a leader; logging out | `leaderless`, `logout` |
//! | watchers that outlive a change | `watchers` |
//! | three members that restart, lag and repair themselves | `cluster`, `network` |
//! | the tests for etcd, Consul and the admin API | `campaign` |
//! | ZooKeeper's ACLs | `zookeeper` |
//! | client certificates | `certificates` |

mod campaign;
mod certificates;
mod changes;
mod checker;
mod cluster;
mod data;
mod leaderless;
mod logins;
mod logout;
mod model;
mod network;
mod probes;
mod watchers;
mod wire;
pub mod zookeeper;

use quorate_testkit::Random;

/// The random numbers of one run. The test harness shows the printed seed if the test fails.
fn seeded(run: u64) -> Random {
    let base = std::env::var("QUORATE_SEED").map_or(0, |seed| seed.parse().expect("a decimal QUORATE_SEED"));
    println!("QUORATE_SEED={base}, run {run}");
    Random(run.wrapping_add(base))
}

/// One of `items`, which must not be empty.
fn choose<T>(random: &mut Random, items: impl IntoIterator<Item = T>) -> T {
    let mut items = Vec::from_iter(items);
    items.swap_remove(random.below(items.len() as u64) as usize)
}
