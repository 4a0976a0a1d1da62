//! The table of all flags: those of etcd 3.6, former ones that set-ups still have, and Quorate's own. It says
//! how this server supports each. Nothing is parsed in this file.
//!
//! [`Support::AsEtcd`] means that the flag does what it does in etcd. [`Support::NoEffect`] is for flags
//! without which a set-up works as well; the log has a remark if one is not at its default.
//! [`Support::DefaultOnly`] is for flags that must not be ignored in silence, so only the default is
//! accepted. A test compares names, types and defaults with the lists `etcd-3.6-flags.tsv` and
//! `etcd-former-flags.tsv`.

use super::value::Kind::{self, Bool, Duration, Ignored, Int, List, Text, Uint, Word};

/// How this server supports a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// Does what it does in etcd.
    AsEtcd,
    /// Any value is accepted, and none changes anything.
    NoEffect,
    /// Only the default is accepted.
    DefaultOnly,
}

/// A group of flags in `serve --help` and in the reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    Member,
    Network,
    Cluster,
    Witness,
    Raft,
    Limits,
    Storage,
    Consistency,
    Tls,
    Authentication,
    ZooKeeper,
    Consul,
    Monitoring,
    Ignored,
    Unsupported,
}

impl Section {
    /// The heading.
    pub fn title(self) -> &'static str {
        match self {
            Section::Member => "Member",
            Section::Network => "Network",
            Section::Cluster => "Bootstrap and membership",
            Section::Witness => "Witness",
            Section::Raft => "Raft",
            Section::Limits => "Limits and watches",
            Section::Storage => "Compaction and backup",
            Section::Consistency => "Corruption checks",
            Section::Tls => "TLS",
            Section::Authentication => "Authentication",
            Section::ZooKeeper => "ZooKeeper clients",
            Section::Consul => "Consul clients",
            Section::Monitoring => "Logging and metrics",
            Section::Ignored => "Ignored etcd flags",
            Section::Unsupported => "Unsupported etcd flags",
        }
    }

    /// What applies to all flags of the section.
    pub fn note(self) -> Option<&'static str> {
        match self {
            Section::Ignored => Some(
                "These flags are accepted for compatibility and have no effect. The server logs a warning \
                 if one is set to a value other than its default.",
            ),
            Section::Unsupported => {
                Some("The server refuses to start if one of these is set to a value other than its default.")
            }
            _ => None,
        }
    }
}

/// The sections with their flags, in the order of the table.
pub fn sections() -> impl Iterator<Item = (Section, &'static [Flag])> {
    let runs = TABLE.chunk_by(|a, b| a.section == b.section);
    runs.map(|flags| (flags[0].section, flags))
}

/// One flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// Without dashes.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// The value of a flag that is not set. Empty means none.
    pub default: &'static str,
    /// How this server supports the flag.
    pub support: Support,
    /// Where the help and the reference list it.
    pub section: Section,
    /// For the help text. For a flag without effect or with its default only: why.
    pub about: &'static str,
}

/// Flags that do not use the table's default, which is etcd's. Their descriptions say what applies instead.
const OWN_DEFAULTS: [&str; 7] = [
    "advertise-client-urls",
    "cors",
    "host-whitelist",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "log-format",
    "zookeeper-require-auth",
];

/// The flags of etcd, one per line: name, type and default.
const OF_ETCD: &str = concat!(
    include_str!("etcd-3.6-flags.tsv"),
    include_str!("etcd-former-flags.tsv")
);

impl Flag {
    /// Whether no release of etcd has this flag.
    pub fn is_own(&self) -> bool {
        !OF_ETCD
            .lines()
            .any(|line| line.split('\t').next() == Some(self.name))
    }

    /// Whether leaving the flag out is the same as setting it to [`default`](Flag::default).
    pub fn has_fixed_default(&self) -> bool {
        !OWN_DEFAULTS.contains(&self.name)
    }

    /// [`about`](Flag::about) as a sentence. The reason for ignoring or rejecting a flag is written as a
    /// clause, because messages quote it.
    pub fn description(&self) -> String {
        if self.support == Support::AsEtcd {
            return self.about.to_owned();
        }
        let mut sentence = format!("{}.", self.about);
        if !sentence.starts_with("etcd") {
            sentence[..1].make_ascii_uppercase();
        }
        sentence
    }
}

const fn as_etcd(
    section: Section,
    name: &'static str,
    kind: Kind,
    default: &'static str,
    about: &'static str,
) -> Flag {
    Flag {
        name,
        kind,
        default,
        support: Support::AsEtcd,
        section,
        about,
    }
}

const fn no_effect(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Flag {
    Flag {
        name,
        kind,
        default,
        support: Support::NoEffect,
        section: Section::Ignored,
        about,
    }
}

const fn default_only(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Flag {
    Flag {
        name,
        kind,
        default,
        support: Support::DefaultOnly,
        section: Section::Unsupported,
        about,
    }
}

/// All flags. Those of one section are adjacent.
#[rustfmt::skip] // One flag per line, as a table.
pub const TABLE: &[Flag] = &[
    as_etcd(Section::Member, "name", Text, "default", "Name of this member, as in --initial-cluster."),
    as_etcd(Section::Member, "data-dir", Text, "quorate.data", "Data directory. If the program is started as etcd, the default is NAME.etcd."),
    as_etcd(Section::Member, "config-file", Text, "", "YAML configuration file in etcd's format. If set, etcd's other flags and environment variables are ignored. Those that only Quorate has apply unless the file sets them."),
    as_etcd(Section::Member, "exit-with-parent", Bool, "false", "Shut down, as on SIGTERM, when standard input is closed. Intended for programs that start servers."),
    as_etcd(Section::Member, "version", Bool, "false", "Print the version and exit."),
    as_etcd(Section::Network, "listen-client-urls", List, "http://localhost:2379", "URLs to listen on for clients. Each serves gRPC, the JSON gateway, health checks and metrics."),
    as_etcd(Section::Network, "advertise-client-urls", List, "http://localhost:2379", "Client URLs to publish in the member list. If unset, the listen URLs are used."),
    as_etcd(Section::Network, "listen-peer-urls", List, "http://localhost:2380", "URLs to listen on for other members."),
    as_etcd(Section::Network, "initial-advertise-peer-urls", List, "http://localhost:2380", "Peer URLs at which other members reach this one. If unset, this member's entry in --initial-cluster is used, or else the listen URLs."),
    as_etcd(Section::Network, "listen-client-http-urls", List, "", "URLs that serve only HTTP: the JSON gateway, health checks and metrics. If set, --listen-client-urls serves only gRPC."),
    as_etcd(Section::Network, "enable-console", Bool, "true", "Serve the web console under /ui/ on the client port."),
    as_etcd(Section::Network, "enable-grpc-gateway", Bool, "true", "Serve the API as JSON over HTTP under /v3/."),
    as_etcd(Section::Network, "cors", List, "*", "Origins allowed to make cross-origin HTTP requests; '*' allows all. If unset, cross-origin requests are rejected (etcd allows them)."),
    as_etcd(Section::Network, "host-whitelist", List, "*", "Additional host names under which same-origin browser requests are accepted. If unset, those in --advertise-client-urls are used."),
    as_etcd(Section::Network, "grpc-keepalive-interval", Duration, "2h0m0s", "Idle time before the server pings a client."),
    as_etcd(Section::Network, "grpc-keepalive-timeout", Duration, "20s", "Time to wait for the reply to a ping. If this or the interval is 0, both use their defaults."),
    as_etcd(Section::Network, "client-threads", Uint, "0", "Number of threads that serve clients. With 1, clients share the thread that runs Raft. 0 chooses 1 with fewer than four cores, and otherwise half of the cores, up to 16. CPU quotas are respected."),
    as_etcd(Section::Cluster, "initial-cluster", Text, "default=http://localhost:2380", "Members of a new cluster, as comma-separated NAME=PEER_URL pairs. If unset, this member forms a single-member cluster."),
    as_etcd(Section::Cluster, "initial-cluster-state", Word(&["new", "existing"]), "new", "'new' bootstraps a cluster; 'existing' joins a running one after 'quorate member add'. Ignored once the member has data."),
    as_etcd(Section::Cluster, "initial-cluster-token", Text, "etcd-cluster", "Token that distinguishes clusters with the same members. The cluster ID and member IDs are derived from it."),
    as_etcd(Section::Cluster, "discovery-srv", Text, "", "Discover the members from this domain's _etcd-server-ssl._tcp and _etcd-server._tcp SRV records instead of --initial-cluster."),
    as_etcd(Section::Cluster, "discovery-srv-name", Text, "", "Suffix of the SRV service name, for domains with several clusters: _etcd-server-NAME._tcp."),
    as_etcd(Section::Cluster, "strict-reconfig-check", Bool, "true", "Reject membership changes sent to this member if they would cause a loss of quorum."),
    as_etcd(Section::Cluster, "max-learners", Int, "1", "Maximum number of learners added with --learner."),
    as_etcd(Section::Cluster, "finalize-upgrade-after", Text, "24h", "How long all members must run a new version before the upgrade is finalized and can no longer be rolled back: a duration, or 'never' to wait for 'quorate upgrade finalize'."),
    as_etcd(Section::Cluster, "force-new-cluster", Bool, "false", "Turn this member into a single-member cluster after permanent loss of quorum. Writes missing from its log are lost. Remove the flag after one start. 'quorate recover' does the same but asks for confirmation."),
    as_etcd(Section::Cluster, "auto-rejoin", Bool, "false", "If this member's data is lost, corrupt or outdated, replace its ID and catch up from the other members. A new cluster then forms only when all initial members are running."),
    as_etcd(Section::Cluster, "auto-rejoin-limit", Uint, "3", "Maximum number of new IDs that --auto-rejoin gives this member in 24 hours."),
    as_etcd(Section::Cluster, "recover-from", Text, "", "NAME/CLUSTER_ID: after permanent loss of quorum, create a new cluster from member NAME, which the other members then rejoin. Writes missing from its log are lost. Set it on all members. Implies --auto-rejoin; has no other effect once the cluster ID has changed."),
    as_etcd(Section::Witness, "initial-witness", Text, "", "Witness to add if the cluster has never had one: s3://BUCKET/PATH (configured with the AWS_* variables), or http[s]://HOST:PORT/KEY on a server with etcd's API. With it, two or four members survive the loss of half."),
    as_etcd(Section::Witness, "witness-servers", Text, "", "Comma-separated URLs of the only servers with etcd's API that this member may use as a witness. If unset, a member with --witness-user uses only the server of --initial-witness."),
    as_etcd(Section::Witness, "witness-user", Text, "", "User name for a witness with etcd's API."),
    as_etcd(Section::Witness, "witness-password-file", Text, "", "File whose first line is the password of --witness-user."),
    as_etcd(Section::Witness, "witness-trusted-ca-file", Text, "", "CA certificates for verifying an https:// witness. If unset, the system's CAs are trusted."),
    as_etcd(Section::Witness, "witness-cert-file", Text, "", "Client certificate for an https:// witness."),
    as_etcd(Section::Witness, "witness-key-file", Text, "", "Private key for --witness-cert-file."),
    as_etcd(Section::Raft, "heartbeat-interval", Uint, "100", "Interval between the leader's heartbeats, in milliseconds."),
    as_etcd(Section::Raft, "election-timeout", Uint, "1000", "Time without a leader before an election starts, in milliseconds. At least 5 heartbeat intervals and at most 50000."),
    as_etcd(Section::Raft, "election-priority", Word(&["low", "normal", "high"]), "normal", "Election priority: low, normal or high. Leadership moves to an up-to-date member with the highest priority. Priority never affects how members vote."),
    as_etcd(Section::Raft, "lease-reads", Bool, "false", "Serve linearizable reads from a leader lease, without a quorum round trip. Set it, and the same election timeout, on all members. Safe only if their clock rates differ by less than one eighth; otherwise a deposed leader can serve stale reads."),
    as_etcd(Section::Limits, "max-request-bytes", Uint, "1572864", "Maximum request size in bytes, up to 128 MiB. Above the default, it also replaces ZooKeeper's and Consul's limits. --election-timeout must exceed the time needed to send such a request between members."),
    as_etcd(Section::Limits, "max-txn-ops", Uint, "128", "Maximum number of operations in a transaction."),
    as_etcd(Section::Limits, "max-concurrent-streams", Uint, "4294967295", "Maximum number of concurrent gRPC streams (calls and watches) per client connection."),
    as_etcd(Section::Limits, "memory-limit", Text, "", "Memory budget for caches, requests, responses and watch queues, in bytes or with a unit (512MiB, 2GB); at least 192MiB. By default, three quarters of the cgroup limit, or else a quarter of the machine's memory."),
    as_etcd(Section::Limits, "quota-backend-bytes", Int, "0", "Store size in bytes at which writes are rejected. 0 means no limit, or 2 GiB if the program is started as etcd."),
    as_etcd(Section::Limits, "watch-progress-notify-interval", Duration, "0s", "Interval between progress notifications to idle watchers that request them. 0 means 10 minutes."),
    as_etcd(Section::Limits, "experimental-watch-progress-notify-interval", Duration, "0s", "Former name of --watch-progress-notify-interval."),
    as_etcd(Section::Storage, "auto-compaction-mode", Word(&["periodic", "revision"]), "periodic", "Unit of --auto-compaction-retention: 'periodic' (time) or 'revision'."),
    as_etcd(Section::Storage, "auto-compaction-retention", Text, "0", "History of etcd's keys to keep: hours (8) or a duration (30m) in periodic mode, or a number of revisions in revision mode. 0 disables automatic compaction."),
    as_etcd(Section::Storage, "backup-to", Text, "", "Location for continuous backups: a directory shared by all members, or s3://BUCKET/PATH (configured with the AWS_* variables). Set the same value on all members; one of them writes the backup, seconds behind the cluster."),
    as_etcd(Section::Storage, "backup-retention", Duration, "168h", "Length of the point-in-time recovery window of --backup-to."),
    as_etcd(Section::Storage, "backup-key-file", Text, "", "File of secret keys from age-keygen. The first encrypts and authenticates everything that is written to --backup-to; the others decrypt earlier timelines. Set the same keys on all members."),
    as_etcd(Section::Storage, "backup-unencrypted", Bool, "false", "Turn off the encryption of a backup that was encrypted, once all members have this flag. --backup-key-file then only decrypts earlier timelines."),
    as_etcd(Section::Storage, "refuse-empty-start", Bool, "true", "Refuse to bootstrap a cluster on an empty data directory if --backup-to has data of this cluster, cannot be read, or looks like a share that is not mounted. If set explicitly, a missing backup directory is created only at the root of a mounted volume. No effect without --backup-to."),
    as_etcd(Section::Consistency, "feature-gates", List, "", "Comma-separated NAME=BOOL pairs. InitialCorruptCheck=true compares this member's data with its peers' before it serves. CompactHashCheck=true compares the members' data after each compaction. LeaseCheckpoint=true records the remaining TTL of leases, so that a new leader does not restart them."),
    as_etcd(Section::Consistency, "corrupt-check-time", Duration, "24h", "Interval at which the leader compares the members' data. A member also does so in the background after a restart. Each check reads all keys. 0 disables both."),
    as_etcd(Section::Consistency, "scrub-interval", Duration, "24h", "Time within which a background scrub verifies every block of the log and the store. 0 disables it."),
    as_etcd(Section::Consistency, "store-repair-limit", Uint, "3", "Maximum number of times per hour that this member rebuilds a damaged store from its peers; it exits at the next. 0 disables the repair."),
    as_etcd(Section::Consistency, "store-copy-rate", Text, "1GiB", "Maximum bytes per second with which this member sends its store to new or damaged members, and with which it scrubs; at least 1MiB."),
    as_etcd(Section::Consistency, "compact-hash-check-time", Duration, "1m0s", "Interval at which the leader looks for a new compaction to verify, if CompactHashCheck is enabled."),
    as_etcd(Section::Consistency, "experimental-corrupt-check-time", Duration, "0s", "Former name of --corrupt-check-time."),
    as_etcd(Section::Consistency, "experimental-compact-hash-check-time", Duration, "1m0s", "Former name of --compact-hash-check-time."),
    as_etcd(Section::Consistency, "experimental-initial-corrupt-check", Bool, "false", "Former name of --feature-gates=InitialCorruptCheck=true."),
    as_etcd(Section::Consistency, "experimental-compact-hash-check-enabled", Bool, "false", "Former name of --feature-gates=CompactHashCheck=true."),
    as_etcd(Section::Consistency, "experimental-enable-lease-checkpoint", Bool, "false", "Former name of --feature-gates=LeaseCheckpoint=true."),
    as_etcd(Section::Consistency, "experimental-enable-lease-checkpoint-persist", Bool, "false", "Former name of --feature-gates=LeaseCheckpointPersist=true, which also enables lease checkpoints. They are always persisted."),
    as_etcd(Section::Tls, "cert-file", Text, "", "Server certificate chain in PEM format, for https:// client URLs."),
    as_etcd(Section::Tls, "key-file", Text, "", "Private key for --cert-file."),
    as_etcd(Section::Tls, "trusted-ca-file", Text, "", "CA certificates for verifying client certificates."),
    as_etcd(Section::Tls, "client-cert-auth", Bool, "false", "Require client certificates, and authenticate users by their common name. Needs --trusted-ca-file, which alone also requires certificates, or --client-cert-allowed-hostname, with which the system's CAs are trusted."),
    as_etcd(Section::Tls, "client-crl-file", Text, "", "Certificate revocation list for client certificates."),
    as_etcd(Section::Tls, "client-cert-allowed-hostname", List, "", "Accept only client certificates that are valid for one of these host names."),
    as_etcd(Section::Tls, "auto-tls", Bool, "false", "Serve clients with a generated self-signed certificate, which clients cannot verify."),
    as_etcd(Section::Tls, "peer-cert-file", Text, "", "Certificate chain in PEM format, for https:// peer URLs."),
    as_etcd(Section::Tls, "peer-key-file", Text, "", "Private key for --peer-cert-file."),
    as_etcd(Section::Tls, "peer-trusted-ca-file", Text, "", "CA certificates for verifying other members. If unset, the system's CAs are trusted."),
    as_etcd(Section::Tls, "peer-client-cert-auth", Bool, "false", "Require certificates from other members. They are always required with --peer-cert-file."),
    as_etcd(Section::Tls, "peer-client-cert-file", Text, "", "Certificate for outgoing peer connections, if it differs from --peer-cert-file."),
    as_etcd(Section::Tls, "peer-client-key-file", Text, "", "Private key for --peer-client-cert-file."),
    as_etcd(Section::Tls, "peer-crl-file", Text, "", "Certificate revocation list for peer certificates."),
    as_etcd(Section::Tls, "peer-cert-allowed-cn", List, "", "Accept only peer certificates with one of these common names."),
    as_etcd(Section::Tls, "peer-cert-allowed-hostname", List, "", "Accept only peer certificates that are valid for one of these host names."),
    as_etcd(Section::Tls, "peer-auto-tls", Bool, "false", "Encrypt peer connections with generated self-signed certificates. Peers are not authenticated."),
    as_etcd(Section::Tls, "self-signed-cert-validity", Uint, "1", "Validity period, in years, of the certificates generated by --auto-tls and --peer-auto-tls."),
    as_etcd(Section::Tls, "tls-min-version", Word(&["", "TLS1.2", "TLS1.3"]), "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3."),
    as_etcd(Section::Tls, "tls-max-version", Word(&["", "TLS1.2", "TLS1.3"]), "", "Maximum TLS version: TLS1.2 or TLS1.3. If unset, the highest supported version is allowed."),
    as_etcd(Section::Tls, "cipher-suites", List, "", "Comma-separated TLS 1.2 cipher suites. If unset, all supported suites are enabled."),
    as_etcd(Section::Authentication, "auth-token", Text, "simple", "Token type: 'simple', or 'jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m'."),
    as_etcd(Section::Authentication, "auth-token-ttl", Uint, "300", "Seconds after which an unused simple token expires."),
    as_etcd(Section::Authentication, "bcrypt-cost", Uint, "10", "Cost factor for password hashing, from 4 to 31. Each increment doubles the work."),
    as_etcd(Section::ZooKeeper, "listen-zookeeper-urls", List, "", "URLs to listen on for ZooKeeper clients: tcp://HOST:PORT, or tls://HOST:PORT with --cert-file. etcd's users and roles do not apply to these clients."),
    as_etcd(Section::ZooKeeper, "zookeeper-max-session-timeout", Duration, "40s", "Longest session timeout granted to a ZooKeeper client. The shortest is 4s."),
    as_etcd(Section::ZooKeeper, "zookeeper-jaas-file", Text, "", "JAAS file with the users for SASL DIGEST-MD5: the user_NAME=\"password\" options in its Server section. Read at startup."),
    as_etcd(Section::ZooKeeper, "zookeeper-super-digest", Text, "", "Digest identity that bypasses all ACLs, as USER:HASH. The format is that of ZooKeeper's DigestAuthenticationProvider.superDigest."),
    as_etcd(Section::ZooKeeper, "zookeeper-require-auth", Bool, "false", "Serve only ZooKeeper clients that have authenticated with SASL, a client certificate or the super digest. If unset, this applies while authentication is enabled; false admits anonymous clients even then."),
    as_etcd(Section::ZooKeeper, "zookeeper-retention", Duration, "1h", "How long old versions of nodes are kept for history and revert. They take at most about 1/16 of the quota, or 1 GiB."),
    as_etcd(Section::Consul, "listen-consul-urls", List, "", "URLs to listen on for Consul clients: http://HOST:PORT, or https://HOST:PORT with --cert-file."),
    as_etcd(Section::Consul, "listen-consul-dns", List, "", "Addresses on which to answer DNS queries for services, over UDP and TCP: IP:PORT."),
    as_etcd(Section::Consul, "consul-dns-anonymous", Bool, "false", "Answer DNS queries for services although authentication is enabled. DNS has no tokens, so anyone can then look up any service."),
    as_etcd(Section::Consul, "consul-dns-max-stale", Duration, "0s", "How long a member without a leader keeps answering DNS queries. 0 means indefinitely."),
    as_etcd(Section::Consul, "consul-domain", Text, "consul", "DNS domain of the services."),
    as_etcd(Section::Consul, "consul-check-networks", List, "", "Networks to which HTTP, TCP and gRPC checks may connect, such as 10.0.0.0/8. Without any, such checks are refused."),
    as_etcd(Section::Consul, "consul-datacenter", Text, "dc1", "Datacenter name that Consul clients see. Requests for any other are refused."),
    as_etcd(Section::Consul, "consul-retention", Duration, "1h", "How long old versions of Consul's keys are kept for history and revert. They take at most about 1/16 of the quota, or 1 GiB."),
    as_etcd(Section::Monitoring, "log-level", Word(&["debug", "info", "warn", "error", "dpanic", "panic", "fatal"]), "info", "Log level: debug, info, warn or error. dpanic, panic and fatal are treated as error."),
    as_etcd(Section::Monitoring, "log-format", Word(&["json", "console", "text"]), "json", "Log format: json or console (alias: text). If unset, console is used on a terminal and json elsewhere."),
    as_etcd(Section::Monitoring, "log-outputs", List, "default", "Log destinations: stderr (aliases: default, systemd/journal), stdout, or the path of a file."),
    as_etcd(Section::Monitoring, "enable-log-rotation", Bool, "false", "Rotate the file in --log-outputs when it is full. Rotation by another program, such as logrotate, needs no flag and no signal."),
    as_etcd(Section::Monitoring, "log-rotation-config-json", Text, "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}", "Limits of --enable-log-rotation: the size of a file in MiB, the age of old files in days and their number (0: no limit), whether their names use local time, and whether they are compressed."),
    as_etcd(Section::Monitoring, "audit-log", Text, "", "Record logins, denials, administration and writes as JSON lines in this file, or on stdout."),
    as_etcd(Section::Monitoring, "audit-log-reads", Bool, "false", "Also record permitted reads, watches and renewals in the audit log."),
    as_etcd(Section::Monitoring, "warning-unary-request-duration", Duration, "0s", "Log requests that take longer than this, except those that wait for other clients. 0 means 300ms."),
    as_etcd(Section::Monitoring, "experimental-warning-unary-request-duration", Duration, "0s", "Former name of --warning-unary-request-duration."),
    as_etcd(Section::Monitoring, "listen-metrics-urls", List, "", "Additional URLs that serve only /metrics and health checks."),
    as_etcd(Section::Monitoring, "metrics", Word(&["basic", "extensive"]), "basic", "Metrics detail: basic, or extensive to add request latency histograms."),
    // Ignored: these tune something that works differently here, or that does not exist.
    no_effect("wal-dir", Text, "", "the write-ahead log is always stored in the data directory"),
    no_effect("snapshot-count", Uint, "10000", "the log is truncated once the store has persisted its entries, regardless of their number"),
    no_effect("snapshot-catchup-entries", Uint, "5000", "log retention for slow followers is not measured in entries"),
    no_effect("experimental-snapshot-catchup-entries", Uint, "5000", "log retention for slow followers is not measured in entries"),
    no_effect("max-snapshots", Uint, "5", "there are no snapshot files to retain"),
    no_effect("max-wals", Uint, "5", "log segments are deleted as soon as they are no longer needed"),
    no_effect("initial-election-tick-advance", Bool, "true", "election timers are not based on ticks"),
    no_effect("backend-bbolt-freelist-type", Text, "", "the store does not use bbolt"),
    no_effect("backend-batch-interval", Duration, "0s", "the store sizes its batches automatically; durability comes from the log"),
    no_effect("backend-batch-limit", Int, "0", "the store sizes its batches automatically; durability comes from the log"),
    no_effect("compaction-batch-limit", Int, "0", "compaction does not block requests and needs no tuning"),
    no_effect("compaction-sleep-interval", Duration, "0s", "compaction does not block requests and needs no tuning"),
    no_effect("experimental-compaction-batch-limit", Int, "0", "compaction does not block requests and needs no tuning"),
    no_effect("experimental-compaction-sleep-interval", Duration, "0s", "compaction does not block requests and needs no tuning"),
    no_effect("bootstrap-defrag-threshold-megabytes", Uint, "0", "the store needs no defragmentation"),
    no_effect("experimental-bootstrap-defrag-threshold-megabytes", Uint, "0", "the store needs no defragmentation"),
    no_effect("experimental-stop-grpc-service-on-defrag", Bool, "false", "defragmentation does not block requests"),
    no_effect("experimental-txn-mode-write-with-shared-buffer", Bool, "true", "it tunes etcd's storage backend"),
    no_effect("raft-read-timeout", Duration, "5s", "unresponsive peers are detected by missed heartbeats"),
    no_effect("raft-write-timeout", Duration, "5s", "unresponsive peers are detected by missed heartbeats"),
    no_effect("downgrade-check-time", Duration, "5s", "etcd's downgrade procedure is not implemented"),
    no_effect("experimental-downgrade-check-time", Duration, "5s", "etcd's downgrade procedure is not implemented"),
    no_effect("v2-deprecation", Text, "write-only", "there is no v2 store (etcd ignores this flag as well)"),
    no_effect("warning-apply-duration", Duration, "100ms", "use --warning-unary-request-duration to log slow requests"),
    no_effect("experimental-warning-apply-duration", Duration, "0s", "use --warning-unary-request-duration to log slow requests"),
    no_effect("distributed-tracing-address", Text, "localhost:4317", "distributed tracing is not implemented"),
    no_effect("experimental-distributed-tracing-address", Text, "localhost:4317", "distributed tracing is not implemented"),
    no_effect("distributed-tracing-service-name", Text, "etcd", "distributed tracing is not implemented"),
    no_effect("experimental-distributed-tracing-service-name", Text, "etcd", "distributed tracing is not implemented"),
    no_effect("distributed-tracing-instance-id", Text, "", "distributed tracing is not implemented"),
    no_effect("experimental-distributed-tracing-instance-id", Text, "", "distributed tracing is not implemented"),
    no_effect("distributed-tracing-sampling-rate", Int, "0", "distributed tracing is not implemented"),
    no_effect("experimental-distributed-tracing-sampling-rate", Int, "0", "distributed tracing is not implemented"),
    no_effect("discovery-dial-timeout", Duration, "2s", "the etcd discovery service is not supported"),
    no_effect("discovery-request-timeout", Duration, "5s", "the etcd discovery service is not supported"),
    no_effect("discovery-keepalive-time", Duration, "2s", "the etcd discovery service is not supported"),
    no_effect("discovery-keepalive-timeout", Duration, "6s", "the etcd discovery service is not supported"),
    no_effect("discovery-insecure-transport", Bool, "true", "the etcd discovery service is not supported"),
    no_effect("discovery-insecure-skip-tls-verify", Bool, "false", "the etcd discovery service is not supported"),
    no_effect("discovery-fallback", Text, "exit", "the etcd discovery service is not supported"),
    no_effect("pre-vote", Bool, "true", "pre-vote is always enabled"),
    no_effect("unsafe-no-fsync", Bool, "false", "writes are always synced to disk before they are acknowledged"),
    no_effect("client-cert-file", Text, "", "the JSON gateway runs in-process and needs no client certificate"),
    no_effect("client-key-file", Text, "", "the JSON gateway runs in-process and needs no client certificate"),
    no_effect("peer-skip-client-san-verification", Bool, "false", "a peer's source address is never checked against its certificate"),
    no_effect("experimental-peer-skip-client-san-verification", Bool, "false", "a peer's source address is never checked against its certificate"),
    no_effect("grpc-keepalive-min-time", Duration, "5s", "client pings are not rate-limited"),
    no_effect("socket-reuse-port", Bool, "false", "SO_REUSEPORT is never set"),
    no_effect("socket-reuse-address", Bool, "false", "SO_REUSEADDR is always set"),
    no_effect("memory-mlock", Bool, "false", "memory locking is not implemented"),
    no_effect("experimental-memory-mlock", Bool, "false", "memory locking is not implemented"),
    no_effect("enable-pprof", Bool, "false", "the server has no built-in profiler"),
    no_effect("enable-distributed-tracing", Bool, "false", "distributed tracing is not implemented"),
    no_effect("experimental-enable-distributed-tracing", Bool, "false", "distributed tracing is not implemented"),
    // Flags that etcd 3.6 itself still takes and ignores.
    no_effect("cluster-active-size", Ignored, "", "it is obsolete, and etcd also ignores it"),
    no_effect("cluster-remove-delay", Ignored, "", "it is obsolete, and etcd also ignores it"),
    no_effect("cluster-sync-interval", Ignored, "", "it is obsolete, and etcd also ignores it"),
    no_effect("config", Ignored, "", "it is obsolete, and etcd also ignores it"),
    no_effect("force", Ignored, "", "it is obsolete, and etcd also ignores it"),
    no_effect("max-result-buffer", Ignored, "", "it is obsolete, and etcd also ignores it"),
    no_effect("max-retry-attempts", Ignored, "", "it is obsolete, and etcd also ignores it"),
    no_effect("peer-heartbeat-interval", Ignored, "", "it is obsolete, and etcd also ignores it"),
    no_effect("peer-election-timeout", Ignored, "", "it is obsolete, and etcd also ignores it"),
    no_effect("retry-interval", Ignored, "", "it is obsolete, and etcd also ignores it"),
    no_effect("snapshot", Ignored, "", "it is obsolete, and etcd also ignores it"),
    no_effect("v", Ignored, "", "it is obsolete, and etcd also ignores it"),
    no_effect("vv", Ignored, "", "it is obsolete, and etcd also ignores it"),
    // Flags of etcd 3.4 and 3.5 that 3.6 no longer has.
    no_effect("enable-v2", Bool, "false", "the v2 API is not implemented (etcd 3.6 removed it)"),
    no_effect("experimental-enable-v2v3", Text, "", "the v2 API is not implemented (etcd 3.6 removed it)"),
    no_effect("proxy-failure-wait", Uint, "5000", "proxy mode is not supported"),
    no_effect("proxy-refresh-interval", Uint, "30000", "proxy mode is not supported"),
    no_effect("proxy-dial-timeout", Uint, "1000", "proxy mode is not supported"),
    no_effect("proxy-write-timeout", Uint, "5000", "proxy mode is not supported"),
    no_effect("proxy-read-timeout", Uint, "0", "proxy mode is not supported"),
    no_effect("debug", Bool, "false", "use --log-level=debug"),
    no_effect("log-package-levels", Text, "", "--log-level applies to the whole server"),
    no_effect("next-cluster-version-compatible", Bool, "false", "etcd's downgrade procedure is not implemented"),
    // Rejected at any value but the default.
    default_only("logger", Text, "zap", "etcd also accepts only 'zap'"),
    default_only("discovery", Text, "", "the etcd discovery service is not implemented; use --initial-cluster or --discovery-srv"),
    default_only("discovery-token", Text, "", "the etcd discovery service is not implemented; use --initial-cluster or --discovery-srv"),
    default_only("discovery-endpoints", List, "", "the etcd discovery service is not implemented; use --initial-cluster or --discovery-srv"),
    default_only("discovery-cert", Text, "", "the etcd discovery service is not implemented; use --initial-cluster or --discovery-srv"),
    default_only("discovery-key", Text, "", "the etcd discovery service is not implemented; use --initial-cluster or --discovery-srv"),
    default_only("discovery-cacert", Text, "", "the etcd discovery service is not implemented; use --initial-cluster or --discovery-srv"),
    default_only("discovery-user", Text, "", "the etcd discovery service is not implemented; use --initial-cluster or --discovery-srv"),
    default_only("discovery-password", Text, "", "the etcd discovery service is not implemented; use --initial-cluster or --discovery-srv"),
    default_only("discovery-proxy", Text, "", "the etcd discovery service is not implemented; use --initial-cluster or --discovery-srv"),
    default_only("proxy", Text, "off", "proxy mode is not implemented; use 'etcd gateway' to forward client connections"),
];

#[cfg(test)]
mod tests {
    use super::super::find;
    use super::*;

    #[test]
    fn the_table_agrees_with_etcd_in_names_types_and_defaults() {
        let mut names = Vec::new();
        for line in OF_ETCD.lines().filter(|line| !line.starts_with('#')) {
            let [name, kind, default] = line.split('\t').collect::<Vec<_>>()[..] else {
                panic!("three columns: {line:?}");
            };
            let flag = find(name).unwrap_or_else(|| panic!("--{name} is missing from the table"));
            assert_eq!(flag.kind.to_string(), kind, "--{name}");
            // These defaults differ from etcd's, which is documented.
            if !["data-dir", "corrupt-check-time"].contains(&name) {
                assert!(
                    flag.kind.same(flag.default, default),
                    "--{name}: {:?} and {default:?}",
                    flag.default
                );
            }
            names.push(name);
        }
        for flag in TABLE {
            let ours = [
                "client-threads",
                "memory-limit",
                "enable-console",
                "exit-with-parent",
                "election-priority",
                "lease-reads",
                "finalize-upgrade-after",
                "backup-to",
                "backup-retention",
                "backup-key-file",
                "backup-unencrypted",
                "audit-log",
                "audit-log-reads",
                "refuse-empty-start",
                "auto-rejoin",
                "auto-rejoin-limit",
                "recover-from",
                "scrub-interval",
                "store-repair-limit",
                "store-copy-rate",
            ]
            .contains(&flag.name)
                || matches!(
                    flag.section,
                    Section::Witness | Section::ZooKeeper | Section::Consul
                );
            assert!(
                ours || names.contains(&flag.name),
                "--{} is not a flag of etcd",
                flag.name
            );
            assert!(
                flag.kind.check(flag.default).is_ok(),
                "--{}: default {:?}",
                flag.name,
                flag.default
            );
        }
        assert!(
            names.len() > 140,
            "the list of etcd's flags is whole: {}",
            names.len()
        );
    }
}
