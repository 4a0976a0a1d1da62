//! `txn`: one transaction from text. The text is etcdctl's: conditions, requests if all hold, and requests if
//! not, with an empty line after each part.

use std::ffi::OsString;
use std::io::{self, BufRead, IsTerminal};
use std::os::unix::ffi::OsStringExt;

use clap::Parser;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{Compare, RequestOp, TxnRequest, TxnResponse};

use super::{Call, Cluster, Failure, etcdctl, keys};
use crate::args::explain_number;
use crate::args::keys::{TxnArgs, TxnRequestLine, mistyped_option};
use crate::args::leases::lease_id;
use crate::args::repeated::allow_overrides;
use crate::args::values;
use crate::program_name::runs_as_etcdctl;
use crate::text::Lines;

/// `quorate txn`
pub async fn txn(args: TxnArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let prompts = args.interactive || io::stdin().is_terminal();
    // At a terminal Ctrl-D gives up. For etcdctl any text without its last empty line is cut off.
    let may_end = !(io::stdin().is_terminal() || runs_as_etcdctl());
    let begin = |part: &str| {
        if prompts {
            eprintln!("{part}:");
        }
    };
    let request = read(&mut io::stdin().lock(), may_end, begin)?;
    let call = |channel| {
        let request = request.clone();
        async move {
            keys::kv(channel)
                .txn(request)
                .await
                .map(tonic::Response::into_inner)
        }
    };
    let answer = cluster.call(Call::Write, call).await?;
    etcdctl::print(&args.client, &answer, || for_people(&answer));
    Ok(())
}

/// Which part was done, and what each of its requests gave.
fn for_people(answer: &TxnResponse) -> String {
    let mut out = if answer.succeeded {
        "SUCCESS\n"
    } else {
        "FAILURE\n"
    }
    .to_owned();
    for response in answer.responses.iter().filter_map(|op| op.response.as_ref()) {
        out += &match response {
            Response::ResponseRange(range) if range.kvs.is_empty() => {
                format!("\n{}\n", crate::output::counted(range.count, "key", "keys"))
            }
            Response::ResponseRange(range) => format!("\n{}", keys::table_of(&range.kvs, false)),
            Response::ResponsePut(_) => "\nOK\n".to_owned(),
            Response::ResponseDeleteRange(deleted) => format!("\n{} deleted\n", deleted.deleted),
            Response::ResponseTxn(inner) => format!("\n{}", for_people(inner)),
        };
    }
    out
}

/// Reads the three parts. Calls `begin` before each. `may_end`: the text may end without the empty line after
/// a part, and then lacks the parts after it.
fn read(input: &mut impl BufRead, may_end: bool, mut begin: impl FnMut(&str)) -> Result<TxnRequest, Failure> {
    let mut lines = Numbered {
        input: Lines::new(input),
        number: 0,
        may_end,
    };
    begin("conditions, such as mod(\"key\") > \"0\" (end with an empty line)");
    let compare = lines.part(condition)?.0;
    begin("success requests (get, put, del)");
    let (success, more) = lines.part(request)?;
    if success.is_empty() && !more {
        let text = "the input ends after the conditions; the transaction has no requests";
        return Err(Failure::usage(text).or_in_etcdctl(3));
    }
    let failure = match more {
        true => {
            begin("failure requests (get, put, del)");
            lines.part(request)?.0
        }
        false => Vec::new(),
    };
    Ok(TxnRequest {
        compare,
        success,
        failure,
    })
}

struct Numbered<R> {
    input: Lines<R>,
    number: usize,
    may_end: bool,
}

impl<R: BufRead> Numbered<R> {
    /// The lines up to an empty one, and whether there was one.
    fn part<T>(&mut self, parse: fn(&str) -> Result<T, String>) -> Result<(Vec<T>, bool), Failure> {
        let mut found = Vec::new();
        loop {
            let line = self.input.read();
            let line = line.map_err(|error| Failure::refused(format!("standard input: {error}")))?;
            self.number += 1;
            match line.as_deref().unwrap_or_default().trim() {
                "" if line.is_none() && !self.may_end => {
                    let text = "unexpected end of input: each section must end with an empty line. The \
                     transaction was not sent";
                    return Err(Failure::usage(text).or_in_etcdctl(3));
                }
                "" => return Ok((found, line.is_some())),
                text => found.push(parse(text).map_err(|why| self.wrong(text, &why))?),
            }
        }
    }

    fn wrong(&self, text: &str, why: &str) -> Failure {
        let text = format!(
            "line {}, {text}: {why}. The transaction was not sent",
            self.number
        );
        Failure::usage(text).or_in_etcdctl(3)
    }
}

const CONDITION: &str = "expected a condition such as value(\"key\") = \"text\" or mod(\"key\") > \"0\"";

/// `target("key") operator "value"`
fn condition(line: &str) -> Result<Compare, String> {
    let (target, rest) = line.split_once('(').ok_or(CONDITION)?;
    let (key, rest) = quoted(rest.trim_start())?;
    let rest = rest.trim_start().strip_prefix(')').ok_or(CONDITION)?.trim_start();
    let (operator, rest) = rest.split_at(rest.find(['"', '\'', ' ']).ok_or(CONDITION)?);
    let (value, rest) = quoted(rest.trim_start())?;
    if !rest.trim().is_empty() {
        return Err(format!("unexpected {} after the condition", rest.trim()));
    }
    let result = match operator {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        "<" => CompareResult::Less,
        ">" => CompareResult::Greater,
        _ => return Err(format!("unknown operator {operator}; expected =, !=, < or >")),
    };
    let text = String::from_utf8_lossy(&value).into_owned();
    let number = || values::revision(&text).map_err(|_| format!("{text:?} is not a whole number"));
    let (target, union) = match target.trim() {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number()?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(lease_id(&text)?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        other => {
            return Err(format!(
                "unknown target {other}; expected value, version, create, mod or lease"
            ));
        }
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(union),
        ..Compare::default()
    })
}

/// `put`, `get` or `del` with the flags of these commands.
fn request(line: &str) -> Result<RequestOp, String> {
    let words = words(line)?;
    let parsed = parse_line::<TxnRequestLine>(&words)?;
    if let TxnRequestLine::Put(write) = &parsed
        && let Some(mistake) = mistyped_option(write, &words)
    {
        return Err(mistake);
    }
    let missing = || Err(Failure::usage("put requires a value in a transaction"));
    let request = match parsed {
        TxnRequestLine::Put(write) => keys::put_request(write, missing).map(Request::RequestPut),
        TxnRequestLine::Get { read, .. } => keys::range_request(&read).map(Request::RequestRange),
        TxnRequestLine::Del(delete) => Ok(Request::RequestDeleteRange(keys::delete_request(&delete))),
    };
    let request = request.map_err(|failure| failure.message)?;
    Ok(RequestOp {
        request: Some(request),
    })
}

/// A command that stands on a line of its own. Of an error only the parser's first line is of use: the rest
/// is about the program's command line.
pub fn parse_line<T: Parser>(words: &[OsString]) -> Result<T, String> {
    let matches = allow_overrides(T::command()).try_get_matches_from(words);
    let error = match matches.and_then(|matches| T::from_arg_matches(&matches)) {
        Ok(parsed) => return Ok(parsed),
        Err(error) => explain_number(error, &T::command(), words),
    };
    let text = error.to_string();
    let first = text.lines().next().unwrap_or_default();
    Err(first.trim_start_matches("error: ").to_owned())
}

/// Splits a line into words. A word with blanks is in single quotes, which keep all characters as they are,
/// or in double quotes, which know the escapes of Go.
pub fn words(line: &str) -> Result<Vec<OsString>, String> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        let (word, after) = match rest.starts_with(['"', '\'']) {
            true => {
                let (bytes, after) = quoted(rest)?;
                (OsString::from_vec(bytes), after)
            }
            false => {
                let end = rest.find(char::is_whitespace).unwrap_or(rest.len());
                (OsString::from(&rest[..end]), &rest[end..])
            }
        };
        words.push(word);
        rest = after.trim_start();
    }
    Ok(words)
}

/// The text in quotes that `text` begins with, and the rest. Double quotes know the escapes of Go.
fn quoted(text: &str) -> Result<(Vec<u8>, &str), String> {
    const OPEN: &str = "missing quotation mark";
    if let Some(raw) = text.strip_prefix('\'') {
        let (inner, rest) = raw.split_once('\'').ok_or(OPEN)?;
        return Ok((inner.into(), rest));
    }
    let mut chars = text.strip_prefix('"').ok_or(OPEN)?.chars();
    let mut out = Vec::new();
    loop {
        match chars.next().ok_or(OPEN)? {
            '"' => return Ok((out, chars.as_str())),
            '\\' => escape(&mut chars, &mut out)?,
            c => out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
}

/// What follows a backslash.
fn escape(chars: &mut std::str::Chars, out: &mut Vec<u8>) -> Result<(), String> {
    let letter = chars.next().ok_or("missing quotation mark")?;
    let digits = match letter {
        'x' => 2,
        'u' => 4,
        'U' => 8,
        _ => 0,
    };
    let code: String = chars.by_ref().take(digits).collect();
    let number = u32::from_str_radix(&code, 16)
        .ok()
        .filter(|_| code.len() == digits);
    match (letter, number) {
        ('a', _) => out.push(7),
        ('b', _) => out.push(8),
        ('t', _) => out.push(b'\t'),
        ('n', _) => out.push(b'\n'),
        ('v', _) => out.push(11),
        ('f', _) => out.push(12),
        ('r', _) => out.push(b'\r'),
        ('\\' | '"', _) => out.push(letter as u8),
        ('x', Some(byte)) => out.push(byte as u8),
        ('u' | 'U', Some(number)) => {
            let c = char::from_u32(number)
                .ok_or_else(|| format!("\\{letter}{code} is not a valid Unicode character"))?;
            out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
        }
        _ => return Err(format!("invalid escape sequence \\{letter}{code}")),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<TxnRequest, String> {
        read(&mut text.as_bytes(), true, |_| ()).map_err(|failure| failure.message)
    }

    #[test]
    fn three_parts_make_a_transaction() {
        let txn =
            parse("mod(\"a b\") > \"0\"\nval('k')!='x'\n\nput k \"two words\"\nget --prefix /a\n\ndel k\n\n");
        let txn = txn.expect("well-formed");
        assert_eq!(
            (txn.compare.len(), txn.success.len(), txn.failure.len()),
            (2, 2, 1)
        );
        assert_eq!(txn.compare[0].key, "a b");
        assert_eq!(txn.compare[0].target_union, Some(TargetUnion::ModRevision(0)));
        assert_eq!(txn.compare[1].result(), CompareResult::NotEqual);
        let Some(Request::RequestPut(put)) = &txn.success[0].request else {
            panic!("{txn:?}")
        };
        assert_eq!(put.value, "two words");
        let Some(Request::RequestRange(range)) = &txn.success[1].request else {
            panic!("{txn:?}")
        };
        assert_eq!((&range.key[..], &range.range_end[..]), (&b"/a"[..], &b"/b"[..]));
        let txn = parse(
            r#"

put "\xff" 1"#,
        );
        let txn = txn.expect("any bytes");
        let Some(Request::RequestPut(put)) = &txn.failure[0].request else {
            panic!("a put")
        };
        assert_eq!(put.key, b"\xff"[..]);
    }

    #[test]
    fn the_last_parts_may_be_missing_but_something_is_to_be_done() {
        let txn = parse("\nput k v").expect("no conditions, one request");
        assert_eq!(
            (txn.compare.len(), txn.success.len(), txn.failure.len()),
            (0, 1, 0)
        );
        assert_eq!(
            parse("\n\nput k v\n")
                .expect("only for the other case")
                .failure
                .len(),
            1
        );
        assert!(
            parse("mod(\"a\") > \"0\"\n")
                .expect_err("cut off")
                .contains("has no requests")
        );
    }

    #[test]
    fn a_text_that_may_not_end_early_needs_every_empty_line() {
        let parse = |text: &str| read(&mut text.as_bytes(), false, |_| ());
        for cut in ["", "\ndel k\nput half 1\n", "\ndel k\n\n", "\ndel k\n\nput k v"] {
            let error = parse(cut).expect_err(cut).message;
            assert!(error.contains("unexpected end of input"), "{cut:?}: {error}");
        }
        assert_eq!(parse("\ndel k\n\n\n").expect("whole").success.len(), 1);
    }

    #[test]
    fn what_is_wrong_is_named_with_its_line() {
        for (text, part) in [
            ("mod(a) > \"0\"", "line 1"),
            ("mod(\"a\") >= \"0\"", "unknown operator >="),
            ("mod(\"a\") > \"x\"", "not a whole number"),
            ("size(\"a\") > \"1\"", "unknown target size"),
            ("\nput k", "put requires a value"),
            ("\nput k \"v", "quotation mark"),
            ("\nput k --leese=12", "'--leese'"),
            ("\nget k\nfrobnicate k", "line 3"),
            ("\nget k --frob", "--frob"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(
                error.contains(part) && error.ends_with("The transaction was not sent"),
                "{text:?}: {error}"
            );
        }
    }

    #[test]
    fn quotes_are_gos() {
        let read = |text| quoted(text).map(|(bytes, rest)| (bytes, rest.to_owned()));
        assert_eq!(
            read(r#""a\n\x00\u00e9\"b" c"#),
            Ok(("a\n\0é\"b".into(), " c".to_owned()))
        );
        assert_eq!(read(r"'a\n' c"), Ok((r"a\n".into(), " c".to_owned())));
        assert!(read(r#""\q""#).is_err() && read(r#""\x1""#).is_err());
    }
}
