//! Lets a blocking query over HTTP/1.1 wait without hyper's connection, whose buffers would be most of its memory.
//! With them, a query would take about 18 KiB of the memory budget instead of 6 KiB.
//!
//! The service leaves the pending response here, and the connection's task drops hyper's connection. When the response
//! is ready, a new connection on the same socket reads a placeholder request, and gets that response for it.

use std::sync::{Mutex, MutexGuard, PoisonError};

use axum::body::HttpBody;
use axum::http::{Method, Request, Version, header};
use quorate_etcd::GrpcResponse;

/// The blocking query of one connection, if it has one.
#[derive(Default)]
pub(super) struct Parking(Mutex<Option<Parked>>);

pub(super) struct Parked {
    pub response: GrpcResponse,
    pub keeps_alive: bool,
}

/// Whether the client keeps its connection; `None` unless a placeholder can stand for this request.
pub(super) fn keeps_alive(request: &Request<impl HttpBody>) -> Option<bool> {
    if request.method() != Method::GET
        || request.version() != Version::HTTP_11
        || !request.body().is_end_stream()
    {
        return None;
    }
    let mut values = request.headers().get_all(header::CONNECTION).iter();
    match (values.next(), values.next()) {
        (None, _) => Some(true),
        (Some(value), None) if value.as_bytes().eq_ignore_ascii_case(b"keep-alive") => Some(true),
        (Some(value), None) if value.as_bytes().eq_ignore_ascii_case(b"close") => Some(false),
        _ => None,
    }
}

pub(super) fn placeholder(keeps_alive: bool) -> &'static [u8] {
    if keeps_alive {
        b"GET / HTTP/1.1\r\n\r\n"
    } else {
        b"GET / HTTP/1.1\r\nconnection: close\r\n\r\n"
    }
}

impl Parking {
    fn lock(&self) -> MutexGuard<'_, Option<Parked>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn put(&self, parked: Parked) {
        *self.lock() = Some(parked);
    }

    pub fn take(&self) -> Option<Parked> {
        self.lock().take()
    }
}
