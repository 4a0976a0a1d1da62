//! Describes the calls of the admin API for the audit log. Only the fields that are named here reach it.

use quorate_admin::{Blob, Call, Id, Kind};
use quorate_member::audit::{Details, Outcome, Protocol, Record};
use serde::Deserialize;

use crate::{Context, Error};

/// The fields that say what a request concerns, whichever call it belongs to.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Subject {
    key: Option<Blob>,
    prefix: Option<Prefix>,
    lease: Option<Id>,
    to: Option<Id>,
    to_revision: Option<i64>,
    dry_run: bool,
    url: Option<String>,
    user: Option<String>,
    objects: Vec<Object>,
}

#[derive(Deserialize)]
struct Object {
    name: Blob,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Prefix {
    /// Whether `key` is a prefix.
    OfKey(bool),
    Own(Blob),
}

/// The same for the response to a write.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Effect {
    revision: Option<i64>,
    succeeded: Option<bool>,
}

pub(crate) fn begin<C: Call>(ctx: &Context, request: &C) -> Record {
    // The client's own JSON may be an array, whose elements have no names.
    let json = || serde_json::to_vec(request).expect("requests are valid JSON");
    begin_call(ctx, C::NAME, C::KIND, &json)
}

fn begin_call(ctx: &Context, name: &'static str, kind: Kind, json: &dyn Fn() -> Vec<u8>) -> Record {
    let operation = Protocol::Admin.operation(name, !kind.writes() && name != "login");
    let describe = |line: &mut Details| {
        let subject: Subject =
            serde_json::from_slice(&json()).expect("all calls give these fields the same types");
        match (subject.key.unwrap_or_default(), subject.prefix) {
            (key, Some(Prefix::OfKey(true))) | (_, Some(Prefix::Own(key))) => line.key("prefix", &key.0),
            (key, _) if !key.is_empty() => line.key("key", &key.0),
            _ => {}
        }
        for object in subject.objects {
            line.key("restore", &object.name.0);
        }
        line.lease(subject.lease.unwrap_or_default().0.cast_signed());
        subject.to.inspect(|to| line.member(to.0));
        subject.to_revision.inspect(|to| line.value("to_revision", *to));
        if subject.dry_run {
            line.value("dry_run", true);
        }
        line.urls(subject.url.as_slice());
        line.login = subject.user;
    };
    ctx.handles().audit(operation, &ctx.caller, describe)
}

pub(crate) fn end(mut audit: Record, kind: Kind, result: &Result<Vec<u8>, Error>) {
    match result {
        Ok(json) => {
            audit.note(|line| {
                let effect = kind.writes().then(|| serde_json::from_slice(json).ok());
                let effect: Effect = effect.flatten().unwrap_or_default();
                (line.revision, line.succeeded) = (effect.revision, effect.succeeded);
            });
            audit.end_with_error(None);
        }
        Err(Error::Replica(error @ quorate_member::Error::Store(_))) => audit.end_with_error(Some(error)),
        // These texts may quote the request.
        Err(Error::Invalid(_)) => audit.end_as(Outcome::Failed, None),
        // A write may have several steps, such as the batches of a revert, and fail after the first.
        Err(_) if kind.writes() => audit.end_as(Outcome::Unknown, Some("the call returned an error".into())),
        Err(Error::Replica(error)) => audit.end_with_error(Some(error)),
        Err(_) => audit.end_as(Outcome::Failed, None),
    }
}
