//! Commands for the Jobs of the Helm chart, whose image has neither a shell nor kubectl.

use std::path::Path;
use std::time::Duration;

use clap::Subcommand;
use serde_json::json;

use crate::args::ClientArgs;
use crate::client::{Cluster, Failure};

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const API_TIMEOUT: Duration = Duration::from_secs(30);
const READY_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(500);

/// `quorate debug chart …`
#[derive(Debug, Subcommand)]
pub enum ChartCommand {
    /// Wait until no endpoint forwards its clients to etcd any more
    AwaitSwitch(Box<ClientArgs>),
    /// Wait for a quorum, and set state=existing in a ConfigMap of this pod's namespace
    RecordFormed {
        /// Name of the ConfigMap
        config_map: String,
        #[command(flatten)]
        client: Box<ClientArgs>,
    },
}

/// Runs a command.
pub async fn run(command: ChartCommand) -> Result<(), Failure> {
    match command {
        ChartCommand::AwaitSwitch(client) => {
            let cluster = Cluster::new(&client)?;
            // A member that was still copying forwards for longer than the others.
            for endpoint in cluster.endpoints().chunks(1) {
                let member = crate::migrate::quiet_source(&cluster.at(endpoint));
                while !member.has_quorate_member().await {
                    tokio::time::sleep(POLL).await;
                }
            }
            Ok(())
        }
        ChartCommand::RecordFormed { config_map, client } => {
            // This needs no user, so a wrong password cannot leave a serving cluster unprotected.
            let cluster = Cluster::new(&client)?;
            for endpoint in cluster.endpoints().iter().cycle() {
                if quorate_client::is_ready(cluster.client().dialer(), endpoint, READY_TIMEOUT).await {
                    break;
                }
                tokio::time::sleep(POLL).await;
            }
            let recorded = record_formed(&config_map).await;
            recorded.map_err(|error| {
                Failure::refused(format!("cannot update the ConfigMap {config_map}: {error}"))
            })
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum ApiError {
    #[error("{0} is not set, so this is not a pod")]
    Variable(&'static str),
    #[error("cannot read the service account's {0}: {1}")]
    Account(&'static str, std::io::Error),
    #[error("{0:?}")]
    Request(#[from] reqwest::Error),
    #[error("{0}: {1}")]
    Status(reqwest::StatusCode, String),
}

async fn record_formed(name: &str) -> Result<(), ApiError> {
    let variable = |name| std::env::var(name).map_err(|_| ApiError::Variable(name));
    let file = |name| {
        let text = std::fs::read_to_string(Path::new(SERVICE_ACCOUNT).join(name));
        text.map_err(|error| ApiError::Account(name, error))
    };
    let (host, port) = (
        variable("KUBERNETES_SERVICE_HOST")?,
        variable("KUBERNETES_SERVICE_PORT")?,
    );
    let host = if host.contains(':') {
        format!("[{host}]")
    } else {
        host
    };
    crate::install_tls_provider();
    let client = reqwest::Client::builder()
        .tls_certs_only(reqwest::Certificate::from_pem_bundle(file("ca.crt")?.as_bytes())?)
        .no_proxy()
        .timeout(API_TIMEOUT)
        .build()?;
    let namespace = file("namespace")?;
    let response = client
        .patch(format!(
            "https://{host}:{port}/api/v1/namespaces/{}/configmaps/{name}",
            namespace.trim()
        ))
        .bearer_auth(file("token")?.trim())
        .header("content-type", "application/merge-patch+json")
        .body(json!({ "data": { "state": "existing" } }).to_string())
        .send()
        .await?;
    match response.status() {
        status if status.is_success() => Ok(()),
        status => Err(ApiError::Status(status, response.text().await?)),
    }
}
