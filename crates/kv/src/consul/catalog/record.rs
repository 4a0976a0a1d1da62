//! [`Record`]: a node or an instance of a service, with its checks. These are protobuf messages in rows and commands.

use std::collections::BTreeMap;

use prost::{Enumeration, Message};

/// A node or an instance: it has either `host` or `service`.
#[derive(Clone, PartialEq, Message)]
pub struct Record {
    /// The name of the node.
    #[prost(string, tag = "1")]
    pub node: String,
    /// The address of the client whose agent call registered the instance, or a check of the node; otherwise empty.
    #[prost(string, tag = "2")]
    pub origin: String,
    /// What describes a node.
    #[prost(message, optional, tag = "3")]
    pub host: Option<Host>,
    /// What describes an instance.
    #[prost(message, optional, tag = "4")]
    pub service: Option<Service>,
    /// Its checks, in the order of their IDs.
    #[prost(message, repeated, tag = "5")]
    pub checks: Vec<Check>,
    /// The revision that created it.
    #[prost(int64, tag = "6")]
    pub create_index: i64,
    /// The revision that last changed `host` or `service`.
    #[prost(int64, tag = "7")]
    pub modify_index: i64,
}

/// The attributes of a node.
#[derive(Clone, PartialEq, Message)]
pub struct Host {
    /// The ID that its client gave it.
    #[prost(string, tag = "1")]
    pub id: String,
    /// An IP address or a host name.
    #[prost(string, tag = "2")]
    pub address: String,
    /// Further addresses.
    #[prost(btree_map = "string, string", tag = "3")]
    pub tagged_addresses: BTreeMap<String, String>,
    /// Its metadata.
    #[prost(btree_map = "string, string", tag = "4")]
    pub meta: BTreeMap<String, String>,
    /// Whether it was derived from an address. Such a node ends with its last instance or check.
    #[prost(bool, tag = "5")]
    pub is_implicit: bool,
}

/// The attributes of an instance.
#[derive(Clone, PartialEq, Message)]
pub struct Service {
    /// Unique on its node.
    #[prost(string, tag = "1")]
    pub id: String,
    /// The name of the service. Lookups ignore its case.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Its tags.
    #[prost(string, repeated, tag = "3")]
    pub tags: Vec<String>,
    /// Empty for the address of its node.
    #[prost(string, tag = "4")]
    pub address: String,
    /// Its port.
    #[prost(uint32, tag = "5")]
    pub port: u32,
    /// Its metadata.
    #[prost(btree_map = "string, string", tag = "6")]
    pub meta: BTreeMap<String, String>,
    /// Further addresses.
    #[prost(btree_map = "string, message", tag = "7")]
    pub tagged_addresses: BTreeMap<String, Endpoint>,
    /// Its weight in SRV records while it passes.
    #[prost(uint32, tag = "8")]
    pub passing_weight: u32,
    /// The same while it has a warning.
    #[prost(uint32, tag = "9")]
    pub warning_weight: u32,
    /// Only reported: no agent would restore the tags.
    #[prost(bool, tag = "10")]
    pub enable_tag_override: bool,
}

/// An address with a port.
#[derive(Clone, PartialEq, Message)]
pub struct Endpoint {
    /// The address.
    #[prost(string, tag = "1")]
    pub address: String,
    /// The port.
    #[prost(uint32, tag = "2")]
    pub port: u32,
}

/// A check and its replicated state.
#[derive(Clone, PartialEq, Message)]
pub struct Check {
    /// Unique on its node.
    #[prost(string, tag = "1")]
    pub id: String,
    /// Empty for a check of the node.
    #[prost(string, tag = "2")]
    pub service_id: String,
    /// Its name.
    #[prost(string, tag = "3")]
    pub name: String,
    /// A text for people.
    #[prost(string, tag = "4")]
    pub notes: String,
    /// How its status is determined.
    #[prost(message, required, tag = "5")]
    pub definition: Definition,
    /// Its status.
    #[prost(enumeration = "Status", tag = "6")]
    pub status: i32,
    /// The output with which it got that status.
    #[prost(string, tag = "7")]
    pub output: String,
    /// The revision that created it.
    #[prost(int64, tag = "8")]
    pub create_index: i64,
    /// The revision of the last change that clients can see.
    #[prost(int64, tag = "9")]
    pub modify_index: i64,
    /// The revision that last restarted its timers. A leader's [`Update`](super::Update) for another epoch is void.
    #[prost(int64, tag = "10")]
    pub epoch: i64,
}

/// How the status of a check is determined.
#[derive(Clone, PartialEq, Message)]
pub struct Definition {
    /// The kind of check.
    #[prost(enumeration = "Kind", tag = "1")]
    pub kind: i32,
    /// The TTL, or the time between probes.
    #[prost(uint64, tag = "2")]
    pub interval_ms: u64,
    /// The instance is deregistered when the check has been critical for this long; never if it is 0.
    #[prost(uint64, tag = "3")]
    pub deregister_ms: u64,
    /// How many consecutive probes must succeed for a change of status.
    #[prost(uint32, tag = "4")]
    pub successes_before_passing: u32,
    /// How many must fail for a warning.
    #[prost(uint32, tag = "5")]
    pub failures_before_warning: u32,
    /// How many must fail for a critical status.
    #[prost(uint32, tag = "6")]
    pub failures_before_critical: u32,
    /// Present in HTTP, TCP and gRPC checks.
    #[prost(message, optional, tag = "7")]
    pub probe: Option<Probe>,
}

/// What an HTTP or TCP check sends.
#[derive(Clone, PartialEq, Message)]
pub struct Probe {
    /// A URL. That of a TCP check has the scheme `tcp`.
    #[prost(string, tag = "1")]
    pub target: String,
    /// The host that `localhost` stands for.
    #[prost(string, tag = "2")]
    pub local_host: String,
    /// How long it may take.
    #[prost(uint64, tag = "3")]
    pub timeout_ms: u64,
    /// The HTTP method.
    #[prost(string, tag = "4")]
    pub method: String,
    /// The request's headers.
    #[prost(message, repeated, tag = "5")]
    pub headers: Vec<Header>,
    /// The request's body.
    #[prost(string, tag = "6")]
    pub body: String,
    /// Whether any certificate is accepted.
    #[prost(bool, tag = "7")]
    pub skip_verify: bool,
    /// The name in the certificate; empty for the URL's host.
    #[prost(string, tag = "8")]
    pub server_name: String,
    /// Whether a redirect is the final response.
    #[prost(bool, tag = "9")]
    pub disable_redirects: bool,
}

/// An HTTP header.
#[derive(Clone, PartialEq, Message)]
pub struct Header {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its value.
    #[prost(string, tag = "2")]
    pub value: String,
}

/// The status of a check, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
pub enum Status {
    /// The instance must not be used.
    Critical = 0,
    /// It works with problems.
    Warning = 1,
    /// It works.
    Passing = 2,
}

/// What sets the status of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum Kind {
    /// Its registration.
    Static = 0,
    /// Nothing: it is critical.
    Maintenance = 1,
    /// Its client, within each TTL.
    Ttl = 2,
    /// An HTTP request.
    Http = 3,
    /// A TCP connection, or a [gRPC call](Probe::is_grpc).
    Tcp = 4,
}

impl Status {
    /// All, in the order of their numbers.
    pub const ALL: [Status; 3] = [Status::Critical, Status::Warning, Status::Passing];

    /// Its name in Consul's API.
    pub fn name(self) -> &'static str {
        ["critical", "warning", "passing"][self as usize]
    }

    /// The inverse of [`name`](Status::name).
    pub fn parse(name: &str) -> Option<Status> {
        Status::ALL.into_iter().find(|status| status.name() == name)
    }
}

impl Kind {
    /// Its name in Consul's API.
    pub fn name(self) -> &'static str {
        ["", "maintenance", "ttl", "http", "tcp"][self as usize]
    }
}

impl Probe {
    /// Whether this is a gRPC check. Its kind is [`Kind::Tcp`], and its URL has the scheme `grpc` or `grpcs`.
    pub fn is_grpc(&self) -> bool {
        self.target.starts_with("grpc")
    }

    /// Drops everything but the scheme, since the rest may contain credentials.
    pub(super) fn redact(&mut self) {
        let scheme = self.target.split(':').next().unwrap_or_default();
        *self = Probe {
            target: format!("{scheme}:"),
            ..Probe::default()
        };
    }

    /// Whether its reader may not see it.
    pub fn is_redacted(&self) -> bool {
        !self.target.contains('/')
    }
}

impl Definition {
    /// The type of the check in Consul's API.
    pub fn type_name(&self) -> &'static str {
        if self.probe.as_ref().is_some_and(Probe::is_grpc) {
            "grpc"
        } else {
            self.kind().name()
        }
    }
}

impl Check {
    /// Whether the leader has a timer for it.
    pub fn is_monitored(&self) -> bool {
        matches!(self.definition.kind(), Kind::Ttl | Kind::Http | Kind::Tcp)
    }
}

impl Service {
    /// Whether it has this tag, in any case.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own.eq_ignore_ascii_case(tag))
    }
}

impl Record {
    /// Its check with this ID.
    pub fn check(&self, id: &str) -> Option<&Check> {
        self.checks.iter().find(|check| check.id == id)
    }

    /// The worst status of its own checks.
    pub fn status(&self) -> Status {
        self.checks
            .iter()
            .map(Check::status)
            .min()
            .unwrap_or(Status::Passing)
    }

    /// About as much as it takes in memory, or as JSON, where each check repeats the tags.
    pub(super) fn memory(&self) -> usize {
        let (tags, pairs) = match (&self.service, &self.host) {
            (Some(service), _) => (
                &service.tags[..],
                service.meta.len() + service.tagged_addresses.len(),
            ),
            (_, host) => (
                &[][..],
                host.as_ref()
                    .map_or(0, |host| host.meta.len() + host.tagged_addresses.len()),
            ),
        };
        let tags: usize = tags.iter().map(|tag| tag.len() + 24).sum();
        self.encoded_len() + 64 * pairs + (1 + self.checks.len()) * (320 + tags)
    }
}
