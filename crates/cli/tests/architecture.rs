//! Checks the dependencies between the crates, and what the architecture forbids in them, against the
//! sources.

mod layers;
mod seams;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The direct dependencies that each crate may have. It may name only those crates.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("quorate-base", &[]),
    ("quorate-marks", &[]),
    ("quorate-env", &["quorate-base"]),
    ("quorate-raft", &["quorate-base", "quorate-marks"]),
    ("quorate-wal", &["quorate-base", "quorate-marks"]),
    ("quorate-kv", &["quorate-base", "quorate-marks", "quorate-proto"]),
    ("quorate-proto", &[]),
    ("quorate-admin", &[]),
    ("quorate-archive", &["quorate-base", "quorate-kv"]),
    (
        "quorate-node",
        &["quorate-base", "quorate-marks", "quorate-raft", "quorate-wal"],
    ),
    ("quorate-net", &["quorate-env"]),
    (
        "quorate-dir",
        &[
            "quorate-base",
            "quorate-env",
            "quorate-raft",
            "quorate-wal",
            "quorate-node",
        ],
    ),
    (
        "quorate",
        &[
            "quorate-base",
            "quorate-dir",
            "quorate-env",
            "quorate-net",
            "quorate-raft",
            "quorate-wal",
            "quorate-node",
        ],
    ),
    ("quorate-test-disk", &[]),
    ("quorate-guide", &[]),
    (
        "quorate-conformance",
        &["quorate-base", "quorate-wal", "quorate", "quorate-test-disk"],
    ),
    (
        "quorate-test-cluster",
        &[
            "quorate-base",
            "quorate-raft",
            "quorate-wal",
            "quorate-node",
            "quorate-test-disk",
        ],
    ),
    (
        "quorate-testkit",
        &["quorate-base", "quorate-raft", "quorate-kv", "quorate-test-disk"],
    ),
    (
        "quorate-features",
        &[
            "quorate",
            "quorate-env",
            "quorate-marks",
            "quorate-proto",
            "quorate-raft",
        ],
    ),
    ("quorate-compare", &["quorate-proto", "quorate-testkit"]),
    (
        "quorate-member",
        &[
            "quorate-net",
            "quorate-dir",
            "quorate-admin",
            "quorate-base",
            "quorate-env",
            "quorate",
            "quorate-kv",
            "quorate-marks",
            "quorate-proto",
        ],
    ),
    (
        "quorate-console",
        &[
            "quorate",
            "quorate-admin",
            "quorate-backup",
            "quorate-base",
            "quorate-env",
            "quorate-kv",
            "quorate-member",
        ],
    ),
    (
        "quorate-backup",
        &[
            "quorate-net",
            "quorate-dir",
            "quorate-base",
            "quorate",
            "quorate-archive",
            "quorate-client",
            "quorate-kv",
            "quorate-proto",
            "quorate-member",
            "quorate-witness",
        ],
    ),
    (
        "quorate-etcd",
        &[
            "quorate",
            "quorate-backup",
            "quorate-kv",
            "quorate-proto",
            "quorate-member",
        ],
    ),
    ("quorate-zookeeper-proto", &["quorate-kv"]),
    (
        "quorate-zookeeper",
        &[
            "quorate",
            "quorate-kv",
            "quorate-member",
            "quorate-zookeeper-proto",
        ],
    ),
    (
        "quorate-consul",
        &["quorate", "quorate-net", "quorate-kv", "quorate-member"],
    ),
    (
        "quorate-server",
        &[
            "quorate-net",
            "quorate-base",
            "quorate",
            "quorate-backup",
            "quorate-admin",
            "quorate-console",
            "quorate-etcd",
            "quorate-consul",
            "quorate-kv",
            "quorate-member",
            "quorate-zookeeper",
        ],
    ),
    (
        "quorate-client",
        &["quorate-admin", "quorate-net", "quorate-proto"],
    ),
    (
        "quorate-witness",
        &["quorate", "quorate-net", "quorate-client", "quorate-proto"],
    ),
    (
        "quorate-load",
        &["quorate-client", "quorate-net", "quorate-proto"],
    ),
    (
        "quorate-sim",
        &[
            "quorate-base",
            "quorate-marks",
            "quorate-raft",
            "quorate-wal",
            "quorate-node",
            "quorate-kv",
            "quorate-archive",
            "quorate-zookeeper-proto",
            "quorate-test-cluster",
            "quorate-testkit",
        ],
    ),
    (
        "quorate-member-sim",
        &[
            "quorate",
            "quorate-admin",
            "quorate-backup",
            "quorate-base",
            "quorate-console",
            "quorate-dir",
            "quorate-env",
            "quorate-kv",
            "quorate-node",
            "quorate-member",
            "quorate-test-cluster",
            "quorate-testkit",
        ],
    ),
    (
        "quorate-model",
        &["quorate-base", "quorate-marks", "quorate-raft", "quorate-testkit"],
    ),
    (
        "quorate-cli",
        &[
            "quorate-base",
            "quorate-wal",
            "quorate-node",
            "quorate",
            "quorate-kv",
            "quorate-proto",
            "quorate-backup",
            "quorate-client",
            "quorate-dir",
            "quorate-net",
            "quorate-admin",
            "quorate-console",
            "quorate-load",
            "quorate-member",
            "quorate-server",
            "quorate-witness",
            "quorate-zookeeper",
        ],
    ),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .canonicalize()
        .expect("the workspace")
}

/// Each workspace crate with its direct dependencies on the others. Dependencies for tests are left out.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--format-version=1", "--offline"])
        .current_dir(root())
        .output()
        .expect("cargo metadata runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).expect("cargo metadata is JSON");
    let packages = metadata["packages"].as_array().expect("packages");
    let names: BTreeSet<&str> = packages
        .iter()
        .filter_map(|package| package["name"].as_str())
        .collect();
    let mut all = BTreeMap::new();
    for package in packages {
        let dependencies = package["dependencies"].as_array().expect("dependencies");
        let inner = dependencies
            .iter()
            .filter(|dependency| dependency["kind"].is_null())
            .filter_map(|dependency| dependency["name"].as_str())
            .filter(|name| names.contains(name))
            .map(str::to_owned)
            .collect();
        all.insert(package["name"].as_str().expect("a name").to_owned(), inner);
    }
    all
}

#[test]
fn crates_depend_only_on_allowed_crates() {
    let found = dependencies();
    let allowed: BTreeMap<&str, &[&str]> = ALLOWED_DEPENDENCIES.iter().copied().collect();
    assert_eq!(
        found.keys().map(String::as_str).collect::<BTreeSet<_>>(),
        allowed.keys().copied().collect::<BTreeSet<_>>(),
        "a new crate needs its place in the map"
    );
    for (name, dependencies) in &found {
        for dependency in dependencies {
            assert!(
                allowed[name.as_str()].contains(&dependency.as_str()),
                "{name} must not depend on {dependency}"
            );
        }
    }
}

/// The dependencies and features of one package, built alone. Cargo unifies features over everything that it
/// builds together, so the workspace would show more than `cargo install` builds.
fn tree(package: &str) -> String {
    cargo_tree(&["--edges=normal,features", "--package", package])
}

fn cargo_tree(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--offline"])
        .args(arguments)
        .current_dir(root())
        .output()
        .expect("cargo tree runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn the_tests_reuse_the_build_of_the_demo() {
    let packages = |selection: &[&str]| -> BTreeSet<String> {
        let tree = cargo_tree(&[selection, &["--prefix=none", "--format={p} [{f}]"]].concat());
        let lines = tree.lines().filter(|line| !line.starts_with("quorate-features"));
        lines.map(|line| line.replace(" (*)", "")).collect()
    };
    // Build scripts and macros have their own copy of a crate, which could hide a difference in the program's copy.
    for edges in ["normal,build", "normal,no-proc-macro"] {
        let demo = packages(&["--features=as-tested", &format!("--edges={edges}")]);
        let tested = packages(&["--workspace", &format!("--edges={edges},dev")]);
        assert!(demo.len() > 100);
        for package in &demo {
            let name = package.split('[').next().expect("a name");
            let variants: Vec<_> = tested.iter().filter(|other| other.starts_with(name)).collect();
            assert!(
                variants.contains(&package),
                "the demo builds {package}, but the tests {variants:?}: update checks/support/features/Cargo.toml"
            );
        }
    }
}

#[test]
fn the_member_knows_no_protocol_and_the_libraries_no_command_line() {
    let uses = |package, dependency| tree(package).contains(&format!(" {dependency} v"));
    for protocol in ["tonic", "hyper", "axum", "http"] {
        assert!(uses("quorate-server", protocol));
        assert!(!uses("quorate-member", protocol), "{protocol}");
    }
    assert!(uses("quorate-cli", "clap"));
    for library in ["quorate-server", "quorate-load"] {
        assert!(!uses(library, "clap"), "{library}");
    }
}

#[test]
fn front_ends_do_not_bypass_authorization() {
    let mut files = Vec::new();
    rust_files(&root().join("crates/etcd/src"), &mut files);
    rust_files(&root().join("crates/console/src"), &mut files);
    rust_files(&root().join("crates/zookeeper/src"), &mut files);
    rust_files(&root().join("crates/consul/src"), &mut files);
    assert!(!files.is_empty());
    for file in files {
        let text = std::fs::read_to_string(&file).expect("a source file");
        for bypass in [".node()", "_unchecked(", "mark_history", "mark_backup"] {
            assert!(!text.contains(bypass), "{} calls {bypass}", file.display());
        }
    }
}

#[test]
fn shipped_programs_count_no_marks() {
    let counting = "quorate-marks feature \"count\"";
    for package in ["quorate-cli", "quorate"] {
        let tree = tree(package);
        assert!(
            tree.contains("quorate-marks"),
            "{package} goes through marked code"
        );
        assert!(!tree.contains(counting), "{package} is built without counting");
    }
    assert!(
        !cargo_tree(&["--edges=normal,features"]).contains(counting),
        "a plain `cargo build` does not count"
    );
    assert!(tree("quorate-sim").contains(counting), "the simulator counts");
}

/// Whether `code` has `word` as a whole word.
fn names(code: &str, word: &str) -> bool {
    let part = |c: char| c.is_alphanumeric() || c == '_';
    code.match_indices(word).any(|(at, _)| {
        let before = code[..at].chars().next_back();
        let after = code[at + word.len()..].chars().next();
        !before.is_some_and(part) && !after.is_some_and(part)
    })
}

#[test]
fn the_scan_finds_whole_words_only() {
    assert!(names("use std::collections::HashMap;", "HashMap"));
    assert!(names("let t = Instant::now();", "Instant"));
    assert!(!names("struct Instantiated;", "Instant"));
    assert!(!names("fn my_tokio_like()", "tokio"));
}

#[test]
fn unsafe_code_is_forbidden_outside_the_allocator() {
    let workspace = std::fs::read_to_string(root().join("Cargo.toml")).expect("Cargo.toml");
    assert!(
        workspace.contains("unsafe_code = \"forbid\""),
        "the workspace forbids unsafe code"
    );
    for (krate, _) in ALLOWED_DEPENDENCIES {
        let folder = krate.strip_prefix("quorate-").unwrap_or("quorate");
        let places = [
            "crates",
            "checks/protocols",
            "checks/simulation",
            "checks/support",
        ]
        .map(|place| root().join(place).join(folder).join("Cargo.toml"));
        let manifest = places.iter().find(|place| place.exists()).expect("a manifest");
        let text = std::fs::read_to_string(manifest).expect("a manifest");
        let lints = match folder {
            "cli" => "unsafe_code = \"deny\"",
            _ => "[lints]\nworkspace = true",
        };
        assert!(text.contains(lints), "{} lacks {lints}", manifest.display());
    }
    // Unlike `forbid`, the binary's `deny` can be overridden in any module.
    let (source, mut files) = (root().join("crates/cli/src"), Vec::new());
    rust_files(&source, &mut files);
    files.retain(|file| {
        names(
            &std::fs::read_to_string(file).expect("a source file"),
            "unsafe_code",
        )
    });
    assert_eq!(files, [source.join("allocator.rs")]);
}

fn rust_files(dir: &Path, found: &mut Vec<PathBuf>) {
    let mut entries: Vec<_> = std::fs::read_dir(dir)
        .expect("a source folder")
        .map(|entry| entry.expect("an entry").path())
        .collect();
    entries.sort();
    for path in entries {
        if path.ends_with("target") {
            continue;
        }
        if path.is_dir() {
            rust_files(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

#[test]
fn packages_are_fully_optimized() {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).expect("Cargo.toml");
    let overrides = |profile: &str| {
        let (_, rest) = manifest
            .split_once(&format!("[profile.{profile}.package]\n"))
            .expect("a table");
        let lines = rest.lines().take_while(|line| !line.starts_with('['));
        lines.filter_map(|line| line.split_once(" = {"))
    };
    let inherited: BTreeMap<_, _> = overrides("release").chain(overrides("release-lto")).collect();
    assert!(!inherited.is_empty());
    for (name, settings) in inherited {
        assert!(
            settings.contains("opt-level = 3"),
            "`release-lto` must set opt-level = 3 for {name}"
        );
    }
}
