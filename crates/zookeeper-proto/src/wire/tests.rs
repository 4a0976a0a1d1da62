//! Requests at the edges of the protocol. The expected results are those of ZooKeeper 3.9.6.

use bytes::BufMut;
use quorate_kv::zookeeper::{ErrorCode, Mode, Op};

use super::opcode::*;
use super::{Body, Local, Read, Request, Shape, response};
use crate::jute::{Malformed, put_acl, put_string};

fn decode(opcode: i32, body: &[u8]) -> Result<Body, Malformed> {
    let frame = [&1_i32.to_be_bytes(), &opcode.to_be_bytes(), body].concat();
    Request::decode(frame.into()).map(|request| request.body)
}

fn is_marshalling_error(body: &Result<Body, Malformed>) -> bool {
    matches!(body, Ok(Body::Local(Local::Refused(ErrorCode::MarshallingError))))
}

/// The body of a multi with one operation on `/a`, whose other fields `rest` appends.
fn multi_of(opcode: i32, rest: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    response::multi_header(&mut out, opcode);
    put_string(&mut out, b"/a");
    rest(&mut out);
    response::multi_end(&mut out);
    out
}

fn create_in_multi(opcode: i32, flags: i32) -> Result<Body, Malformed> {
    let body = multi_of(opcode, |out| {
        put_string(out, b"");
        put_acl(out, &[]);
        out.put_i32(flags);
        if opcode == CREATE_TTL {
            out.put_i64(1000);
        }
    });
    decode(MULTI, &body)
}

#[test]
fn a_truncated_body_gets_an_error_unless_it_authenticates() {
    for opcode in [CREATE, GET_DATA, MULTI, SET_WATCHES] {
        assert!(is_marshalling_error(&decode(opcode, &[0; 3])), "{opcode}");
    }
    assert!(decode(AUTH, &[0; 3]).is_err() && decode(SASL, &[0; 3]).is_err());
}

#[test]
fn check_exists_only_within_a_multi() {
    assert!(matches!(
        decode(CHECK, &[0; 8]),
        Ok(Body::Local(Local::Unknown(CHECK)))
    ));
    let body = decode(MULTI, &multi_of(CHECK, |out| out.put_i32(0)));
    assert!(matches!(body, Ok(Body::Write(ops, _)) if matches!(ops[..], [Op::Check { .. }])));
}

#[test]
fn flags_override_the_opcode_within_a_multi() {
    for (opcode, flags, expected_opcode, expected_mode) in [
        (CREATE, 4, CREATE_CONTAINER, Mode::Container),
        (CREATE_TTL, 0, CREATE, Mode::Persistent),
        (CREATE_TTL, 5, CREATE_TTL, Mode::Ttl(1000)),
        (CREATE_CONTAINER, 0, CREATE_CONTAINER, Mode::Container),
    ] {
        let Ok(Body::Write(ops, Shape::Multi(opcodes))) = create_in_multi(opcode, flags) else {
            panic!("opcode {opcode} with flags {flags} is refused");
        };
        assert!(
            matches!(ops[..], [Op::Create { mode, .. }] if mode == expected_mode),
            "{ops:?}"
        );
        assert_eq!(opcodes, [expected_opcode]);
    }
    for flags in [-1, 5, 7] {
        assert!(is_marshalling_error(&create_in_multi(CREATE2, flags)), "{flags}");
    }
}

#[test]
fn a_multi_read_sets_no_watches() {
    let body = decode(MULTI_READ, &multi_of(GET_DATA, |out| out.put_u8(1)));
    assert!(
        matches!(body, Ok(Body::Read(Read::Multi(reads))) if matches!(reads[..], [Read::Data { watch: false, .. }]))
    );
}
