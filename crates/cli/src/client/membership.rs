//! `member add`, `remove`, `promote` and `update`, with one call each. [`super::replace`] takes several
//! steps.

use std::net::IpAddr;

use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberPromoteRequest, MemberPromoteResponse,
    MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, ResponseHeader,
};

use super::etcdctl::print;
use super::{Call, Cluster, Failure, members};
use crate::args::{AddArgs, Form, MemberArgs, UpdateArgs, values};
use crate::output;
use crate::urls::Url;

/// `quorate member add`
pub async fn add(args: AddArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let urls = peer_urls(&args.peer_urls)?;
    let answer = call_add(&cluster, &urls, args.learner).await?;
    let id = answer.member.as_ref().map_or(0, |member| member.id);
    let text = || {
        let kind = if args.learner { "added as learner" } else { "added" };
        // The ID comes first: until the member starts, other commands do not know its name.
        let name = match args.client.form() {
            Form::People => format!(" ({})", output::readable(args.name.as_bytes())),
            _ => String::new(),
        };
        format!(
            "Member {id:x}{name} {kind} to cluster {:x}\n\n{}",
            cluster_id(&answer.header),
            environment(&args.name, id, &answer.members)
        )
    };
    print(&args.client, &answer, text);
    for remark in remarks(&args.name, id, &answer.members) {
        output::report(&output::readable(remark.as_bytes()));
    }
    Ok(())
}

/// `quorate member remove`
pub async fn remove(args: MemberArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let (id, name) = find(&cluster, &args.member, args.client.form()).await?;
    let answer = call_remove(&cluster, id).await?;
    let text = || {
        let cluster = cluster_id(&answer.header);
        format!("Member {name} removed from cluster {cluster:x}\n")
    };
    print(&args.client, &answer, text);
    Ok(())
}

/// `quorate member promote`
pub async fn promote(args: MemberArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let (id, name) = find(&cluster, &args.member, args.client.form()).await?;
    let answer = call_promote(&cluster, id).await?;
    let text = || {
        let cluster = cluster_id(&answer.header);
        format!("Member {name} promoted in cluster {cluster:x}\n")
    };
    print(&args.client, &answer, text);
    Ok(())
}

/// `quorate member update`
pub async fn update(args: UpdateArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let urls = peer_urls(&args.peer_urls)?;
    let (id, name) = find(&cluster, &args.member, args.client.form()).await?;
    let call = |channel| {
        let request = MemberUpdateRequest {
            id,
            peer_ur_ls: urls.clone(),
        };
        async move {
            let answer = ClusterClient::new(channel).member_update(request).await;
            answer.map(tonic::Response::into_inner)
        }
    };
    let answer = cluster.call(Call::Write, call).await?;
    let text = || {
        let cluster = cluster_id(&answer.header);
        format!("Member {name} updated in cluster {cluster:x}\n")
    };
    print(&args.client, &answer, text);
    Ok(())
}

/// Asks the cluster to add a member.
pub async fn call_add(
    cluster: &Cluster,
    urls: &[String],
    learner: bool,
) -> Result<MemberAddResponse, Failure> {
    let call = |channel| {
        let request = MemberAddRequest {
            peer_ur_ls: urls.to_vec(),
            is_learner: learner,
        };
        async move {
            let answer = ClusterClient::new(channel).member_add(request).await;
            answer.map(tonic::Response::into_inner)
        }
    };
    cluster.call(Call::Write, call).await
}

/// Asks the cluster to remove a member.
pub async fn call_remove(cluster: &Cluster, id: u64) -> Result<MemberRemoveResponse, Failure> {
    let call = |channel| async move {
        let request = MemberRemoveRequest { id };
        let answer = ClusterClient::new(channel).member_remove(request).await;
        answer.map(tonic::Response::into_inner)
    };
    cluster.call(Call::Write, call).await
}

/// Asks the cluster to make a learner a voter.
pub async fn call_promote(cluster: &Cluster, id: u64) -> Result<MemberPromoteResponse, Failure> {
    let call = |channel| async move {
        let request = MemberPromoteRequest { id };
        let answer = ClusterClient::new(channel).member_promote(request).await;
        answer.map(tonic::Response::into_inner)
    };
    cluster.call(Call::Write, call).await
}

/// The peer URLs of an option, in the format of the member list.
pub fn peer_urls(given: &[String]) -> Result<Vec<String>, Failure> {
    let parsed = given
        .iter()
        .map(|text| Url::parse_with_sockets(text).map(|url| url.to_string()));
    let parsed: Result<Vec<String>, _> = parsed.collect();
    parsed.map_err(|error| Failure::usage(format!("--peer-urls: {error}")).or_in_etcdctl(1))
}

/// What a message calls a member: its name, or its ID in etcdctl's formats and if it has no unique name.
pub fn label(members: &[Member], id: u64, form: Form) -> String {
    let is_unique = |name: &str| !name.is_empty() && namesake(name, id, members).is_none();
    match members.iter().find(|member| member.id == id) {
        Some(member) if form == Form::People && is_unique(&member.name) => {
            output::readable(member.name.as_bytes())
        }
        _ => format!("{id:x}"),
    }
}

/// The id and the [`label`] of the member with this name or id.
async fn find(cluster: &Cluster, called: &str, form: Form) -> Result<(u64, String), Failure> {
    let listed = members::listed(cluster).await?.members;
    match pick(&listed, called)? {
        Some(member) => Ok((member.id, label(&listed, member.id, form))),
        None => Err(no_such_member(&listed, called)),
    }
}

/// The member with this name or, if there is none, with this id.
pub fn pick<'a>(members: &'a [Member], called: &str) -> Result<Option<&'a Member>, Failure> {
    let mut named = members.iter().filter(|member| member.name == called);
    if let Some(member) = named.next().filter(|_| !called.is_empty()) {
        return match named.next() {
            None => Ok(Some(member)),
            Some(other) => Err(Failure::refused(format!(
                "several members are named {called:?} ({:x}, {:x}); specify the member ID instead",
                member.id, other.id
            ))),
        };
    }
    let mut ids = values::id(called).into_iter().chain(called.parse().ok());
    Ok(ids.find_map(|id| members.iter().find(|member| member.id == id)))
}

/// An error that lists the members there are.
pub fn no_such_member(members: &[Member], called: &str) -> Failure {
    let all: Vec<String> = members.iter().map(describe).collect();
    let failure = Failure::refused(format!(
        "member {called:?} not found. The members are {}",
        all.join(", ")
    ));
    // For etcdctl, an argument that is not an id is a mistake of the command line.
    match u64::from_str_radix(called, 16) {
        Ok(_) => failure,
        Err(_) => failure.or_in_etcdctl(128),
    }
}

/// Name and id; for a member without a name, id and peer URLs. The text is escaped.
pub fn describe(member: &Member) -> String {
    let text = match member.name.is_empty() {
        true => format!("{:x} at {}", member.id, member.peer_ur_ls.join(",")),
        false => format!("{} ({:x})", member.name, member.id),
    };
    output::readable(text.as_bytes())
}

/// The environment for the new member, as etcdctl prints it.
fn environment(name: &str, id: u64, members: &[Member]) -> String {
    let new = members.iter().find(|member| member.id == id);
    let urls = new.map_or_else(String::new, |member| member.peer_ur_ls.join(","));
    let variables = [
        ("ETCD_NAME", name),
        ("ETCD_INITIAL_CLUSTER", &initial_cluster(name, id, members)),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", &urls),
        ("ETCD_INITIAL_CLUSTER_STATE", "existing"),
    ];
    let lines = variables.map(|(variable, value)| output::shell_assignment(variable, value) + "\n");
    lines.concat()
}

/// `--initial-cluster` for a member that was just added. Members that were never started have no names yet
/// and are left out. A name that occurs twice would be one member with two URLs, so another member with the
/// new one's name is called by its id.
pub fn initial_cluster(name: &str, id: u64, members: &[Member]) -> String {
    let named = members.iter().flat_map(|member| {
        let name = match member.id == id {
            true => name.to_owned(),
            false if member.name == name => format!("{:x}", member.id),
            false => member.name.clone(),
        };
        member.peer_ur_ls.iter().map(move |url| (name.clone(), url))
    });
    let named = named.filter(|(name, _)| !name.is_empty());
    let parts: Vec<String> = named.map(|(name, url)| format!("{name}={url}")).collect();
    parts.join(",")
}

/// What to know before a member is started that was just added.
fn remarks(name: &str, id: u64, members: &[Member]) -> Vec<String> {
    let mut remarks = Vec::new();
    // As in etcd, the cluster learns the name only when the member is started.
    if let Some(other) = namesake(name, id, members) {
        remarks.push(format!(
            "another member is already named {name}. If the new member replaces it, run `quorate \
             member remove {:x}`. Otherwise, start the new member with a different name.",
            other.id
        ));
    }
    let (new, others): (Vec<&Member>, Vec<&Member>) = members.iter().partition(|member| member.id == id);
    if new
        .iter()
        .any(|new| new.peer_ur_ls.iter().any(|url| url.starts_with("https:")))
    {
        remarks.push(
            "the new member has an https:// peer URL, so it also needs --peer-cert-file, \
             --peer-key-file and --peer-trusted-ca-file (see `quorate cert add`)."
                .to_owned(),
        );
    }
    if !new.iter().any(|new| is_local(new)) {
        for other in others.into_iter().filter(|other| is_local(other)) {
            remarks.push(format!(
                "{} advertises only {}, which other machines cannot reach. Restart it with a \
                 reachable address in --listen-peer-urls, and use that address in the new member's \
                 --initial-cluster.",
                describe(other),
                other.peer_ur_ls.join(",")
            ));
        }
    }
    remarks
}

/// Whether only its own machine reaches this member.
fn is_local(member: &Member) -> bool {
    let is_loopback =
        |host: &str| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let urls = &member.peer_ur_ls;
    !urls.is_empty()
        && urls
            .iter()
            .all(|url| Url::parse(url).is_ok_and(|url| is_loopback(&url.host)))
}

/// Another member with this name, whose id is not `id`.
fn namesake<'a>(name: &str, id: u64, members: &'a [Member]) -> Option<&'a Member> {
    let mut others = members.iter().filter(|member| member.id != id);
    others.find(|member| !name.is_empty() && member.name == name)
}

/// The cluster's id.
pub fn cluster_id(header: &Option<ResponseHeader>) -> u64 {
    header.as_ref().map_or(0, |header| header.cluster_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str) -> Member {
        Member {
            id,
            name: name.into(),
            peer_ur_ls: vec![format!("http://h:{id}")],
            ..Member::default()
        }
    }

    #[test]
    fn members_are_found_by_name_and_by_id() {
        let all = [
            member(0xa, "n1"),
            member(0xb, "a"),
            member(0xc, ""),
            member(0xd, "n1"),
        ];
        let found = |called| pick(&all, called).map(|found| found.map(|member| member.id));
        assert_eq!(found("a"), Ok(Some(0xb)), "a name comes before an id");
        assert_eq!(label(&all[..3], 0xa, Form::People), "n1");
        assert_eq!([0xc, 0xd].map(|id| label(&all, id, Form::People)), ["c", "d"]);
        assert_eq!(found("c"), Ok(Some(0xc)));
        assert_eq!(
            (found(""), found("n9"), found("9")),
            (Ok(None), Ok(None), Ok(None))
        );
        assert!(
            found("n1")
                .unwrap_err()
                .message
                .contains("several members are named \"n1\" (a, d)")
        );
        let said = no_such_member(&all[1..3], "x").message;
        assert!(
            said.ends_with("The members are a (b), c at http://h:12"),
            "{said}"
        );
    }

    #[test]
    fn a_member_that_others_cannot_reach_is_mentioned() {
        let at = |id: u64, name: &str, url: &str| Member {
            peer_ur_ls: vec![url.into()],
            ..member(id, name)
        };
        let said = |founder, new| remarks("n4", 4, &[at(1, "n1", founder), at(4, "", new)]).join("\n");
        for local in [
            "http://localhost:2380",
            "http://127.0.0.1:2380",
            "http://[::1]:2380",
        ] {
            let said = said(local, "http://10.0.0.4:2380");
            assert!(
                said.contains(&format!("n1 (1) advertises only {local}")),
                "{said}"
            );
        }
        assert_eq!(said("http://10.0.0.1:2380", "http://10.0.0.4:2380"), "");
        assert_eq!(said("http://localhost:2380", "http://localhost:2480"), "");
        assert!(said("https://10.0.0.1:2380", "https://10.0.0.4:2380").contains("--peer-cert-file"));
    }

    #[test]
    fn the_names_of_other_members_are_not_shell_syntax() {
        let text = environment("n2", 2, &[member(1, "$(id)\""), member(2, "")]);
        let expected = "ETCD_INITIAL_CLUSTER='$(id)\"=http://h:1,n2=http://h:2'";
        assert_eq!(text.lines().nth(1), Some(expected));
    }

    #[test]
    fn a_new_member_is_told_of_those_that_have_names() {
        let all = [member(1, "n1"), member(2, ""), member(3, ""), member(10, "n3")];
        assert_eq!(
            environment("n3", 3, &all),
            "ETCD_NAME=\"n3\"\nETCD_INITIAL_CLUSTER=\"n1=http://h:1,n3=http://h:3,a=http://h:10\"\n\
             ETCD_INITIAL_ADVERTISE_PEER_URLS=\"http://h:3\"\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"
        );
    }
}
