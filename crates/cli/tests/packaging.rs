//! What `packaging/` starts: the commands, settings and health checks of its files with the real program,
//! where each container or machine is a process with ports of its own.

use crate::common;

use std::fs;
use std::path::Path;
use std::process::Command;

use common::certs::Certs;
use common::{
    QUORATE, Server, free_port, fresh_dir, http_get, quorate_ok, quorate_until_ok, run_to_end, serve_command,
    wait_for,
};
use saphyr_parser::{Event, Parser, StrInput};
use serde_json::{Map, Value};

fn packaging(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../packaging")
        .join(file);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The documents of a YAML file. Every value is a text, a list or a map.
struct Documents<'a> {
    events: Parser<'a, StrInput<'a>>,
    anchors: Vec<(usize, Value)>,
}

impl<'a> Documents<'a> {
    fn next(&mut self) -> Event<'a> {
        let event = self.events.next_event().expect("more").expect("valid YAML");
        event.0
    }

    fn value(&mut self, event: Event<'a>) -> Value {
        let (anchor, value) = match event {
            Event::Scalar(text, _, anchor, _) => (anchor, Value::String(text.into_owned())),
            Event::Alias(anchor) => {
                let mut known = self.anchors.iter();
                let (_, value) = known.find(|(known, _)| *known == anchor).expect("an anchor");
                return value.clone();
            }
            Event::SequenceStart(anchor, _) => {
                let mut items = Vec::new();
                loop {
                    match self.next() {
                        Event::SequenceEnd => break (anchor, Value::Array(items)),
                        event => items.push(self.value(event)),
                    }
                }
            }
            Event::MappingStart(anchor, _) => {
                let mut keys = Map::new();
                loop {
                    let key = match self.next() {
                        Event::MappingEnd => break (anchor, Value::Object(keys)),
                        Event::Scalar(key, ..) => key.into_owned(),
                        other => panic!("{other:?} is no key"),
                    };
                    let event = self.next();
                    match self.value(event) {
                        Value::Object(merged) if key == "<<" => keys.extend(merged),
                        value => assert!(keys.insert(key.clone(), value).is_none(), "{key} is there twice"),
                    }
                }
            }
            other => panic!("{other:?} is no value"),
        };
        self.anchors.push((anchor, value.clone()));
        value
    }
}

fn yaml(text: &str) -> Vec<Value> {
    let mut documents = Documents {
        events: Parser::new_from_str(text),
        anchors: Vec::new(),
    };
    let mut all = Vec::new();
    loop {
        match documents.next() {
            Event::StreamEnd => return all,
            Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd | Event::Nothing => {}
            event => all.push(documents.value(event)),
        }
    }
}

fn texts(list: &Value) -> Vec<String> {
    let items = list.as_array().expect("a list").iter();
    items
        .map(|item| item.as_str().expect("a text").to_owned())
        .collect()
}

/// Three machines that know each other by name, as processes.
struct Machines {
    names: [&'static str; 3],
    servers: Vec<Server>,
}

impl Machines {
    fn new(dir: &Path, names: [&'static str; 3]) -> Machines {
        let ports = [0; 3].map(|_| (free_port(), free_port()));
        let server = |at: usize| Server::with_ports(dir, &format!("n{at}"), ports[at], "", &[]);
        Machines {
            names,
            servers: (0..3).map(server).collect(),
        }
    }

    /// What a setting of this machine is here.
    fn here(&self, at: usize, setting: &str) -> String {
        let own = &self.servers[at];
        let mut setting = setting
            .replace("http://0.0.0.0:2379", &own.url())
            .replace("http://0.0.0.0:2380", &own.peer_url())
            .replace("/data/", "/var/lib/quorate/")
            .replace("/var/lib/quorate", &own.data_dir.display().to_string());
        for (name, server) in self.names.iter().zip(&self.servers) {
            setting = setting
                .replace(&format!("http://{name}:2379"), &server.url())
                .replace(&format!("http://{name}:2380"), &server.peer_url());
        }
        setting
    }

    /// Runs `command`, which begins with the name of the program.
    fn start(&mut self, at: usize, command: &[String], variables: &[(String, String)]) {
        assert_eq!(command[..2], ["quorate", "serve"]);
        let args: Vec<String> = command[2..].iter().map(|arg| self.here(at, arg)).collect();
        let variables = variables.iter().map(|(name, value)| (name, self.here(at, value)));
        let mut command = serve_command(&args);
        command.envs(variables);
        self.servers[at].start_by(command);
    }

    /// Every member serves, and all have one store.
    async fn serve(&mut self) {
        for server in &mut self.servers {
            server.wait_until_led().await;
        }
        quorate_until_ok(&["put", "a", "everywhere", "--endpoints", &self.servers[0].url()]).await;
        for server in &self.servers {
            let value = quorate_ok(&["get", "a", "--endpoints", &server.url()]);
            assert!(value.contains("everywhere"), "{value}");
        }
    }
}

#[tokio::test]
async fn the_compose_file_starts_a_cluster_whose_health_is_seen() {
    let dir = fresh_dir("compose");
    let file = &yaml(&packaging("container/compose.yaml"))[0];
    let mut machines = Machines::new(dir.path(), ["n1", "n2", "n3"]);
    for (at, name) in machines.names.into_iter().enumerate() {
        let service = &file["services"][name];
        let settings = service["environment"].as_object().expect("settings").iter();
        let settings =
            settings.map(|(name, value)| (name.clone(), value.as_str().expect("a text").to_owned()));
        machines.start(at, &texts(&service["command"]), &settings.collect::<Vec<_>>());
    }
    machines.serve().await;

    let is_healthy = |server: &Server| passes_health_check(&[("ETCDCTL_ENDPOINTS", server.url())]);
    assert!(is_healthy(&machines.servers[1]));
    machines.servers[1].kill();
    assert!(!is_healthy(&machines.servers[1]));
}

/// Runs the image's health check with these variables.
fn passes_health_check(variables: &[(&str, String)]) -> bool {
    let image = packaging("container/Dockerfile");
    let (_, check) = image.split_once("HEALTHCHECK ").expect("a health check");
    let (_, check) = check.split_once(" CMD ").expect("a command");
    let check: Vec<String> = serde_json::from_str(check.lines().next().expect("a line")).expect("a list");
    assert_eq!(check[0], "quorate");
    let mut command = Command::new(QUORATE);
    command
        .args(&check[1..])
        .env_clear()
        .envs(variables.iter().cloned());
    // The machine may be slow.
    command.env("ETCDCTL_DIAL_TIMEOUT", "60s");
    command.output().expect("it ends").status.success()
}

#[tokio::test]
async fn the_health_check_needs_no_user_with_or_without_tls() {
    let dir = fresh_dir("health-with-auth");
    let certs = Certs::create(dir.path());
    let (mut server, secure) = certs.server(dir.path());
    server.add_flag("--bcrypt-cost=4");
    server.add_flag("--client-cert-auth");
    server.start_and_serve().await;
    quorate_ok(&["user", "add", "root:secret", "--endpoints", &server.url()]);
    quorate_ok(&["auth", "enable", "--endpoints", &server.url()]);
    assert!(passes_health_check(&[("ETCDCTL_ENDPOINTS", server.url())]));
    let with_tls = [
        ("ETCDCTL_ENDPOINTS", secure),
        ("ETCDCTL_CACERT", certs.file("ca.crt")),
        ("ETCDCTL_CERT", certs.file("me.crt")),
        ("ETCDCTL_KEY", certs.file("me.key")),
    ];
    assert!(passes_health_check(&with_tls));
    assert!(!passes_health_check(&with_tls[..2]), "it has no certificate");
}

#[tokio::test]
async fn the_image_serves_its_old_volume_and_one_that_was_restored() {
    let dir = fresh_dir("image-restore");
    let mut server = Server::single(dir.path(), &[]);
    let (client, peer, image) = (server.url(), server.peer_url(), packaging("container/Dockerfile"));
    common::says(
        &image,
        &["WORKDIR /var/lib/quorate\n", r#"CMD ["quorate", "serve"]"#],
    );
    let mut serve = async |volume: &Path| {
        if server.is_running() {
            server.kill();
        }
        let listen = [
            format!("--listen-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
        ];
        let mut command = serve_command(&listen);
        let settings = image
            .lines()
            .filter_map(|line| line.strip_prefix("ENV ")?.split_once('='));
        command.current_dir(volume).envs(settings);
        server.start_by(command);
        server.wait_until_led().await;
    };
    let [old, new, file] =
        ["old", "new", "backup.db"].map(|name| dir.path().join(name).display().to_string());
    fs::create_dir(&old).expect("a volume");
    serve(Path::new(&old)).await;
    assert!(Path::new(&old).join("quorate.data/identity").exists());
    quorate_ok(&["put", "a", "precious", "--endpoints", &client]);
    quorate_ok(&["snapshot", "save", &file, "--endpoints", &client]);
    let cluster = format!("--initial-cluster=default={peer}");
    quorate_ok(&["snapshot", "restore", &file, "--data-dir", &new, &cluster]);
    for volume in [new, old] {
        serve(Path::new(&volume)).await;
        common::says(
            &quorate_until_ok(&["get", "a", "--endpoints", &client]).await,
            &["precious"],
        );
    }
}

#[tokio::test]
async fn the_stateful_set_starts_a_cluster_that_passes_its_probes() {
    let dir = fresh_dir("stateful-set");
    let documents = yaml(&packaging("kubernetes.yaml"));
    let set = documents
        .iter()
        .find(|document| document["kind"] == "StatefulSet")
        .expect("a StatefulSet");
    assert_eq!(set["spec"]["replicas"], "3");
    // The members' names are those of the service without an address.
    let headless = documents
        .iter()
        .find(|document| document["spec"]["clusterIP"] == "None");
    let headless = headless.expect("a headless service");
    assert_eq!(set["spec"]["serviceName"], headless["metadata"]["name"]);
    let names = [0, 1, 2].map(|at| {
        let service = headless["metadata"]["name"].as_str().expect("a name");
        &*format!("quorate-{at}.{service}").leak()
    });
    let container = &set["spec"]["template"]["spec"]["containers"][0];
    // The root file system is read-only, and `backup verify` needs scratch space.
    let mounts = container["volumeMounts"].as_array().expect("mounts");
    let tmp = mounts.iter().find(|mount| mount["mountPath"] == "/tmp");
    let volume = &set["spec"]["template"]["spec"]["volumes"][0];
    assert_eq!(tmp.expect("a volume at /tmp")["name"], volume["name"]);
    let mut machines = Machines::new(dir.path(), names);
    for at in 0..3 {
        let args = texts(&container["args"]).into_iter();
        let args = args.map(|arg| arg.replace("$(POD_NAME)", &format!("quorate-{at}")));
        let args = args.map(|arg| arg.replace(".$(POD_NAMESPACE).svc", ""));
        let variables = container["env"].as_array().expect("variables").iter();
        let variables = variables.filter_map(|variable| {
            let (name, value) = (variable["name"].as_str()?, variable["value"].as_str()?);
            Some((name.to_owned(), value.to_owned()))
        });
        machines.start(at, &args.collect::<Vec<_>>(), &variables.collect::<Vec<_>>());
    }
    machines.serve().await;
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        let path = container[probe]["httpGet"]["path"].as_str().expect("a path");
        let port = machines.servers[2].client_port;
        wait_for(&format!("{path} to be answered"), async || {
            http_get(port, path).filter(|answer| answer.starts_with("HTTP/1.1 200"))
        })
        .await;
    }
}

#[tokio::test]
async fn the_unit_starts_a_member_with_the_settings_of_its_file() {
    let dir = fresh_dir("unit");
    let unit = packaging("debian/quorate.service");
    let line = |name: &str| {
        let mut lines = unit.lines();
        let found = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        found.unwrap_or_else(|| panic!("{name} in {unit}"))
    };
    let command: Vec<String> = line("ExecStart").split(' ').map(str::to_owned).collect();
    assert_eq!(command, ["/usr/bin/quorate", "serve"]);
    let setting = |text: &str| {
        let (name, value) = text.split_once('=').expect("NAME=value");
        (name.to_owned(), value.to_owned())
    };
    let defaults: Vec<_> = line("Environment").split(' ').map(setting).collect();
    let example = packaging("debian/quorate.default");
    let example = example.lines().filter_map(|line| line.strip_prefix("# "));
    let example: Vec<_> = example
        .filter(|line| line.starts_with("ETCD_"))
        .map(setting)
        .collect();
    assert!(example.len() >= 5, "{example:?}");

    let mut machines = Machines::new(dir.path(), ["10.0.0.1", "10.0.0.2", "10.0.0.3"]);
    for at in 0..3 {
        // The file is the first member's. The others have their own name and address.
        let of_this = |(name, value): &(String, String)| {
            let value = match &name[..] {
                "ETCD_INITIAL_CLUSTER" => value.clone(),
                _ => value
                    .replace("10.0.0.1", machines.names[at])
                    .replace("n1", &format!("n{}", at + 1))
                    .replace(",http://127.0.0.1:2379", ""),
            };
            (name.clone(), value)
        };
        let settings: Vec<_> = defaults.iter().chain(&example).map(of_this).collect();
        machines.start(at, &["quorate".to_owned(), "serve".to_owned()], &settings);
    }
    machines.serve().await;

    let (code, said) = run_to_end(&["--nonsense".to_owned()]).await;
    let not_again: Vec<&str> = line("RestartPreventExitStatus").split(' ').collect();
    assert!(not_again.contains(&&*code.to_string()), "{code}: {said}");
    assert!(not_again.contains(&"5"), "a member that was removed stays down");
}

#[tokio::test]
async fn a_member_with_default_settings_follows_the_name_of_its_host() {
    let dir = fresh_dir("renamed");
    let mut server = Server::single(dir.path(), &[]);
    for (name, command) in [
        ("before", &["put", "key", "value"][..]),
        ("after", &["get", "key"]),
    ] {
        server.start_by(serve_command(&[
            format!("--name={name}"),
            format!("--data-dir={}", server.data_dir.display()),
            format!("--listen-client-urls={}", server.url()),
            format!("--listen-peer-urls={}", server.peer_url()),
        ]));
        server.wait_until_led().await;
        quorate_ok(&[command, &["--endpoints", &server.url()]].concat());
        server.kill();
    }
}

#[test]
fn every_package_refuses_an_empty_start() {
    common::says(&quorate_ok(&["serve", "--help"]), &["--refuse-empty-start"]);
    for (file, setting) in [
        ("container/Dockerfile", "ENV ETCD_REFUSE_EMPTY_START=true"),
        ("container/compose.yaml", r#"ETCD_REFUSE_EMPTY_START: "true""#),
        (
            "debian/quorate.service",
            "Environment=ETCD_REFUSE_EMPTY_START=true",
        ),
        (
            "kubernetes.yaml",
            r#"- {name: ETCD_REFUSE_EMPTY_START, value: "true"}"#,
        ),
    ] {
        assert!(
            packaging(file).lines().any(|line| line.trim() == setting),
            "{file}"
        );
    }
}
