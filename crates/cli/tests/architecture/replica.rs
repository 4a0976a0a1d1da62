//! The layers inside `quorate-replica`. A file may use only lower layers and its own: by path, through the crate's
//! re-exports, and through the methods and fields of `Replica`.

use std::collections::BTreeMap;

use super::{names, root, rust_files};

/// From the bottom up. A module belongs to the longest path that it begins with.
const LAYERS: &[&[&str]] = &[
    &[
        "clock",
        "error",
        "files",
        "ids",
        "memory_limit",
        "supervise",
        "urls",
    ],
    &["store"],
    &["gate"],
    &["forwarding", "options", "replica"],
    &["records"],
    &["cluster"],
    KEYSPACES,
    &["keyspaces"],
    &["diagnostics"],
    &["lib", "observers", "peer_service", "recover", "start"],
];

/// These must not use each other.
const KEYSPACES: &[&str] = &["keyspaces::consul", "keyspaces::etcd", "keyspaces::zookeeper"];

/// These hold the settings and the state of all layers.
const HOLDERS: &[&str] = &["options", "replica"];

const FIELDS: &[(&str, &str)] = &[
    ("records", "records"),
    ("cluster", "cluster"),
    ("etcd", "keyspaces::etcd"),
    ("zookeeper", "keyspaces::zookeeper"),
    ("consul", "keyspaces::consul"),
    ("diagnostics", "diagnostics"),
];

/// The modules of the keyspaces and diagnostics that need no permit: they report on the member itself, in any state.
const WITHOUT_PERMIT: &[&str] = &[
    "diagnostics::inspect",
    "diagnostics::inspect::history",
    "diagnostics::metrics",
    "diagnostics::operator",
    "diagnostics::raft_state",
    "keyspaces::lag",
];

/// The code of each module, without comments and tests.
type Modules = BTreeMap<String, String>;

fn modules() -> Modules {
    let (sources, mut files) = (root().join("crates/replica/src"), Vec::new());
    rust_files(&sources, &mut files);
    files.retain(|file| !file.ends_with("tests.rs"));
    let read = |file: &std::path::PathBuf| {
        let name = file.strip_prefix(&sources).unwrap().with_extension("");
        let text = std::fs::read_to_string(file).unwrap();
        let lines = text.lines().take_while(|line| *line != "mod tests {");
        let code: Vec<_> = lines
            .filter(|line| !line.trim_start().starts_with("//"))
            .collect();
        (name.to_str().unwrap().replace('/', "::"), code.join("\n"))
    };
    files.iter().map(read).collect()
}

fn layer_of(path: &str) -> (usize, &'static str) {
    let all = LAYERS.iter().enumerate();
    all.flat_map(|(level, layers)| layers.iter().map(move |layer| (level, *layer)))
        .filter(|(_, layer)| format!("{path}::").starts_with(&format!("{layer}::")))
        .max_by_key(|(_, layer)| layer.len())
        .unwrap_or_else(|| panic!("{path} needs a place in the layers"))
}

/// The path at the beginning of `code`.
fn path_at(code: &str) -> &str {
    code.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c))
        .next()
        .unwrap()
}

/// The paths that follow `prefix`. A list in braces gives one for each element.
fn paths_after(code: &str, prefix: &str) -> Vec<String> {
    let expand = |rest: &str| {
        let path = path_at(rest);
        let list = rest[path.len()..]
            .strip_prefix('{')
            .and_then(|list| list.split_once('}'));
        let elements = list
            .map_or("", |(list, _)| list)
            .trim_end_matches([',', '\n', ' '])
            .split(',');
        Vec::from_iter(elements.map(|element| format!("{path}{}", path_at(element.trim()))))
    };
    code.split(prefix).skip(1).flat_map(expand).collect()
}

fn replica_blocks(code: &str) -> impl Iterator<Item = &str> {
    code.split("impl Replica {")
        .skip(1)
        .filter_map(|rest| rest.split("\n}").next())
}

fn violations(modules: &Modules) -> Vec<String> {
    let exported = paths_after(&modules["lib"], "pub use ");
    let mut members = BTreeMap::from_iter(FIELDS.iter().copied());
    for (module, code) in modules {
        let methods = replica_blocks(code).flat_map(|block| block.split("fn ").skip(1));
        members.extend(methods.map(|method| (path_at(method), module.as_str())));
    }
    let mut found = Vec::new();
    for (module, code) in modules
        .iter()
        .filter(|(module, _)| !HOLDERS.contains(&module.as_str()))
    {
        let resolve = |path: String| {
            let first = format!("::{}", path.split("::").next().unwrap());
            exported
                .iter()
                .find(|export| export.ends_with(&first))
                .cloned()
                .unwrap_or(path)
        };
        let mut used = Vec::from_iter(paths_after(code, "crate::").into_iter().map(resolve));
        if let Some((parent, _)) = module.rsplit_once("::") {
            used.extend(
                paths_after(code, "super::")
                    .iter()
                    .map(|path| format!("{parent}::{path}")),
            );
        }
        let own = replica_blocks(code).flat_map(|block| block.split("self").skip(1));
        for rest in own.chain(code.split("replica").skip(1)) {
            let name = rest.trim_start().strip_prefix('.').map_or("", path_at);
            used.extend(members.get(name).map(|owner| format!("{owner}::{name}")));
        }
        let (level, layer) = layer_of(module);
        for path in used {
            let (other_level, other) = layer_of(&path);
            if other_level > level || other_level == level && other != layer && KEYSPACES.contains(&layer) {
                found.push(format!("{module} uses {path}"));
            }
        }
        let needs_permit = layer.starts_with("keyspaces") || layer == "diagnostics";
        if needs_permit && !WITHOUT_PERMIT.contains(&module.as_str()) {
            let bypasses = ["own_store", "propose_own", "read_unchecked", "node()"].into_iter();
            found.extend(
                bypasses
                    .filter(|it| names(code, it))
                    .map(|it| format!("{module} calls {it}")),
            );
        }
    }
    found
}

#[test]
fn layers_use_only_those_below_and_requests_have_a_permit() {
    assert_eq!(violations(&modules()), [""; 0]);
}

#[test]
fn each_kind_of_violation_is_found() {
    for (module, code) in [
        ("store::new", "use crate::gate::Gate;"),
        ("gate::new", "use crate::{Error, Replica};"),
        ("keyspaces::consul", "use super::etcd::hub;"),
        (
            "keyspaces::consul::new",
            "impl Replica { fn new() { self\n.put() }\n}",
        ),
        ("cluster::new", "replica.diagnostics"),
        ("keyspaces::etcd::new", "replica.own_store()"),
    ] {
        let mut modules = modules();
        modules.insert(module.into(), code.into());
        assert_eq!(violations(&modules).len(), 1, "{module}: {code}");
    }
}
