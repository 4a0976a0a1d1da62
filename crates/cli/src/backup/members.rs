//! The part of `quorate backup status` that compares the members' keys with the archive's. It never changes the
//! exit code, which is about the archive: that must be readable while the cluster is down.

use clap::Args;
use quorate_admin::cluster::{ClusterRequest, Member};
use serde_json::{Value, json};

use crate::admin::call;
use crate::admin::doctor::paragraph;
use crate::args::{ServerArgs, TlsArgs};
use crate::client::{Cluster, Failure, has_endpoints};
use crate::output;

/// The cluster to ask, if any.
#[derive(Debug, Args)]
pub struct MembersArgs {
    #[command(flatten)]
    servers: ServerArgs,
    #[command(flatten)]
    tls: TlsArgs,
}

/// The members' names and what they write when they lead, or why the cluster could not be asked.
pub struct Members(Result<Vec<(String, Writes)>, String>);

#[derive(PartialEq)]
enum Writes {
    /// With the ID of a key, or none.
    Backup(Option<String>),
    Nothing,
    Unknown(&'static str),
}

impl MembersArgs {
    /// `None` unless an option or a variable names endpoints. The default endpoint may be another cluster's.
    pub async fn ask(&self) -> Option<Members> {
        if !has_endpoints(&self.servers) {
            return None;
        }
        let ask = async {
            let cluster = Cluster::with_servers(&self.servers, &self.tls, None)?;
            let mut members = call(&cluster, &ClusterRequest {}).await?.members;
            members.sort_by(|a, b| a.name.cmp(&b.name));
            let name = |it: &Member| match it.name.as_str() {
                "" => it.id.to_string(),
                name => name.to_owned(),
            };
            Ok::<_, Failure>(members.iter().map(|it| (name(it), Writes::of(it))).collect())
        };
        let one_line = |failure: Failure| Vec::from_iter(failure.message.split_whitespace()).join(" ");
        Some(Members(ask.await.map_err(one_line)))
    }
}

impl Writes {
    fn of(member: &Member) -> Writes {
        let Some(report) = &member.report else {
            return Writes::Unknown("no response");
        };
        let is_off = report
            .settings
            .get("backup-unencrypted")
            .is_some_and(|it| it == "true");
        match report.settings.get("backup-key-file") {
            _ if report.backup.is_none() => Writes::Nothing,
            None => Writes::Unknown("its version does not report it"),
            Some(_) if is_off => Writes::Backup(None),
            Some(keys) => Writes::Backup(keys.split_whitespace().next().map(str::to_owned)),
        }
    }

    /// Whether the member would continue a timeline with this key.
    fn agrees(&self, key: Option<&str>) -> Option<bool> {
        match self {
            Writes::Backup(own) => Some(own.as_deref() == key),
            Writes::Nothing => Some(false),
            Writes::Unknown(_) => None,
        }
    }

    fn describe(&self) -> String {
        match self {
            Writes::Backup(Some(key)) => format!("{}...", output::readable(key.as_bytes())),
            Writes::Backup(None) => "none".to_owned(),
            Writes::Nothing => "none: --backup-to is not set".to_owned(),
            Writes::Unknown(reason) => format!("not checked: {reason}"),
        }
    }
}

impl Members {
    /// `latest` is the key of the latest timeline, if that timeline is known.
    pub fn describe(&self, latest: Option<Option<&str>>) -> String {
        let members = match &self.0 {
            Ok(members) => members,
            Err(error) => return paragraph("", &format!("The members' keys were not checked: {error}")),
        };
        let agrees = |writes: &Writes| writes.agrees(latest?);
        if members.iter().all(|(_, writes)| agrees(writes) == Some(true)) {
            return match latest.flatten() {
                Some(_) => "Every member uses that key.\n".to_owned(),
                None => "No member encrypts.\n".to_owned(),
            };
        }
        let row =
            |(name, writes): &(String, Writes)| vec![output::readable(name.as_bytes()), writes.describe()];
        let rows = Vec::from_iter(members.iter().map(row));
        let table = output::table(&["MEMBER", "KEY"], &rows, output::styled());
        let mut text = format!("\n{}\n", table.trim_end());
        let others = members.iter().filter(|(_, writes)| agrees(writes) == Some(false));
        let others = Vec::from_iter(others.map(|(name, _)| name.as_str())).join(", ");
        if !others.is_empty() {
            let warning = format!(
                "Members that disagree with the latest timeline: {others}. Give all members the same backup settings."
            );
            text += &format!("\n{}", paragraph("WARNING: ", &warning));
        }
        text
    }

    /// Adds the members to the JSON of the latest timeline that could be read, which has this key.
    pub fn add_to(&self, timeline: &mut Value, key: Option<&str>) {
        let member = |(name, writes): &(String, Writes)| {
            let own = match writes {
                Writes::Backup(own) => own.as_deref(),
                Writes::Nothing | Writes::Unknown(_) => None,
            };
            json!({ "name": name, "key": own, "agrees": writes.agrees(key) })
        };
        match &self.0 {
            Ok(members) => timeline["members"] = members.iter().map(member).collect(),
            Err(error) => timeline["membersError"] = json!(error),
        }
    }
}
