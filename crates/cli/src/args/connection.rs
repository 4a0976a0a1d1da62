//! The options of every command that asks a cluster: where its servers are, who asks, and in which form the
//! answer is printed. Most of them can also be set by a variable of etcdctl.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, ValueEnum};

use crate::discovery::Resolver;

/// The format of what a command prints: columns for people, or the API's JSON as the JSON gateway gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    Table,
    Json,
}

/// etcdctl's formats, as its own option `--write-out` names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum WriteOut {
    Simple,
    Table,
    Json,
    Fields,
    Protobuf,
}

/// The format that the options ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Columns or sentences for people.
    People,
    /// The API's JSON.
    Json,
    /// What etcdctl prints.
    Etcdctl(WriteOut),
}

/// Options of all client commands. Flatten them last: clap applies their heading to all later options.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = super::help::GLOBAL_OPTIONS)]
pub struct ClientArgs {
    #[command(flatten)]
    pub servers: ServerArgs,
    #[command(flatten)]
    pub form: FormArgs,
    /// With -w, print keys, values and IDs in hexadecimal
    #[arg(long, env = "ETCDCTL_HEX", hide_env_values = true, value_parser = switch)]
    pub hex: bool,
    // Up to an election timeout of 2.5 s, a server says within 10 s what became of a change, even if a leader
    // is elected meanwhile.
    /// Request timeout [default: 5s for reads, 10s for writes]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    #[arg(env = "ETCDCTL_COMMAND_TIMEOUT", hide_env_values = true)]
    pub command_timeout: Option<Duration>,
    #[command(flatten)]
    pub tls: TlsArgs,
    #[command(flatten)]
    pub others: OtherArgs,
}

impl ClientArgs {
    /// The format of what is printed.
    pub fn form(&self) -> Form {
        self.form.form()
    }

    /// Whether the output is text, and not a format for programs.
    pub fn prints_text(&self) -> bool {
        matches!(
            self.form(),
            Form::People | Form::Etcdctl(WriteOut::Simple | WriteOut::Table)
        )
    }
}

/// In which form an answer is printed.
#[derive(Clone, Copy, Debug, Args)]
pub struct FormArgs {
    /// Output format
    #[arg(
        short,
        long,
        value_enum,
        value_name = "FORMAT",
        default_value = "table",
        overrides_with = "write_out"
    )]
    pub output: Output,
    /// Use one of etcdctl's output formats
    #[arg(short, long, value_enum, value_name = "FORMAT", overrides_with = "output")]
    pub write_out: Option<WriteOut>,
}

impl FormArgs {
    /// The format of what is printed.
    pub fn form(self) -> Form {
        match (self.write_out, self.output) {
            (Some(form), _) => Form::Etcdctl(form),
            (None, Output::Table) => Form::People,
            (None, Output::Json) => Form::Json,
        }
    }
}

/// Where the cluster is.
#[derive(Clone, Debug, Args)]
pub struct ServerArgs {
    /// Servers to try, in order [default: 127.0.0.1:2379] [env: QUORATE_ENDPOINTS, ETCDCTL_ENDPOINTS]
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        env = "QUORATE_ENDPOINTS",
        hide_env = true
    )]
    pub endpoints: Vec<String>,
    /// Connection timeout
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = duration)]
    #[arg(env = "ETCDCTL_DIAL_TIMEOUT", hide_env_values = true)]
    pub dial_timeout: Duration,
}

/// How client and server prove who they are. With a certificate or an authority, endpoints without a scheme
/// are reached over TLS.
#[derive(Clone, Debug, Default, Args)]
pub struct TlsArgs {
    /// CA certificates for verifying servers [default: the system's CAs]
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CACERT", hide_env_values = true, value_parser = file())]
    pub cacert: Option<PathBuf>,
    /// Client certificate
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CERT", hide_env_values = true, value_parser = file())]
    pub cert: Option<PathBuf>,
    // Commands about keys have an argument with the id `key`, so this one needs another.
    /// Private key for --cert
    #[arg(long = "key", id = "tls_key", value_name = "FILE", value_parser = file())]
    #[arg(env = "ETCDCTL_KEY", hide_env_values = true)]
    pub key: Option<PathBuf>,
    /// Skip verification of server certificates (insecure)
    #[arg(long, env = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY", hide_env_values = true, value_parser = switch)]
    pub insecure_skip_tls_verify: bool,
    /// etcdctl's way to ask for TLS where endpoints have no scheme: `false`.
    #[arg(long, hide = true, value_parser = switch)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(env = "ETCDCTL_INSECURE_TRANSPORT")]
    pub insecure_transport: Option<bool>,
    #[command(flatten)]
    pub login: LoginArgs,
}

/// The user that a client asks as.
#[derive(Clone, Debug, Default, Args)]
pub struct LoginArgs {
    /// User name for authentication; prompts for the password if none is given
    #[arg(
        long,
        value_name = "NAME[:PASSWORD]",
        env = "ETCDCTL_USER",
        hide_env_values = true
    )]
    pub user: Option<Secret>,
    /// Password for --user (visible to other local users; prefer the environment variable)
    #[arg(long, env = "ETCDCTL_PASSWORD", hide_env_values = true)]
    pub password: Option<Secret>,
    /// JWT to authenticate with, instead of --user
    #[arg(
        long,
        value_name = "TOKEN",
        env = "ETCDCTL_AUTH_JWT_TOKEN",
        hide_env_values = true
    )]
    pub auth_jwt_token: Option<Secret>,
}

/// Options of etcdctl that are rarely of use.
#[derive(Clone, Debug, Args)]
pub struct OtherArgs {
    /// Idle time before a keepalive ping is sent (0: never)
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration_or_zero)]
    #[arg(env = "ETCDCTL_KEEPALIVE_TIME", hide_env_values = true)]
    pub keepalive_time: Duration,
    /// Time to wait for the reply to a keepalive ping
    #[arg(long, value_name = "TIME", default_value = "6s", value_parser = duration)]
    #[arg(env = "ETCDCTL_KEEPALIVE_TIMEOUT", hide_env_values = true)]
    pub keepalive_timeout: Duration,
    /// Log each request's endpoint and result to standard error
    #[arg(long, env = "ETCDCTL_DEBUG", hide_env_values = true, value_parser = switch)]
    pub debug: bool,
    /// etcdctl's limits. There is none here.
    #[arg(long, hide = true)]
    max_request_bytes: Option<u64>,
    /// The same.
    #[arg(long, hide = true)]
    max_recv_bytes: Option<u64>,
    /// Discover endpoints from this domain's DNS SRV records
    #[arg(short = 'd', long, value_name = "DOMAIN")]
    #[arg(env = "ETCDCTL_DISCOVERY_SRV", hide_env_values = true)]
    pub discovery_srv: Option<String>,
    /// Part of the records' names, where a domain has several clusters
    #[arg(
        long,
        value_name = "NAME",
        hide = true,
        env = "ETCDCTL_DISCOVERY_SRV_NAME",
        default_value = ""
    )]
    pub discovery_srv_name: String,
    /// With `false`, discovered servers must use TLS and have a certificate for the domain or a name in it.
    #[arg(long, hide = true, value_parser = switch, env = "ETCDCTL_INSECURE_DISCOVERY")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "true")]
    #[arg(action = clap::ArgAction::Set)]
    pub insecure_discovery: bool,
}

impl OtherArgs {
    /// The endpoints that DNS names, if it is to be asked.
    pub fn discovered(&self) -> Result<Option<Vec<String>>, String> {
        let domain = self.discovery_srv.as_deref().filter(|domain| !domain.is_empty());
        let Some(domain) = domain else {
            return Ok(None);
        };
        let mut urls = Resolver::of_system().urls("etcd-client", &self.discovery_srv_name, domain)?;
        urls.retain(|url| self.insecure_discovery || url.starts_with("https"));
        match urls.is_empty() {
            true => Err(format!("--discovery-srv: {domain} lists no TLS endpoint")),
            false => Ok(Some(urls)),
        }
    }
}

/// Text that no debug output shows.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(pub String);

impl From<String> for Secret {
    fn from(text: String) -> Secret {
        Secret(text)
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

/// Parses a duration that is not zero.
pub fn duration(text: &str) -> Result<Duration, String> {
    duration_or_zero(text)
        .ok()
        .filter(|duration| !duration.is_zero())
        .ok_or_else(|| NO_DURATION.to_owned())
}

const NO_DURATION: &str = "expected a duration such as 300ms or 5s";

fn duration_or_zero(text: &str) -> Result<Duration, String> {
    crate::flags::value::parse_duration(text).ok_or_else(|| NO_DURATION.to_owned())
}

/// A path. The parser's own would say less about an empty one than [`super::parse`].
fn file() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

/// What etcdctl takes for true and false.
pub fn switch(text: &str) -> Result<bool, String> {
    crate::flags::value::parse_bool(text).ok_or_else(|| "expected true or false".to_owned())
}
