//! Says how to take over a data directory of etcd.

use std::fmt::Write;
use std::path::Path;

use quorate_dir::names::MEMBER;

use crate::flags::Values;
use crate::output::shell_word;
use crate::settings::Settings;

/// Says with which command a server that has these settings takes over the data in `dir`.
pub fn how_to_take_over(dir: &Path, values: &Values, settings: &Settings) -> String {
    let mut made = dir.as_os_str().to_owned();
    made.push(".quorate");
    let made = shell_word(&Path::new(&made).display().to_string());
    let members = settings.server.node.members.values().flat_map(|member| {
        let urls = member.addresses.iter().map(|at| quorate_member::peer_url(at));
        urls.map(|url| format!("{}={url}", member.name))
    });
    let mut members: Vec<String> = members.collect();
    members.sort();
    let mut text = format!(
        "To import it, run this command and then start the server with --data-dir {made}\n  \
         quorate import --from-etcd {} --data-dir {made} --name {} --initial-cluster {}",
        shell_word(&dir.display().to_string()),
        shell_word(&settings.server.node.name),
        shell_word(&members.join(",")),
    );
    let has_log = dir.join(MEMBER).join("wal").is_dir();
    for (flag, is_needed) in [("initial-cluster-token", true), ("wal-dir", !has_log)] {
        if is_needed && values.is_set(flag) {
            let _ = write!(text, " --{flag} {}", shell_word(values.get(flag)));
        }
    }
    if settings.server.node.members.len() > 1 {
        text += "\n\
         Import every member from a copy of this same directory, because the logs of different etcd \
         members may end at different entries";
    }
    text
}
