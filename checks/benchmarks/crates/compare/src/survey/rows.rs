//! The survey's table. A row has a name, its number of operations at each size of its store, and the operation.
//! The numbers give etcd about 0.1 to 1 second of work. Within a store, rows that destroy data come last.

use quorate_proto::etcdserverpb::range_request::SortTarget::{Key, Mod, Value};

use super::client::{DATA, Shape};
use super::row::{Row, Store, fill, once, read, write};
use super::work::kv::QUEUE;
use super::work::ranges::{PAGE, connect, get, list, one, under};
use super::work::{auth, gateway, kv, leases, locks, maintenance, watches};

const KIB: usize = 1024;
const SMALL: Shape = Shape { key: 32, value: 256 };

/// All stores with their rows. A size is a number of keys unless a comment gives another unit.
#[rustfmt::skip] // One line per row.
pub fn all() -> Vec<Store> {
    vec![
        Store::new("keys", &[10_000, 100_000], SMALL, vec![
            fill(kv::fill),
            read("get", &[2000, 2000], get),
            read("get-concurrent", &[5000, 5000], get).clients(32),
            read("get-serializable", &[2000, 2000], async |c, n| one(c, n).serializable().send().await),
            read("connect", &[300, 300], connect),
            read("list", &[20, 3], async |c, _| list(c).send().await),
            read("list-keys", &[40, 5], async |c, _| list(c).keys().send().await),
            read("list-stream", &[20, 3], async |c, _| list(c).stream().await),
            read("limit", &[200, 100], async |c, _| list(c).limit(PAGE).send().await),
            read("count", &[500, 100], async |c, _| list(c).count().send().await),
            read("pages", &[10, 1], async |c, _| list(c).pages().await),
            read("filtered", &[20, 3], async |c, _| list(c).filtered().send().await),
            read("sorted-by-value", &[10, 2], async |c, _| list(c).descending(Value).send().await),
            read("sorted-newest", &[20, 3], async |c, _| list(c).descending(Mod).limit(PAGE).send().await),
            read("sorted-last-key", &[20, 3], async |c, _| list(c).descending(Key).limit(1).send().await),
            read("txn-100-gets", &[200, 200], kv::get_many),
            read("status", &[1000, 1000], maintenance::status),
            read("metrics", &[50, 50], maintenance::metrics),
            read("hash", &[100, 20], maintenance::hash),
            read("hash-kv", &[50, 10], maintenance::hash_kv),
            read("idle", &[2, 2], maintenance::idle),
            write("put", &[200, 200], kv::put),
            write("put-concurrent", &[5000, 5000], kv::create).clients(32),
            write("put-prev-kv", &[200, 200], kv::swap),
            write("txn-compare-put", &[200, 200], async |c, n| kv::compare_and_put(c, n, 1).await),
            write("txn-100-puts", &[100, 100], async |c, n| kv::compare_and_put(c, n, 100).await),
            write("txn-range-compare", &[20, 3], async |c, n| kv::compare_prefix(c, DATA, n).await),
            write("delete", &[200, 200], kv::delete_one),
            once("delete-all", kv::delete_all),
        ]),
        // Every key was overwritten after the revision that the rows read.
        Store::new("history", &[10_000, 100_000], SMALL, vec![
            fill(kv::fill_twice),
            read("get", &[2000, 2000], async |c, n| one(c, n).old().send().await),
            read("list", &[15, 2], async |c, _| list(c).old().send().await),
            read("list-keys", &[20, 3], async |c, _| list(c).old().keys().send().await),
            read("limit", &[100, 20], async |c, _| list(c).old().limit(PAGE).send().await),
            read("count", &[200, 20], async |c, _| list(c).old().count().send().await),
            read("pages", &[10, 1], async |c, _| list(c).old().pages().await),
            read("watch", &[5, 1], async |c, _| watches::catch_up(c, false).await),
            read("watch-prev-kv", &[3, 1], async |c, _| watches::catch_up(c, true).await),
            read("watch-one-key", &[10, 3], watches::catch_up_one),
            read("hash-kv", &[30, 5], maintenance::hash_kv),
            once("defragment", maintenance::defragment),
            once("compact", kv::compact),
        ]),
        // The size is the number of deleted, uncompacted keys under the prefix of a queue and of a lock.
        Store::new("deleted", &[0, 10_000, 100_000], SMALL, vec![
            fill(locks::fill),
            read("first-key", &[2000, 500, 100], async |c, _| under(c, QUEUE).limit(1).send().await),
            read("first-key-old", &[2000, 500, 100], async |c, _| under(c, QUEUE).old().limit(1).send().await),
            read("list", &[500, 300, 60], async |c, _| under(c, QUEUE).send().await),
            read("count", &[2000, 500, 100], async |c, _| under(c, QUEUE).count().send().await),
            read("count-old", &[2000, 500, 100], async |c, _| under(c, QUEUE).old().count().send().await),
            write("compare", &[200, 100, 50], async |c, n| kv::compare_prefix(c, QUEUE, n).await),
            write("lock-uncontended", &[100, 100, 50], locks::lock),
            write("lock-handover", &[100, 100, 50], locks::lock).clients(locks::CONTENDERS),
            write("election", &[100, 50, 30], locks::elect),
            once("compact", kv::compact),
        ]),
        Store::new("long-keys", &[5000, 50_000], Shape { key: KIB, ..SMALL }, vec![
            fill(kv::fill),
            read("get", &[2000, 2000], get),
            read("count", &[500, 50], async |c, _| list(c).count().send().await),
            read("pages", &[10, 1], async |c, _| list(c).pages().await),
            read("list-keys", &[20, 2], async |c, _| list(c).keys().send().await),
            write("put", &[200, 200], kv::put),
        ]),
        Store::new("values-256k", &[30, 300], Shape { value: 256 * KIB, ..SMALL }, large_values()),
        Store::new("values-1m", &[10, 100], Shape { value: 1024 * KIB, ..SMALL }, large_values()),
        // Ten leases share the keys.
        Store::new("leased-keys", &[10_000, 100_000], SMALL, vec![
            fill(leases::fill_keys),
            read("ttl", &[1000, 1000], async |c, n| leases::time_to_live(c, n, false).await),
            read("ttl-keys", &[300, 50], async |c, n| leases::time_to_live(c, n, true).await),
            write("put", &[200, 200], leases::attach),
            once("revoke", leases::revoke_all),
        ]),
        // The size is the number of leases.
        Store::new("leases", &[1000, 10_000], SMALL, vec![
            fill(leases::fill),
            read("keep-alive-100", &[30, 30], leases::keep_alive),
            read("list", &[200, 30], leases::list),
            read("idle", &[2, 2], maintenance::idle),
            write("grant-revoke", &[100, 100], leases::grant_and_revoke),
        ]),
        // The size is the number of watchers.
        Store::new("watchers", &[200, 2000], SMALL, vec![
            read("create-cancel", &[50, 5], async |c, _| watches::create_and_cancel(c, false).await),
            read("create-cancel-ranges", &[50, 5], async |c, _| watches::create_and_cancel(c, true).await),
            write("one-of-many", &[1, 1], async |c, _| watches::one_of_many(c, false).await),
            write("one-of-many-ranges", &[1, 1], async |c, _| watches::one_of_many(c, true).await),
            write("fan-out", &[4, 1], async |c, _| watches::fan_out(c, 1).await),
            write("fan-out-100-streams", &[2, 1], async |c, _| watches::fan_out(c, 100).await),
        ]),
        // The size is the number of keys and of permissions.
        Store::new("auth", &[100, 1000], SMALL, vec![
            fill(auth::fill),
            read("get", &[2000, 2000], get),
            read("txn-100-gets", &[200, 200], kv::get_many),
            write("put", &[200, 200], kv::put),
            write("log-in-again", &[4, 4], auth::log_in),
        ]),
        Store::new("tls", &[1000, 10_000], SMALL, vec![
            fill(kv::fill),
            read("connect", &[100, 100], connect),
            read("get", &[2000, 2000], get),
            read("list", &[100, 15], async |c, _| list(c).send().await),
            write("put", &[200, 200], kv::put),
        ]).tls(),
        Store::new("json", &[1000, 10_000], SMALL, vec![
            fill(kv::fill),
            read("get", &[1000, 1000], gateway::get),
            read("list", &[20, 3], gateway::list),
            write("put", &[200, 200], gateway::put),
            write("txn-compare-put", &[200, 200], gateway::compare_and_put),
        ]),
        // 60 and 600 MB under Quorate's lowest memory limit. etcd has no such limit.
        Store::new("large", &[15_000, 150_000], Shape { value: 4000, ..SMALL }, vec![
            fill(kv::fill),
            read("get", &[10_000, 10_000], get).clients(32),
            read("pages", &[3, 1], async |c, _| list(c).pages().await),
            read("list-keys", &[20, 3], async |c, _| list(c).keys().send().await),
            read("count", &[300, 50], async |c, _| list(c).count().send().await),
            read("status", &[1000, 1000], maintenance::status),
            read("metrics", &[50, 50], maintenance::metrics),
            read("hash", &[10, 1], maintenance::hash),
            read("hash-kv", &[10, 1], maintenance::hash_kv),
            read("snapshot", &[2, 1], maintenance::snapshot),
            read("idle", &[2, 2], maintenance::idle),
            write("put", &[200, 200], kv::put),
            once("delete-and-compact", kv::delete_and_compact),
        ]).quorate_flag("--memory-limit=192MiB"),
    ]
}

fn large_values() -> Vec<Row> {
    vec![
        fill(kv::fill),
        read("get", &[150, 150], get),
        read("list-keys", &[300, 100], async |c, _| list(c).keys().send().await),
        write("put", &[30, 30], kv::put),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn the_table_is_well_formed() {
        let mut names = BTreeSet::new();
        for store in super::all() {
            let (&[small, large] | &[0, small, large]) = store.sizes else {
                panic!("{} needs two sizes", store.name);
            };
            assert_eq!(large, 10 * small, "{}", store.name);
            for (position, row) in store.rows.iter().enumerate() {
                let name = (store.name, row.name);
                assert!(names.insert(name), "{name:?} occurs twice");
                assert!(position == 0 || !row.is_fill, "{name:?} must come first");
                let counts = row.times.map_or(store.sizes.len(), <[u64]>::len);
                assert_eq!(counts, store.sizes.len(), "{name:?} needs one count per size");
            }
        }
    }
}
