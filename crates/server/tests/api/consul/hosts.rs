//! Which host an agent call is about: generated calls of two hosts and a load balancer, against a model.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use serde_json::json;

use super::start;
use crate::support::status_when;

/// The first is a connection's address, which may be a load balancer's. The others come in `X-Forwarded-For`.
const HOSTS: [&str; 3] = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];
const IDS: [&str; 3] = ["web", "web-1", "web-10"];

#[derive(Debug, Default)]
struct Model {
    /// The host of each instance, by its node and ID.
    instances: BTreeMap<(String, &'static str), usize>,
    /// The IDs that a host, or with `None`, all hosts together, have had twice since they last had none.
    shared: BTreeSet<(Option<usize>, &'static str)>,
    maintained: BTreeSet<usize>,
    /// The instances, oldest first.
    ages: Vec<(String, &'static str)>,
    /// Whether each host's own check passes.
    checks: BTreeMap<usize, bool>,
    /// The node of the first host's check.
    check_node: String,
    /// The other nodes that it covers from the host's own node.
    covered: BTreeSet<String>,
    /// Whether the first host has since added an instance at a second address.
    is_balancer: bool,
}

impl Model {
    fn nodes_with(&self, host: Option<usize>, id: &str) -> Vec<String> {
        let found = self
            .instances
            .iter()
            .filter(|(key, own)| key.1 == id && host.is_none_or(|host| host == **own));
        found.map(|(key, _)| key.0.clone()).collect()
    }

    fn recount(&mut self, host: usize, id: &'static str) {
        for scope in [Some(host), None] {
            match self.nodes_with(scope, id).len() {
                0 => drop(self.shared.remove(&(scope, id))),
                1 => {}
                _ => drop(self.shared.insert((scope, id))),
            }
        }
    }

    fn register(&mut self, host: usize, node: &str, id: &'static str) {
        let key = (node.to_owned(), id);
        if !self.instances.contains_key(&key) {
            self.ages.retain(|other| *other != key);
            self.ages.push(key);
        }
        let count = self.instances.len();
        if id != "web" {
            self.instances.retain(|key, own| (key.1, *own) != (id, host));
        }
        if host == 0 && self.check_node == HOSTS[0] && node != HOSTS[0] && !self.covered.contains(node) {
            self.is_balancer |= count == self.instances.len() && !self.other_nodes(0).is_empty();
            if !self.is_balancer {
                self.covered = self.other_nodes(0);
                self.covered.insert(node.to_owned());
            }
        }
        self.instances.insert((node.to_owned(), id), host);
        self.recount(host, id);
    }

    /// An operator removes an instance. If that leaves its host only a newer one, the instance has moved.
    fn remove(&mut self, node: &str, id: &'static str) {
        let Some(host) = self.instances.remove(&(node.to_owned(), id)) else {
            return;
        };
        self.recount(host, id);
        let age = |node: &str| self.ages.iter().position(|key| (&key.0[..], key.1) == (node, id));
        if matches!(&self.nodes_with(Some(host), id)[..], [only] if age(only) > age(node)) {
            self.shared.remove(&(Some(host), id));
        }
    }

    /// Without `X-Forwarded-For`, a check is put on the only node in use, or else on the host's own.
    fn place_check(&mut self) {
        let mut nodes = BTreeSet::from_iter(self.of_host(0).map(|key| key.0.clone()));
        nodes.extend(self.checks.contains_key(&0).then(|| self.check_node.clone()));
        self.check_node = nodes
            .pop_first()
            .filter(|_| nodes.is_empty())
            .unwrap_or(HOSTS[0].to_owned());
        (self.covered, self.is_balancer) = (self.other_nodes(0), false);
    }

    fn is_in_service(&self, host: usize, node: &str) -> bool {
        let is_covered = host != 0
            || node == self.check_node
            || self.check_node == HOSTS[0] && self.covered.contains(node);
        !self.maintained.contains(&host) && (!is_covered || self.checks.get(&host) != Some(&false))
    }

    /// The node that a call means, or its status.
    fn find(&self, host: usize, id: &'static str) -> Result<String, u16> {
        match (
            &self.nodes_with(Some(host), id)[..],
            &self.nodes_with(None, id)[..],
        ) {
            _ if self.shared.contains(&(Some(host), id)) => Err(409),
            ([own], _) => Ok(own.clone()),
            (_, []) => Err(200),
            // The call may come through another address of a load balancer.
            (_, [only]) if !HOSTS.contains(&&only[..]) && !self.shared.contains(&(None, id)) => {
                Ok(only.clone())
            }
            _ => Err(404),
        }
    }

    fn of_host(&self, host: usize) -> impl Iterator<Item = &(String, &'static str)> {
        self.instances
            .iter()
            .filter(move |(_, own)| **own == host)
            .map(|(key, _)| key)
    }

    fn other_nodes(&self, host: usize) -> BTreeSet<String> {
        let nodes = self.of_host(host).map(|key| key.0.clone());
        nodes.filter(|node| node != HOSTS[host]).collect()
    }

    fn is_ambiguous(&self, host: usize) -> bool {
        host == 0 && self.other_nodes(host).len() > 1
    }
}

#[tokio::test]
async fn generated_calls_match_the_model() {
    let mut seen = BTreeSet::new();
    for seed in 0..4 {
        let (one, consul) = start().await;
        status_when(&one.server, |now| now.membership.level >= 7).await;
        let mut model = Model::default();
        let (mut passing, mut index) = (Vec::new(), 0);
        for step in 0..220 {
            let pick = |what: u8, count: u64| {
                (BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, step, what)) % count) as usize
            };
            let (host, id, action) = (pick(0, 4) % 3, IDS[pick(1, 3)], pick(2, 14));
            let before = format!("seed {seed}, step {step}, host {host}: {model:?}");
            let (mut body, mut listed) = (String::new(), None);
            let address = [
                String::new(),
                format!("127.0.1.{host}"),
                format!("127.0.2.{host}"),
            ][pick(3, 3)]
            .clone();
            let node = if address.is_empty() { HOSTS[host] } else { &address };
            let (method, path, status) = match action {
                0..3 | 13 => {
                    model.register(host, node, id);
                    body = json!({"Name": "web", "ID": id, "Address": address}).to_string();
                    ("PUT", "service/register".to_owned(), 200)
                }
                3..6 => {
                    let found = model.find(host, id).map(|node| {
                        let owner = model.instances.remove(&(node, id)).unwrap();
                        model.recount(owner, id);
                    });
                    (
                        "PUT",
                        format!("service/deregister/{id}"),
                        found.err().unwrap_or(200),
                    )
                }
                6 | 7 => {
                    let enable = action == 6;
                    let is_served = !model.is_ambiguous(host) || !enable && model.maintained.contains(&host);
                    if is_served {
                        model.maintained.remove(&host);
                        model.maintained.extend(enable.then_some(host));
                    }
                    (
                        "PUT",
                        format!("maintenance?enable={enable}"),
                        if is_served { 200 } else { 409 },
                    )
                }
                9 => {
                    model.remove(node, id);
                    ("PUT", format!("service/deregister/{id}?node={node}"), 200)
                }
                10 | 11 if model.checks.contains_key(&host) && pick(4, 4) > 0 => {
                    let (call, passes) =
                        [("pass", Some(true)), ("fail", Some(false)), ("deregister", None)][pick(5, 3)];
                    model.checks.remove(&host);
                    model.checks.extend(passes.map(|passes| (host, passes)));
                    ("PUT", format!("check/{call}/disk"), 200)
                }
                10 | 11 => {
                    let is_served = !model.is_ambiguous(host);
                    if is_served {
                        if host == 0 {
                            model.place_check();
                        }
                        model.checks.entry(host).or_insert(false);
                    }
                    body = json!({"Name": "disk", "TTL": "1h"}).to_string();
                    (
                        "PUT",
                        "check/register".to_owned(),
                        if is_served { 200 } else { 409 },
                    )
                }
                _ if model.is_ambiguous(host) => ("GET", "services".to_owned(), 409),
                _ => {
                    listed = Some(BTreeSet::from_iter(
                        model.of_host(host).map(|key| key.1.to_owned()),
                    ));
                    ("GET", "services".to_owned(), 200)
                }
            };
            let client = if host == 0 {
                consul.clone()
            } else {
                consul.with("x-forwarded-for", HOSTS[host])
            };
            let reply = client.call(method, &format!("agent/{path}"), &body).await;
            assert_eq!(reply.status, status, "{path} {body} after {before}");
            seen.insert((path.split(['/', '?']).next().unwrap().to_owned(), status));
            if let Some(listed) = listed {
                assert_eq!(
                    BTreeSet::from_iter(reply.json().as_object().unwrap().keys().cloned()),
                    listed,
                    "{before}"
                );
            }

            for (query, is_all) in [("web", true), ("web?passing", false)] {
                let wanted = model
                    .instances
                    .iter()
                    .filter(|(key, host)| is_all || model.is_in_service(**host, &key.0));
                let wanted = Vec::from_iter(wanted.map(|(key, _)| key.0.clone()));
                assert_eq!(
                    consul.nodes(query).await,
                    wanted,
                    "{query}: {path} {body} after {before}"
                );
                if !is_all {
                    let earlier =
                        std::mem::replace(&mut index, consul.get("health/service/web").await.index());
                    assert!(
                        std::mem::replace(&mut passing, wanted) == passing || index > earlier,
                        "{before}"
                    );
                }
            }
        }
    }
    assert_eq!(seen.len(), 9, "{seen:?}");
}

#[tokio::test]
async fn an_instance_shows_the_latest_output_of_its_hosts_check() {
    let (one, consul) = start().await;
    status_when(&one.server, |now| now.membership.level >= 7).await;
    consul
        .agent("check/register", json!({"Name": "disk", "TTL": "1h"}))
        .await;
    consul
        .register(json!({"Name": "web", "Address": "127.0.1.1"}))
        .await;
    // Only the first one changes the status, and so goes through the log.
    for output in ["first", "second"] {
        consul
            .agent(
                "check/update/disk",
                json!({"Status": "passing", "Output": output}),
            )
            .await;
    }
    let (_, services) =
        crate::support::http(one.address, "POST", "/admin/v1/services", r#"{"name":"web"}"#).await;
    assert!(services.contains("second"), "{services}");
}
