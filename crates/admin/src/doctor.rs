//! The checks of `quorate doctor`.

requests! {
    /// Checks the cluster. Needs `root`, but no leader.
    "doctor" Read: DoctorRequest -> Diagnosis {}
}

choices! {
    /// How serious a finding is.
    Severity {
        /// The check passed.
        #[default]
        Ok,
        /// The check passed, and has advice.
        Info,
        /// The check could not be made.
        Unknown,
        /// This will become a problem.
        Warning,
        /// The cluster or its data is at risk now.
        Critical,
    }
}

records! {
    /// The results of all checks.
    Diagnosis {
        /// The highest severity among the findings.
        pub severity: Severity,
        /// At least one finding for each check, the most serious first.
        pub findings: Vec<Finding>,
    }

    /// One result of a check.
    Finding {
        /// The name of the check, such as `quorum` or `certificates`.
        pub check: String,
        /// How serious it is.
        pub severity: Severity,
        /// What was found, naming the members concerned.
        pub message: String,
        /// What to do about it. `None` if the severity is `ok`. Commands and flags are in backticks.
        pub fix: Option<String>,
    }
}
