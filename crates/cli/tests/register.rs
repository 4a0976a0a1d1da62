//! `quorate register` publishes what a Consul agent would with the same files, or fails.

use std::fs;
use std::process::Output;

use serde_json::{Value, json};

use crate::common::{self, Server, admin, ends, free_port, quorate, quorate_ok, says, wait_for};

struct Catalog {
    server: Server,
    address: String,
}

impl Catalog {
    async fn start(test: &str) -> Catalog {
        let address = format!("127.0.0.1:{}", free_port());
        let port = format!("--listen-consul-urls=http://{address}");
        let server = common::single(test, &[&port, "--consul-check-networks=127.0.0.0/8"]).await;
        let ask = || admin::http(&address, "PUT /v1/catalog/deregister", &[], r#"{"Node": "none"}"#).0;
        wait_for("the catalog", async || (ask() == 200).then_some(())).await;
        Catalog { server, address }
    }

    /// Registers a directory with these files, in this order.
    fn register(&self, files: &[&str]) -> Output {
        let dir = self.server.data_dir.with_file_name("consul.d");
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir(&dir).unwrap();
        for (number, text) in files.iter().enumerate() {
            fs::write(dir.join(format!("{number}.hcl")), text).unwrap();
        }
        quorate(
            &["register", dir.to_str().unwrap(), "--http-addr", &self.address],
            None,
        )
    }

    #[track_caller]
    fn put(&self, path: &str) {
        let (status, _, text) = admin::http(&self.address, &format!("PUT /v1/agent/{path}"), &[], "");
        assert_eq!(status, 200, "{path}: {text}");
    }

    fn instances(&self, query: &str) -> Vec<Value> {
        let (_, _, text) = admin::http(&self.address, &format!("GET /v1/health/service/{query}"), &[], "");
        serde_json::from_str(&text).expect("a list")
    }

    fn addresses(&self, query: &str) -> Value {
        let address = |it: &Value| match &it["Service"]["Address"] {
            own if own == "" => it["Node"]["Address"].clone(),
            own => own.clone(),
        };
        self.instances(query).iter().map(address).collect()
    }

    /// The IDs and notes of the checks of a service's only instance.
    fn checks(&self, service: &str) -> Value {
        let [instance] = &self.instances(service)[..] else {
            panic!("{service} has not one instance");
        };
        let checks = instance["Checks"].as_array().unwrap().iter();
        checks
            .map(|it| (it["CheckID"].as_str().unwrap(), it["Notes"].clone()))
            .collect()
    }
}

fn printed(output: &Output) -> String {
    Vec::from_iter(String::from_utf8_lossy(&output.stdout).split_whitespace()).join(" ")
}

#[tokio::test]
async fn a_service_has_the_address_that_its_agent_advertises() {
    let catalog = Catalog::start("register-address").await;
    let web = r#"service { name = "web" port = 80 check { ttl = "1h" } }"#;
    let (bind, template) = (
        r#"bind_addr = "127.0.0.8""#,
        r#"bind_addr = "{{ GetPrivateIP }}""#,
    );
    let advertise = r#"advertise_addr = "127.0.0.7""#;
    for (files, address) in [
        (&[web, r#"bind_addr = "0.0.0.0""#][..], "127.0.0.1"),
        (&[web, bind], "127.0.0.8"),
        (&[advertise, web, bind], "127.0.0.7"),
        (&[template, web, advertise], "127.0.0.7"),
        (&[advertise, web, r#"{"Advertise_Addr": "[::1]"}"#], "::1"),
        (
            &[template, &web.replace("port", r#"address = "127.0.0.9" port"#)],
            "127.0.0.9",
        ),
    ] {
        ends(&catalog.register(files), 0, &[]);
        catalog.put("check/pass/service:web");
        assert_eq!(catalog.addresses("web?passing"), json!([address]), "{files:?}");
        catalog.put("service/deregister/web");
    }

    let refused = catalog.register(&[template, web]);
    ends(&refused, 1, &["left out"]);
    says(&printed(&refused), &["bind_addr", "GetPrivateIP"]);
    assert_eq!(catalog.addresses("web"), json!([]));

    let host = r#"advertise_addr_ipv6 = "::1" check { name = "disk" ttl = "1h" status = "passing" }"#;
    ends(&catalog.register(&[advertise, host, web]), 0, &[]);
    assert_eq!(
        catalog.instances("web")[0]["Service"]["TaggedAddresses"]["lan_ipv6"],
        json!({"Address": "::1", "Port": 80})
    );
    catalog.put("check/pass/service:web");
    catalog.put("check/fail/disk");
    assert_eq!(catalog.addresses("web?passing"), json!([]));
}

#[tokio::test]
async fn a_former_address_is_replaced_or_reported() {
    let catalog = Catalog::start("register-again").await;
    let web = r#"service { name = "web" check { ttl = "1h" } }"#;
    let at = |address: &str| catalog.register(&[&format!("advertise_addr = {address:?}"), web]);
    ends(&catalog.register(&[web]), 0, &[]);
    catalog.put("check/pass/service:web");
    ends(&at("127.0.0.1"), 0, &[]);
    assert_eq!(catalog.addresses("web?passing"), json!(["127.0.0.1"]));

    ends(&catalog.register(&[web]), 0, &[]);
    ends(&at("127.0.0.7"), 0, &[]);
    assert_eq!(catalog.addresses("web"), json!(["127.0.0.7"]));

    // This could as well be a second host behind a load balancer.
    let moved = at("127.0.0.8");
    ends(&moved, 1, &["another address"]);
    says(&printed(&moved), &["?node="]);
    catalog.put("service/deregister/web?node=127.0.0.7");
    ends(&at("127.0.0.8"), 0, &[]);
    assert_eq!(catalog.addresses("web"), json!(["127.0.0.8"]));
}

#[tokio::test]
async fn a_token_or_a_node_outside_ascii_is_a_valid_header() {
    let catalog = Catalog::start("register-utf-8").await;
    let web = r#"{"Node": "zürich", "Address": "127.0.0.9", "Service": {"Service": "web"}}"#;
    assert_eq!(
        admin::http(&catalog.address, "PUT /v1/catalog/register", &[], web).0,
        200
    );
    let (_, head, _) = admin::http(
        &catalog.address,
        "GET /v1/agent/service/web?node=z%C3%BCrich",
        &[],
        "",
    );
    says(&head, &["x-quorate-node: zürich"]);

    let file = catalog.server.data_dir.with_file_name("db.hcl");
    fs::write(&file, r#"service { name = "db" }"#).unwrap();
    let address = format!("--http-addr={}", catalog.address);
    quorate_ok(&[
        "register",
        file.to_str().unwrap(),
        &address,
        "--token=zoë:mot-de-passé",
    ]);
    assert_eq!(catalog.addresses("db"), json!(["127.0.0.1"]));
}

#[tokio::test]
async fn a_refused_registration_keeps_the_instance_at_its_former_address() {
    let catalog = Catalog::start("register-refused").await;
    ends(&catalog.register(&[r#"service { name = "web" }"#]), 0, &[]);
    let outside = r#"service { name = "web" check { tcp = "[::1]:1" interval = "1h" } }"#;
    ends(
        &catalog.register(&[r#"advertise_addr = "127.0.0.7""#, outside]),
        1,
        &["left out"],
    );
    assert_eq!(catalog.addresses("web?passing"), json!(["127.0.0.1"]));
}

#[tokio::test]
async fn a_host_that_looks_like_a_load_balancer_is_told_the_remedy() {
    let catalog = Catalog::start("register-two-addresses").await;
    let files = [
        r#"advertise_addr = "127.0.0.7" service { name = "web" }"#,
        r#"service { name = "db" address = "127.0.0.8" }"#,
    ];
    assert!(!printed(&catalog.register(&files[..1])).contains("409"));
    let output = catalog.register(&files);
    ends(&output, 0, &[]);
    says(&printed(&output), &["409", "X-Forwarded-For"]);
    let header = ["X-Forwarded-For: 127.0.0.1"];
    let status = |headers| {
        admin::http(
            &catalog.address,
            "PUT /v1/agent/maintenance?enable=true",
            headers,
            "",
        )
        .0
    };
    assert_eq!((status(&[]), status(&header)), (409, 200));
    assert_eq!(
        (catalog.addresses("web?passing"), catalog.addresses("db?passing")),
        (json!([]), json!([]))
    );
}

/// Consul 1.7.3 has the same checks for `web` and `both`.
#[tokio::test]
async fn a_later_definition_drops_no_check() {
    let catalog = Catalog::start("register-checks").await;
    let first = r#"
        service { name = "web" port = 80 checks = [{ ttl = "1h" notes = "own" }, { id = "age" args = ["true"] }] }
        check { name = "alive" service_id = "web" ttl = "1h" notes = "separate" }
        service { name = "both" check { ttl = "1h" notes = "singular" } checks = [{ ttl = "1h" notes = "plural" }] }
        service { name = "a" check { id = "port" tcp = "localhost:1" interval = "1h" notes = "a" } }"#;
    let second = r#"
        service { name = "web" port = 8080 check { id = "age" ttl = "1h" notes = "later" } }
        service { name = "b" check { id = "port" tcp = "localhost:1" interval = "1h" notes = "b" } }"#;
    ends(&catalog.register(&[first, second]), 0, &[]);
    assert_eq!(catalog.instances("web")[0]["Service"]["Port"], 8080);
    for (service, checks) in [
        (
            "web",
            json!({"service:web:1": "own", "age": "later", "alive": "separate"}),
        ),
        (
            "both",
            json!({"service:both:1": "plural", "service:both:2": "singular"}),
        ),
        ("a", json!({"port@a": "a"})),
        ("b", json!({"port": "b"})),
    ] {
        assert_eq!(catalog.checks(service), checks);
    }

    // A check that cannot be carried over is not overridden by its service, nor one that would lose its heartbeats.
    let refused = catalog.register(&[
        r#"service { name = "backup" check { args = ["true"] } } service { name = "db" check { id = "up" ttl = "1h" } }"#,
        r#"service { name = "backup" } check { name = "up" ttl = "1h" }"#,
    ]);
    ends(&refused, 1, &["2 definitions were left out"]);
    assert_eq!(
        (catalog.addresses("backup"), catalog.addresses("db")),
        (json!([]), json!([]))
    );
}
