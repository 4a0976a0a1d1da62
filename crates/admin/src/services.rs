//! The services in Consul's catalog. The caller sees those that its roles allow.

requests! {
    /// Lists services and their instances.
    "services" Read: ServicesRequest -> Services {
        /// The only service to list.
        pub name: Option<String>,
        /// How many instances to list: 100 by default, and at most 1,000.
        pub limit: Option<u32>,
    }
}

records! {
    /// Services and their instances.
    Services {
        /// The services, by name.
        pub services: Vec<Service>,
        /// The instances, worst first.
        pub instances: Vec<Instance>,
        /// Whether there are more instances.
        pub truncated: bool,
        /// Whether the member had no leader. Outputs are then those of the last change of status.
        pub stale: bool,
    }

    /// The number of a service's instances with each status.
    Service {
        /// Its name.
        pub name: String,
        /// The instances that pass all checks.
        pub passing: u64,
        /// Those with a warning.
        pub warning: u64,
        /// Those that are critical or in maintenance.
        pub critical: u64,
    }

    /// An instance of a service.
    Instance {
        /// The name of the service.
        pub service: String,
        /// Its ID.
        pub id: String,
        /// Its node.
        pub node: String,
        /// Its `HOST:PORT`.
        pub address: String,
        /// Its tags.
        pub tags: Vec<String>,
        /// The worst status of its checks.
        pub status: String,
        /// Its own and its node's checks, worst first.
        pub checks: Vec<Check>,
    }

    /// A check.
    Check {
        /// Its ID.
        pub id: String,
        /// `ttl`, `http`, `tcp`, `grpc` or `maintenance`; empty if only a registration sets its status.
        pub kind: String,
        /// `passing`, `warning` or `critical`.
        pub status: String,
        /// Its latest output, or the reason for maintenance.
        pub output: String,
    }
}
