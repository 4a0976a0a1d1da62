//! What etcdctl prints, for `--write-out`. Scripts read it, so it is the same to the byte where etcdctl has
//! the form; where etcdctl has none, the text for people is printed. The exception is control characters,
//! which are escaped in names, and on a terminal in keys and values too. Each answer of the API knows its own
//! forms; [`text`] and [`json`] have what they share.

pub mod json;
pub mod text;

use prost::{Message, Name};
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::*;
use quorate_proto::mvccpb::event::EventType;
use quorate_server::API_VERSION;

use crate::args::{ClientArgs, Form, WriteOut};
use crate::output;
use text::{Lines, Table, bordered, rows};

/// An answer of the API in etcdctl's forms.
pub trait Answer: Message + Name {
    /// The API's header, with which most answers begin.
    fn header(&self) -> Option<&ResponseHeader>;

    /// `-w simple`. Returns false if there is no such form: then the text for people is printed.
    fn simple(&self, _: &mut Lines) -> bool {
        false
    }

    /// `-w fields`, after the header.
    fn fields(&self, _: &mut Lines) {}

    /// `-w json`.
    fn json(&self, _hex: bool) -> String
    where
        Self: Sized,
    {
        json::encode(self)
    }

    /// `-w table`, and `-w simple` with commas.
    fn table(&self) -> Option<Table> {
        None
    }
}

/// Prints an answer in the form that the options ask for; `people` makes the text for people.
pub fn print<A: Answer>(args: &ClientArgs, answer: &A, people: impl FnOnce() -> String) {
    let form = match args.form() {
        Form::People => return output::print(people().as_bytes()),
        Form::Json => return output::print_json(answer),
        Form::Etcdctl(form) => form,
    };
    let mut lines = Lines {
        hex: args.hex,
        ..Lines::default()
    };
    match (form, answer.table()) {
        (WriteOut::Simple, Some(table)) => lines.out = rows(&table).into_bytes(),
        (WriteOut::Simple, None) if answer.simple(&mut lines) => return output::print_data(&lines.out),
        (WriteOut::Table, Some(table)) => lines.out = bordered(&table).into_bytes(),
        (WriteOut::Simple | WriteOut::Table, None) => lines.out = people().into_bytes(),
        (WriteOut::Json, _) => return output::print_json_line(&answer.json(args.hex)),
        (WriteOut::Protobuf, _) => return output::print(&answer.encode_to_vec()),
        (WriteOut::Fields, _) => {
            lines.header(answer.header());
            answer.fields(&mut lines);
        }
    }
    output::print(&lines.out);
}

/// Prints a sentence for people and for `-w simple`. It is escaped, so it may contain names.
pub fn print_done<A: Answer>(args: &ClientArgs, answer: &A, text: &str) {
    print(args, answer, || output::readable(text.as_bytes()) + "\n");
}

/// Like [`print_done`], where etcdctl has a sentence of its own.
pub fn print_as<A: Answer>(args: &ClientArgs, answer: &A, people: &str, etcdctls: &str) {
    let is_simple = args.form() == Form::Etcdctl(WriteOut::Simple);
    print_done(args, answer, if is_simple { etcdctls } else { people });
}

/// Implements [`Answer`] for messages with a header. The braces hold the methods that differ from the
/// defaults.
macro_rules! answers {
    ($($message:ident $({ $($own:item)* })?)*) => {
        $(impl Answer for $message {
            fn header(&self) -> Option<&ResponseHeader> {
                self.header.as_ref()
            }
            $($($own)*)?
        })*
    };
}

answers! {
    CompactionResponse
    LeaseRevokeResponse
    MemberAddResponse
    MemberRemoveResponse
    MemberUpdateResponse
    MemberPromoteResponse
    MoveLeaderResponse
    DowngradeResponse
    AuthEnableResponse
    AuthDisableResponse
    AuthStatusResponse
    AuthUserAddResponse
    AuthUserGetResponse
    AuthUserListResponse
    AuthUserDeleteResponse
    AuthUserChangePasswordResponse
    AuthUserGrantRoleResponse
    AuthUserRevokeRoleResponse
    AuthRoleAddResponse
    AuthRoleDeleteResponse
    AuthRoleGrantPermissionResponse
    AuthRoleRevokePermissionResponse

    RangeResponse {
        fn simple(&self, to: &mut Lines) -> bool {
            self.kvs.iter().for_each(|pair| to.pair(pair));
            true
        }
        fn fields(&self, to: &mut Lines) {
            self.kvs.iter().for_each(|pair| to.pair_fields("", pair));
            to.field("More", self.more);
            to.field("Count", self.count);
        }
    }

    PutResponse {
        fn simple(&self, to: &mut Lines) -> bool {
            to.line("OK");
            self.prev_kv.iter().for_each(|pair| to.pair(pair));
            true
        }
        fn fields(&self, to: &mut Lines) {
            self.prev_kv.iter().for_each(|pair| to.pair_fields("Prev", pair));
        }
    }

    DeleteRangeResponse {
        fn simple(&self, to: &mut Lines) -> bool {
            to.line(self.deleted.to_string());
            self.prev_kvs.iter().for_each(|pair| to.pair(pair));
            true
        }
        fn fields(&self, to: &mut Lines) {
            to.field("Deleted", self.deleted);
            self.prev_kvs.iter().for_each(|pair| to.pair_fields("Prev", pair));
        }
    }

    TxnResponse {
        fn simple(&self, to: &mut Lines) -> bool {
            to.line(if self.succeeded { "SUCCESS" } else { "FAILURE" });
            for response in self.responses.iter().filter_map(|op| op.response.as_ref()) {
                to.line("");
                match response {
                    Response::ResponseRange(answer) => answer.simple(to),
                    Response::ResponsePut(answer) => answer.simple(to),
                    Response::ResponseDeleteRange(answer) => answer.simple(to),
                    Response::ResponseTxn(answer) => answer.simple(to),
                };
            }
            true
        }
        fn fields(&self, to: &mut Lines) {
            fn whole(answer: &impl Answer, to: &mut Lines) {
                to.header(answer.header());
                answer.fields(to);
            }
            to.field("Succeeded", self.succeeded);
            for response in self.responses.iter().filter_map(|op| op.response.as_ref()) {
                match response {
                    Response::ResponseRange(answer) => whole(answer, to),
                    Response::ResponsePut(answer) => whole(answer, to),
                    Response::ResponseDeleteRange(answer) => whole(answer, to),
                    Response::ResponseTxn(answer) => whole(answer, to),
                }
            }
        }
    }

    WatchResponse {
        fn simple(&self, to: &mut Lines) -> bool {
            for event in &self.events {
                to.line(event_type(event.r#type));
                event.prev_kv.iter().chain(&event.kv).for_each(|pair| to.pair(pair));
            }
            true
        }
        fn fields(&self, to: &mut Lines) {
            for event in &self.events {
                to.field("Type", event_type(event.r#type));
                event.prev_kv.iter().for_each(|pair| to.pair_fields("Prev", pair));
                event.kv.iter().for_each(|pair| to.pair_fields("", pair));
            }
        }
        fn json(&self, _: bool) -> String {
            let events: Vec<String> = self.events.iter().map(json::encode).collect();
            format!(
                "{{\"Header\":{},\"Events\":[{}],\"CompactRevision\":{},\"Canceled\":{},\"Created\":{}}}",
                json::encode(&self.header.unwrap_or_default()),
                events.join(","),
                self.compact_revision,
                self.canceled,
                self.created
            )
        }
    }

    LeaseGrantResponse {
        fn fields(&self, to: &mut Lines) {
            to.lease("ID", self.id);
            to.field("TTL", self.ttl);
        }
        fn json(&self, _: bool) -> String {
            let (header, error) = (json::bare_header(self.header()), json::quoted(&self.error));
            format!("{{{header}\"ID\":{},\"TTL\":{},\"Error\":{error}}}", self.id, self.ttl)
        }
    }

    LeaseKeepAliveResponse {
        fn fields(&self, to: &mut Lines) {
            to.lease("ID", self.id);
            to.field("TTL", self.ttl);
        }
        fn json(&self, _: bool) -> String {
            format!("{{{}\"ID\":{},\"TTL\":{}}}", json::bare_header(self.header()), self.id, self.ttl)
        }
    }

    LeaseTimeToLiveResponse {
        fn fields(&self, to: &mut Lines) {
            to.lease("ID", self.id);
            to.field("TTL", self.ttl);
            to.field("GrantedTTL", self.granted_ttl);
            self.keys.iter().for_each(|key| to.text("Key", key));
        }
        fn json(&self, _: bool) -> String {
            let keys: Vec<String> = self.keys.iter().map(|key| json::base64(key)).collect();
            let keys = if keys.is_empty() { "null".to_owned() } else { format!("[{}]", keys.join(",")) };
            let header = json::bare_header(self.header());
            let (id, ttl, granted) = (self.id, self.ttl, self.granted_ttl);
            format!("{{{header}\"id\":{id},\"ttl\":{ttl},\"granted-ttl\":{granted},\"keys\":{keys}}}")
        }
    }

    LeaseLeasesResponse {
        fn fields(&self, to: &mut Lines) {
            self.leases.iter().for_each(|lease| to.lease("ID", lease.id));
        }
        fn json(&self, _: bool) -> String {
            let leases = self.leases.iter().map(|lease| format!("{{\"id\":{}}}", lease.id));
            let leases: Vec<String> = leases.collect();
            format!("{{{}\"leases\":[{}]}}", json::bare_header(self.header()), leases.join(","))
        }
    }

    AlarmResponse {
        fn simple(&self, to: &mut Lines) -> bool {
            for alarm in &self.alarms {
                to.line(format!("memberID:{} alarm:{} ", alarm.member_id, alarm.alarm().as_str_name()));
            }
            true
        }
        fn fields(&self, to: &mut Lines) {
            for alarm in &self.alarms {
                to.id("MemberID", alarm.member_id);
                to.field("AlarmType", alarm.alarm().as_str_name());
                to.line("");
            }
        }
    }

    MemberListResponse {
        fn fields(&self, to: &mut Lines) {
            for member in &self.members {
                to.id("ID", member.id);
                to.text("Name", member.name.as_bytes());
                member.peer_ur_ls.iter().for_each(|url| to.text("PeerURL", url.as_bytes()));
                member.client_ur_ls.iter().for_each(|url| to.text("ClientURL", url.as_bytes()));
                to.field("IsLearner", member.is_learner);
                to.line("");
            }
        }
        fn json(&self, hex: bool) -> String {
            if hex { members_with_hex_ids(self) } else { json::encode(self) }
        }
        fn table(&self) -> Option<Table> {
            let row = |member: &Member| {
                let status = if member.name.is_empty() { "unstarted" } else { "started" };
                vec![
                    format!("{:x}", member.id),
                    status.to_owned(),
                    member.name.clone(),
                    member.peer_ur_ls.join(","),
                    member.client_ur_ls.join(","),
                    member.is_learner.to_string(),
                ]
            };
            let headings = &["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
            Some((headings, self.members.iter().map(row).collect()))
        }
    }

    AuthRoleListResponse {
        fn fields(&self, to: &mut Lines) {
            let names = self.roles.iter().map(|role| format!(" {}", text::quoted(role.as_bytes())));
            to.line(format!("\"Roles\" :{}", names.collect::<String>()));
        }
    }

    AuthRoleGetResponse {
        fn fields(&self, to: &mut Lines) {
            for permission in &self.perm {
                to.line(format!("\"PermType\" :  {}", permission.perm_type().as_str_name()));
                to.text("Key", &permission.key);
                to.text("RangeEnd", &permission.range_end);
            }
        }
    }
}

/// `etcdctl version`. The version is that of the API.
pub fn version() -> String {
    let (minor, _) = API_VERSION.rsplit_once('.').unwrap_or((API_VERSION, ""));
    format!("etcdctl version: {API_VERSION}\nAPI version: {minor}\n")
}

/// The word for a kind of event.
pub fn event_type(number: i32) -> &'static str {
    EventType::try_from(number).map_or("UNKNOWN", |kind| kind.as_str_name())
}

/// `member list -w json --hex`, the only JSON with ids in hexadecimal.
fn members_with_hex_ids(answer: &MemberListResponse) -> String {
    let urls = |urls: &[String]| match urls {
        [] => "null".to_owned(),
        urls => format!(
            "[{}]",
            urls.iter()
                .map(|url| json::quoted(url))
                .collect::<Vec<_>>()
                .join(",")
        ),
    };
    let member = |member: &Member| {
        format!(
            "{{\"ID\":\"{:x}\",\"name\":{},\"peerURLs\":{},\"clientURLs\":{}}}",
            member.id,
            json::quoted(&member.name),
            urls(&member.peer_ur_ls),
            urls(&member.client_ur_ls)
        )
    };
    let header = answer.header.unwrap_or_default();
    format!(
        "{{\"header\":{{\"cluster_id\":\"{:x}\",\"member_id\":\"{:x}\",\"raft_term\":{}}},\"members\":[{}]}}",
        header.cluster_id,
        header.member_id,
        header.raft_term,
        answer.members.iter().map(member).collect::<Vec<_>>().join(",")
    )
}

/// `role get -w simple`: keys to read, then keys to write.
pub fn role(name: &str, answer: &AuthRoleGetResponse) -> String {
    let mut out = format!("Role {}\n", output::readable(name.as_bytes()));
    for (title, other) in [("KV Read:", Type::Write), ("KV Write:", Type::Read)] {
        out += &format!("{title}\n");
        if name == "root" && answer.perm.is_empty() {
            out += "\t[, <open ended>\n";
        }
        for permission in answer
            .perm
            .iter()
            .filter(|permission| permission.perm_type() != other)
        {
            let key = output::readable(&permission.key);
            out += &match &permission.range_end[..] {
                [] => format!("\t{key}"),
                [0] => format!("\t[{key}, <open ended>"),
                end => format!("\t[{key}, {})", output::readable(end)),
            };
            if !key.is_empty() && quorate_kv::prefix_end(&permission.key) == permission.range_end {
                out += &format!(" (prefix {key})");
            }
            out.push('\n');
        }
    }
    out
}
