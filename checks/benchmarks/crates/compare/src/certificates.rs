//! Certificates for members and clients, made with `quorate cert`. Both systems get the same ones.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

/// A directory with certificates: one that all members share, and one for the load.
#[derive(Clone, Debug)]
pub struct Certificates {
    dir: PathBuf,
}

impl Certificates {
    /// Makes new ones under `parent`.
    pub fn make(quorate: &Path, parent: &Path) -> Result<Certificates> {
        let dir = parent.join("certificates");
        if dir.exists() {
            fs::remove_dir_all(&dir).with_context(|| dir.display().to_string())?;
        }
        let mut command = Command::new(quorate);
        command.args(["cert", "create"]).arg(&dir);
        command.args(["--member", "member=127.0.0.1", "--client", "load"]);
        let output = command.output().context("quorate cert")?;
        if !output.status.success() {
            bail!("quorate cert: {}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(Certificates { dir })
    }

    fn file(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    /// Flags of a member. Clients and other members must show certificates.
    pub fn of_member(&self) -> Vec<String> {
        let (cert, key, authority) = (
            self.file("member.crt"),
            self.file("member.key"),
            self.file("ca.crt"),
        );
        let flags = ["", "peer-"].map(|side| {
            [
                format!("--{side}cert-file={cert}"),
                format!("--{side}key-file={key}"),
                format!("--{side}trusted-ca-file={authority}"),
                format!("--{side}client-cert-auth"),
            ]
        });
        flags.concat()
    }

    /// The settings of a client in this process.
    pub fn client_config(&self) -> Result<ClientTlsConfig> {
        let read = |name| fs::read(self.dir.join(name)).with_context(|| self.file(name));
        Ok(ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(read("ca.crt")?))
            .identity(Identity::from_pem(read("load.crt")?, read("load.key")?)))
    }

    /// Options of the load generator.
    pub fn of_client(&self) -> Vec<String> {
        vec![
            format!("--cacert={}", self.file("ca.crt")),
            format!("--cert={}", self.file("load.crt")),
            format!("--key={}", self.file("load.key")),
        ]
    }
}
