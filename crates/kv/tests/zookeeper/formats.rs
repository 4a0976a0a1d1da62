//! The encodings of commands and rows, as `docs/internals/zookeeper.md` describes them.

use quorate_kv::RangeRequest;

use super::*;

fn every_command() -> Vec<Command> {
    let acl = vec![AclEntry {
        permissions: permission::READ,
        id: Id::new("ip", "127.0.0.0/8"),
    }];
    let (path, version) = (text("/a"), -1);
    let ops = vec![
        create("/a", Mode::Ttl(300)),
        Op::SetData {
            path: path.clone(),
            data: None,
            version,
        },
        Op::SetAcl {
            path: path.clone(),
            acl,
            version: 0,
        },
        Op::Check {
            path,
            version: i32::MIN,
        },
        delete("/a"),
        Op::Invalid(ErrorCode::BadArguments),
    ];
    let requests = ops.into_iter().map(|op| vec![op]).collect();
    let identities = vec![Id::new("ip", "127.0.0.1")];
    vec![
        Command::Attach(NEW_SESSION),
        Command::Write(Batch {
            writer: WRITER,
            time: 1000,
            identities,
            requests,
        }),
        Command::Fence(Writer { epoch: 1, ..WRITER }),
        Command::Close(WRITER),
        Command::Sweep {
            time: 5,
            paths: vec![text("/a")],
        },
        Command::AnonymousWrite(Batch {
            writer: WRITER,
            time: 1000,
            identities: Vec::new(),
            requests: vec![vec![delete("/a")]],
        }),
    ]
}

#[test]
fn commands_and_rows_keep_their_bytes() {
    let mut kv = with_session();
    write(
        &mut kv,
        [create("/t", Mode::Ttl(300)), create("/t/e", Mode::Ephemeral(0))],
    )
    .unwrap();
    let rows = kv
        .range(&RangeRequest {
            key: text("__quorate/"),
            range_end: text("__quorate0"),
            ..RangeRequest::default()
        })
        .unwrap();
    let rows = rows.kvs.iter().map(|row| {
        format!(
            "{} = {} (lease {})\n",
            row.key.escape_ascii(),
            row.value.escape_ascii(),
            row.lease
        )
    });
    let commands = every_command()
        .into_iter()
        .map(|command| format!("{}\n", command.encode().escape_ascii()));
    assert_eq!(
        commands.chain(rows).collect::<String>(),
        include_str!("formats.txt")
    );
}

#[test]
fn damaged_commands_are_errors_or_other_commands() {
    let mut kv = with_session();
    for command in every_command() {
        let bytes = command.encode();
        assert_eq!(Command::decode(&bytes), Ok(command));
        for at in 0..bytes.len() {
            assert!(Command::decode(&bytes.slice(..at)).is_err());
            for bit in 0..8 {
                let mut damaged = bytes.to_vec();
                damaged[at] ^= 1 << bit;
                let damaged = Bytes::from(damaged);
                if Command::is_encoded_in(&damaged) {
                    let applied = kv.apply(next_entry(&kv), &damaged);
                    assert_eq!(applied.is_ok(), Command::decode(&damaged).is_ok());
                }
            }
        }
    }
}
