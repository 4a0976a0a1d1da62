"""The steps of CI. Within a lane, an earlier step starts first.

A slow step's inputs are its own code and the code that it is about, which is less than all the code that it executes. It also has the inputs of
the `install` and `build` steps that it needs. CONTRIBUTING.md says what this leaves to `--all`.
"""

from runner import Lane, Step

# The Debian package of each program or file that a step may need. Debian's Go, Java, Maven and Node.js are too old, and it lacks micromamba.
DEBIAN_PACKAGES = {
    "/usr/include/google/protobuf/descriptor.proto": "libprotobuf-dev",
    "dig": "dnsutils",
    "dnsmasq": "dnsmasq-base",
    "etcd": "etcd-server",
    "etcdctl": "etcd-client",
    "fusermount3": "fuse3",
    "ip": "iproute2",
    "mkfs.btrfs": "btrfs-progs",
    "nft": "nftables",
    "promtool": "prometheus",
    "protoc": "protobuf-compiler",
} | {name: name for name in ["age", "chromium", "curl", "haproxy", "openssl", "strace", "valgrind"]}

# A copy, because Cargo continues to work in `target/debug` while the checks run.
QUORATE = "target/ci/quorate"
# Cargo's list of the test programs, so that a check can run one without waiting for Cargo's lock.
TEST_BUILD = "target/ci/test-build.json"
CLIENT = "target/interop/debug/quorate-interop"
# The etcd whose answers are right. The one on the path is Debian's, which is older.
RELEASE = "v3.7.5"
ETCD = f'"$PWD"/target/etcd/{RELEASE}'
ETCDUTL = f'"$PWD"/target/etcd/etcdutl-{RELEASE}'
WEED = '"$PWD"/target/object-store/bin/weed'
PROTOC = "protoc /usr/include/google/protobuf/descriptor.proto"

# Groups of inputs. The checks of the whole product are short, and run after a change to any crate.
PRODUCT = "crates"
DIRECTORY = "crates/env crates/wal crates/dir crates/quorate"
NETWORK = "crates/env crates/net crates/quorate"
LIBRARY = f"crates/base crates/marks crates/raft crates/node {DIRECTORY} {NETWORK}"
STORE = "crates/kv crates/member"
AUTHENTICATION = "crates/member/src/gate/auth crates/member/src/gate/auth.rs"
LISTENERS = "crates/server"
CLI = "crates/cli crates/client"
BACKUP = f"crates/archive crates/backup crates/kv crates/witness {CLI}"
ETCD_API = f"crates/etcd crates/proto {LISTENERS}"
ZOOKEEPER = f"checks/protocols/zookeeper crates/zookeeper crates/zookeeper-proto {LISTENERS}"
# These checks import parts of ZooKeeper's.
CONSUL = f"checks/protocols/consul checks/protocols/zookeeper crates/consul {LISTENERS}"
HARNESS = "checks/support/harness"
ETCD_CHECKS = "checks/protocols/etcd checks/processes/limits/wire.py"
PROCESS_CHECKS = f"checks/processes {ETCD_CHECKS} checks/protocols/zookeeper checks/protocols/consul"
CARGO = ".cargo Cargo.toml Cargo.lock"
TESTKIT = "checks/support/testkit checks/support/test-disk crates/base"
RUST_LINTS = "rustfmt.toml crates/clippy.toml"


def conda(name: str, directory: str, package: str) -> Step:
    create = f'micromamba create --yes --quiet --prefix "$PWD"/target/{directory} --channel conda-forge {package}'
    return Step(f"install/{name}", f"[[ -x target/{directory}/bin/{name} ]] || {create}", programs="micromamba")


def check(name: str, command: str, inputs: str, needs: str = "", programs: str = "", lane: Lane = Lane.SHARED) -> Step:
    """A Python module that runs the server."""
    return Step(name, f"python3 -m {command}", lane, f"install/python build/server {needs}", programs, inputs=f"{HARNESS} {inputs}")


def lint_workspace(directory: str, target: str, options: str = "--all-targets") -> str:
    return f"""(cd {directory} && cargo fmt --check)
        cargo clippy --locked --manifest-path {directory}/Cargo.toml --target-dir target/{target} {options} -- -D warnings"""


PREPARATION = [
    Step(
        "install/python",
        """[[ -x target/venv/bin/pip ]] || python3 -m venv target/venv
        target/venv/bin/pip install --quiet --disable-pip-version-check --requirement .ci/requirements.txt""",
        inputs=".python-version .ci/requirements.txt",
    ),
    Step("install/console", "checks/protocols/console/install", programs="npm"),
    Step(
        "install/etcd",
        f"""mkdir -p target/etcd
        cd target/etcd
        [[ ! -x etcdutl-{RELEASE} ]] || exit 0
        [[ -e go.mod ]] || go mod init peer
        go get go.etcd.io/etcd/server/v3@{RELEASE} go.etcd.io/etcd/etcdutl/v3@{RELEASE}
        go build -o {RELEASE} go.etcd.io/etcd/server/v3
        go build -o etcdutl-{RELEASE} go.etcd.io/etcd/etcdutl/v3""",
        programs="go",
    ),
    conda("weed", "object-store", "seaweedfs"),
    conda("mdbook", "mdbook", "mdbook=0.5"),
    conda("actionlint", "actionlint", "actionlint"),
    conda("helm", "kubernetes", "kubernetes-helm=4.2 kubernetes-server=1.34 kubernetes-client=1.34"),
    Step("build/server", f"cargo build --locked --features as-tested\ncp -f target/debug/quorate {QUORATE}", Lane.CARGO, inputs=CARGO),
    Step(
        "build/client",
        "cargo build --locked --manifest-path checks/protocols/etcd/Cargo.toml --target-dir target/interop",
        programs=PROTOC,
        inputs=f"{CARGO} {TESTKIT} {ETCD_CHECKS}",
    ),
    Step(
        "build/compare",
        "cargo build --locked --workspace --features as-tested --bin quorate-compare",
        Lane.CARGO,
        inputs=f"{TESTKIT} checks/protocols/compare docs/reference/compatibility.md",
    ),
    Step("build/tests", f"cargo test --locked --workspace --no-run --message-format json-render-diagnostics >{TEST_BUILD}", Lane.CARGO, inputs=CARGO),
]

LINTS = [
    Step("lint/format", "cargo fmt --all --check"),
    Step("lint/go", "git ls-files '*.go' | xargs gofmt -l | diff /dev/null -", programs="gofmt"),
    Step(
        "lint/python",
        """scripts="checks/links checks/benchmarks/instructions docs/build packaging/release packaging/licenses.py"
        ruff check --quiet --select E4,E7,E9,F --ignore E731 .ci checks $scripts
        mypy --config-file checks/mypy.ini --cache-dir target/mypy
        strict="mypy --strict --follow-imports=silent --scripts-are-modules --cache-dir target/mypy-strict"
        $strict --exclude '/(compat|kubernetes)/' checks/processes checks/proof checks/support/harness
        $strict checks/benchmarks/train.py docs/build packaging/release packaging/licenses.py
        $strict .ci/main.py .ci/runner.py .ci/selection.py .ci/steps.py""",
        needs="install/python",
    ),
    Step("lint/links", "checks/links"),
    Step("lint/licenses", "for arch in amd64 arm64; do python3 -B packaging/licenses.py $arch >/dev/null; done"),
    Step("lint/console", "checks/protocols/console/lint", needs="install/console"),
    Step("lint/workflow", "target/actionlint/bin/actionlint .github/workflows/*.yml", needs="install/actionlint"),
    # `bugs` finds this too, but does not run after every change to a patched file.
    Step("lint/patches", "git ls-files 'checks/*/bugs/*.patch' 'checks/*/broken/*.patch' | xargs --verbose -n 1 git apply --check"),
]

# These come after the tests, which need Cargo's lock only to start, and then leave a core idle.
CARGO_LINTS = [
    Step("lint/clippy", "cargo clippy --locked --workspace --all-targets -- -D warnings", Lane.CARGO),
    Step("lint/rustdoc", "RUSTDOCFLAGS='-D warnings' cargo doc --locked --no-deps --workspace --features as-tested", Lane.CARGO),
]

PROTOCOLS = [
    Step(
        "etcd/compare",
        f'target/debug/quorate-compare {ETCD}" --unsafe-no-fsync" "{QUORATE} serve" --requests 8000',
        needs="build/server build/compare install/etcd",
        inputs=PRODUCT,
    ),
    check("etcd/commands", f"checks.protocols.etcd.run {QUORATE} {CLIENT}", f"{ETCD_CHECKS} {ETCD_API} {CLI}", "build/client", "etcd etcdctl"),
    Step(
        "etcd/clients",
        f"ETCD={ETCD} python3 -m checks.protocols.etcd.clients {QUORATE} {CLIENT}",
        needs="install/python install/etcd build/server build/client",
        programs="etcdctl go openssl",
        inputs=f"{HARNESS} {ETCD_CHECKS} {ETCD_API} {NETWORK} {AUTHENTICATION}",
    ),
    check("etcd/snapshots", f"checks.protocols.etcd.snapshots {QUORATE} {ETCD} {ETCDUTL}", f"{ETCD_CHECKS} {BACKUP}", "install/etcd", "etcdctl"),
    check("etcd/migration", f"checks.protocols.etcd.migrate {QUORATE} {ETCD}", f"{ETCD_CHECKS} {ETCD_API} {BACKUP}", "install/etcd", "etcd etcdctl openssl"),
    check(
        "etcd/histories",
        f"checks.protocols.etcd.histories {QUORATE} $(command -v etcd etcdctl) {ETCD} {ETCDUTL}",
        f"{ETCD_CHECKS} {BACKUP}",
        "install/etcd",
        "etcd etcdctl",
    ),
    check(
        "etcd/grpc-proxy",
        f"checks.protocols.etcd.grpc_proxy {QUORATE} $(command -v etcd) {ETCD}",
        f"{ETCD_CHECKS} {ETCD_API}",
        "install/etcd",
        "etcd etcdctl",
    ),
    check(
        "etcd/certificates",
        f"checks.protocols.etcd.certificate_forms {QUORATE} {ETCD}",
        f"{ETCD_CHECKS} {NETWORK} {LISTENERS} {CLI}",
        "install/etcd",
        "openssl",
    ),
    check("etcd/discovery", f"checks.protocols.etcd.discovery {QUORATE} {ETCD}", f"{ETCD_CHECKS} {NETWORK} {CLI}", "install/etcd", "ip"),
    check("consul/compare", f"checks.protocols.consul compare {QUORATE}", f"{CONSUL} {STORE}", programs="micromamba dig"),
    check(
        "consul/clients",
        f"checks.protocols.consul clients {QUORATE} --only cli auth opentofu ttl https register haproxy cut-off prometheus",
        f"{CONSUL} {AUTHENTICATION} {CLI}",
        # The first step of each group downloads the group's programs.
        "consul/compare",
        "haproxy promtool ip nft openssl",
    ),
    check("zookeeper/compare", f"checks.protocols.zookeeper compare {QUORATE}", f"{ZOOKEEPER} {STORE}", programs="javac mvn"),
    check(
        "zookeeper/clients",
        f"checks.protocols.zookeeper clients {QUORATE} --only zkcli java java-3.4 sasl tls curator",
        f"{ZOOKEEPER} {AUTHENTICATION}",
        "zookeeper/compare",
        "openssl",
    ),
    check("zookeeper/undo", f"checks.protocols.zookeeper undo {QUORATE}", f"{ZOOKEEPER} {BACKUP}", "zookeeper/compare"),
    check("zookeeper/migration", f"checks.protocols.zookeeper migration {QUORATE}", f"{ZOOKEEPER} {BACKUP}", "zookeeper/compare"),
    Step(
        "console",
        f"checks/protocols/console/run {QUORATE}",
        Lane.EXCLUSIVE,
        "build/server install/console",
        "chromium",
        inputs=f"checks/protocols/console crates/console crates/admin {LISTENERS} {CLI}",
    ),
    check(
        "manual/examples",
        f"checks.processes.manual {QUORATE} --test-build {TEST_BUILD}",
        f"checks/processes/manual docs/concepts.md docs/using-the-store.md docs/learn-raft.md docs/images/raft crates/raft {ETCD_CHECKS} {ETCD_API} {CLI}",
        "build/client build/tests",
        "etcdctl go age",
    ),
    Step("manual/site", 'docs/build --mdbook "$PWD"/target/mdbook/bin/mdbook', needs="install/mdbook"),
]

PROCESSES = [
    check("processes/judge", f"checks.support.harness.selftest {QUORATE}", PRODUCT),
    check("processes/backups", f"checks.protocols.etcd.backups {QUORATE} {WEED}", f"{ETCD_CHECKS} {PRODUCT}", "install/weed", "etcdctl openssl"),
    check(
        "processes/encrypted-backups",
        f"checks.protocols.etcd.backups {QUORATE} {WEED} --encrypted",
        f"{ETCD_CHECKS} {BACKUP}",
        "install/weed",
        "etcdctl openssl age",
    ),
    check(
        "processes/interrupted",
        f"checks.processes.interrupted {QUORATE} {ETCD} --points 8",
        f"{PROCESS_CHECKS} {BACKUP} {DIRECTORY}",
        "install/etcd",
        "strace",
    ),
    # These loads peak at about 70 % of the limit, and at more than twice the limit without the budget.
    check(
        "processes/memory",
        f"checks.processes.limits {QUORATE} --memory-only --only 'gRPC routes' 'gateway routes' 'ZooKeeper routes' 'lists, streamed' 'a large node'",
        f"{PROCESS_CHECKS} {PRODUCT} checks/known-failures.txt",
    ),
    check("processes/durability", f"checks.processes.durability {QUORATE} {CLIENT}", f"{PROCESS_CHECKS} {PRODUCT}", "build/client", "strace", Lane.EXCLUSIVE),
    check(
        "processes/faults",
        f"checks.processes {QUORATE} --jobs 2 under-load",
        f"{PROCESS_CHECKS} {LIBRARY} crates/kv crates/witness",
        "build/client install/weed",
        "etcd ip nft strace fusermount3 openssl",
        Lane.EXCLUSIVE,
    ),
    check(
        "processes/surroundings",
        f"checks.processes {QUORATE} --jobs 4 mtu-of-preferred silent-addresses+s3 slow-lookups+quorate blocked-logs no-name-servers client-names",
        f"{PROCESS_CHECKS} {NETWORK} {LISTENERS} {CLI} crates/node crates/witness",
        "build/client install/weed",
        "ip nft dnsmasq dig",
        Lane.EXCLUSIVE,
    ),
    # The simulation of members varies the pairs. Real timing is not repeatable, so these are fixed.
    check(
        "processes/pairs",
        f"checks.processes {QUORATE} --jobs 3 recovery.learner.after.corrupt-store.follower.auto.1"
        " corrupt-log.leader.after.wiped.follower.auto.1 wiped.leader.after.down.follower.auto+witness.1",
        f"{PROCESS_CHECKS} {PRODUCT}",
        programs="ip nft",
        lane=Lane.EXCLUSIVE,
    ),
    check(
        "packaging/chart",
        f"checks.processes.kubernetes.loopback {QUORATE} {ETCD} --tools target/kubernetes/bin",
        f"checks/processes/kubernetes packaging {CLI}",
        "install/helm install/etcd",
        "etcdctl openssl",
    ),
    Step("packaging/scripts", "python3 -B -m checks.processes.packaging"),
    check("compat/data", f"checks.processes.compat --only data --current {QUORATE}", f"{PROCESS_CHECKS} {PRODUCT}"),
]

TESTS = [
    # The deterministic tests record the coverage marks that they reach.
    Step(
        "test/workspace",
        ': >target/ci/marks\nQUORATE_MARKS="$PWD"/target/ci/marks cargo test --locked --workspace --no-fail-fast',
        Lane.EXCLUSIVE,
        "build/tests",
        optional="mkfs.btrfs etcd curl strace",
    ),
    # The archive has its own thread, so its slow tests are not repeated.
    Step(
        "test/six-threads",
        "QUORATE_TEST_CLIENT_THREADS=6 cargo test --locked --workspace --test api -- --skip archive:: --skip timelines::",
        Lane.EXCLUSIVE,
        "build/tests",
        inputs=f"{ETCD_API} crates/zookeeper crates/consul",
    ),
    Step(
        "test/real-time",
        "cargo test --locked --workspace --test all -- --ignored slow_apply:: | tee target/ci/real-time\ngrep -q ' 1 passed' target/ci/real-time",
        Lane.EXCLUSIVE,
        "build/tests",
        inputs=LIBRARY,
    ),
    Step(
        "test/schedules",
        "checks/simulation/schedules/run --lint",
        Lane.BACKGROUND,
        inputs=f"""checks/simulation/schedules {CARGO} {RUST_LINTS} {TESTKIT} crates/kv crates/marks crates/proto crates/env crates/quorate
        crates/member/src/gate/list_threads.rs crates/member/src/gate/workers.rs crates/member/src/store/shared_kv.rs""",
    ),
    Step("test/alerts", "promtool test rules packaging/monitoring/alerts_test.yml", programs="promtool"),
    Step("tools/ci", "python3 -B -m unittest discover --buffer .ci"),
    Step(
        "tools/client",
        lint_workspace("checks/protocols/etcd", "interop") + "\ncargo test --locked --manifest-path checks/protocols/etcd/Cargo.toml --target-dir target/interop",
        Lane.BACKGROUND,
        "build/client",
        inputs=f"{ETCD_CHECKS} {RUST_LINTS}",
    ),
    Step(
        "tools/benchmarks",
        lint_workspace("checks/benchmarks", "bench"),
        Lane.BACKGROUND,
        programs=PROTOC,
        inputs=f"checks/benchmarks checks/support/conformance {CARGO} {RUST_LINTS} {TESTKIT} {LIBRARY} crates/kv crates/proto",
    ),
    # Without its default feature, this workspace needs no C++ compiler.
    Step(
        "tools/fuzz",
        lint_workspace("checks/protocols/fuzz", "fuzz", "--no-default-features"),
        Lane.BACKGROUND,
        inputs=f"""checks/protocols/fuzz {CARGO} {RUST_LINTS} {TESTKIT} {LIBRARY} {ETCD_API} {AUTHENTICATION}
        crates/archive crates/backup crates/kv crates/zookeeper-proto crates/cli/tests/fixtures""",
    ),
    Step(
        "bugs",
        "python3 -m checks.proof bugs --slice 12",
        Lane.BACKGROUND,
        "install/python build/tests",
        inputs=f"checks/proof checks/simulation {HARNESS} {TESTKIT} {LIBRARY} crates/kv crates/archive",
    ),
]

STEPS = PREPARATION + LINTS + PROTOCOLS + PROCESSES + TESTS + CARGO_LINTS

FULL_STEPS = [
    Step("full/packages", ".ci/packages", Lane.CARGO),
    Step("full/benchmarks", "cargo test --locked --manifest-path checks/benchmarks/Cargo.toml --target-dir target/bench", Lane.BACKGROUND, programs=PROTOC),
    Step("full/marks", "target/debug/quorate-marks --seeds 0 --tests target/ci/marks", needs="test/workspace"),
    check("full/drill", f"checks.processes {QUORATE} drill --minutes 0", PRODUCT, programs="ip nft openssl", lane=Lane.EXCLUSIVE),
    Step("full/instructions", "CARGO_PROFILE_RELEASE_DEBUG=false checks/benchmarks/instructions", Lane.BACKGROUND, programs="valgrind"),
]

# A part of `test/workspace`, for `.ci/quick`.
ON_REQUEST = [
    Step(
        "architecture",
        "cargo test --locked --workspace --quiet --test all --bin quorate -- architecture:: docs:: packaging:: flags::table:: reference::",
        Lane.CARGO,
    ),
]
