//! What the compiler cannot check inside a crate: that its modules form no cycle, and that those of `quorate-member`
//! import no higher layer.

use std::collections::{BTreeMap, BTreeSet};

use super::{names, root, rust_files};

/// From the bottom up. A module belongs to the longest path that it begins with.
const LAYERS: &[&[&str]] = &[
    &[
        "clock",
        "error",
        "hooks",
        "ids",
        "limits",
        "memory_limit",
        "policy",
        "supervise",
        "units",
        "urls",
    ],
    &["store"],
    &["gate"],
    &["options"],
    &["records"],
    &["cluster"],
    KEYSPACES,
    &["keyspaces"],
    &["diagnostics"],
    &["lib", "observers", "peer_service", "recover", "replica", "start"],
];

/// These must not use each other.
const KEYSPACES: &[&str] = &["keyspaces::consul", "keyspaces::etcd", "keyspaces::zookeeper"];

/// The modules of the keyspaces and diagnostics that need no permit: they report on the member itself, in any state.
const WITHOUT_PERMIT: &[&str] = &[
    "diagnostics::inspect",
    "diagnostics::inspect::history",
    "diagnostics::metrics",
    "diagnostics::raft_state",
    "keyspaces::lag",
];

/// The code of each module, without comments and tests.
type Modules = BTreeMap<String, String>;

fn modules(krate: &str) -> Modules {
    let (sources, mut files) = (root().join("crates").join(krate).join("src"), Vec::new());
    rust_files(&sources, &mut files);
    files.retain(|file| !file.ends_with("tests.rs") && !file.with_file_name("").ends_with("tests"));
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

/// The paths that a module uses, from the crate's root. A name that the root imports counts as its origin.
fn imports(modules: &Modules, module: &str) -> Vec<String> {
    let in_root = paths_after(&modules["lib"], "use ");
    let resolve = |path: String| {
        let first = path.split("::").next().unwrap();
        let is_module = modules.contains_key(first) || modules.contains_key(&format!("{first}::mod"));
        let origin = in_root
            .iter()
            .find(|it| !is_module && it.ends_with(&format!("::{first}")));
        origin.cloned().unwrap_or(path)
    };
    let code = &modules[module];
    let mut used = paths_after(code, "crate::");
    for path in paths_after(&code.replace("::super", "::UP"), "super::") {
        let mut parts = Vec::from_iter(module.trim_end_matches("::mod").split("::"));
        parts.pop();
        for part in path.split("::") {
            if part == "UP" {
                parts.pop();
            } else {
                parts.push(part);
            }
        }
        used.push(parts.join("::"));
    }
    used.into_iter().map(resolve).collect()
}

fn violations(modules: &Modules) -> Vec<String> {
    let mut found = Vec::new();
    for module in modules.keys() {
        let (level, layer) = layer_of(module);
        for path in imports(modules, module) {
            let (other_level, other) = layer_of(&path);
            if other_level > level || other_level == level && other != layer && KEYSPACES.contains(&layer) {
                found.push(format!("{module} uses {path}"));
            }
        }
    }
    found
}

/// The top-level modules that are in a cycle or use one, each with what it uses of them.
fn cycles(modules: &Modules) -> BTreeMap<String, BTreeSet<String>> {
    let top = |path: &str| path.split("::").next().unwrap().to_owned();
    let mut uses = BTreeMap::<_, BTreeSet<_>>::new();
    for module in modules.keys().filter(|module| *module != "lib") {
        let others = imports(modules, module).into_iter().map(|path| top(&path));
        uses.entry(top(module))
            .or_default()
            .extend(others.filter(|other| *other != top(module)));
    }
    // Without a cycle, removing the modules that use no other leaves nothing in the end.
    loop {
        let left = BTreeSet::from_iter(uses.keys().cloned());
        uses.retain(|_, others| {
            others.retain(|other| left.contains(other));
            !others.is_empty()
        });
        if uses.len() == left.len() {
            return uses;
        }
    }
}

#[test]
fn top_level_modules_form_no_cycle() {
    for name in ["quorate", "node", "member"] {
        assert_eq!(cycles(&modules(name)), BTreeMap::new(), "in {name}");
    }
}

#[test]
fn each_kind_of_cycle_is_found() {
    for (module, code) in [
        ("host::new", "use crate::group::handle::Handle;"),
        ("config::new", "use crate::{Config, Builder};"),
        ("membership", "use super::status::Status;"),
        ("group::new", "super::super::groups::Groups"),
    ] {
        let mut modules = modules("quorate");
        modules.insert(module.into(), code.into());
        assert!(!cycles(&modules).is_empty(), "{module}: {code}");
    }
}

#[test]
fn layers_import_only_those_below() {
    assert_eq!(violations(&modules("member")), [""; 0]);
}

#[test]
fn each_kind_of_import_is_found() {
    for (module, code) in [
        ("store::new", "use crate::gate::Gate;"),
        ("gate::new", "use crate::{Error, Cluster};"),
        ("keyspaces::consul", "use super::etcd::hub;"),
    ] {
        let mut modules = modules("member");
        modules.insert(module.into(), code.into());
        assert_eq!(violations(&modules).len(), 1, "{module}: {code}");
    }
}

#[test]
fn requests_reach_the_store_only_with_a_permit() {
    let mut requests = modules("member");
    requests.retain(|module, _| module.starts_with("keyspaces") || module.starts_with("diagnostics"));
    for (module, code) in &requests {
        let bypasses = ["own_store", "propose_own", "read_unchecked", "node()"];
        let bypass = bypasses.into_iter().find(|it| names(code, it));
        assert_eq!(
            bypass.is_some(),
            WITHOUT_PERMIT.contains(&module.as_str()),
            "{module}: {bypass:?}"
        );
    }
}
