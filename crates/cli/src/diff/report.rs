//! The output of `quorate diff`. Each line is printed as soon as it is known, so the columns have fixed widths.

use std::collections::BTreeMap;

use quorate_admin::{Blob, Id};
use serde_json::json;

use super::State;
use super::source::Source;
use super::versions::Version;
use crate::admin::doctor::paragraph;
use crate::admin::print_json;
use crate::output::{self, counted};

/// The width of the columns before the key.
const FIXED: usize = 35;

pub(super) struct Report<'a> {
    source: &'a Source,
    cluster: Id,
    json: bool,
    lists_outdated: bool,
    has_rows: bool,
    counts: BTreeMap<State, u64>,
    /// The rows with ZooKeeper's and Consul's metadata that the cluster may lack. They are only valid together, so
    /// nobody can put them back, and they are not listed.
    metadata: u64,
}

impl State {
    /// Its name, which is the same in JSON, and its meaning.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            State::Missing => ("missing", "the cluster lacks the key"),
            State::Differs => ("differs", "the cluster has another value, and lacks this write"),
            State::Deleted => ("deleted", "the cluster has the key, and lacks its deletion"),
            State::Compacted => (
                "compacted",
                "the cluster differs; it may have had this version, but has compacted that revision",
            ),
            State::Denied => ("denied", "not compared, because this user may not read the key"),
            State::Outdated => ("outdated", "the cluster had this version, and changed it later"),
            State::Equal => ("equal", "the cluster has the same"),
        }
    }

    /// Whether the cluster is known to have, or to have had, the version.
    fn is_in_cluster(self) -> bool {
        matches!(self, State::Outdated | State::Equal)
    }
}

fn line(label: &str, text: &str) {
    output::print(paragraph(&format!("{label:<9}"), text).as_bytes());
}

impl Report<'_> {
    /// Prints what the data is, and what is wrong with it.
    pub fn begin(source: &Source, cluster: Id, json: bool, lists_outdated: bool) -> Report<'_> {
        if !json {
            let owner = source.owner.as_ref();
            let owner = owner.map(|it| format!(" of member {} in cluster {:x}", it.name, it.cluster));
            let revision = source.kv.revision();
            line(
                "Data:",
                &format!("revision {revision}{}", owner.unwrap_or_default()),
            );
            if source.replayed > 0 {
                let mut text = format!(
                    "{} not yet in the store",
                    counted(source.replayed, "entry", "entries")
                );
                if source.uncommitted > 0 {
                    text += &format!("; {} not known to be committed (*)", source.uncommitted);
                }
                line("Log:", &text);
            }
            source.findings.damage.iter().for_each(|it| line("Damage:", it));
            source.findings.unread.iter().for_each(|it| line("UNREAD:", it));
            line("Cluster:", &cluster.to_string());
        }
        Report {
            source,
            cluster,
            json,
            lists_outdated,
            has_rows: false,
            counts: BTreeMap::new(),
            metadata: 0,
        }
    }

    /// Counts a version and lists it. `current` is the revision of the cluster's version of the key.
    pub fn add(&mut self, version: &Version, state: State, current: Option<i64>) {
        if version.is_metadata {
            self.metadata += u64::from(!state.is_in_cluster());
            return;
        }
        *self.counts.entry(state).or_default() += 1;
        if state == State::Equal || (state == State::Outdated && !self.lists_outdated) {
            return;
        }
        if self.json {
            return print_json(&json!({
                "state": state,
                "key": Blob(version.key.clone()),
                "value": version.value.clone().map(Blob),
                "lease": Id::of_lease(version.lease),
                "revision": version.revision,
                "committed": version.is_committed,
                "cluster_revision": current,
            }));
        }
        let row = |state: &str, kept: &str, mark: &str, current: &str, key: &str| {
            output::print(format!("{state:<9} {kept:>10}{mark:1} {current:>11}  {key}\n").as_bytes());
        };
        if !std::mem::replace(&mut self.has_rows, true) {
            output::print(b"\n");
            row("STATE", "REVISION", "", "IN CLUSTER", "KEY");
        }
        let width = output::width(&std::io::stdout()).unwrap_or(80);
        let key = output::elide(
            &output::readable(&version.key),
            width.saturating_sub(FIXED).max(16),
        );
        let absent = if state == State::Denied { "?" } else { "-" };
        let current = current.map_or(absent.to_owned(), |revision| revision.to_string());
        let mark = if version.is_committed { "" } else { "*" };
        row(
            state.describe().0,
            &version.revision.to_string(),
            mark,
            &current,
            &key,
        );
    }

    /// Prints the summary. Returns whether the cluster is known to lack nothing.
    pub fn finish(self) -> bool {
        let source = self.source;
        let is_covered = self.metadata == 0 && self.counts.keys().all(|state| state.is_in_cluster());
        let is_complete = source.findings.unread.is_empty();
        if self.json {
            print_json(&json!({ "summary": {
                "member": source.owner.as_ref().map(|owner| &owner.name),
                "data_cluster": source.owner.as_ref().map(|owner| Id(owner.cluster)),
                "cluster": self.cluster,
                "revision": source.kv.revision(),
                "committed_revision": source.committed.1,
                "damage": source.findings.damage,
                "unread": source.findings.unread,
                "counts": self.counts,
                "metadata_rows": self.metadata,
            }}));
            return is_covered && is_complete;
        }
        let mut text = String::new();
        let mut count = |count: u64, (name, meaning): (&str, &str)| {
            text += &paragraph(&format!("{count:>7} {:<11}", format!("{name}:")), meaning);
        };
        self.counts
            .iter()
            .for_each(|(state, number)| count(*number, state.describe()));
        if self.metadata > 0 {
            let meaning = "rows of ZooKeeper and Consul that the cluster may lack, such as stats, ACLs, sessions and \
                           services; not listed";
            count(self.metadata, ("metadata", meaning));
        }
        if !text.is_empty() {
            text.insert(0, '\n');
        }
        text += match (is_covered, is_complete) {
            (true, true) => "\nThe cluster has or had the last version of every key.\n",
            (_, false) => "\nSome of the data was unreadable, so it may have more that the cluster lacks.\n",
            (false, true) => "\nUse -w json for the full keys and their values.\n",
        };
        output::print(text.as_bytes());
        is_covered && is_complete
    }
}
