//! `lease …`: grants, renews and ends leases. Renewing is safe to repeat, so a renewal goes to the next
//! endpoint if one does not answer.

mod details;

use std::time::Duration;

use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use tonic::{Response, Status};

use super::{Call, Cluster, Failure, etcdctl, signals};
use crate::args::leases::{GrantArgs, KeepAliveArgs, LeaseArgs, LeaseCommand, TimeToLiveArgs};
use crate::args::{ClientArgs, Form, WriteOut};
use crate::output;

/// `quorate lease …`
pub async fn lease(command: LeaseCommand) -> Result<(), Failure> {
    match command {
        LeaseCommand::Grant(args) => grant(args).await,
        LeaseCommand::Revoke(args) => revoke(args).await,
        LeaseCommand::Timetolive(args) => time_to_live(args).await,
        LeaseCommand::List(args) if args.verbose => details::list(&args.client).await,
        LeaseCommand::List(args) => list(args.client).await,
        LeaseCommand::KeepAlive(args) => keep_alive(args).await,
    }
}

async fn grant(args: GrantArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let answer = call_grant(&cluster, args.ttl).await?;
    let text = format!("lease {:016x} granted with TTL({}s)", answer.id, answer.ttl);
    etcdctl::print_done(&args.client, &answer, &text);
    Ok(())
}

/// Grants a lease with this TTL, in seconds.
pub async fn call_grant(cluster: &Cluster, ttl: i64) -> Result<LeaseGrantResponse, Failure> {
    let call = |channel| async move {
        let answer = LeaseClient::new(channel)
            .lease_grant(LeaseGrantRequest { ttl, id: 0 })
            .await;
        answer.map(Response::into_inner)
    };
    cluster.call(Call::Write, call).await
}

async fn revoke(args: LeaseArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let answer = call_revoke(&cluster, args.lease).await.map_err(|mut failure| {
        if quorate_kv::reserved::is_lease(args.lease) {
            failure.message += "\nTo end a ZooKeeper or Consul session, use 'quorate locks --end-session'.";
        }
        failure
    })?;
    etcdctl::print_done(
        &args.client,
        &answer,
        &format!("lease {:016x} revoked", args.lease),
    );
    Ok(())
}

/// Ends a lease, and deletes its keys.
pub async fn call_revoke(cluster: &Cluster, id: i64) -> Result<LeaseRevokeResponse, Failure> {
    let call = |channel| async move {
        let answer = LeaseClient::new(channel)
            .lease_revoke(LeaseRevokeRequest { id })
            .await;
        answer.map(Response::into_inner)
    };
    cluster.call(Call::Write, call).await
}

async fn time_to_live(args: TimeToLiveArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.of.client)?;
    let request = LeaseTimeToLiveRequest {
        id: args.of.lease,
        keys: args.keys,
    };
    let call = |channel| async move {
        let answer = LeaseClient::new(channel).lease_time_to_live(request).await;
        answer.map(Response::into_inner)
    };
    let answer = cluster.call(Call::Read, call).await;
    let answer = answer.map_err(|failure| failure.or_in_etcdctl(2))?;
    etcdctl::print_done(&args.of.client, &answer, &remaining(&answer, args.keys));
    Ok(())
}

/// Describes the time to live. For a lease that has ended this is an answer too, and no error.
fn remaining(answer: &LeaseTimeToLiveResponse, keys: bool) -> String {
    let id = answer.id;
    if answer.ttl < 0 && answer.granted_ttl == 0 {
        return format!("lease {id:016x} already expired");
    }
    let (granted, left) = (answer.granted_ttl, answer.ttl);
    let text = format!("lease {id:016x} granted with TTL({granted}s), remaining({left}s)");
    let names: Vec<String> = answer.keys.iter().map(|key| output::readable(key)).collect();
    match keys {
        true => format!("{text}, attached keys([{}])", names.join(" ")),
        false => text,
    }
}

async fn list(args: ClientArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args)?;
    let call = |channel| async move {
        let answer = LeaseClient::new(channel)
            .lease_leases(LeaseLeasesRequest {})
            .await;
        answer.map(Response::into_inner)
    };
    let answer = cluster.call(Call::Read, call).await;
    let answer = answer.map_err(|failure| failure.or_in_etcdctl(2))?;
    let ids: String = answer
        .leases
        .iter()
        .map(|lease| format!("\n{:016x}", lease.id))
        .collect();
    etcdctl::print(&args, &answer, || {
        format!("found {} leases{ids}\n", answer.leases.len())
    });
    Ok(())
}

async fn keep_alive(args: KeepAliveArgs) -> Result<(), Failure> {
    signals::end_the_program();
    let (id, client) = (args.of.lease, &args.of.client);
    let cluster = Cluster::new(client)?;
    loop {
        let answer = renew(&cluster, id).await;
        let answer = answer.map_err(|failure| failure.or_in_etcdctl(2))?;
        match answer.ttl {
            1.. => etcdctl::print_done(
                client,
                &answer,
                &format!("lease {id:016x} keepalived with TTL({})", answer.ttl),
            ),
            _ if args.once => {
                return Err(Failure::refused("etcdserver: requested lease not found").or_in_etcdctl(2));
            }
            _ => {
                if matches!(client.form(), Form::People | Form::Etcdctl(WriteOut::Simple)) {
                    output::print(format!("lease {id:016x} expired or revoked.\n").as_bytes());
                }
                return Err(Failure::silent().or_in_etcdctl(0));
            }
        }
        if args.once {
            return Ok(());
        }
        tokio::time::sleep(between_renewals(answer.ttl)).await;
    }
}

/// Two renewals may fail before the lease ends.
pub fn between_renewals(ttl: i64) -> Duration {
    Duration::from_secs(ttl.unsigned_abs()) / 3
}

/// Renews a lease. If it has ended, the answer has no positive TTL.
pub async fn renew(cluster: &Cluster, id: i64) -> Result<LeaseKeepAliveResponse, Failure> {
    let call = |channel| async move {
        let once = tokio_stream::once(LeaseKeepAliveRequest { id });
        let mut answers = LeaseClient::new(channel)
            .lease_keep_alive(once)
            .await?
            .into_inner();
        let answer = answers.message().await?;
        answer.ok_or_else(|| Status::unavailable("the server closed the stream without a response"))
    };
    cluster.call(Call::Read, call).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ended_lease_is_named_as_such() {
        let mut answer = LeaseTimeToLiveResponse {
            id: 0x1a,
            ttl: 7,
            granted_ttl: 10,
            keys: vec!["a".into(), "b".into()],
            ..LeaseTimeToLiveResponse::default()
        };
        assert_eq!(
            remaining(&answer, true),
            "lease 000000000000001a granted with TTL(10s), remaining(7s), attached keys([a b])"
        );
        (answer.ttl, answer.granted_ttl) = (-1, 0);
        assert_eq!(remaining(&answer, true), "lease 000000000000001a already expired");
    }
}
