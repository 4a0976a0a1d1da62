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
    /// For the help text. For a flag without effect or with its default only: why.
    pub about: &'static str,
}

const fn as_etcd(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Flag {
    Flag {
        name,
        kind,
        default,
        support: Support::AsEtcd,
        about,
    }
}

const fn no_effect(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Flag {
    Flag {
        name,
        kind,
        default,
        support: Support::NoEffect,
        about,
    }
}

const fn default_only(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Flag {
    Flag {
        name,
        kind,
        default,
        support: Support::DefaultOnly,
        about,
    }
}

/// All flags.
#[rustfmt::skip] // One flag per line, as a table.
pub const TABLE: &[Flag] = &[
    // Member.
    as_etcd("name", Text, "default", "This member's name, as in --initial-cluster."),
    as_etcd("data-dir", Text, "quorate.data", "Data directory (etcd's default is ${name}.etcd)."),
    as_etcd("listen-peer-urls", List, "http://localhost:2380", "Where to listen for the other members."),
    as_etcd("listen-client-urls", List, "http://localhost:2379", "Where to listen for clients: gRPC, JSON gateway, health and metrics on one port."),
    as_etcd("heartbeat-interval", Uint, "100", "Milliseconds between a leader's heartbeats."),
    as_etcd("election-timeout", Uint, "1000", "Milliseconds without a leader before an election; at least 5 heartbeats, at most 50000."),
    as_etcd("max-request-bytes", Uint, "1572864", "The largest request that is accepted, in bytes, up to 128 MiB. --election-timeout must be longer than such a request takes between members."),
    as_etcd("watch-progress-notify-interval", Duration, "0s", "How often a watcher that asked for it hears of the revision while nothing happens; 0 is 10 minutes."),
    as_etcd("experimental-watch-progress-notify-interval", Duration, "0s", "The older name of --watch-progress-notify-interval."),
    // Clustering.
    as_etcd("initial-advertise-peer-urls", List, "http://localhost:2380", "This member's peer URLs as the others reach them. Unset: what --initial-cluster says of --name, else the listening URLs."),
    as_etcd("initial-cluster", Text, "default=http://localhost:2380", "All members of a new cluster: name=peer-URL, with commas between. Unset: this member alone."),
    as_etcd("initial-cluster-state", Word(&["new", "existing"]), "new", "'new' founds a cluster; 'existing' joins a running one, as a member that was added before (quorate member add). Of no account once there is a data directory."),
    as_etcd("initial-cluster-token", Text, "etcd-cluster", "Tells clusters with the same members apart: part of the cluster's and the members' ids."),
    as_etcd("strict-reconfig-check", Bool, "true", "Refuse membership changes asked of this member that would cost the cluster its quorum."),
    as_etcd("max-learners", Int, "1", "How many learners may be added that stay learners until promoted on request."),
    as_etcd("advertise-client-urls", List, "http://localhost:2379", "Client URLs told to clients by the member list. Unset: the listening URLs."),
    // Logging.
    as_etcd("log-level", Word(&["debug", "info", "warn", "error", "dpanic", "panic", "fatal"]), "info", "debug, info, warn, error (dpanic, panic and fatal mean error)."),
    as_etcd("log-format", Word(&["json", "console", "text"]), "json", "json or console ('text' is the same). Unset: console on a terminal, else json."),
    as_etcd("log-outputs", List, "default", "stderr ('default' and systemd/journal are the same), stdout, or the path of one file."),
    as_etcd("version", Bool, "false", "Print the version and exit."),
    // Mostly flags that this server's way of working already satisfies, or that concern parts it does not
    // have.
    no_effect("wal-dir", Text, "", "log and store share the data directory"),
    no_effect("snapshot-count", Uint, "10000", "the log is compacted as soon as the store has made the entries durable, whatever their number"),
    no_effect("snapshot-catchup-entries", Uint, "5000", "how much log is kept for slow followers is not counted in entries"),
    no_effect("experimental-snapshot-catchup-entries", Uint, "5000", "how much log is kept for slow followers is not counted in entries"),
    no_effect("max-snapshots", Uint, "5", "there are no snapshot files to retain"),
    no_effect("max-wals", Uint, "5", "log files are removed as soon as nothing needs them"),
    no_effect("initial-election-tick-advance", Bool, "true", "a starting member does not wait in ticks"),
    no_effect("backend-bbolt-freelist-type", Text, "", "there is no bbolt in here"),
    no_effect("backend-batch-interval", Duration, "0s", "the store batches by its own measure; the log is what makes writes durable"),
    no_effect("backend-batch-limit", Int, "0", "the store batches by its own measure; the log is what makes writes durable"),
    no_effect("compaction-batch-limit", Int, "0", "compaction does not stop the world, so its batches need no tuning"),
    no_effect("compaction-sleep-interval", Duration, "0s", "compaction does not stop the world, so its batches need no tuning"),
    no_effect("experimental-compaction-batch-limit", Int, "0", "compaction does not stop the world, so its batches need no tuning"),
    no_effect("experimental-compaction-sleep-interval", Duration, "0s", "compaction does not stop the world, so its batches need no tuning"),
    no_effect("bootstrap-defrag-threshold-megabytes", Uint, "0", "the store needs no defragmentation"),
    no_effect("experimental-bootstrap-defrag-threshold-megabytes", Uint, "0", "the store needs no defragmentation"),
    no_effect("experimental-stop-grpc-service-on-defrag", Bool, "false", "a defragmentation does not hold up a member"),
    no_effect("experimental-txn-mode-write-with-shared-buffer", Bool, "true", "an optimisation of etcd's own backend"),
    no_effect("raft-read-timeout", Duration, "5s", "a silent peer is noticed by its missing heartbeats"),
    no_effect("raft-write-timeout", Duration, "5s", "a silent peer is noticed by its missing heartbeats"),
    no_effect("downgrade-check-time", Duration, "5s", "there is no downgrade to check for"),
    no_effect("experimental-downgrade-check-time", Duration, "5s", "there is no downgrade to check for"),
    no_effect("v2-deprecation", Text, "write-only", "there is no v2 store (etcd ignores this flag as well)"),
    default_only("logger", Text, "zap", "zap is the only value that etcd knows"),
    no_effect("warning-apply-duration", Duration, "100ms", "--warning-unary-request-duration says which requests are logged as slow"),
    no_effect("experimental-warning-apply-duration", Duration, "0s", "--warning-unary-request-duration says which requests are logged as slow"),
    as_etcd("warning-unary-request-duration", Duration, "0s", "Calls that take longer are logged, except those that wait for other clients. Unset: 300ms."),
    as_etcd("experimental-warning-unary-request-duration", Duration, "0s", "The former name of --warning-unary-request-duration."),
    as_etcd("bcrypt-cost", Uint, "10", "How much work it is to check a password, from 4 to 31. One more doubles it."),
    as_etcd("auth-token-ttl", Uint, "300", "Seconds after which a user's unused token expires."),
    as_etcd("self-signed-cert-validity", Uint, "1", "Years for which the certificates of --auto-tls and --peer-auto-tls are valid."),
    as_etcd("compact-hash-check-time", Duration, "1m0s", "How often the leader looks whether there was a compaction, with CompactHashCheck."),
    as_etcd("experimental-compact-hash-check-time", Duration, "1m0s", "The former name of --compact-hash-check-time."),
    no_effect("log-rotation-config-json", Text, "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}", "only read together with --enable-log-rotation"),
    no_effect("distributed-tracing-address", Text, "localhost:4317", "only read together with --enable-distributed-tracing"),
    no_effect("experimental-distributed-tracing-address", Text, "localhost:4317", "only read together with --enable-distributed-tracing"),
    no_effect("distributed-tracing-service-name", Text, "etcd", "only read together with --enable-distributed-tracing"),
    no_effect("experimental-distributed-tracing-service-name", Text, "etcd", "only read together with --enable-distributed-tracing"),
    no_effect("distributed-tracing-instance-id", Text, "", "only read together with --enable-distributed-tracing"),
    no_effect("experimental-distributed-tracing-instance-id", Text, "", "only read together with --enable-distributed-tracing"),
    no_effect("distributed-tracing-sampling-rate", Int, "0", "only read together with --enable-distributed-tracing"),
    no_effect("experimental-distributed-tracing-sampling-rate", Int, "0", "only read together with --enable-distributed-tracing"),
    no_effect("discovery-dial-timeout", Duration, "2s", "only read with discovery, which is refused"),
    no_effect("discovery-request-timeout", Duration, "5s", "only read with discovery, which is refused"),
    no_effect("discovery-keepalive-time", Duration, "2s", "only read with discovery, which is refused"),
    no_effect("discovery-keepalive-timeout", Duration, "6s", "only read with discovery, which is refused"),
    no_effect("discovery-insecure-transport", Bool, "true", "only read with discovery, which is refused"),
    no_effect("discovery-insecure-skip-tls-verify", Bool, "false", "only read with discovery, which is refused"),
    no_effect("discovery-fallback", Text, "exit", "only read with discovery, which is refused"),
    as_etcd("tls-min-version", Word(&["", "TLS1.2", "TLS1.3"]), "TLS1.2", "The lowest TLS version: TLS1.2 or TLS1.3."),
    as_etcd("tls-max-version", Word(&["", "TLS1.2", "TLS1.3"]), "", "The highest TLS version: TLS1.2 or TLS1.3. Unset: the highest known."),
    as_etcd("cipher-suites", List, "", "Cipher suites for TLS 1.2. Unset: all that are safe."),
    // What is always on, and what is for emergencies.
    no_effect("pre-vote", Bool, "true", "pre-vote is always on"),
    as_etcd("enable-grpc-gateway", Bool, "true", "Serve the API as JSON over HTTP, below /v3/."),
    no_effect("unsafe-no-fsync", Bool, "false", "nothing is acknowledged before it is on disk"),
    as_etcd("force-new-cluster", Bool, "false", "Make this member a cluster of its own: for when a majority is lost for good. What the others had beyond its log is lost. Take the flag away after one start; 'quorate recover' does the same and asks first."),
    // Security.
    as_etcd("cert-file", Text, "", "The certificate for clients, with its chain, in PEM. For https:// in --listen-client-urls."),
    as_etcd("key-file", Text, "", "The key of --cert-file."),
    as_etcd("client-cert-auth", Bool, "false", "Require client certificates. --trusted-ca-file implies this; without that file, the system's CAs are trusted."),
    no_effect("client-cert-file", Text, "", "the JSON gateway needs no connection of its own"),
    no_effect("client-key-file", Text, "", "the JSON gateway needs no connection of its own"),
    as_etcd("client-crl-file", Text, "", "Revoked certificates of clients."),
    as_etcd("client-cert-allowed-hostname", List, "", "A client's certificate must be for one of these host names."),
    as_etcd("trusted-ca-file", Text, "", "The CA certificates that client certificates are verified against."),
    as_etcd("auto-tls", Bool, "false", "Serve clients with a certificate that this server makes for itself. Nobody can check it."),
    as_etcd("peer-cert-file", Text, "", "The certificate for the other members, with its chain, in PEM. For https:// in peer URLs."),
    as_etcd("peer-key-file", Text, "", "The key of --peer-cert-file."),
    as_etcd("peer-client-cert-auth", Bool, "false", "Require certificates from other members. With --peer-cert-file they are always required."),
    as_etcd("peer-client-cert-file", Text, "", "The certificate for connections to other members, if it is another one."),
    as_etcd("peer-client-key-file", Text, "", "The key of --peer-client-cert-file."),
    as_etcd("peer-trusted-ca-file", Text, "", "The CA certificates that members' certificates are verified against. Without it, the system's CAs are trusted."),
    as_etcd("peer-cert-allowed-cn", List, "", "A member's certificate must have one of these common names."),
    as_etcd("peer-cert-allowed-hostname", List, "", "A member's certificate must be for one of these host names."),
    as_etcd("peer-auto-tls", Bool, "false", "Connect members with certificates that they make for themselves. That keeps nobody out."),
    as_etcd("peer-crl-file", Text, "", "Revoked certificates of members."),
    no_effect("peer-skip-client-san-verification", Bool, "false", "the addresses in a member's certificate are not compared with where it connects from"),
    no_effect("experimental-peer-skip-client-san-verification", Bool, "false", "the addresses in a member's certificate are not compared with where it connects from"),
    // Not supported: discovery by another cluster.
    default_only("discovery", Text, "", "members do not find each other through another cluster; name them with --initial-cluster or --discovery-srv"),
    default_only("discovery-token", Text, "", "members do not find each other through another cluster; name them with --initial-cluster or --discovery-srv"),
    default_only("discovery-endpoints", List, "", "members do not find each other through another cluster; name them with --initial-cluster or --discovery-srv"),
    default_only("discovery-cert", Text, "", "members do not find each other through another cluster; name them with --initial-cluster or --discovery-srv"),
    default_only("discovery-key", Text, "", "members do not find each other through another cluster; name them with --initial-cluster or --discovery-srv"),
    default_only("discovery-cacert", Text, "", "members do not find each other through another cluster; name them with --initial-cluster or --discovery-srv"),
    default_only("discovery-user", Text, "", "members do not find each other through another cluster; name them with --initial-cluster or --discovery-srv"),
    default_only("discovery-password", Text, "", "members do not find each other through another cluster; name them with --initial-cluster or --discovery-srv"),
    default_only("discovery-proxy", Text, "", "members do not find each other through another cluster; name them with --initial-cluster or --discovery-srv"),
    as_etcd("discovery-srv", Text, "", "A domain whose SRV records _etcd-server-ssl._tcp and _etcd-server._tcp name the members, in place of --initial-cluster."),
    as_etcd("discovery-srv-name", Text, "", "Part of the records' names, where a domain has several clusters: _etcd-server-NAME._tcp."),
    // The rest.
    as_etcd("config-file", Text, "", "A file with all settings, as etcd.conf.yml. Flags and variables beside it do not count."),
    as_etcd("quota-backend-bytes", Int, "0", "How many bytes the store may take on the disk before writes are refused; 0: as many as there are, or 2 GiB if started as etcd."),
    as_etcd("max-txn-ops", Uint, "128", "How many operations a transaction may have."),
    as_etcd("max-concurrent-streams", Uint, "4294967295", "How many calls and watches a client may have open on one connection."),
    no_effect("grpc-keepalive-min-time", Duration, "5s", "clients may ping as often as they like"),
    as_etcd("grpc-keepalive-interval", Duration, "2h0m0s", "After so much silence a client is pinged."),
    as_etcd("grpc-keepalive-timeout", Duration, "20s", "How long a client may take to answer a ping. If this or the interval is 0, both have their defaults."),
    as_etcd("listen-client-http-urls", List, "", "URLs that serve only HTTP: the JSON gateway, health and metrics. --listen-client-urls serve only gRPC then."),
    as_etcd("listen-metrics-urls", List, "", "URLs that serve only /metrics and health checks. --listen-client-urls serve them, too."),
    as_etcd("metrics", Word(&["basic", "extensive"]), "basic", "Which metrics are exported: basic, or extensive with the time that calls take."),
    no_effect("socket-reuse-port", Bool, "false", "two processes never share a port here"),
    no_effect("socket-reuse-address", Bool, "false", "always set, so that a restarted server gets its port back at once"),
    as_etcd("cors", List, "*", "Origins of web pages that may use the HTTP API; '*' means all. Unset: only pages of this server's own address (in etcd: all)."),
    as_etcd("host-whitelist", List, "*", "Further host names under which web pages of this server may use the HTTP API. Unset: those of --advertise-client-urls."),
    as_etcd("auth-token", Text, "simple", "Tokens of users: 'simple', or 'jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m'."),
    as_etcd("auto-compaction-retention", Text, "0", "How much history is kept: hours (8), a time (30m), or with --auto-compaction-mode=revision a number of revisions. 0: all."),
    as_etcd("auto-compaction-mode", Word(&["periodic", "revision"]), "periodic", "What --auto-compaction-retention counts: 'periodic' time, or 'revision'."),
    as_etcd("feature-gates", List, "", "InitialCorruptCheck=true: compare this member's keys with the others' at each start. CompactHashCheck=true: after compactions, too."),
    as_etcd("corrupt-check-time", Duration, "0s", "How often the leader compares the members' keys; 0: never. Reads all of them each time."),
    as_etcd("experimental-corrupt-check-time", Duration, "0s", "The former name of --corrupt-check-time."),
    as_etcd("experimental-initial-corrupt-check", Bool, "false", "The former name of --feature-gates=InitialCorruptCheck=true."),
    as_etcd("experimental-compact-hash-check-enabled", Bool, "false", "The former name of --feature-gates=CompactHashCheck=true."),
    no_effect("experimental-enable-lease-checkpoint", Bool, "false", "there are no lease checkpoints: a new leader starts every lease at its full TTL"),
    no_effect("experimental-enable-lease-checkpoint-persist", Bool, "false", "there are no lease checkpoints: a new leader starts every lease at its full TTL"),
    no_effect("memory-mlock", Bool, "false", "memory is not locked"),
    no_effect("experimental-memory-mlock", Bool, "false", "memory is not locked"),
    no_effect("enable-pprof", Bool, "false", "there is no profiler in the server"),
    no_effect("enable-log-rotation", Bool, "false", "log files are not rotated; let the service manager do it"),
    no_effect("enable-distributed-tracing", Bool, "false", "there is no distributed tracing"),
    no_effect("experimental-enable-distributed-tracing", Bool, "false", "there is no distributed tracing"),
    // Flags that etcd 3.6 itself still takes and ignores.
    no_effect("cluster-active-size", Ignored, "", "a flag of old etcd versions"),
    no_effect("cluster-remove-delay", Ignored, "", "a flag of old etcd versions"),
    no_effect("cluster-sync-interval", Ignored, "", "a flag of old etcd versions"),
    no_effect("config", Ignored, "", "a flag of old etcd versions"),
    no_effect("force", Ignored, "", "a flag of old etcd versions"),
    no_effect("max-result-buffer", Ignored, "", "a flag of old etcd versions"),
    no_effect("max-retry-attempts", Ignored, "", "a flag of old etcd versions"),
    no_effect("peer-heartbeat-interval", Ignored, "", "a flag of old etcd versions"),
    no_effect("peer-election-timeout", Ignored, "", "a flag of old etcd versions"),
    no_effect("retry-interval", Ignored, "", "a flag of old etcd versions"),
    no_effect("snapshot", Ignored, "", "a flag of old etcd versions"),
    no_effect("v", Ignored, "", "a flag of old etcd versions"),
    no_effect("vv", Ignored, "", "a flag of old etcd versions"),
    // Flags of etcd 3.4 and 3.5 that 3.6 no longer has.
    no_effect("enable-v2", Bool, "false", "there is no v2 API (nor is there in etcd 3.6)"),
    no_effect("experimental-enable-v2v3", Text, "", "there is no v2 API (nor is there in etcd 3.6)"),
    default_only("proxy", Text, "off", "this server is a member, and no proxy; 'etcd gateway' passes clients on to the members"),
    no_effect("proxy-failure-wait", Uint, "5000", "only read with --proxy, which is refused"),
    no_effect("proxy-refresh-interval", Uint, "30000", "only read with --proxy, which is refused"),
    no_effect("proxy-dial-timeout", Uint, "1000", "only read with --proxy, which is refused"),
    no_effect("proxy-write-timeout", Uint, "5000", "only read with --proxy, which is refused"),
    no_effect("proxy-read-timeout", Uint, "0", "only read with --proxy, which is refused"),
    no_effect("debug", Bool, "false", "--log-level=debug does that"),
    no_effect("log-package-levels", Text, "", "--log-level is for all parts of the server"),
    no_effect("next-cluster-version-compatible", Bool, "false", "there is no downgrade to prepare for"),
    // Quorate's own flags.
    as_etcd("election-priority", Word(&["low", "normal", "high"]), "normal", "low, normal or high: how gladly this member leads. Leadership moves to a member with the highest priority that has caught up; it never decides a vote."),
    as_etcd("backup-to", Text, "", "Save everything that is committed, seconds later, in a directory that all members share, or in an object store: s3://BUCKET/PATH, with the AWS_* variables. The same on all members; one of them writes."),
    as_etcd("backup-retention", Duration, "168h", "How far back point-in-time recovery from --backup-to can go."),
    as_etcd("lease-reads", Bool, "false", "Serve linearizable reads without asking a majority, on the strength of the members' clocks. The same on all members, with the same election timeout. Sound only while the rates of their clocks differ by less than an eighth: a deposed leader with a slower clock may answer stale reads."),
    as_etcd("client-threads", Uint, "1", "Threads that serve clients. 1: the one that also orders and applies commands, best on two cores. 0: one for each core but one."),
    as_etcd("exit-with-parent", Bool, "false", "End (as on SIGTERM) when standard input is closed: for programs that start servers."),
];

#[cfg(test)]
mod tests {
    use super::super::find;
    use super::*;

    #[test]
    fn the_table_agrees_with_etcd_in_names_types_and_defaults() {
        let listed = concat!(
            include_str!("etcd-3.6-flags.tsv"),
            include_str!("etcd-former-flags.tsv")
        );
        let mut names = Vec::new();
        for line in listed.lines().filter(|line| !line.starts_with('#')) {
            let [name, kind, default] = line.split('\t').collect::<Vec<_>>()[..] else {
                panic!("three columns: {line:?}");
            };
            let flag = find(name).unwrap_or_else(|| panic!("--{name} is missing from the table"));
            assert_eq!(flag.kind.to_string(), kind, "--{name}");
            // Our data directory has another default name. This difference is documented.
            if name != "data-dir" {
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
                "exit-with-parent",
                "election-priority",
                "lease-reads",
                "backup-to",
                "backup-retention",
            ]
            .contains(&flag.name);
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

    #[test]
    fn the_documentation_names_every_flag_that_differs() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/compatibility.md");
        let text = std::fs::read_to_string(path).expect("the comparison with etcd");
        for flag in TABLE.iter().filter(|flag| flag.support != Support::AsEtcd) {
            // A flag that has left the experiments is named once.
            let now = flag.name.strip_prefix("experimental-").unwrap_or(flag.name);
            let named = [flag.name, now].map(|name| text.contains(&format!("`--{name}`")));
            assert!(named.contains(&true), "--{}", flag.name);
        }
    }
}
