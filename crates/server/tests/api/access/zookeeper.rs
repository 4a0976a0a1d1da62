//! ZooKeeper's ACLs against a model of a small tree. Each response is compared whole, so it cannot contain more than
//! the model allows.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Buf;
use quorate_testkit::Random;
use quorate_testkit::campaign::short_or_full;
use ring::digest::SHA1_FOR_LEGACY_USE_ONLY;

use super::cluster::{Cluster, FAULTS, MEMBERS, SUPER};
use super::{choose, seeded};
use crate::consul::client::base64;
use crate::zookeeper::address;
use crate::zookeeper::client::{self, Client, NO_AUTH, Record, Reply};

const CONNECTION_LOSS: i32 = -4;

const READ: i32 = 1;
const WRITE: i32 = 2;
const CREATE: i32 = 4;
const DELETE: i32 = 8;
const ADMIN: i32 = 16;

/// What clients authenticate with. One has a known user with another password, and one only claims to be `super`.
const CREDENTIALS: [&[&str]; 6] = [
    &[],
    &["amy:1"],
    &["bob:2"],
    &["bob:2", "amy:1"],
    &["amy:2", "super:guess"],
    &[SUPER],
];
const SUPER_CLIENT: usize = 5;
/// Entries of the scheme `ip`, and whether they match the clients' address.
const NETWORKS: [(&str, bool); 4] = [
    ("127.0.0.1", true),
    ("127.0.0.0/30", true),
    ("127.0.0.2", false),
    ("127.0.0.2/31", false),
];

/// The ID of `USER:PASSWORD` in the scheme `digest`.
pub fn digest(credentials: &str) -> String {
    let (user, _) = credentials.split_once(':').expect("a user and a password");
    let hash = ring::digest::digest(&SHA1_FOR_LEGACY_USE_ONLY, credentials.as_bytes());
    format!("{user}:{}", base64(hash))
}

pub fn authenticate(credentials: &str) -> Record {
    Record::request(100).int(0).string("digest").string(credentials)
}

/// Permissions, scheme and ID.
type Acl = Vec<(i32, String, String)>;

fn generate_acl(random: &mut Random) -> Acl {
    let mut acl = BTreeMap::new();
    for _ in 0..=random.below(3) {
        let (scheme, id) = match random.below(8) {
            0 => ("world", "anyone".to_owned()),
            1 => ("ip", random.pick(&NETWORKS).0.to_owned()),
            // Nobody here has these identities, although a `digest` identity has the same text.
            2 => (
                "sasl",
                random.pick(&["amy", "anyone", &digest("amy:1")]).to_owned(),
            ),
            _ => ("digest", digest(random.pick(&["amy:1", "bob:2"]))),
        };
        acl.insert((scheme.to_owned(), id), 1 + random.below(31) as i32);
    }
    acl.into_iter()
        .map(|((scheme, id), permissions)| (permissions, scheme, id))
        .collect()
}

fn with_acl(record: Record, acl: &Acl) -> Record {
    let entry = |record: Record, (permissions, scheme, id): &(i32, String, String)| {
        record.int(*permissions).string(scheme).string(id)
    };
    acl.iter().fold(record.int(acl.len() as i32), entry)
}

#[derive(Clone, Debug)]
enum Write {
    Create(String, String, Acl),
    Delete(String),
    SetData(String, String),
    SetAcl(String, Acl),
    Check(String),
}

impl Write {
    fn record(&self) -> Record {
        match self {
            Write::Create(path, data, acl) => {
                with_acl(Record::request(1).string(path).string(data), acl).int(0)
            }
            Write::Delete(path) => Record::request(2).string(path).int(-1),
            Write::SetData(path, data) => client::set_data(path, data),
            Write::SetAcl(path, acl) => with_acl(Record::request(7).string(path), acl).int(-1),
            Write::Check(path) => Record::request(13).string(path).int(-1),
        }
    }
}

pub fn multi(opcode: i32, operations: impl IntoIterator<Item = Record>) -> Record {
    let add = |multi: Record, op: Record| multi.raw(&op.0[..4]).boolean(false).int(-1).raw(&op.0[4..]);
    operations
        .into_iter()
        .fold(Record::request(opcode), add)
        .int(-1)
        .boolean(true)
        .int(-1)
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').expect("a path").0
}

/// The model: data and ACL by path.
#[derive(Clone, Debug, Default)]
struct Tree(BTreeMap<String, (String, Acl)>);

impl Tree {
    /// Whether the client has one of these permissions. ACLs are not inherited.
    fn permits(&self, client: usize, path: &str, wanted: i32) -> bool {
        let matches = |scheme: &str, id: &str| match scheme {
            "world" => true,
            "ip" => NETWORKS.contains(&(id, true)),
            "digest" => CREDENTIALS[client].iter().any(|own| digest(own) == id),
            _ => false,
        };
        client == SUPER_CLIENT
            || self.0[path]
                .1
                .iter()
                .any(|(granted, scheme, id)| granted & wanted != 0 && matches(scheme, id))
    }

    fn children(&self, path: &str) -> Vec<String> {
        let children = self.0.keys().filter(|child| parent(child) == path);
        children.map(|child| child[path.len() + 1..].to_owned()).collect()
    }

    /// Applies a write, and returns whether the client may make it.
    fn apply(&mut self, client: usize, write: &Write) -> bool {
        let is_permitted = match write {
            Write::Create(path, ..) => self.permits(client, parent(path), CREATE),
            Write::Delete(path) => self.permits(client, parent(path), DELETE),
            Write::SetData(path, _) => self.permits(client, path, WRITE),
            Write::SetAcl(path, _) => self.permits(client, path, ADMIN),
            Write::Check(path) => self.permits(client, path, READ),
        };
        match write.clone() {
            Write::Create(path, data, acl) => drop(self.0.insert(path, (data, acl))),
            Write::Delete(path) => drop(self.0.remove(&path)),
            Write::SetData(path, data) => self.0.entry(path).or_default().0 = data,
            Write::SetAcl(path, acl) => self.0.entry(path).or_default().1 = acl,
            Write::Check(_) => {}
        }
        is_permitted
    }

    /// A write that can only fail for lack of permission. A multi cannot set an ACL, and only a multi can check.
    fn generate(&self, random: &mut Random, is_in_multi: bool) -> Write {
        let (path, data) = (
            choose(random, self.0.keys()).clone(),
            format!("data-{}", random.word()),
        );
        match random.below(4) {
            0 if self.0.len() < 8 => {
                Write::Create(format!("{path}/{:x}", random.word()), data, generate_acl(random))
            }
            0 | 1 if self.children(&path).is_empty() && self.0.contains_key(parent(&path)) => {
                Write::Delete(path)
            }
            2 if is_in_multi => Write::Check(path),
            2 => Write::SetAcl(path, generate_acl(random)),
            _ => Write::SetData(path, data),
        }
    }
}

/// One client for each of [`CREDENTIALS`]. Its methods return `None` if a member closes a connection, as it may on a
/// busy machine.
struct Clients(Vec<Client>);

impl Clients {
    async fn connect(cluster: &Cluster, first_member: usize) -> Option<Clients> {
        let mut clients = Clients(Vec::new());
        for (n, credentials) in CREDENTIALS.into_iter().enumerate() {
            let member = cluster
                .healthy()
                .cycle()
                .skip_while(|it| *it < first_member)
                .nth(n)
                .expect("a member");
            clients
                .0
                .push(Client::connect(address(&cluster.member(member).server)).await);
            for own in credentials {
                clients.expect(n, authenticate(own), true).await?;
            }
            // A persistent recursive watch.
            clients
                .expect(n, Record::request(106).string("/").int(1), true)
                .await?;
        }
        Some(clients)
    }

    async fn call(&mut self, client: usize, request: Record) -> Option<Reply> {
        self.0[client].try_send([request]).await.ok()?;
        self.0[client]
            .receive()
            .await
            .filter(|reply| reply.error != CONNECTION_LOSS)
    }

    async fn expect(&mut self, client: usize, request: Record, is_permitted: bool) -> Option<Reply> {
        let opcode = (&request.0[..]).get_i32();
        let reply = self.call(client, request).await?;
        let expected = if is_permitted { 0 } else { NO_AUTH };
        assert_eq!(
            reply.error, expected,
            "operation {opcode} by {:?}",
            CREDENTIALS[client]
        );
        assert!(
            is_permitted || reply.body.is_empty(),
            "a refusal has a body: {reply:?}"
        );
        Some(reply)
    }

    async fn write(&mut self, tree: &mut Tree, client: usize, random: &mut Random) -> Option<()> {
        let (mut after, count) = (tree.clone(), random.pick(&[0, 0, 1, 2, 3]));
        let (mut records, mut is_permitted) = (Vec::new(), true);
        for _ in 0..count.max(1) {
            let write = after.generate(random, count > 0);
            println!("{:?}, in a multi of {count}: {write:?}", CREDENTIALS[client]);
            is_permitted &= after.apply(client, &write);
            records.push(write.record());
        }
        if count == 0 {
            self.expect(client, records.remove(0), is_permitted).await?;
        } else {
            // Each result of a multi that has failed has the type -1.
            let mut reply = self.call(client, multi(14, records)).await?;
            assert_eq!(
                reply.error == 0 && reply.body.get_i32() != -1,
                is_permitted,
                "a multi on {tree:?}"
            );
        }
        if is_permitted {
            *tree = after;
        }
        Some(())
    }

    /// Reads a node in every way.
    async fn read(&mut self, tree: &Tree, client: usize, path: &str) -> Option<()> {
        let ((data, acl), may_read) = (&tree.0[path], tree.permits(client, path, READ));
        println!("{:?} reads {path} with {acl:?}", CREDENTIALS[client]);
        self.call(client, client::sync()).await?;
        self.expect(client, client::exists(path, false), may_read).await?;
        self.expect(client, Record::request(12).string(path).boolean(false), may_read)
            .await?;
        self.expect(client, Record::request(104).string(path), may_read)
            .await?;
        let mut got = self
            .expect(client, client::get_data(path, false), may_read)
            .await?;
        let mut listed = self.expect(client, client::get_children(path), may_read).await?;
        if may_read {
            assert_eq!(got.string(), *data);
            assert_eq!(
                BTreeSet::from_iter(listed.strings()),
                BTreeSet::from_iter(tree.children(path))
            );
        }

        let both = multi(22, [client::get_data(path, false), client::get_children(path)]);
        let text = String::from_utf8_lossy(&self.call(client, both).await?.body).into_owned();
        for content in tree.children(path).iter().chain([data]) {
            assert_eq!(text.contains(content), may_read, "{content} in a multiRead");
        }

        let may_see_acl = tree.permits(client, path, READ | ADMIN);
        let mut reply = self
            .expect(client, Record::request(6).string(path), may_see_acl)
            .await?;
        if may_see_acl {
            let mut expected = acl.clone();
            for (_, scheme, id) in &mut expected {
                if scheme == "digest" && !tree.permits(client, path, ADMIN) {
                    *id = format!("{}:x", id.split_once(':').expect("a digest").0);
                }
            }
            let entries =
                (0..reply.body.get_i32()).map(|_| (reply.body.get_i32(), reply.string(), reply.string()));
            assert_eq!(Acl::from_iter(entries), expected);
        }
        Some(())
    }

    /// Changes every node. A watch reports only those that its client may read.
    async fn check_watches(&mut self, tree: &Tree) -> Option<()> {
        for client in 0..CREDENTIALS.len() {
            self.call(client, client::sync()).await?;
            self.0[client].notifications.clear();
        }
        for (path, (data, _)) in &tree.0 {
            self.expect(SUPER_CLIENT, client::set_data(path, data), true)
                .await?;
        }
        for (client, credentials) in CREDENTIALS.iter().enumerate() {
            self.call(client, client::sync()).await?;
            let reported = Vec::from_iter(self.0[client].notifications.drain(..).map(|(_, path)| path));
            let readable = Vec::from_iter(
                tree.0
                    .keys()
                    .filter(|path| tree.permits(client, path, READ))
                    .cloned(),
            );
            assert_eq!(
                reported, readable,
                "the notifications of {credentials:?} in {tree:?}"
            );
        }
        Some(())
    }

    /// Sends generated requests, and then compares the whole tree: no refused write may have changed it.
    async fn exercise(&mut self, tree: &mut Tree, random: &mut Random) -> Option<()> {
        for _ in 0..short_or_full(40, 400) {
            let client = random.below(CREDENTIALS.len() as u64) as usize;
            self.write(tree, client, random).await?;
            let (client, path) = (
                random.below(SUPER_CLIENT as u64) as usize,
                choose(random, tree.0.keys()),
            );
            self.read(tree, client, path).await?;
        }
        for path in tree.0.keys() {
            self.read(tree, SUPER_CLIENT, path).await?;
        }
        self.check_watches(tree).await
    }
}

/// Runs requests on the tree. If a connection is lost, a write's outcome is unknown, so it continues on a new tree.
async fn exercise(cluster: &Cluster, first_member: usize, tree: &mut Tree, random: &mut Random) {
    let mut attempt = async |tree: &mut Tree| {
        let root = tree
            .0
            .keys()
            .next()
            .cloned()
            .unwrap_or(format!("/{:x}", random.word()));
        let mut clients = Clients::connect(cluster, first_member).await?;
        if tree.0.is_empty() {
            for path in ["", "/first", "/first/inner", "/second"] {
                let create = Write::Create(
                    format!("{root}{path}"),
                    format!("data-{}", random.word()),
                    generate_acl(random),
                );
                tree.apply(SUPER_CLIENT, &create);
                clients.expect(SUPER_CLIENT, create.record(), true).await?;
            }
        }
        cluster.catch_up().await;
        clients.exercise(tree, random).await
    };
    for _ in 0..20 {
        if attempt(tree).await.is_some() {
            return;
        }
        println!("a connection was lost");
        tree.0.clear();
    }
    panic!("the members keep closing connections");
}

#[tokio::test]
async fn acls_follow_the_model_across_faults() {
    let (mut random, mut tree) = (seeded(300), Tree::default());
    let mut cluster = Cluster::start(false).await;
    for fault in FAULTS.repeat(short_or_full(1, 3)) {
        let member = random.below(MEMBERS as u64) as usize;
        cluster.begin(fault, member).await;
        exercise(&cluster, 0, &mut tree, &mut random).await;
        cluster.end("none").await;
        exercise(&cluster, member, &mut tree, &mut random).await;
    }
}
