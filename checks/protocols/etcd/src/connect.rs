//! How all clients here connect: with the certificates that the environment names, as for `etcdctl`, if any.

use std::path::Path;
use std::time::Duration;

use etcd_client::{Certificate, Client, ConnectOptions, Identity, TlsOptions};

use crate::Result;

/// A connection of its own. It is made when it is first used, so this waits for nobody.
pub async fn connect(endpoint: &str) -> Client {
    Client::connect([endpoint], Some(options(Duration::from_secs(1))))
        .await
        .expect("the endpoint is a URL")
}

/// The files are read each time, since they may be replaced at any moment.
pub fn options(timeout: Duration) -> ConnectOptions {
    let options = ConnectOptions::new().with_connect_timeout(timeout);
    let [ca, cert, key] = ["CACERT", "CERT", "KEY"].map(|name| std::env::var(format!("ETCDCTL_{name}")));
    match (ca, cert, key) {
        (Ok(ca), Ok(cert), Ok(key)) => {
            let tls = tls(ca.as_ref(), cert.as_ref(), key.as_ref());
            options.with_tls(tls.expect("the files with certificates can be read"))
        }
        _ => options,
    }
}

/// Trusts the first, and shows the others.
pub fn tls(ca: &Path, cert: &Path, key: &Path) -> Result<TlsOptions> {
    let identity = Identity::from_pem(std::fs::read(cert)?, std::fs::read(key)?);
    let ca = Certificate::from_pem(std::fs::read(ca)?);
    Ok(TlsOptions::new().ca_certificate(ca).identity(identity))
}
