//! The keys that a cluster holds before a measurement. They are written in transactions, which is many times
//! faster than single puts.

use std::ops::Range;

use anyhow::{Context, Result};
use bytes::Bytes;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use tokio::task::JoinSet;
use tonic::transport::Endpoint;

use crate::probe;

/// Limits of one transaction, within the defaults of both systems.
const MAX_TXN_KEYS: usize = 100;
const MAX_TXN_BYTES: usize = 512 << 10;
const WRITERS: u64 = 40;

/// Numbered keys with values of one size.
#[derive(Clone, Copy, Debug)]
pub struct Dataset {
    /// The start of every key.
    pub prefix: &'static str,
    /// Bytes of a value.
    pub value_size: usize,
}

impl Dataset {
    /// The keys and the value size that `quorate bench` uses.
    pub const DEFAULT: Dataset = Dataset {
        prefix: "",
        value_size: 256,
    };

    /// The key with this number.
    pub fn key(self, number: u64) -> String {
        format!("{}{number:08}", self.prefix)
    }

    /// The value of every key.
    pub fn value(self) -> Vec<u8> {
        vec![b'v'; self.value_size]
    }

    /// Writes the keys with these numbers through all endpoints.
    pub fn write(self, endpoints: &[String], keys: Range<u64>) -> Result<()> {
        let batch = (MAX_TXN_BYTES / self.value_size.max(1)).clamp(1, MAX_TXN_KEYS) as u64;
        let value = Bytes::from(self.value());
        let written = probe::runtime()?.block_on(async {
            let mut writers = JoinSet::new();
            for (writer, endpoint) in (0..WRITERS).zip(endpoints.iter().cycle()) {
                let mut client = KvClient::new(Endpoint::from_shared(endpoint.clone())?.connect().await?);
                let (end, value) = (keys.end, value.clone());
                let firsts = (keys.start + writer * batch..end).step_by((WRITERS * batch) as usize);
                writers.spawn(async move {
                    for first in firsts {
                        let numbers = first..end.min(first + batch);
                        let txn = TxnRequest {
                            success: numbers.map(|number| self.put(number, &value)).collect(),
                            ..TxnRequest::default()
                        };
                        client.txn(txn).await?;
                    }
                    anyhow::Ok(())
                });
            }
            while let Some(written) = writers.join_next().await {
                written??;
            }
            anyhow::Ok(())
        });
        written.with_context(|| format!("writing keys {keys:?}"))
    }

    fn put(self, number: u64, value: &Bytes) -> RequestOp {
        let put = PutRequest {
            key: self.key(number).into(),
            value: value.clone(),
            ..PutRequest::default()
        };
        RequestOp {
            request: Some(Request::RequestPut(put)),
        }
    }
}
