//! Passes each request of another member to the layer that answers it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::PeerRequest;
use tokio::sync::mpsc;

use crate::Replica;
use crate::cluster::{members, peer_log, repair};
use crate::gate::auth;
use crate::keyspaces::consul::checks;
use crate::keyspaces::lag;
use crate::store::leases;
use crate::store::peer_requests::{Refusal, Request, encode_response};

/// Serves the other members' requests until the server ends.
pub(crate) async fn serve(replica: Arc<Replica>, mut requests: mpsc::Receiver<PeerRequest>) {
    while let Some(received) = requests.recv().await {
        let Some(request) = Request::decode(received.request) else {
            // A later version sent this. Dropping the reply refuses it.
            continue;
        };
        // A refusal of these would mean that this member's version is too old for them.
        if replica.is_stopping() && !matches!(request, Request::Question(_) | Request::Space(_)) {
            continue;
        }
        let replica = replica.clone();
        quorate_env::spawn(async move {
            let response = match request {
                Request::Renew { id } => {
                    let renewed = leases::renew_as_leader(replica.own_store(), &[id]).await;
                    encode_response(renewed.map(|all| all[0]))
                }
                Request::RenewAll { ids } => {
                    encode_response(leases::renew_as_leader(replica.own_store(), &ids).await)
                }
                Request::TimeToLive { id } => {
                    encode_response(leases::time_to_live_as_leader(replica.own_store(), id).await)
                }
                Request::BackupPosition => {
                    let archiver = replica.options.archiver.as_ref();
                    let position = archiver.map(|archiver| archiver.encoded_position());
                    encode_response(Ok(position.unwrap_or_default()))
                }
                Request::BackupKey => {
                    let key = replica
                        .options
                        .archiver
                        .as_ref()
                        .map(|archiver| archiver.key_id());
                    encode_response(Ok(Bytes::from(key.unwrap_or_default())))
                }
                Request::BackupLocation => {
                    let location = replica.options.archiver.as_ref().map(|it| it.location());
                    encode_response(Ok(Bytes::from(location.unwrap_or_default())))
                }
                Request::ReadLog { first, last } => {
                    encode_response(peer_log::answer(&replica, first, last).await)
                }
                Request::AllowLag(allow) => {
                    let lasts = if allow { lag::PERMISSION } else { Duration::ZERO };
                    replica.node().allow_lag(received.from, lasts);
                    encode_response(Ok(Bytes::new()))
                }
                Request::Behind(lag) => {
                    replica.gate.flow_control.reported(lag);
                    encode_response(Ok(Bytes::new()))
                }
                Request::Question(question) => {
                    match replica.cluster.answer_question(question).await.transpose() {
                        Some(answer) => encode_response(answer.map_err(Refusal::Failed)),
                        // Dropping the reply refuses the request.
                        None => return,
                    }
                }
                Request::Repair(message) => encode_response(Ok(repair::peers::answer(
                    &replica.cluster,
                    received.from,
                    message,
                )
                .await)),
                Request::Checks(question) => {
                    encode_response(checks::answer(replica.consul(), &question).await)
                }
                Request::Event(event) => {
                    replica.records.events.receive(&event);
                    encode_response(Ok(Bytes::new()))
                }
                Request::Space(report) => {
                    encode_response(Ok(replica.gate.disks.exchange(received.from, &report)))
                }
                Request::CheckRoot(user) => {
                    let checked = auth::leader::check_root(&replica.gate, user).await;
                    encode_response(checked.map(|()| Bytes::new()))
                }
                Request::Attributes(member) => encode_response(Ok(members::on_attributes(
                    &replica.cluster,
                    received.from,
                    member,
                ))),
            };
            // The sender may have given up.
            let _ = received.reply.send(response);
        });
    }
}
