//! `quorate endpoint hashkv`: the hash of what each endpoint holds.

use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{HashKvRequest, HashKvResponse};
use serde_json::json;
use tonic::Response;

use super::{EndpointAnswer, ask_each, cluster_to_ask, print};
use crate::args::cluster::HashArgs;
use crate::client::etcdctl::json::{encode, quoted};
use crate::client::etcdctl::text::Lines;
use crate::client::{Failure, Fault};
use crate::output;

struct Hash {
    endpoint: String,
    answer: HashKvResponse,
}

/// `quorate endpoint hashkv`
pub async fn hashkv(args: HashArgs) -> Result<(), Failure> {
    let cluster = cluster_to_ask(&args.of).await?;
    let call = |channel| async move {
        let request = HashKvRequest { revision: args.rev };
        let answer = MaintenanceClient::new(channel).hash_kv(request).await;
        answer.map(Response::into_inner)
    };
    let waiting = cluster.waiting();
    let (answers, failed) = ask_each(&cluster, async |endpoint| {
        Ok(Hash {
            endpoint: cluster.as_written(endpoint).to_owned(),
            answer: waiting
                .client()
                .diagnose_at(endpoint, call)
                .await
                .map_err(Fault)?,
        })
    })
    .await;
    print(&args.of.client, &answers)?;
    failed.result()
}

impl EndpointAnswer for Hash {
    const HEADINGS: &'static [&'static str] = &["ENDPOINT", "HASH", "HASH REVISION"];

    fn for_people(answers: &[Hash]) -> String {
        let rows: Vec<Vec<String>> = answers.iter().map(Hash::row).collect();
        output::columns(&["ENDPOINT", "HASH", "REVISION"], &rows)
    }

    fn row(&self) -> Vec<String> {
        let (hash, revision) = (self.answer.hash, self.answer.hash_revision);
        vec![self.endpoint.clone(), hash.to_string(), revision.to_string()]
    }

    fn fields(&self, to: &mut Lines) {
        to.header(self.answer.header.as_ref());
        to.text("Endpoint", self.endpoint.as_bytes());
        to.field("Hash", self.answer.hash);
        to.field("HashRevision", self.answer.hash_revision);
    }

    fn etcdctls_json(&self) -> String {
        let (endpoint, hash) = (quoted(&self.endpoint), encode(&self.answer));
        format!("{{\"Endpoint\":{endpoint},\"HashKV\":{hash}}}")
    }

    fn json(&self) -> String {
        let hash = quorate_proto::json::encode(&self.answer);
        let (endpoint, hash) = (json!(self.endpoint), String::from_utf8_lossy(&hash));
        format!("{{\"Endpoint\":{endpoint},\"HashKV\":{hash}}}")
    }
}
