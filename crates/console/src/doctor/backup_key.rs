//! Names the key of a healthy backup. The `settings` check reports members whose keys differ.

use quorate_admin::cluster::{Cluster, MemberReport};
use quorate_admin::doctor::Severity;

use super::Check;
use crate::cluster::health::reports;

/// Completes the finding of a `backup` check that has passed.
pub(super) fn describe(cluster: &Cluster, check: &mut Check) {
    let writes = |report: &&MemberReport| report.backup.as_ref().is_some_and(|it| it.writing);
    let writers = reports(cluster).map(|(_, report)| report).filter(writes);
    let text = writers.max_by_key(|report| report.raft.term).and_then(encryption);
    let mut findings = check.findings.iter_mut().map(|advice| &mut advice.finding);
    if let (Some(text), Some(passed)) = (text, findings.find(|it| it.severity == Severity::Ok)) {
        passed.message = format!("{} {text}", passed.message);
    }
}

/// `None` if the report lacks these settings.
fn encryption(report: &MemberReport) -> Option<String> {
    let key = report.settings.get("backup-key-file")?.split_whitespace().next();
    Some(match key {
        _ if report.settings.get("backup-unencrypted")? == "true" => "Encryption is turned off.".to_owned(),
        Some(key) => format!("It is encrypted with the key {key}..."),
        None => "It is not encrypted.".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Scene, writing};
    use crate::cluster::health::tests::report;

    #[test]
    fn the_key_of_the_writer_is_named_if_it_reports_one() {
        for (settings, end) in [
            (None, "old."),
            (Some(("", "false")), "It is not encrypted."),
            (Some(("age1new age1old", "false")), "the key age1new..."),
            (Some(("age1new", "true")), "Encryption is turned off."),
        ] {
            let mut scene = Scene::healthy();
            let leader = report(&mut scene.members, 1);
            leader.backup = Some(writing(0));
            if let Some((keys, is_off)) = settings {
                leader.settings.insert("backup-key-file".into(), keys.into());
                leader.settings.insert("backup-unencrypted".into(), is_off.into());
            }
            let message = scene.worst("backup").message;
            assert!(message.ends_with(end), "{message}");
        }
    }
}
