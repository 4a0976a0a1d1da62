//! Encodes responses and notifications.

use bytes::BufMut;
use quorate_kv::zookeeper::{ChangeKind, ErrorCode, Failure, OpResult};

use super::Shape;
use super::opcode::{CREATE, CREATE2};
use crate::jute::{put_buffer, put_frame, put_stat, put_string};

const NOTIFICATION_XID: i32 = -1;
/// The state `SyncConnected`.
const CONNECTED: i32 = 3;

/// The response to a handshake. A timeout of 0 tells the client that its session has expired.
pub(crate) fn handshake(
    out: &mut Vec<u8>,
    session: i64,
    timeout_ms: u32,
    password: &[u8],
    has_read_only_flag: bool,
) {
    put_frame(out, |out| {
        out.put_i32(0);
        out.put_u32(timeout_ms);
        out.put_i64(session);
        put_string(out, password);
        if has_read_only_flag {
            out.put_u8(0);
        }
    });
}

/// A successful reply, with the body that `body` appends.
pub(crate) fn reply<R>(out: &mut Vec<u8>, xid: i32, zxid: i64, body: impl FnOnce(&mut Vec<u8>) -> R) -> R {
    put_frame(out, |out| {
        put_header(out, xid, zxid, 0);
        body(out)
    })
}

pub(crate) fn error(out: &mut Vec<u8>, xid: i32, zxid: i64, code: ErrorCode) {
    put_frame(out, |out| put_header(out, xid, zxid, code as i32));
}

/// The Java client reads a token even from a failed reply.
pub(crate) fn sasl_failure(out: &mut Vec<u8>, xid: i32, zxid: i64) {
    put_frame(out, |out| {
        put_header(out, xid, zxid, ErrorCode::AuthFailed as i32);
        put_buffer(out, None);
    });
}

fn put_header(out: &mut Vec<u8>, xid: i32, zxid: i64, error: i32) {
    out.put_i32(xid);
    out.put_i64(zxid);
    out.put_i32(error);
}

pub(crate) fn notification(out: &mut Vec<u8>, zxid: i64, kind: ChangeKind, path: &[u8]) {
    reply(out, NOTIFICATION_XID, zxid, |out| {
        out.put_i32(kind as i32);
        out.put_i32(CONNECTED);
        put_string(out, path);
    });
}

/// The reply to a write. A failed multi is a successful reply that lists errors.
pub(crate) fn written(
    out: &mut Vec<u8>,
    xid: i32,
    zxid: i64,
    shape: &Shape,
    result: &Result<Vec<OpResult>, Failure>,
) {
    match (shape, result) {
        (Shape::Single(_), Err(failure)) => error(out, xid, zxid, failure.code),
        (Shape::Single(opcode), Ok(results)) => reply(out, xid, zxid, |out| {
            results.iter().for_each(|result| put_result(out, *opcode, result));
        }),
        (Shape::Multi(opcodes), Ok(results)) => reply(out, xid, zxid, |out| {
            for (opcode, result) in opcodes.iter().zip(results) {
                let has_stat = matches!(result, OpResult::Created(..)) && *opcode != CREATE;
                multi_header(out, if has_stat { CREATE2 } else { *opcode });
                put_result(out, *opcode, result);
            }
            multi_end(out);
        }),
        (Shape::Multi(opcodes), Err(failure)) => reply(out, xid, zxid, |out| {
            (0..failure.at).for_each(|_| multi_error(out, 0));
            multi_error(out, failure.code as i32);
            (failure.at + 1..opcodes.len())
                .for_each(|_| multi_error(out, ErrorCode::RuntimeInconsistency as i32));
            multi_end(out);
        }),
    }
}

fn put_result(out: &mut Vec<u8>, opcode: i32, result: &OpResult) {
    match result {
        OpResult::Created(path, stat) => {
            put_string(out, path);
            if opcode != CREATE {
                put_stat(out, stat);
            }
        }
        OpResult::Updated(stat) => put_stat(out, stat),
        OpResult::Done => {}
    }
}

/// Precedes the result of a successful operation of a multi.
pub(crate) fn multi_header(out: &mut Vec<u8>, opcode: i32) {
    put_multi_header(out, opcode, false, 0);
}

pub(crate) fn multi_error(out: &mut Vec<u8>, code: i32) {
    put_multi_header(out, -1, false, code);
    out.put_i32(code);
}

pub(crate) fn multi_end(out: &mut Vec<u8>) {
    put_multi_header(out, -1, true, -1);
}

fn put_multi_header(out: &mut Vec<u8>, opcode: i32, is_end: bool, error: i32) {
    out.put_i32(opcode);
    out.put_u8(is_end.into());
    out.put_i32(error);
}
