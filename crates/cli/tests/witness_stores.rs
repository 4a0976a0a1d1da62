//! Which servers may keep a witness's record, which get its login, and the advice about a retired record.

use std::process::{Command, Output};

use crate::common::{
    Server, ends, free_port, fresh_dir, quorate, quorate_ok, refuses, says, single, wait_for, words,
};

fn add(member: &Server, url: &str) -> Output {
    quorate(&["witness", "add", url, "--endpoints", &member.url()], None)
}

fn run(server: &Server, command: &str) {
    quorate_ok(&words(&format!(
        "{command} --command-timeout=60s --endpoints {}",
        server.url()
    )));
}

/// On a busy machine, a request to the store may time out.
async fn add_until_ok(member: &Server, url: &str) {
    wait_for("the witness to be added", async || {
        add(member, url).status.success().then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_cluster_is_not_its_own_witness_but_one_with_the_same_id_may_be() {
    const REFUSAL: &str = "cannot be its own witness";
    let (dir, twin_dir) = (fresh_dir("witness-own"), fresh_dir("witness-twin"));
    let mut member = Server::single(dir.path(), &[]);
    let alias = format!("http://localhost:{}", member.client_port);
    member.add_flag(&format!("--initial-witness={alias}/initial"));
    member.start_and_serve().await;
    wait_for("the refusal", async || {
        member.log_text().contains(REFUSAL).then_some(())
    })
    .await;
    run(&member, "witness remove");
    for _ in 0..2 {
        wait_for("the refusal", async || {
            let refused = add(&member, &format!("{alias}/record"));
            ends(&refused, 1, &[]).contains(REFUSAL).then_some(())
        })
        .await;
    }

    let (ports, cluster) = ((free_port(), free_port()), format!("n1={}", member.peer_url()));
    let advertised = format!("--initial-advertise-peer-urls={}", member.peer_url());
    let mut twin = Server::with_ports(twin_dir.path(), "n1", ports, &cluster, &[&advertised]);
    twin.start_and_serve().await;
    let id = async |server: &Server| {
        wait_for("a status", async || server.status().await?.header)
            .await
            .cluster_id
    };
    assert_eq!(id(&twin).await, id(&member).await);
    add_until_ok(&member, &format!("{}/record", twin.url())).await;
}

#[tokio::test]
async fn a_former_member_is_told_to_keep_the_retired_record() {
    let store = single("witness-retired-store", &[]).await;
    let mut member = single("witness-retired", &[]).await;
    let url = format!("{}/record", store.url());
    add_until_ok(&member, &url).await;
    let header = wait_for("a status", async || member.status().await?.header).await;
    member.kill();
    let (data, former) = (member.data_dir.clone(), member.data_dir.with_extension("former"));
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([&data, &former])
            .status()
            .unwrap()
            .success()
    );
    let cluster = format!("{:x}", header.cluster_id);
    quorate_ok(&[
        "recover",
        "--data-dir",
        data.to_str().unwrap(),
        "--confirm",
        &cluster,
    ]);
    member.start_and_serve().await;
    wait_for("the retirement", async || {
        member
            .log_text()
            .contains("retired the former cluster's witness")
            .then_some(())
    })
    .await;
    member.kill();

    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(former, data).unwrap();
    member.start_and_serve().await;
    let diagnosis = wait_for("the finding", async || {
        let diagnosis = member.admin("doctor", &serde_json::json!({})).to_string();
        diagnosis
            .contains("another cluster's record")
            .then_some(diagnosis)
    })
    .await;
    says(&diagnosis, &["A recovery has retired this record. Keep it"]);
    assert!(!diagnosis.contains(&format!("Delete {url}")), "{diagnosis}");
    run(&member, "witness remove");
    wait_for("the refusal", async || {
        ends(&add(&member, &url), 1, &[])
            .contains("retired")
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_login_goes_only_to_the_listed_servers_and_needs_only_one_prefix() {
    let store = single("witness-store", &["--bcrypt-cost=4"]).await;
    for command in [
        "user add root:secret",
        "user add member:secret",
        "role add member",
        "role grant-permission member readwrite record --prefix",
        "user grant-role member member",
        "auth enable",
    ] {
        run(&store, command);
    }
    let (dir, url) = (fresh_dir("witness-login"), format!("{}/record", store.url()));
    let password = dir.path().join("password");
    std::fs::write(&password, "secret").unwrap();
    let password = format!("--witness-password-file={}", password.display());
    let mut member = Server::single(dir.path(), &["--witness-user=member", &password]);
    let refuses_another_server = |member: &Server| {
        let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let refused = add(member, &format!("http://{}/record", other.local_addr().unwrap()));
        ends(&refused, 1, &["--witness-servers"]);
        other.set_nonblocking(true).unwrap();
        assert!(other.accept().is_err());
    };
    member.start_and_serve().await;
    refuses_another_server(&member);
    member.kill();

    member.add_flag(&format!("--witness-servers=http://127.0.0.1:1,{url}"));
    member.start_and_serve().await;
    refuses_another_server(&member);
    add_until_ok(&member, &url).await;
    member.kill();

    // As after an upgrade that has skipped the flag.
    member.add_flag("--witness-servers=");
    member.start_and_serve().await;
    wait_for("the log and doctor to name the flag", async || {
        let findings = member.admin("doctor", &serde_json::json!({})).to_string();
        let names_flag = |text: &str| text.contains("--witness-servers");
        (names_flag(&findings) && names_flag(&member.log_text())).then_some(())
    })
    .await;
    run(&member, "witness remove");
    member.kill();

    member.add_flag(&format!("--initial-witness={url}"));
    member.start_and_serve().await;
    refuses_another_server(&member);
    add_until_ok(&member, &url).await;
    member.kill();

    member.add_flag("--witness-servers=127.0.0.1:1");
    refuses(member.flags(), 2, &["--witness-servers"]).await;
}
