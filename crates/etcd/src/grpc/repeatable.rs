//! Lets a client repeat a read whose response ends halfway.
//!
//! After a part of a message, Go's gRPC client reports any status as `Internal`, which etcd's client does not retry. It
//! takes a stream that is reset with `REFUSED_STREAM` for `Unavailable`, but may then send the request again by itself.
//! So only the responses to calls without effects may end that way.

use tonic::codegen::http::HeaderMap;
use tonic::{Code, Status};

use super::{concurrency, time_to_live, watch};
use crate::calls::Messages;

pub(super) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(super) const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

/// The calls that only read or renew, and whose responses can be long. The fast path decides for its own.
pub(super) const CALLS: [&str; 7] = [
    watch::WATCH,
    concurrency::OBSERVE,
    time_to_live::PATH,
    "/etcdserverpb.KV/RangeStream",
    KEEP_ALIVE,
    "/etcdserverpb.Lease/LeaseLeases",
    SNAPSHOT,
];

/// An extension of a response whose call may be repeated. If the server cannot complete such a response, it should reset
/// the stream with `REFUSED_STREAM`.
#[derive(Clone, Debug, Default)]
pub struct Repeatable(Messages);

impl Repeatable {
    /// Follows the bytes of the response.
    pub fn sent(&mut self, data: &[u8]) {
        self.0.count(data);
    }

    /// The status of these trailers if the client would misreport it, so that the stream should be reset instead.
    pub fn misreported(&self, trailers: &HeaderMap) -> Option<Status> {
        let status = self.0.is_inside().then(|| Status::from_header_map(trailers))?;
        // A client whose deadline has passed repeats nothing.
        status.filter(|status| status.code() != Code::DeadlineExceeded)
    }
}
