//! The files of the web console. They are in `web/`, are served as they are written, and are embedded in the binary.

use axum::http::header;
use axum::response::{IntoResponse, Response};

/// Only the console's own files may run or load, and no string can become markup or code.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("../web/", $name)))),*]
    };
}

/// Each file's name and content, sorted by name.
static FILES: &[(&str, &str)] = files![
    "core/api.js",
    "core/archive.js",
    "core/bytes.js",
    "core/diff.js",
    "core/dom.js",
    "core/format.js",
    "core/json.js",
    "core/keyspaces.js",
    "core/monitor.js",
    "core/poll.js",
    "core/route.js",
    "core/samples.js",
    "core/session.js",
    "core/tabs.js",
    "css/base.css",
    "css/cluster.css",
    "css/controls.css",
    "css/keys.css",
    "css/raft.css",
    "css/services.css",
    "css/shell.css",
    "css/widgets.css",
    "icon.svg",
    "index.html",
    "main.js",
    "pages/activity.js",
    "pages/activity/leases.js",
    "pages/activity/top.js",
    "pages/backups.js",
    "pages/cluster/demo.js",
    "pages/cluster/events.js",
    "pages/cluster/members.js",
    "pages/cluster/repairs.js",
    "pages/keys.js",
    "pages/keys/decoded.js",
    "pages/keys/detail.js",
    "pages/keys/difference.js",
    "pages/keys/editor.js",
    "pages/keys/export.js",
    "pages/keys/field.js",
    "pages/keys/folder.js",
    "pages/keys/history.js",
    "pages/keys/import.js",
    "pages/keys/listing.js",
    "pages/keys/remove.js",
    "pages/keys/revert.js",
    "pages/keys/value.js",
    "pages/overview.js",
    "pages/raft.js",
    "pages/raft/columns.js",
    "pages/raft/logs.js",
    "pages/raft/model.js",
    "pages/raft/topology.js",
    "pages/services.js",
    "pages/users.js",
    "theme.js",
    "ui/banner.js",
    "ui/chart.js",
    "ui/dialog.js",
    "ui/icons.js",
    "ui/login.js",
    "ui/shell.js",
    "ui/shortcuts.js",
    "ui/split.js",
    "ui/states.js",
    "ui/text.js",
    "ui/widgets.js",
];

/// The response for the file with this path below `/ui/`, if there is one. The empty path is the page itself.
pub fn file(name: &str) -> Option<Response> {
    let name = if name.is_empty() { "index.html" } else { name };
    let (_, content) = FILES.iter().find(|(known, _)| *known == name)?;
    let headers = [
        (header::CONTENT_TYPE, content_type(name)?),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // With `no-referrer`, a browser may send `Origin: null`, which the server rejects.
        (header::REFERRER_POLICY, "same-origin"),
        // After an upgrade, a browser must not mix the files of two versions.
        (header::CACHE_CONTROL, "no-store"),
    ];
    Some((headers, *content).into_response())
}

fn content_type(name: &str) -> Option<&'static str> {
    match name.rsplit_once('.')?.1 {
        "html" => Some("text/html; charset=utf-8"),
        "css" => Some("text/css; charset=utf-8"),
        "js" => Some("text/javascript; charset=utf-8"),
        "svg" => Some("image/svg+xml"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn every_file_of_the_directory_is_served() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("web");
        let (mut pending, mut found) = (vec![root.clone()], Vec::new());
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            } else {
                found.push(path.strip_prefix(&root).unwrap().to_str().unwrap().to_owned());
            }
        }
        found.retain(|name| !name.ends_with(".d.ts"));
        found.sort();
        assert_eq!(FILES.iter().map(|(name, _)| *name).collect::<Vec<_>>(), found);
        for name in found {
            let response = file(&name).unwrap_or_else(|| panic!("{name} has no content type"));
            assert_eq!(response.headers()[header::CONTENT_SECURITY_POLICY], POLICY);
        }
    }

    #[test]
    fn nothing_else_is_served() {
        let page = file("").unwrap();
        assert_eq!(page.headers()[header::CONTENT_TYPE], "text/html; charset=utf-8");
        for name in ["api.d.ts", "css", "../Cargo.toml", "css/../main.js", "/main.js"] {
            assert!(file(name).is_none(), "{name}");
        }
    }
}
