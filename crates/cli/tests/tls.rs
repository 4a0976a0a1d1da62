//! TLS for clients and between members, with certificates as operators have them.

use crate::common;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use common::certs::Certs;
use common::{Cluster, Server, free_port, http_get, quorate, quorate_ok, refuses, says, wait_for};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType, ExtendedKeyUsagePurpose,
    IsCa, KeyPair, KeyUsagePurpose,
};

/// An authority, with its certificate in a file.
struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: PathBuf,
    file: String,
}

impl Authority {
    fn new(dir: &Path, name: &str) -> Authority {
        Authority::with(dir, name, Vec::new())
    }

    fn with(dir: &Path, name: &str, extensions: Vec<CustomExtension>) -> Authority {
        let mut params = CertificateParams::new([]).expect("parameters");
        params.custom_extensions = extensions;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        let issuer = CertifiedIssuer::self_signed(params, key).expect("an authority");
        let file = dir.join(format!("{name}.crt"));
        fs::write(&file, issuer.pem()).expect("a file");
        Authority {
            issuer,
            dir: dir.to_owned(),
            file: file.display().to_string(),
        }
    }

    /// A certificate for this machine. Returns the paths of `name.crt`, as saved on Windows and with the
    /// authority's before it, and of `name.key`.
    fn issue(&self, name: &str) -> (String, String) {
        self.issue_for(name, &["localhost", "127.0.0.1"])
    }

    fn issue_for(&self, name: &str, hosts: &[&str]) -> (String, String) {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).expect("parameters");
        params.distinguished_name.push(DnType::CommonName, name);
        self.sign(name, params)
    }

    fn sign(&self, name: &str, mut params: CertificateParams) -> (String, String) {
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let key = KeyPair::generate().expect("a key");
        let cert = params.signed_by(&key, &self.issuer).expect("a certificate");
        let text = format!("\u{feff}authority\n{}{name}\n{}", self.issuer.pem(), cert.pem());
        let file = |end: &str| self.dir.join(format!("{name}.{end}"));
        fs::write(file("crt"), text.replace('\n', "\r\n")).expect("a file");
        fs::write(file("key"), key.serialize_pem()).expect("a file");
        ["crt", "key"].map(|end| file(end).display().to_string()).into()
    }
}

/// Checks that a command fails and says this.
fn refused(args: &[&str], said: &str) {
    let output = quorate(args, None);
    assert!(!output.status.success(), "{args:?}");
    says(&String::from_utf8_lossy(&output.stderr), &[said]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_need_a_certificate_and_renewed_ones_count_at_once() {
    let dir = common::fresh_dir("tls");
    let authority = Authority::new(dir.path(), "authority");
    let (cert, key) = authority.issue("server");
    let port = free_port();
    let mut server = Server::single(dir.path(), &[]);
    for flag in [
        format!("--listen-client-urls={},https://127.0.0.1:{port}", server.url()),
        format!("--cert-file={cert}"),
        format!("--key-file={key}"),
        format!("--trusted-ca-file={}", authority.file),
    ] {
        server.add_flag(&flag);
    }
    server.start_and_serve().await;

    let secure = format!("https://127.0.0.1:{port}");
    let (client, client_key) = authority.issue("client");
    let with = |ca: &str, args: &[&str]| -> Vec<String> {
        let options = ["--endpoints", &secure, "--cacert", ca, "--dial-timeout", "60s"];
        args.iter().chain(&options).map(|arg| (*arg).to_owned()).collect()
    };
    let run = |args: Vec<String>| quorate(&args.iter().map(String::as_str).collect::<Vec<_>>(), None);
    let pair = ["--cert", &client, "--key", &client_key];
    let put = with(&authority.file, &[&["put", "k", "v"][..], &pair].concat());
    let done = run(put);
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    let bare = run(with(&authority.file, &["get", "k"]));
    let why = String::from_utf8_lossy(&bare.stderr).into_owned();
    assert!(!bare.status.success() && why.contains("certificate"), "{why}");

    // The other scheme on either port.
    let said = http_get(port, "/version").expect("an answer");
    says(&said, &["HTTP/1.1 400", "https://"]);
    refused(
        &["get", "k", "--endpoints", &secure.replace("https:", "http:")],
        "--cacert",
    );
    let wrong = server.url().replace("http:", "https:");
    refused(
        &["get", "k", "--endpoints", &wrong, "--insecure-skip-tls-verify"],
        "does not use TLS",
    );

    // Another authority's certificate in the same files.
    let other = Authority::new(dir.path(), "other");
    let get = || with(&other.file, &[&["get", "k"][..], &pair].concat());
    let why = String::from_utf8_lossy(&run(get()).stderr).into_owned();
    assert!(why.contains("signed by an unknown authority"), "{why}");
    server.explain("replaced-certificate");
    other.issue("server");
    wait_for("the new certificate to be shown", async || {
        run(get()).status.success().then_some(())
    })
    .await;
}

#[tokio::test]
async fn what_cannot_work_is_refused_with_the_file_and_the_remedy() {
    let dir = common::fresh_dir("tls-refused");
    let authority = Authority::new(dir.path(), "authority");
    let (cert, key) = authority.issue("server");
    let (_, other_key) = authority.issue("other");
    let server = Server::single(dir.path(), &[]);
    let secure = "--listen-client-urls=https://127.0.0.1:0".to_owned();
    for (flags, said) in [
        (vec![], "--cert-file and --key-file"),
        (vec![format!("--cert-file={cert}")], "must be used together"),
        (
            vec![format!("--cert-file={cert}"), format!("--key-file={other_key}")],
            "other.key does not match any certificate",
        ),
        (
            vec![format!("--cert-file={key}"), format!("--key-file={key}")],
            "server.key: contains no certificate",
        ),
        (
            vec![format!("--cert-file={cert}"), "--key-file=missing.key".to_owned()],
            "cannot read missing.key",
        ),
        (
            ["--auto-tls", "--peer-auto-tls", "--peer-client-cert-auth"]
                .map(str::to_owned)
                .to_vec(),
            "--peer-client-cert-auth requires --peer-trusted-ca-file",
        ),
    ] {
        let flags = [server.flags(), std::slice::from_ref(&secure), &flags].concat();
        refuses(&flags, 2, &[said]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_change_to_tls_one_by_one() {
    let mut cluster = Cluster::start("tls-members", 3, &[]).await;
    let authority = Authority::new(cluster.dir.path(), "authority");
    let put = |server: &Server| {
        let args = ["put", "k", &server.name, "--endpoints", &server.url()];
        quorate(&args, None).status.success().then_some(())
    };
    // Each learns to speak TLS first, and then listens with it.
    for listens in [false, true] {
        for at in 0..3 {
            let server = &mut cluster.servers[at];
            server.terminate();
            server.wait_for_end().await;
            if listens {
                server.peer_port = free_port();
                let url = format!("https://127.0.0.1:{}", server.peer_port);
                server.add_flag(&format!("--listen-peer-urls={url}"));
                server.add_flag(&format!("--initial-cluster={}={url}", server.name));
            } else {
                let (cert, key) = authority.issue(&server.name);
                server.add_flag(&format!("--peer-cert-file={cert}"));
                server.add_flag(&format!("--peer-key-file={key}"));
                server.add_flag(&format!("--peer-trusted-ca-file={}", authority.file));
            }
            server.start_and_serve().await;
            for server in &cluster.servers {
                wait_for("a write at every member", async || put(server)).await;
            }
        }
    }
    let endpoints = cluster.endpoints();
    wait_for("all members to be listed with https", async || {
        let listed = quorate(&["member", "list", "-o", "json", "--endpoints", &endpoints], None);
        let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
        (listed.matches("https://").count() == 3).then_some(())
    })
    .await;
    // Who has no certificate is not let in.
    let peer = format!("https://127.0.0.1:{}", cluster.servers[0].peer_port);
    refused(
        &["get", "k", "--endpoints", &peer, "--cacert", &authority.file],
        "certificate",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_makes_the_certificates_of_a_cluster_and_another_renews_them() {
    let dir = common::fresh_dir("cert");
    let certs = Certs::create(dir.path());
    says(&certs.said, &["member n1 at", "--peer-trusted-ca-file"]);
    let (mut server, secure) = certs.server(dir.path());
    server.start_and_serve().await;
    let get = |name: &str| {
        let options = certs.options(name);
        let options = options.each_ref().map(String::as_str);
        quorate_ok(&[&["put", "k", name, "--endpoints", &secure], &options[..]].concat());
    };
    get("me");
    let before = fs::read(certs.file("n1.crt")).expect("a certificate");
    quorate_ok(&["cert", "renew", &certs.dir]);
    assert_ne!(fs::read(certs.file("n1.crt")).expect("a certificate"), before);
    quorate_ok(&["cert", "add", &certs.dir, "--client", "you"]);
    get("me");
    get("you");

    for (args, said) in [
        (["create", &certs.dir, "--client", "x"], "a CA already exists"),
        (
            ["add", &certs.dir, "--client", "me"],
            "me already has a certificate",
        ),
        (["add", &certs.dir, "--client", "../x"], "invalid name"),
    ] {
        refused(&[&["cert"][..], &args].concat(), said);
    }
    // An authority whose first certificate could not be made is of use all the same.
    let later = dir.path().join("later").display().to_string();
    refused(&["cert", "create", &later, "--client", "../x"], "invalid name");
    quorate_ok(&["cert", "add", &later, "--client", "x"]);

    let key = fs::metadata(certs.file("ca.key")).expect("a key");
    assert_eq!(
        std::os::unix::fs::PermissionsExt::mode(&key.permissions()) & 0o777,
        0o600
    );
}

#[tokio::test]
async fn one_address_serves_clients_with_and_without_tls() {
    let dir = common::fresh_dir("tls-both");
    let authority = Authority::new(dir.path(), "authority");
    let (cert, key) = authority.issue("server");
    let mut server = Server::single(dir.path(), &[]);
    let [both, only] = ["both", "only"].map(|name| dir.path().join(name).display().to_string());
    let urls = [
        server.url(),
        server.url().replace("http:", "https:"),
        format!("unixs://{both}"),
        format!("unix://{both}"),
        format!("unixs://{only}"),
    ];
    for flag in [
        format!("--listen-client-urls={}", urls.join(",")),
        format!("--cert-file={cert}"),
        format!("--key-file={key}"),
        format!("--trusted-ca-file={}", authority.file),
    ] {
        server.add_flag(&flag);
    }
    server.start_and_serve().await;
    let with = ["--cacert", &authority.file, "--cert", &cert, "--key", &key];
    for url in &urls {
        let with = if url.contains("s://") { &with[..] } else { &[] };
        quorate_ok(&[&["put", "k", "v", "--endpoints", url], with].concat());
    }
    refused(
        &["get", "k", "--endpoints", &urls[1], "--cacert", &authority.file],
        "certificate",
    );
    refused(
        &["get", "k", "--endpoints", &format!("unix://{only}")],
        "https://",
    );
    says(&server.log_text(), &["with and without TLS"]);
}

#[tokio::test]
async fn without_a_ca_file_the_system_cas_are_trusted() {
    let dir = common::fresh_dir("tls-system");
    let [in_file, in_dir, other] = ["file", "dir", "other"].map(|name| {
        let dir = dir.path().join(name);
        fs::create_dir(&dir).expect("a directory");
        Authority::new(&dir, name)
    });
    let with_system = |mut command: Command| {
        command
            .env("SSL_CERT_FILE", &in_file.file)
            .env("SSL_CERT_DIR", dir.path().join("system"));
        command
    };
    fs::create_dir(dir.path().join("system")).expect("a directory");
    fs::copy(&in_dir.file, dir.path().join("system/ca.pem")).expect("a copy");
    let (cert, key) = in_file.issue("server");
    let mut server = Server::single(dir.path(), &["--client-cert-auth"]);
    let [clients, peers] = [(); 2].map(|()| format!("https://127.0.0.1:{}", free_port()));
    for flag in [
        format!("--listen-client-urls={},{clients}", server.url()),
        format!("--listen-peer-urls={},{peers}", server.peer_url()),
        format!("--cert-file={cert}"),
        format!("--key-file={key}"),
        format!("--peer-cert-file={cert}"),
        format!("--peer-key-file={key}"),
    ] {
        server.add_flag(&flag);
    }
    // Anyone can get a certificate from a public CA, and would be a client.
    refuses(
        server.flags(),
        2,
        &["--trusted-ca-file", "--client-cert-allowed-hostname"],
    )
    .await;
    server.add_flag("--client-cert-allowed-hostname=127.0.0.1");
    server.start_by(with_system(common::serve_command(server.flags())));
    server.wait_until_led().await;
    says(&server.log_text(), &["any of the system's CAs"]);

    let put = |endpoint: &str, signer: Option<&Authority>| {
        let mut command = with_system(common::without_settings(Command::new(env!(
            "CARGO_BIN_EXE_quorate"
        ))));
        command.args(["put", "k", "v", "--endpoints", endpoint, "--dial-timeout", "60s"]);
        if let Some((cert, key)) = signer.map(|signer| signer.issue("client")) {
            command.args(["--cert", &cert, "--key", &key]);
        }
        command.output().expect("it runs")
    };
    for signer in [&in_file, &in_dir] {
        common::ends(&put(&clients, Some(signer)), 0, &[]);
    }
    for endpoint in [&clients, &peers] {
        for (signer, why) in [
            (Some(&other), "does not trust the CA"),
            (None, "requires a client certificate"),
        ] {
            says(&String::from_utf8_lossy(&put(endpoint, signer).stderr), &[why]);
        }
    }
    // A CA file replaces the system's CAs.
    let mut command = with_system(common::without_settings(Command::new(env!(
        "CARGO_BIN_EXE_quorate"
    ))));
    let output = command
        .args(["get", "k", "--endpoints", &clients, "--cacert", &other.file])
        .output();
    says(
        &String::from_utf8_lossy(&output.expect("it runs").stderr),
        &["signed by an unknown authority"],
    );
}

/// The command of the static pod that kubeadm writes, in Kubernetes 1.29 and 1.34.
#[tokio::test]
async fn kubeadms_flags_start_a_member() {
    for check in [
        "--experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s",
        "--feature-gates=InitialCorruptCheck=true --watch-progress-notify-interval=5s",
    ] {
        let dir = common::fresh_dir("kubeadm");
        let authority = Authority::new(dir.path(), "ca");
        let ((cert, key), (peer_cert, peer_key)) = (authority.issue("server"), authority.issue("peer"));
        let [clients, peers, metrics] = [free_port(), free_port(), free_port()];
        let (ca, data) = (&authority.file, dir.path().join("data"));
        let flags = format!(
            "--advertise-client-urls=https://127.0.0.1:{clients} --cert-file={cert} --client-cert-auth=true \
             --data-dir={} {check} --initial-advertise-peer-urls=https://127.0.0.1:{peers} \
             --initial-cluster=control-plane=https://127.0.0.1:{peers} --key-file={key} \
             --listen-client-urls=https://127.0.0.1:{clients} --listen-metrics-urls=http://127.0.0.1:{metrics} \
             --listen-peer-urls=https://127.0.0.1:{peers} --name=control-plane --peer-cert-file={peer_cert} \
             --peer-client-cert-auth=true --peer-key-file={peer_key} --peer-trusted-ca-file={ca} \
             --snapshot-count=10000 --trusted-ca-file={ca}",
            data.display()
        );
        let flags: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
        let mut server = Server::single(dir.path(), &[]);
        server.start_by(common::serve_command(&flags));
        // The probes of the pod.
        for path in ["/livez", "/readyz", "/health?exclude=NOSPACE&serializable=true"] {
            wait_for(path, async || {
                http_get(metrics, path).filter(|answer| answer.starts_with("HTTP/1.1 200"))
            })
            .await;
        }
        let (client, client_key) = authority.issue("apiserver-etcd-client");
        let endpoint = format!("https://127.0.0.1:{clients}");
        let put = ["put", "/registry/x", "1", "--endpoints", &endpoint];
        let with = ["--cacert", ca, "--cert", &client, "--key", &client_key];
        quorate_ok(&[&put[..], &with].concat());
    }
}

#[tokio::test]
async fn a_certificate_from_a_system_ca_must_be_valid_for_a_members_address() {
    const WHY: &str = "valid for no member's peer address";
    let dir = common::fresh_dir("tls-stranger");
    let authority = Authority::new(dir.path(), "public");
    let peers = [(); 3].map(|()| format!("https://127.0.0.1:{}", free_port()));
    let start = |at: usize, host: &str, listed: usize, state: &str| {
        let name = format!("n{at}");
        let list: Vec<String> = (0..listed).map(|at| format!("n{at}={}", peers[at])).collect();
        let ports = (free_port(), free_port());
        let mut server = Server::with_ports(dir.path(), &name, ports, &list.join(","), &[]);
        // The common name is the member's, which proves nothing here.
        let (cert, key) = authority.issue_for(&name, &[host]);
        for flag in [
            format!("--listen-peer-urls={}", peers[at]),
            format!("--initial-advertise-peer-urls={}", peers[at]),
            format!("--initial-cluster-state={state}"),
            format!("--peer-cert-file={cert}"),
            format!("--peer-key-file={key}"),
        ] {
            server.add_flag(&flag);
        }
        let mut command = common::serve_command(server.flags());
        command.env("SSL_CERT_FILE", &authority.file);
        server.start_by(command);
        server
    };
    let logs = async |server: &Server, text: &str| {
        wait_for(text, async || server.log_text().contains(text).then_some(())).await;
    };
    let mut first = start(0, "127.0.0.1", 2, "new");
    let mut second = start(1, "founder.example", 2, "new");
    logs(&first, "founder.example").await;
    logs(&second, WHY).await;
    second.kill();
    let _second = start(1, "127.0.0.1", 2, "new");
    first.wait_until_led().await;

    // An inquiry for the membership.
    common::add_member("n2", &peers[2], &first.url()).await;
    let mut third = start(2, "joiner.example", 3, "existing");
    third.explain("unreachable-cluster");
    logs(&first, "joiner.example").await;
    says(&first.log_text(), &[WHY]);
    third.kill();
    start(2, "127.0.0.1", 3, "existing").wait_until_led().await;
}

#[tokio::test]
async fn each_unusable_ca_is_named_at_the_start() {
    let dir = common::fresh_dir("tls-unusable-ca");
    let good = Authority::new(dir.path(), "good");
    type Fault = fn(&mut CertificateParams);
    let faults: [(&str, Fault); 4] = [
        ("it has expired", |ca| {
            ca.not_after = rcgen::date_time_ymd(2001, 1, 1)
        }),
        ("it lacks CA:TRUE", |ca| ca.is_ca = IsCa::ExplicitNoCa),
        ("lacks keyCertSign", |ca| {
            ca.key_usages = vec![KeyUsagePurpose::DigitalSignature]
        }),
        ("extended key usage", |ca| {
            ca.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]
        }),
    ];
    let mut bundle = good.issuer.pem();
    for (_, spoil) in faults {
        let mut params = CertificateParams::new([]).expect("parameters");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        spoil(&mut params);
        let key = KeyPair::generate().expect("a key");
        bundle += &params.self_signed(&key).expect("a certificate").pem();
    }
    fs::write(&good.file, bundle).expect("a file");
    let (cert, key) = good.issue("server");
    let mut server = Server::single(dir.path(), &[]);
    for (flag, file) in [
        ("cert-file", &cert),
        ("key-file", &key),
        ("trusted-ca-file", &good.file),
    ] {
        server.add_flag(&format!("--{flag}={file}"));
    }
    server.start_and_serve().await;
    let log = server.log_text();
    says(&log, &faults.map(|(why, _)| why));
    assert_eq!(
        log.matches("by this CA will be refused").count(),
        faults.len(),
        "{log}"
    );
}

/// `openssl req -x509 -addext` in version 1.1.1 adds its extension to those of the configuration file.
fn second_basic_constraints(fields: &[u8]) -> Vec<CustomExtension> {
    let value = [&[0x30, fields.len() as u8], fields].concat();
    vec![CustomExtension::from_oid_content(&[2, 5, 29, 19], value)]
}

#[tokio::test]
async fn each_flawed_certificate_is_accepted_with_one_warning() {
    let dir = common::fresh_dir("tls-flaws");
    let authority = Authority::with(dir.path(), "authority", second_basic_constraints(&[1, 1, 0xff]));
    let flawed = |file, name: &str| {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("parameters");
        params.distinguished_name.push(DnType::CommonName, name);
        params.custom_extensions = vec![CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]); 2];
        authority.sign(file, params)
    };
    let (cert, key) = flawed("server", "server");
    let secure = format!("https://127.0.0.1:{}", free_port());
    let mut server = Server::single(dir.path(), &[]);
    server.add_flag(&format!("--listen-client-urls={},{secure}", server.url()));
    for (flag, file) in [
        ("cert-file", &cert),
        ("key-file", &key),
        ("trusted-ca-file", &authority.file),
    ] {
        server.add_flag(&format!("--{flag}={file}"));
    }
    server.start_and_serve().await;
    let warnings = || {
        let log = server.log_text();
        Vec::from_iter(
            log.lines()
                .filter(|line| line.contains("so reissue it"))
                .map(str::to_owned),
        )
    };
    let at_start = warnings();
    assert_eq!(at_start.len(), 2, "{at_start:?}");
    says(&at_start[0], &["warn\t", "authority", "2.5.29.19 more than once"]);
    says(&at_start[1], &["server", "1.2.3.4 more than once"]);

    let (client, client_key) = flawed("client", &format!("app\n\u{1b}[2J{}", "x".repeat(5000)));
    let put = || {
        let options = [
            "--cacert",
            &authority.file,
            "--cert",
            &client,
            "--key",
            &client_key,
        ];
        quorate_ok(
            &[
                &["put", "k", "v", "--endpoints", &secure, "--dial-timeout=60s"][..],
                &options,
            ]
            .concat(),
        )
    };
    put();
    fs::write(&authority.file, authority.issuer.pem() + "\n").expect("a file");
    wait_for("a reload", async || {
        put();
        server.log_text().contains("reloaded the TLS").then_some(())
    })
    .await;
    let all = warnings();
    assert_eq!(all.len(), 3, "{all:?}");
    says(&all[2], &["app", "xxx", "serial"]);
    assert!(all[2].len() < 500 && !all[2].contains('\u{1b}'), "{}", all[2]);

    server.kill();
    let usages = [4, 6].map(|bits| CustomExtension::from_oid_content(&[2, 5, 29, 15], vec![3, 2, 1, bits]));
    let contradictory = Authority::with(dir.path(), "contradictory", usages.into());
    server.add_flag(&format!("--trusted-ca-file={}", contradictory.file));
    refuses(
        server.flags(),
        2,
        &["no usable CA", "repeats an extension with different values"],
    )
    .await;
}

#[tokio::test]
async fn a_certificate_that_expires_soon_is_only_a_warning() {
    let dir = common::fresh_dir("tls-short-lived");
    let path = dir.path().join("certs").display().to_string();
    let said = quorate_ok(&["cert", "create", &path, "--member=n1=127.0.0.1", "--days=2"]);
    let (mut server, _) = common::certs::Certs { dir: path, said }.server(dir.path());
    server.start_and_serve().await;
    says(&server.log_text(), &["warn\tthis certificate expires in"]);
}
