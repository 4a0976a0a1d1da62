//! The command line of `make-mirror`. Names and flags are etcdctl's.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;

use super::connection::switch;
use super::{ClientArgs, LoginArgs, Secret, TlsArgs};

/// `quorate make-mirror`
#[derive(Debug, Args)]
pub struct MirrorArgs {
    /// Endpoint of the destination cluster
    #[arg(value_name = "HOST:PORT")]
    pub destination: String,
    /// Mirror only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    pub prefix: OsString,
    /// Replace --prefix with this prefix in the destination
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    pub dest_prefix: OsString,
    /// Strip --prefix from the keys in the destination
    #[arg(long, conflicts_with = "dest_prefix")]
    pub no_dest_prefix: bool,
    /// Mirror only changes from this revision on (0: copy existing keys first)
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    #[arg(value_parser = super::values::revision)]
    pub rev: i64,
    /// Maximum number of operations per transaction
    #[arg(long, value_name = "N", default_value_t = 128, value_parser = at_least_one)]
    pub max_txn_ops: usize,
    /// CA certificates for verifying the destination
    #[arg(long, value_name = "FILE")]
    pub dest_cacert: Option<PathBuf>,
    /// Client certificate for the destination
    #[arg(long, value_name = "FILE", requires = "dest_key")]
    pub dest_cert: Option<PathBuf>,
    /// Private key for --dest-cert
    #[arg(long, value_name = "FILE", requires = "dest_cert")]
    pub dest_key: Option<PathBuf>,
    /// etcdctl's way to ask for TLS where HOST:PORT has no scheme: `false`.
    #[arg(long, hide = true, value_parser = switch)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub dest_insecure_transport: Option<bool>,
    /// User name for authentication at the destination
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    pub dest_user: Option<Secret>,
    /// Password for --dest-user (visible to other local users)
    #[arg(long, value_name = "PASSWORD")]
    pub dest_password: Option<Secret>,
    #[command(flatten)]
    pub client: ClientArgs,
}

impl MirrorArgs {
    /// How the other cluster is reached.
    pub fn destination_tls(&self) -> TlsArgs {
        TlsArgs {
            cacert: self.dest_cacert.clone(),
            cert: self.dest_cert.clone(),
            key: self.dest_key.clone(),
            insecure_transport: self.dest_insecure_transport,
            login: LoginArgs {
                user: self.dest_user.clone(),
                password: self.dest_password.clone(),
                auth_jwt_token: None,
            },
            ..TlsArgs::default()
        }
    }
}

fn at_least_one(text: &str) -> Result<usize, String> {
    let number: usize = text
        .parse()
        .map_err(|error: std::num::ParseIntError| error.to_string())?;
    if number == 0 {
        Err("must be at least 1".to_owned())
    } else {
        Ok(number)
    }
}
