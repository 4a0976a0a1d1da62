//! Puts, deletes, transactions and leases. All writers share the keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use pb::request_op::Request;
use pb::response_op::Response;
use quorate_proto::etcdserverpb as pb;

use crate::model::{Write, assert_same, contains, value};
use crate::run::{Client, Outcome, everything, key, range};

pub fn operations(requests: impl Iterator<Item = Request>) -> Vec<pb::RequestOp> {
    requests.map(|it| pb::RequestOp { request: Some(it) }).collect()
}

fn deletion(range: &pb::RangeRequest) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: range.key.clone(),
        range_end: range.range_end.clone(),
        prev_kv: true,
    }
}

impl Client {
    pub async fn fill(&mut self) -> Outcome {
        for first in (0..self.run.keys).step_by(50) {
            let puts = (first..first + 50)
                .map(|number| self.put_of(key(number)))
                .collect();
            self.txn(Write { delete: None, puts }, None).await?;
        }
        Ok(())
    }

    pub async fn write(&mut self) -> Outcome {
        self.choose_member(false);
        match self.random.below(20) {
            0 => self.lease().await,
            1 => self.delete().await,
            2..8 => self.put().await,
            kind => {
                let delete = (kind == 8).then(|| self.some_range(20));
                let count = self.random.pick(&[2, 5, 10, 30]);
                let mut keys: BTreeSet<Bytes> = (0..count).map(|_| self.some_key()).collect();
                keys.retain(|key| !delete.as_ref().is_some_and(|range| contains(range, key)));
                // No delete covers this key, so the transaction always has an effect.
                keys.insert("counter".into());
                let puts = keys.into_iter().map(|key| self.put_of(key)).collect();
                let guard = (kind > 16).then(|| self.some_key());
                self.txn(Write { delete, puts }, guard).await
            }
        }
    }

    fn put_of(&mut self, key: Bytes) -> pb::PutRequest {
        let max_bytes = match self.random.below(100) {
            0 => 20_000,
            1..10 => 3000,
            _ => 300,
        };
        pb::PutRequest {
            value: value(
                &key,
                self.random.word(),
                1 + self.random.below(max_bytes) as usize,
            ),
            key,
            prev_kv: self.random.one_in(4),
            ..Default::default()
        }
    }

    fn note_failure<T>(&self, write: &Write, outcome: Outcome<tonic::Response<T>>) -> Outcome<T> {
        if outcome.is_err() {
            self.run.model().uncertain.push(write.clone());
        }
        outcome.map(tonic::Response::into_inner)
    }

    /// Enters a response into the model, and returns the revision that the write was applied to.
    async fn acknowledge(
        &self,
        write: Option<&Write>,
        header: Option<pb::ResponseHeader>,
        floor: i64,
    ) -> i64 {
        let step = i64::from(write.is_some());
        let revision = self.revision_of(header, floor + step);
        self.run.catch_up(revision).await;
        if let Some(write) = write {
            self.run.model().acknowledge(write, revision);
        }
        revision - step
    }

    fn check_put(&self, put: &pb::PutRequest, response: &pb::PutResponse, before: i64) {
        let previous = self
            .run
            .model()
            .get(&put.key, before)
            .filter(|_| put.prev_kv)
            .cloned();
        assert_same(
            response.prev_kv.as_slice(),
            previous.as_slice(),
            ("a put after", before),
        );
    }

    fn check_delete(&self, delete: pb::DeleteRangeRequest, response: &pb::DeleteRangeResponse, before: i64) {
        let previous = self
            .run
            .model()
            .range(&range(delete.key, delete.range_end), before);
        assert_same(&response.prev_kvs, &previous, ("a delete after", before));
        assert_eq!(response.deleted, previous.len() as i64);
    }

    async fn put(&mut self) -> Outcome {
        let (key, floor) = (self.some_key(), self.floor(false));
        let put = self.put_of(key);
        let write = Write {
            delete: None,
            puts: vec![put.clone()],
        };
        let outcome = self.kv().put(put.clone()).await;
        let response = self.note_failure(&write, outcome)?;
        let before = self.acknowledge(Some(&write), response.header, floor).await;
        self.check_put(&put, &response, before);
        Ok(())
    }

    async fn delete(&mut self) -> Outcome {
        let (max_keys, floor) = (self.random.pick(&[1, 10, 10, 300]), self.floor(false));
        let range = self.some_range(max_keys);
        let request = deletion(&range);
        let write = Write {
            delete: Some(range),
            puts: Vec::new(),
        };
        let outcome = self.kv().delete_range(request.clone()).await;
        let response = self.note_failure(&write, outcome)?;
        let effect = (response.deleted > 0).then_some(&write);
        let before = self.acknowledge(effect, response.header, floor).await;
        self.check_delete(request, &response, before);
        Ok(())
    }

    /// Writes unless the key `guard` has changed, and may read the result.
    async fn txn(&mut self, write: Write, guard: Option<Bytes>) -> Outcome {
        let (run, floor) = (self.run.clone(), self.floor(false));
        let modified = |key: &Bytes, at| run.model().get(key, at).map_or(0, |kv| kv.mod_revision);
        let guard = guard.map(|key| (modified(&key, run.revision()), key));
        let compare = guard.iter().map(|(revision, key)| pb::Compare {
            key: key.clone(),
            target: pb::compare::CompareTarget::Mod.into(),
            target_union: Some(pb::compare::TargetUnion::ModRevision(*revision)),
            ..Default::default()
        });
        let reads = match self.random.below(300) {
            // The store defers a response of this size.
            0 => vec![everything(); 7500 / run.keys as usize],
            1..60 => vec![self.some_range(20)],
            _ => Vec::new(),
        };
        let mut requests = Vec::from_iter(write.delete.iter().map(deletion).map(Request::RequestDeleteRange));
        requests.extend(write.puts.iter().cloned().map(Request::RequestPut));
        requests.extend(reads.into_iter().map(Request::RequestRange));
        let txn = pb::TxnRequest {
            compare: compare.collect(),
            success: operations(requests.iter().cloned()),
            failure: Vec::new(),
        };
        let outcome = self.kv().txn(txn).await;
        let response = self.note_failure(&write, outcome)?;
        let before = self
            .acknowledge(response.succeeded.then_some(&write), response.header, floor)
            .await;
        let holds = guard.is_none_or(|(revision, key)| modified(&key, before) == revision);
        assert_eq!(response.succeeded, holds, "a comparison at {before}");
        assert_eq!(response.responses.len(), if holds { requests.len() } else { 0 });
        for (request, response) in requests.into_iter().zip(response.responses) {
            match (request, response.response.expect("a response")) {
                (Request::RequestPut(put), Response::ResponsePut(it)) => self.check_put(&put, &it, before),
                (Request::RequestDeleteRange(delete), Response::ResponseDeleteRange(it)) => {
                    self.check_delete(delete, &it, before)
                }
                (Request::RequestRange(range), Response::ResponseRange(it)) => {
                    run.model().check_range(&range, &it, before + 1)
                }
                other => panic!("a response of another kind: {other:?}"),
            }
        }
        Ok(())
    }

    /// Grants a lease, attaches keys that nobody else writes, and revokes it.
    async fn lease(&mut self) -> Outcome {
        let mut leases = pb::lease_client::LeaseClient::new(self.channel());
        let grant = pb::LeaseGrantRequest { id: 0, ttl: 100_000 };
        let id = leases.lease_grant(grant).await?.into_inner().id;
        let put = |number| pb::PutRequest {
            lease: id,
            ..self.put_of(format!("lease/{id}/{number}").into())
        };
        let puts = (0..4).map(put).collect();
        self.txn(Write { delete: None, puts }, None).await?;
        let write = Write {
            delete: Some(range(format!("lease/{id}/"), format!("lease/{id}0"))),
            puts: Vec::new(),
        };
        let floor = self.floor(false);
        let outcome = leases.lease_revoke(pb::LeaseRevokeRequest { id }).await;
        let response = self.note_failure(&write, outcome)?;
        self.acknowledge(Some(&write), response.header, floor).await;
        Ok(())
    }
}
