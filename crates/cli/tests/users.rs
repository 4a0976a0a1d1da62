//! `--user`, `user`, `role` and `auth`. Prompts are checked on a real terminal. A server of the test's own
//! refuses tokens, since a real one does that only after minutes.

use crate::common;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::pin::Pin;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use common::{ends, quorate, quorate_ok, says, single, words};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_server::{Auth, AuthServer};
use quorate_proto::etcdserverpb::kv_server::{Kv, KvServer};
use quorate_proto::etcdserverpb::watch_server::{Watch, WatchServer};
use quorate_proto::mvccpb::{Event, KeyValue};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tokio_stream::{Stream, StreamExt};
use tonic::transport::Server;
use tonic::{Request, Response, Status};

/// A server with users whose tokens are good for a few calls.
#[derive(Clone)]
struct Users {
    /// Passwords by user.
    passwords: Arc<Mutex<BTreeMap<String, String>>>,
    /// The token that counts is `token-N`.
    token: Arc<AtomicU32>,
    /// Puts that were done.
    puts: Arc<AtomicU32>,
    /// A token is refused after so many puts.
    puts_per_token: u32,
}

impl Users {
    async fn start(puts_per_token: u32) -> (Users, String) {
        let users = Users {
            passwords: Arc::new(Mutex::new([("root".to_owned(), "secret".to_owned())].into())),
            token: Arc::default(),
            puts: Arc::default(),
            puts_per_token,
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let server = Server::builder()
            .add_service(AuthServer::new(users.clone()))
            .add_service(KvServer::new(users.clone()))
            .add_service(WatchServer::new(users.clone()));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        (users, address)
    }

    fn password(&self, user: &str) -> Option<String> {
        self.passwords.lock().expect("no panic").get(user).cloned()
    }

    fn check<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let given = request.metadata().get("token");
        let given = given.ok_or_else(|| Status::invalid_argument("etcdserver: user name is empty"))?;
        let valid = format!("token-{}", self.token.load(Ordering::SeqCst));
        if given == valid.as_str() {
            Ok(())
        } else {
            Err(Status::unauthenticated("etcdserver: invalid auth token"))
        }
    }
}

macro_rules! implement {
    ($trait:ident: { $($given:item)* } $($method:ident($request:ident) -> $response:ident;)*) => {
        #[tonic::async_trait]
        impl $trait for Users {
            $($given)*
            $(async fn $method(&self, _: Request<pb::$request>) -> Result<Response<pb::$response>, Status> {
                Err(Status::unimplemented("not part of this test"))
            })*
        }
    };
}

implement! { Auth: {
    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        let request = request.into_inner();
        if self.password(&request.name).as_ref() != Some(&request.password) {
            return Err(Status::invalid_argument(
                "etcdserver: authentication failed, invalid user ID or password",
            ));
        }
        let token = format!("token-{}", self.token.load(Ordering::SeqCst));
        Ok(Response::new(pb::AuthenticateResponse { token, ..Default::default() }))
    }

    async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Result<Response<pb::AuthUserAddResponse>, Status> {
        self.check(&request)?;
        let request = request.into_inner();
        self.passwords.lock().expect("no panic").insert(request.name, request.password);
        Ok(Response::new(Default::default()))
    }
}
    auth_status(AuthStatusRequest) -> AuthStatusResponse;
    auth_enable(AuthEnableRequest) -> AuthEnableResponse;
    auth_disable(AuthDisableRequest) -> AuthDisableResponse;
    user_get(AuthUserGetRequest) -> AuthUserGetResponse;
    user_list(AuthUserListRequest) -> AuthUserListResponse;
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
    user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse;
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse;
    role_get(AuthRoleGetRequest) -> AuthRoleGetResponse;
    role_list(AuthRoleListRequest) -> AuthRoleListResponse;
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse;
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse;
}

implement! { Kv: {
    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        self.check(&request)?;
        let done = self.puts.fetch_add(1, Ordering::SeqCst) + 1;
        if done.is_multiple_of(self.puts_per_token) {
            self.token.fetch_add(1, Ordering::SeqCst);
        }
        Ok(Response::new(Default::default()))
    }

    type RangeStreamStream = tokio_stream::Empty<Result<pb::RangeStreamResponse, Status>>;

    async fn range_stream(
        &self,
        _: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(Status::unimplemented("not part of this test"))
    }
}
    range(RangeRequest) -> RangeResponse;
    delete_range(DeleteRangeRequest) -> DeleteRangeResponse;
    txn(TxnRequest) -> TxnResponse;
    compact(CompactionRequest) -> CompactionResponse;
}

/// The first two watches lose their tokens once they have begun. The third gets an event.
#[tonic::async_trait]
impl Watch for Users {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<pb::WatchResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<tonic::Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        self.check(&request)?;
        let created = pb::WatchResponse {
            created: true,
            ..Default::default()
        };
        let next = match self.token.load(Ordering::SeqCst) {
            0 | 1 => {
                self.token.fetch_add(1, Ordering::SeqCst);
                pb::WatchResponse {
                    canceled: true,
                    cancel_reason: "etcdserver: invalid auth token".to_owned(),
                    ..Default::default()
                }
            }
            _ => pb::WatchResponse {
                events: vec![Event {
                    kv: Some(KeyValue {
                        key: "k".into(),
                        value: "arrived".into(),
                        ..Default::default()
                    }),
                    ..Default::default()
                }],
                ..Default::default()
            },
        };
        let answers = tokio_stream::iter([Ok(created), Ok(next)]);
        Ok(Response::new(Box::pin(answers.chain(tokio_stream::pending()))))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_goes_on_however_often_its_token_expires() {
    let (_users, endpoint) = Users::start(100).await;
    let mut watch = Command::new(common::QUORATE)
        .args(["watch", "k", "--user", "root:secret", "--endpoints", &endpoint])
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut said = String::new();
    let answers = watch.stdout.as_mut().expect("a pipe");
    BufReader::new(answers).read_line(&mut said).expect("a line");
    watch.kill().expect("killed");
    watch.wait().expect("gone");
    assert!(said.contains("arrived"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_signs_in_and_needs_a_password() {
    let (users, endpoint) = Users::start(100).await;
    let run = |args: &[&str], stdin| quorate(&[args, &["--endpoints", &endpoint]].concat(), stdin);
    for user in [
        &["--user", "root:secret"][..],
        &["--user", "root", "--password", "secret"],
    ] {
        ends(&run(&[&["put", "k", "v"], user].concat(), None), 0, &[]);
    }
    let wrong = run(&["put", "k", "v", "--user", "root:x"], None);
    ends(&wrong, 1, &["invalid user ID or password"]);
    ends(&run(&["put", "k", "v"], None), 1, &["--user"]);
    assert_eq!(users.puts.load(Ordering::SeqCst), 2);

    let with = |token| run(&["put", "k", "v", "--auth-jwt-token", token], None);
    ends(&with("token-0"), 0, &[]);
    ends(&with("token-7"), 1, &["invalid auth token"]);

    let add = ["user", "add", "alice", "--user", "root:secret"];
    assert!(run(&add, Some(b"from a pipe\nrest")).status.success());
    assert_eq!(users.password("alice").as_deref(), Some("from a pipe"));
    for wrong in [&add[..], &["user", "add", "bob:", "--user", "root:secret"]] {
        ends(&run(wrong, Some(b"\n")), 2, &["empty"]);
    }
    assert_eq!(users.password("bob"), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_token_is_replaced_and_the_call_made_once() {
    // The token changes once under the load. If it changed again, a call could meet both changes, and fail.
    let (users, endpoint) = Users::start(50).await;
    let bench = words("bench put --total 95 --clients 3 --connections 2 -o json");
    let login = ["--user", "root:secret", "--endpoints", &endpoint];
    let output = quorate(&[&bench[..], &login].concat(), None);
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(
        (&report["total"], &report["failed"]),
        (&95.into(), &0.into()),
        "{report}"
    );
    assert_eq!(users.puts.load(Ordering::SeqCst), 95);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_may_do_what_their_roles_permit() {
    let server = single("users", &[]).await;
    let endpoint = server.url();
    let ask = |args: &str, user: &str| {
        let mut args = words(args);
        args.extend(["--endpoints", &endpoint, "--command-timeout", "100s"]);
        if !user.is_empty() {
            args.extend(["--user", user]);
        }
        quorate(&args, None)
    };
    let ok = |args: &str, user: &str| {
        let output = ask(args, user);
        ends(&output, 0, &[]);
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let refused = |args: &str, user: &str, said: &str| ends(&ask(args, user), 1, &[said]);

    refused("auth enable", "", "quorate user add root");
    assert_eq!(ok("user add root:secret", ""), "User root created\n");
    ok("role add app", "");
    ok("role grant-permission app readwrite /app/ --prefix", "");
    ok("role grant-permission app read config", "");
    ok("user add alice --new-user-password pw", "");
    ok("user grant-role alice app", "");
    assert!(ok("auth status", "").contains("disabled"));
    // This gives `root` its role.
    ok("auth enable", "");

    let (root, alice) = ("root:secret", "alice:pw");
    assert!(ok("auth status", root).contains("enabled"));
    refused("get config", "", "--user");
    refused("status", "", "--user");
    refused("put config 1", alice, "permission denied");
    refused("watch other", alice, "permission denied");
    refused("user add bob:pw", alice, "permission denied");
    ok("put /app/a 1", alice);
    assert!(ok("get /app/a", alice).contains("/app/a"));

    assert_eq!(ok("user list", root), "alice\nroot\n");
    assert_eq!(ok("role list", root), "app\nroot\n");
    let rights = [
        "Roles: app\n",
        "read and write  /app/...",
        "read            config\n",
    ];
    says(&ok("user get alice --detail", root), &rights);
    let detail: serde_json::Value =
        serde_json::from_str(&ok("user get alice --detail -o json", root)).expect("JSON");
    assert_eq!(detail["roles"][0]["perm"][0]["permType"], "READWRITE");
    let roles: serde_json::Value = serde_json::from_str(&ok("user get alice -o json", root)).expect("JSON");
    assert_eq!(roles["roles"][0], "app");

    refused("role revoke-permission app /app/", root, "as it was granted");
    ok("role revoke-permission app /app/ --prefix", root);
    refused("put /app/a 2", alice, "permission denied");
    refused("user delete root", root, "quorate auth disable");
    refused("user get bob", root, "quorate user list");
    ok("user revoke-role alice app", root);
    ok("role delete app", root);
    ok("user delete alice", root);
    refused("get config", alice, "invalid user ID or password");
    ok("auth disable", root);
    assert!(quorate_ok(&["put", "config", "1", "--endpoints", &endpoint]).starts_with("OK"));
}

/// A terminal with a program on it.
struct Terminal {
    screen: File,
    seen: String,
}

impl Terminal {
    fn run(args: &[&str]) -> (Terminal, std::process::Child) {
        Terminal::run_with(args, |_| Stdio::piped())
    }

    /// `stdout` is given the terminal, and returns the program's standard output.
    fn run_with(args: &[&str], stdout: fn(File) -> Stdio) -> (Terminal, std::process::Child) {
        let screen = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
        grantpt(&screen).expect("grantpt");
        unlockpt(&screen).expect("unlockpt");
        let name = ptsname(&screen, Vec::new()).expect("its name");
        let open = || {
            let name = name.to_str().expect("text");
            File::options()
                .read(true)
                .write(true)
                .open(name)
                .expect("the other end")
        };
        let child = Command::new(common::QUORATE)
            .args(args)
            .env_remove("ETCDCTL_PASSWORD")
            .stdin(open())
            .stderr(open())
            .stdout(stdout(open()))
            .spawn()
            .expect("the command starts");
        let terminal = Terminal {
            screen: screen.into(),
            seen: String::new(),
        };
        (terminal, child)
    }

    /// Waits for a prompt and answers it.
    fn answer(&mut self, prompt: &str, typed: &str) {
        let mut bytes = [0; 256];
        while !self.seen.ends_with(prompt) {
            let count = self.screen.read(&mut bytes).expect("the program says something");
            self.seen += &String::from_utf8_lossy(&bytes[..count]);
        }
        self.screen.write_all(typed.as_bytes()).expect("typed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passwords_are_prompted_for_and_not_shown() {
    let (users, endpoint) = Users::start(100).await;
    let add = |name: &str, again: &str| {
        let args = ["user", "add", name, "--user", "root", "--endpoints", &endpoint];
        let (mut terminal, child) = Terminal::run(&args);
        terminal.answer("Password for root: ", "secret\n");
        terminal.answer(&format!("New password for {name}: "), "new one\n");
        terminal.answer("Confirm password: ", again);
        let output = child.wait_with_output().expect("the command ends");
        assert!(
            !terminal.seen.contains("secret") && !terminal.seen.contains("new"),
            "{}",
            terminal.seen
        );
        output.status.code()
    };
    assert_eq!(add("alice", "new one\n"), Some(0));
    assert_eq!(users.password("alice").as_deref(), Some("new one"));
    assert_eq!(add("bob", "another\n"), Some(2));
    assert_eq!(add("bob", "\u{3}"), Some(1), "Ctrl-C");
    assert_eq!(users.password("bob"), None);
}

/// A name that would add a line, recolor a terminal, and reverse the rest of the line.
const AWKWARD: &str = "a\nforged\x1b[31m\u{9b}\u{202e}";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn control_characters_in_names_are_escaped_by_every_command() {
    let dir = common::fresh_dir("names");
    let ports = (common::free_port(), common::free_port());
    let members = format!("--initial-cluster={AWKWARD}=http://127.0.0.1:{}", ports.1);
    let flags = [&*members, &format!("--name={AWKWARD}"), "--log-format=json"];
    let mut server = common::Server::with_ports(dir.path(), "n1", ports, "", &flags);
    server.start();
    let endpoint = server.url();
    common::quorate_until_ok(&["put", "k", "v", "--endpoints", &endpoint]).await;
    let check = |line: &str, options: &[&str]| {
        let args = words(line)
            .into_iter()
            .map(|word| if word == "NAME" { AWKWARD } else { word });
        let output = quorate(&args.chain(options.iter().copied()).collect::<Vec<_>>(), None);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        assert!(text.contains("forged"), "{line} does not show the name: {text:?}");
        let is_raw = text.contains(['\x1b', '\u{9b}', '\u{202e}']) || text.contains("\nforged");
        assert!(!is_raw, "{line} {options:?}: {text:?}");
    };
    let client = [
        "--endpoints",
        &endpoint,
        "--dial-timeout=60s",
        "--command-timeout=100s",
    ];
    let new_url = format!("--peer-urls=http://127.0.0.1:{}", common::free_port());
    for form in ["--output=table", "--write-out=simple"] {
        for line in [
            "user add NAME --no-password",
            "role add NAME",
            "role grant-permission NAME read NAME --prefix",
            "user grant-role NAME NAME",
            "user get NAME",
            "user get NAME --detail",
            "user get NAME --detail -o json",
            "user list",
            "role get NAME",
            "role list -o json",
            "role revoke-permission NAME NAME --prefix",
            "user revoke-role NAME NAME",
            "role delete NAME",
            "user delete NAME",
            "member list",
            "member list -w table",
            "member list -w json",
            "member remove nobody",
            &format!("member replace NAME --name new {new_url} --dry-run"),
        ] {
            let own_form = line.contains(" -o ") || line.contains(" -w ");
            check(
                line,
                &[
                    &client[..],
                    if own_form {
                        &[]
                    } else {
                        std::slice::from_ref(&form)
                    },
                ]
                .concat(),
            );
        }
    }
    check(&format!("member add NAME --learner {new_url}"), &client);
    server.kill();
    assert!(!server.log_text().contains(['\x1b', '\u{9b}', '\u{202e}']));
    let data_dir = server.data_dir.to_str().expect("text");
    check("recover --dry-run --data-dir", &[data_dir]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_are_escaped_on_a_terminal_and_exact_in_a_pipe() {
    let server = single("values-on-terminal", &[]).await;
    let endpoint = server.url();
    quorate_ok(&["put", "k", "a\x1b[2J\nend", "--endpoints", &endpoint]);
    for form in ["--print-value-only", "--write-out=simple"] {
        let args = ["get", "k", form, "--endpoints", &endpoint];
        assert!(quorate_ok(&args).contains("a\x1b[2J\nend"));
        let patient = [&args[..], &["--dial-timeout=60s", "--command-timeout=100s"]].concat();
        let (mut terminal, mut child) = Terminal::run_with(&patient, Stdio::from);
        let mut shown = Vec::new();
        // On Linux the read ends with an error once the program has closed the terminal.
        let _ = terminal.screen.read_to_end(&mut shown);
        assert!(child.wait().expect("it ends").success());
        says(&String::from_utf8_lossy(&shown), &["a\\u{1b}[2J\r\nend"]);
    }
}

/// Failed logins are throttled by this address, so without it one client could delay the logins of all.
#[tokio::test]
async fn a_port_for_http_only_knows_the_clients_address() {
    let (dir, port) = (common::fresh_dir("http-address"), common::free_port());
    let flag = format!("--listen-client-http-urls=http://127.0.0.1:{port}");
    let mut server = common::Server::single(dir.path(), &[&flag]);
    server.start_and_serve().await;
    // This returns when the server is ready for changes to roles.
    quorate_ok(&["role", "add", "first", "--endpoints", &server.url()]);
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).expect("a connection");
    let body = r#"{"name":"second"}"#;
    let head = "POST /v3/auth/role/add HTTP/1.1\r\nhost: a\r\nconnection: close";
    write!(stream, "{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).expect("a request");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    says(&response, &["200 OK"]);
    server.terminate();
    server.wait_for_end().await;
    let log = server.log_text();
    let line = log.lines().find(|line| line.contains("second"));
    says(line.expect("the change is logged"), &["127.0.0.1"]);
}
