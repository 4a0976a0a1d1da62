//! Generates `docs/reference/metrics.md` from the `/metrics` of a running cluster, and checks that the page is
//! current. The cluster has peers, TLS, a backup and ports for ZooKeeper and Consul clients, so that its leader
//! exports every series.

use std::collections::{BTreeMap, BTreeSet};

use crate::common::certs::Certs;
use crate::common::generated::{check_page, prose, table};
use crate::common::{Cluster, free_port, http_get, wait_for};

const INTRODUCTION: &str = "\
# Metrics

A server exports Prometheus metrics at `/metrics` on its client URLs and on `--listen-metrics-urls`. This page
lists the `quorate_*` series. The server also exports `etcd_*`, `grpc_*` and `process_*` series under etcd's
names. For alerts and dashboards, see [Monitoring](../operations/monitoring.md).

- `quorate_backup_*` series exist only with `--backup-to`.
- `quorate_consul_*` series exist only with `--listen-consul-urls`.
- `quorate_zookeeper_*` series exist only with `--listen-zookeeper-urls`. Nodes and sessions are counted by a scan
  of the tree, whose result is reused for 5 seconds or 50 times its duration, whichever is longer. A scrape does
  not wait for a slow scan: it gets the previous result, or none before the first.
- `quorate_tls_*` series have a sample for each configured certificate or CA: `to` is `client` or `peer`.
- `member` is a member ID in hexadecimal. `member_name` is its name, or the ID if it has no name yet.
- A histogram has the usual `_bucket`, `_sum` and `_count` series.

";

/// Metrics that are not even declared until the leader has written to the backup and counted the tree.
const LAST_TO_APPEAR: [&str; 2] = ["quorate_backup_seconds_behind", "quorate_zookeeper_nodes"];

#[derive(Default)]
struct Family {
    kind: String,
    help: String,
    /// The names of the labels; `None` if there is no sample to take them from.
    labels: Option<BTreeSet<String>>,
}

/// The `quorate_*` metrics in Prometheus' text format, by name.
fn families(text: &str) -> BTreeMap<String, Family> {
    let mut families: BTreeMap<String, Family> = BTreeMap::new();
    let mut current = "";
    for line in text.lines() {
        if let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            current = name;
            help.clone_into(&mut families.entry(name.to_owned()).or_default().help);
        } else if let Some(family) = families.get_mut(current) {
            if let Some(kind) = line.strip_prefix(&format!("# TYPE {current} ")) {
                kind.clone_into(&mut family.kind);
            } else if line.starts_with(current) {
                let pairs = line.split_once('{').map_or("", |(_, pairs)| pairs).split(',');
                let names = pairs.filter_map(|pair| Some(pair.split_once('=')?.0.to_owned()));
                family
                    .labels
                    .get_or_insert_default()
                    .extend(names.filter(|name| name != "le"));
            }
        }
    }
    families.retain(|name, _| name.starts_with("quorate_"));
    families
}

#[tokio::test]
async fn the_page_of_metrics_is_current() {
    let mut cluster = Cluster::new("reference-metrics", 2, &[]);
    let certs = Certs::create(cluster.dir.path());
    for server in &mut cluster.servers {
        for flag in [
            format!("--backup-to={}", cluster.dir.path().join("backup").display()),
            format!(
                "--listen-client-urls={},https://127.0.0.1:{}",
                server.url(),
                free_port()
            ),
            "--listen-zookeeper-urls=tcp://127.0.0.1:0".to_owned(),
            "--listen-consul-urls=http://127.0.0.1:0".to_owned(),
            format!("--cert-file={}", certs.file("n1.crt")),
            format!("--key-file={}", certs.file("n1.key")),
            format!("--trusted-ca-file={}", certs.file("ca.crt")),
        ] {
            server.add_flag(&flag);
        }
        server.start();
    }
    let families = wait_for("a member with a sample of every quorate_* metric", async || {
        let pages = cluster
            .servers
            .iter()
            .filter_map(|server| http_get(server.client_port, "/metrics"));
        pages.map(|page| families(&page)).find(|families| {
            LAST_TO_APPEAR.iter().all(|name| families.contains_key(*name))
                && families.values().all(|family| family.labels.is_some())
        })
    })
    .await;
    let rows = families.into_iter().map(|(name, family)| {
        let labels: Vec<String> = family
            .labels
            .iter()
            .flatten()
            .map(|label| format!("`{label}`"))
            .collect();
        vec![
            format!("`{name}`"),
            family.kind,
            labels.join(", "),
            prose(&family.help),
        ]
    });
    let page = INTRODUCTION.to_owned() + &table(&["Name", "Type", "Labels", "Description"], rows);
    check_page("metrics.md", &page);
}
