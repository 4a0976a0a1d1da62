//! `/metrics` in Prometheus' text format, with the names that dashboards and alerts for etcd read. The
//! library, the replica, the front ends and the backup each write their own series. [`round_trips`] has
//! those of round trips to other members, and [`process`] those of the process.

mod process;
pub(crate) mod round_trips;

use std::sync::atomic::Ordering::Relaxed;
use std::time::SystemTime;

use quorate::MetricsText;
use quorate::tls::Tls;
use quorate_etcd::{API_VERSION, CLUSTER_VERSION};

use super::Context;

/// Lets one scrape proceed between two polls of the sockets. A page takes about a millisecond.
async fn take_turn(ctx: &Context) {
    let _turn = ctx.scrape_turn.lock().await;
    quorate::when_woken(tokio::task::yield_now()).await;
}

/// Returns the whole page.
pub(super) async fn render(ctx: &Context) -> String {
    take_turn(ctx).await;
    let (metrics, status) = (ctx.replica.node().metrics(), ctx.replica.node().status());
    let mut page = MetricsText::default();
    page.etcd_server(metrics, &status);
    page.family(
        "etcd_server_version",
        "gauge",
        "Always 1; the label is the etcd API version.",
    );
    page.sample(
        "etcd_server_version",
        &format!("server_version=\"{API_VERSION}\""),
        1,
    );
    page.family(
        "etcd_cluster_version",
        "gauge",
        "Always 1; the label is the cluster version.",
    );
    let (minor, _) = CLUSTER_VERSION.rsplit_once('.').expect("three numbers");
    page.sample("etcd_cluster_version", &format!("cluster_version=\"{minor}\""), 1);
    page.counter(
        "etcd_server_slow_apply_total",
        "Times requests waited long for earlier entries to be applied.",
        metrics.apply_stalls.get(),
    );
    page.counter(
        "quorate_log_dropped_lines_total",
        "Lines that the server's log has dropped because its output was too slow or full.",
        ctx.config
            .dropped_log_lines
            .load(std::sync::atomic::Ordering::Relaxed),
    );
    page.etcd_disk_and_network(metrics, &status);
    ctx.round_trips.render(&mut page);
    ctx.health_checks.render(&mut page);
    ctx.replica.diagnostics().render_metrics(&mut page).await;
    ctx.etcd.render_metrics(&mut page);
    if let Some(zookeeper) = &ctx.zookeeper {
        zookeeper.render_metrics(&mut page).await;
    }
    // Many scrapes may have waited for the same count of nodes.
    take_turn(ctx).await;
    super::consul::render_metrics(ctx, &mut page);
    process::render(&mut page, ctx.started);
    page.quorate(metrics, &status);
    page.gauge(
        "quorate_client_connections",
        "Open client connections.",
        ctx.connections.load(Relaxed),
    );
    if let Some(backup) = &ctx.backup {
        backup.render_metrics(&mut page);
    }
    let about = "Seconds until this member's certificate expires.";
    render_expiry(ctx, &mut page, "quorate_tls_expires_seconds", about, Tls::expires);
    let about = "Seconds until a CA expires that this member's connections depend on.";
    render_expiry(
        ctx,
        &mut page,
        "quorate_tls_ca_expires_seconds",
        about,
        Tls::ca_expires,
    );
    page.to_string()
}

fn render_expiry(
    ctx: &Context,
    page: &mut MetricsText,
    name: &str,
    about: &str,
    expires: fn(&Tls) -> Option<SystemTime>,
) {
    page.family(name, "gauge", about);
    for (to, tls) in [("client", &ctx.config.client_tls), ("peer", &ctx.config.peer_tls)] {
        if let Some(expires) = tls.as_deref().and_then(expires) {
            let left = expires.duration_since(SystemTime::now()).unwrap_or_default();
            page.sample(name, &format!("to=\"{to}\""), left.as_secs());
        }
    }
}
