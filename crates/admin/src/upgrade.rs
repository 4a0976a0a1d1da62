//! The state of a rolling upgrade, and its finalization. These calls need `root`.

requests! {
    /// Tells whether the members can still be rolled back. It works without a leader.
    "upgrade" Read: UpgradeRequest -> Upgrade {}

    /// Finalizes the upgrade, after which no member can be rolled back. It may be repeated.
    "upgrade/finalize" Write: FinalizeRequest -> Upgrade {}
}

choices! {
    /// How far an upgrade is.
    UpgradeState {
        /// Some members run an older version.
        #[default]
        Mixed,
        /// No member is known to run an older version, and all can still be rolled back.
        Reversible,
        /// The cluster uses this version's formats.
        Finalized,
    }
}

records! {
    /// A rolling upgrade.
    Upgrade {
        /// How far it is.
        pub state: UpgradeState,
        /// The cluster's feature level.
        pub level: u32,
        /// The level that finalization reaches.
        pub supported_level: u32,
        /// The members that run an older version.
        pub older: Vec<String>,
        /// The other members that prevent finalization, because they are not connected.
        pub unreachable: Vec<String>,
        /// The time until it is finalized automatically, if that is scheduled.
        pub finalizes_in_ms: Option<u64>,
        /// Whether no leader has confirmed this. The upgrade may then have been finalized since.
        pub stale: bool,
        /// The same in words.
        pub summary: String,
    }
}
