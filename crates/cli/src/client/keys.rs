//! `put`, `get`, `del` and `compaction`, and the requests that transactions share with them.

use std::io::IsTerminal;
use std::os::unix::ffi::OsStringExt;

use quorate_kv::prefix_end;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest,
    RangeResponse,
};
use quorate_proto::mvccpb::KeyValue;

use super::login::Connection;
use super::{Call, Cluster, Failure, etcdctl};
use crate::args::keys::{CompactionArgs, Delete, Order, Read, SortBy, Write};
use crate::args::{DelArgs, Form, GetArgs, KeyArgs, PutArgs, WriteOut};
use crate::output;
use crate::program_name::runs_as_etcdctl;

type Bytes = Vec<u8>;

/// The error for `--decode` with a format for programs.
pub const DECODE_NEEDS_TEXT: &str = "--decode prints text, so it cannot be combined with this output format";

/// How many keys `del --dry-run` shows.
const PREVIEW_KEYS: i64 = 20;

/// The API's `key` and `range_end` for a key argument.
pub fn range_of(keys: &KeyArgs) -> (Bytes, Bytes) {
    let key = keys.key.clone().into_vec();
    if keys.prefix {
        // An empty prefix covers all keys, from the smallest one on. That is one zero byte.
        if key.is_empty() {
            return (vec![0], vec![0]);
        }
        let end = prefix_end(&key).to_vec();
        return (key, end);
    }
    if keys.from_key {
        return (if key.is_empty() { vec![0] } else { key }, vec![0]);
    }
    (key, keys.range_end.clone().unwrap_or_default().into_vec())
}

/// A client without a size limit of its own, since the server's limits count.
pub fn kv(channel: Connection) -> KvClient<Connection> {
    KvClient::new(channel).max_decoding_message_size(usize::MAX)
}

/// Pairs in columns.
pub fn table_of(pairs: &[KeyValue], keys_only: bool) -> String {
    let mut headings = vec!["KEY", "VALUE", "CREATED", "MODIFIED", "VERSION", "LEASE"];
    if keys_only {
        headings.remove(1);
    }
    let rows: Vec<Vec<String>> = pairs
        .iter()
        .map(|pair| {
            let mut row = vec![
                output::readable(&pair.key),
                output::readable(&pair.value),
                pair.create_revision.to_string(),
                pair.mod_revision.to_string(),
                pair.version.to_string(),
                if pair.lease == 0 {
                    "-".to_owned()
                } else {
                    format!("{:x}", pair.lease)
                },
            ];
            if keys_only {
                row.remove(1);
            }
            row
        })
        .collect();
    output::columns(&headings, &rows)
}

/// The request for a pair. Its value comes from the arguments, or else from `value`.
pub fn put_request(
    write: Write,
    value: impl FnOnce() -> Result<Bytes, Failure>,
) -> Result<PutRequest, Failure> {
    let value = match write.value {
        Some(value) => value.into_vec(),
        None if write.ignore_value => Bytes::new(),
        None => value()?,
    };
    Ok(PutRequest {
        key: write.key.into_vec().into(),
        value: value.into(),
        lease: write.lease,
        prev_kv: write.prev_kv,
        ignore_value: write.ignore_value,
        ignore_lease: write.ignore_lease,
    })
}

/// `quorate put`
pub async fn put(args: PutArgs) -> Result<(), Failure> {
    let request = put_request(args.write, read_stdin)?;
    let cluster = Cluster::new(&args.client)?;
    let call = |channel| {
        let request = request.clone();
        async move { kv(channel).put(request).await.map(tonic::Response::into_inner) }
    };
    let answer = cluster.client().call(Call::Write, call).await;
    let answer = answer.map_err(|error| Failure::of_write(&request.key, error))?;
    etcdctl::print(&args.client, &answer, || {
        let revision = answer.header.map_or(0, |header| header.revision);
        let before = answer.prev_kv.as_slice();
        let before = if before.is_empty() {
            String::new()
        } else {
            table_of(before, false)
        };
        format!("OK, revision {revision}\n{before}")
    });
    Ok(())
}

fn read_stdin() -> Result<Bytes, Failure> {
    use std::io::Read;
    let mut stdin = std::io::stdin();
    if stdin.is_terminal() && !runs_as_etcdctl() {
        return Err(Failure::usage(
            "put: no VALUE given, and standard input is a terminal",
        ));
    }
    let mut value = Vec::new();
    let read = stdin.read_to_end(&mut value);
    read.map_err(|error| Failure::refused(format!("standard input: {error}")))?;
    // Without a terminal, as under cron, `put k $UNSET` comes here. It must not empty the key.
    if value.is_empty() {
        return Err(Failure::usage(
            "put: no VALUE given, and standard input is empty. To write an empty value, use 'put KEY \"\"'",
        ));
    }
    Ok(value)
}

/// The request for a key or a range.
pub fn range_request(read: &Read) -> Result<RangeRequest, Failure> {
    for (name, least, most) in [
        ("create", read.min_create_rev, read.max_create_rev),
        ("mod", read.min_mod_rev, read.max_mod_rev),
    ] {
        if most > 0 && least > most {
            let text = format!("--min-{name}-rev {least} is greater than --max-{name}-rev {most}");
            return Err(Failure::usage(text).or_in_etcdctl(4));
        }
    }
    let (key, range_end) = range_of(&read.keys);
    let sorted = read.sort_by.is_some() || read.descending || read.order.is_some();
    let descending = read.descending || read.order == Some(Order::Descend);
    let order = match (sorted, descending) {
        (false, _) => SortOrder::None,
        (true, false) => SortOrder::Ascend,
        (true, true) => SortOrder::Descend,
    };
    Ok(RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        limit: read.limit,
        // A negative one means now, as in etcdctl.
        revision: read.rev.max(0),
        sort_order: order.into(),
        sort_target: target(read.sort_by.unwrap_or(SortBy::Key)).into(),
        serializable: read.consistency.is_serializable(),
        keys_only: read.keys_only,
        count_only: read.count_only,
        min_mod_revision: read.min_mod_rev,
        max_mod_revision: read.max_mod_rev,
        min_create_revision: read.min_create_rev,
        max_create_revision: read.max_create_rev,
    })
}

/// One read.
pub async fn range(cluster: &Cluster, request: RangeRequest) -> Result<RangeResponse, Failure> {
    let call = |channel| {
        let request = request.clone();
        async move { kv(channel).range(request).await.map(tonic::Response::into_inner) }
    };
    cluster.call(Call::Read, call).await
}

/// One read whose answer comes in pieces.
async fn streamed_range(cluster: &Cluster, request: RangeRequest) -> Result<RangeResponse, Failure> {
    let call = |channel| {
        let request = request.clone();
        async move {
            let mut pieces = kv(channel).range_stream(request).await?.into_inner();
            let mut answer = RangeResponse::default();
            while let Some(piece) = pieces.message().await? {
                let piece = piece.range_response.unwrap_or_default();
                answer.kvs.extend(piece.kvs);
                // The last piece has these fields.
                answer.header = piece.header.or(answer.header);
                answer.more = piece.more;
                answer.count = piece.count;
            }
            Ok(answer)
        }
    };
    cluster.call(Call::Read, call).await
}

/// `quorate get`
pub async fn get(args: GetArgs) -> Result<(), Failure> {
    if args.decode && !args.client.prints_text() {
        return Err(Failure::usage(DECODE_NEEDS_TEXT));
    }
    let request = range_request(&args.read)?;
    let single = request.range_end.is_empty();
    let cluster = Cluster::new(&args.client)?;
    let answer = match args.stream {
        true => streamed_range(&cluster, request).await?,
        false => range(&cluster, request).await?,
    };
    let (count_only, form) = (args.read.count_only, args.client.form());
    if args.decode {
        for pair in &answer.kvs {
            let text = if args.print_value_only {
                output::decoded(&pair.value, "")
            } else {
                output::readable(&pair.key) + "\n" + &output::decoded(&pair.value, "  ")
            };
            output::print(text.as_bytes());
        }
    } else if args.print_value_only {
        for pair in &answer.kvs {
            output::print_data(&pair.value);
            if matches!(form, Form::Etcdctl(_)) {
                output::print(b"\n");
            }
        }
    } else if count_only && form == Form::Etcdctl(WriteOut::Simple) {
        output::print(format!("{}\n", answer.count).as_bytes());
    } else {
        etcdctl::print(&args.client, &answer, || match answer.kvs.as_slice() {
            _ if count_only => format!("{}\n", answer.count),
            [] if single => String::new(),
            pairs => table_of(pairs, args.read.keys_only),
        });
    }
    if single && !count_only && answer.kvs.is_empty() {
        if form == Form::People && std::io::stdout().is_terminal() {
            suggest_prefix(&cluster, range_request(&args.read)?).await;
        }
        return Err(Failure::no_such_key());
    }
    if answer.more && form == Form::People {
        let keys = output::counted(answer.count, "key", "keys");
        eprintln!("{} of {keys} shown", answer.kvs.len());
    }
    Ok(())
}

/// Suggests `--prefix` after a read of a missing key, if that looks like a folder or other keys begin with it.
async fn suggest_prefix(cluster: &Cluster, mut request: RangeRequest) {
    request.range_end = prefix_end(&request.key).to_vec().into();
    request.count_only = true;
    if request.key.ends_with(b"/") || range(cluster, request).await.is_ok_and(|found| found.count > 0) {
        output::report("no such key; to read the keys that begin with it, add --prefix");
    }
}

fn target(by: SortBy) -> SortTarget {
    match by {
        SortBy::Key => SortTarget::Key,
        SortBy::Version => SortTarget::Version,
        SortBy::Create => SortTarget::Create,
        SortBy::Mod => SortTarget::Mod,
        SortBy::Value => SortTarget::Value,
    }
}

/// The request to delete a key or a range.
pub fn delete_request(delete: &Delete) -> DeleteRangeRequest {
    let (key, range_end) = range_of(&delete.keys);
    DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        prev_kv: delete.prev_kv,
    }
}

/// Deletes keys.
pub async fn delete(cluster: &Cluster, request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Failure> {
    let call = |channel| {
        let request = request.clone();
        async move {
            let answer = kv(channel).delete_range(request).await;
            answer.map(tonic::Response::into_inner)
        }
    };
    let answer = cluster.client().call(Call::Write, call).await;
    answer.map_err(|error| Failure::of_write(&request.key, error))
}

/// `quorate del`
pub async fn del(args: DelArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    if args.dry_run {
        return preview_delete(&cluster, &args).await;
    }
    let answer = delete(&cluster, delete_request(&args.delete)).await?;
    etcdctl::print(&args.client, &answer, || {
        let keys = output::counted(answer.deleted, "key", "keys");
        let before = answer.prev_kvs.as_slice();
        let before = if before.is_empty() {
            String::new()
        } else {
            table_of(before, false)
        };
        format!("{keys} deleted\n{before}")
    });
    Ok(())
}

/// `quorate del --dry-run`. It needs only range requests, so it also works with etcd.
async fn preview_delete(cluster: &Cluster, args: &DelArgs) -> Result<(), Failure> {
    let (key, range_end) = range_of(&args.delete.keys);
    let request = RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        limit: PREVIEW_KEYS,
        keys_only: !args.delete.prev_kv,
        ..RangeRequest::default()
    };
    let answer = super::deletable::range(cluster, request).await?;
    let text = || {
        let mut text = format!(
            "{} would be deleted\n",
            output::counted(answer.count, "key", "keys")
        );
        if args.delete.prev_kv && !answer.kvs.is_empty() {
            text += &table_of(&answer.kvs, false);
        } else {
            let room = output::width(&std::io::stdout()).unwrap_or(80).saturating_sub(2);
            for pair in &answer.kvs {
                text += &format!("  {}\n", output::elide(&output::readable(&pair.key), room));
            }
        }
        if answer.more {
            text += &format!("  ... and {} more\n", answer.count - answer.kvs.len() as i64);
        }
        text
    };
    // The simple form of a range lacks the count.
    if args.client.form() == Form::Etcdctl(WriteOut::Simple) {
        output::print(text().as_bytes());
    } else {
        etcdctl::print(&args.client, &answer, text);
    }
    Ok(())
}

/// `quorate compaction`
pub async fn compaction(args: CompactionArgs) -> Result<(), Failure> {
    let mut cluster = Cluster::new(&args.client)?;
    if args.physical {
        cluster = cluster.waiting();
    }
    let answer = compact(&cluster, args.revision, args.physical).await?;
    etcdctl::print_done(
        &args.client,
        &answer,
        &format!("compacted revision {}", args.revision),
    );
    Ok(())
}

/// Forgets the history before a revision.
pub async fn compact(
    cluster: &Cluster,
    revision: i64,
    physical: bool,
) -> Result<CompactionResponse, Failure> {
    let call = |channel| async move {
        let answer = kv(channel)
            .compact(CompactionRequest { revision, physical })
            .await;
        answer.map(tonic::Response::into_inner)
    };
    cluster.call(Call::Write, call).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(key: &str) -> KeyArgs {
        KeyArgs {
            key: key.into(),
            range_end: None,
            prefix: false,
            from_key: false,
        }
    }

    #[test]
    fn key_arguments_become_ranges() {
        let pair = |key: &[u8], end: &[u8]| (key.to_vec(), end.to_vec());
        assert_eq!(range_of(&keys("a")), pair(b"a", b""));
        assert_eq!(
            range_of(&KeyArgs {
                range_end: Some("c".into()),
                ..keys("a")
            }),
            pair(b"a", b"c")
        );
        assert_eq!(
            range_of(&KeyArgs {
                prefix: true,
                ..keys("ab")
            }),
            pair(b"ab", b"ac")
        );
        assert_eq!(
            range_of(&KeyArgs {
                prefix: true,
                ..keys("")
            }),
            pair(&[0], &[0])
        );
        assert_eq!(
            range_of(&KeyArgs {
                from_key: true,
                ..keys("b")
            }),
            pair(b"b", &[0])
        );
    }
}
