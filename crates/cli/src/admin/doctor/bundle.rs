//! The support file of `quorate doctor --bundle`. It is meant to be sent to strangers, so it has nothing from
//! the store: no values, and no key names. The members report no secrets, and URLs lose their credentials.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use futures_util::future::join_all;
use quorate_admin::cluster::{ClusterRequest, Contact, EventKind, Events, EventsRequest, Member};
use quorate_admin::doctor::Diagnosis;
use quorate_backup::archive::redact_urls;
use quorate_client::metrics_page;
use serde_json::{Value, json};

use crate::admin::{call, time};
use crate::client::{Cluster, Failure};
use crate::output;

/// The most events that the API returns.
const MAX_EVENTS: u32 = 1000;

/// The content of a support file.
pub(super) struct Bundle(Value);

impl Bundle {
    /// Asks the cluster. Events and metrics that are unavailable are reported, and recorded as errors.
    pub async fn collect(cluster: &Cluster, diagnosis: &Diagnosis) -> Result<Bundle, Failure> {
        let request = EventsRequest {
            since: None,
            limit: Some(MAX_EVENTS),
        };
        let (reports, events) = tokio::join!(call(cluster, &ClusterRequest {}), call(cluster, &request));
        let reports = reports?;
        let events = match events {
            Ok(events) => without_key_names(events),
            Err(failure) => {
                output::report("warning: the bundle lacks the events");
                json!({ "error": failure.message })
            }
        };
        let mut bundle = json!({
            "created": time(quorate_member::now_millis()),
            "client_version": env!("CARGO_PKG_VERSION"),
            "diagnosis": diagnosis,
            "cluster": reports,
            "events": events,
            "metrics": metrics(cluster, &reports.members).await,
        });
        redact(&mut bundle);
        Ok(Bundle(bundle))
    }

    /// Writes a new file that only its owner can read.
    pub fn write(&self, path: &Path) -> Result<(), Failure> {
        let created = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path);
        let failed = |error| Failure::usage(format!("--bundle: cannot write {}: {error}", path.display()));
        let mut file = match created {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                return Err(Failure::usage(format!(
                    "--bundle: {} already exists",
                    path.display()
                )));
            }
            created => created.map_err(failed)?,
        };
        let text = output::readable_json(&format!("{:#}\n", self.0));
        file.write_all(text.as_bytes()).map_err(|error| {
            // A partial file would only block the next attempt.
            let _ = fs::remove_file(path);
            failed(error)
        })
    }
}

/// Withholds the text of the events that may name keys.
fn without_key_names(listed: Events) -> Value {
    let mut events = Vec::from_iter(listed.events.into_iter().map(|it| it.event));
    for event in &mut events {
        if matches!(event.kind, EventKind::MassDelete | EventKind::Other) {
            event.message = "(withheld, because it may name keys)".into();
        }
    }
    json!({ "events": events, "missing": listed.missing })
}

/// The metrics of each running member, as lines. A page is recognized by the member ID in it, since an
/// advertised URL may lead elsewhere from this host, and a given endpoint may be the only way to a member.
async fn metrics(cluster: &Cluster, members: &[Member]) -> Value {
    let running = || members.iter().filter(|member| member.contact != Contact::None);
    let mut cluster = cluster.clone();
    cluster.add_endpoints(running().flat_map(|member| &member.client_urls));
    let urls = BTreeSet::from_iter(cluster.endpoints());
    let pages = join_all(
        urls.iter()
            .map(|url| metrics_page(cluster.client().dialer(), url)),
    )
    .await;
    let of_member = |member: &Member| {
        let id = format!("etcd_server_id{{server_id=\"{}\"}}", member.id);
        let Some(page) = pages.iter().flatten().find(|page| page.contains(&id)) else {
            output::report(&format!(
                "warning: the bundle lacks the metrics of {}",
                member.name
            ));
            return json!({ "member": member.name, "error": "none of its client URLs served its metrics" });
        };
        let samples: Vec<&str> = page.lines().filter(|line| !line.starts_with('#')).collect();
        json!({ "member": member.name, "samples": samples })
    };
    running().map(of_member).collect()
}

/// Removes the credentials from every URL. Members' URLs are whatever an operator has registered.
fn redact(value: &mut Value) {
    match value {
        Value::String(text) => *text = redact_urls(text),
        Value::Array(items) => items.iter_mut().for_each(redact),
        Value::Object(fields) => fields.values_mut().for_each(redact),
        _ => {}
    }
}
