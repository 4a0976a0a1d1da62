//! Commands for the Jobs of the Helm chart, whose image has neither a shell nor kubectl.

use std::path::Path;
use std::time::Duration;

use clap::Subcommand;
use serde_json::json;

use crate::args::ClientArgs;
use crate::client::{Cluster, Failure};

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const API_TIMEOUT: Duration = Duration::from_secs(30);

/// `quorate debug chart …`
#[derive(Debug, Subcommand)]
pub enum ChartCommand {
    /// Wait until no endpoint forwards its clients to etcd any more
    AwaitSwitch(Box<ClientArgs>),
    /// Set state=existing in a ConfigMap of this pod's namespace
    RecordFormed {
        /// Name of the ConfigMap
        config_map: String,
    },
}

/// Runs a command.
pub async fn run(command: ChartCommand) -> Result<(), Failure> {
    match command {
        ChartCommand::AwaitSwitch(client) => {
            let endpoints = crate::migrate::quiet_source(&Cluster::new(&client)?);
            // All members stop forwarding when one has paused etcd, and only then does one serve.
            while !endpoints.has_quorate_member().await {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            Ok(())
        }
        ChartCommand::RecordFormed { config_map } => record_formed(&config_map)
            .await
            .map_err(|error| Failure::refused(format!("cannot update the ConfigMap {config_map}: {error}"))),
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
