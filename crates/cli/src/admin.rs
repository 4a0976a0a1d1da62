//! The commands that use the admin API. This file makes their calls and shows the progress. Each module has the
//! options and the output of one command.

pub mod doctor;
pub mod du;
pub mod events;
pub mod history;
mod keyspace;
pub mod locks;
pub mod revert;
pub mod scrub;
pub mod services;
pub mod top;
pub mod upgrade;
pub mod witness;

use std::sync::{Mutex, PoisonError};

use chrono::DateTime;
use quorate_admin::repair::ScrubRequest;
use quorate_admin::{Call, Millis};
use quorate_backup::migrate::is_quorate;
use quorate_client::Error;
use serde::Serialize;
use tonic::Code;

use crate::args::{ClientArgs, Form, WriteOut};
use crate::client::progress::{Done, Progress};
use crate::client::{Cluster, Failure};
use crate::output;

/// The calls for which no permission on keys suffices.
const NEED_ROOT: &[&str] = &[
    "cluster",
    "doctor",
    "events",
    "leases",
    "scrub",
    "top",
    "upgrade",
    "upgrade/finalize",
    "witness",
    "witness/add",
    "witness/remove",
];

/// Makes a call. The progress of a long one goes to standard error.
pub async fn call<C: Call>(cluster: &Cluster, request: &C) -> Result<C::Response, Failure> {
    let shown = Mutex::new(Progress::new());
    let show = |progress: quorate_admin::wire::Progress| {
        let quorate_admin::wire::Progress { step, done, total } = progress;
        let mut shown = shown.lock().unwrap_or_else(PoisonError::into_inner);
        match total {
            _ if step.is_empty() => {}
            Some(all) if C::NAME == ScrubRequest::NAME => shown.show_bytes(&step, Done { done, all }),
            Some(all) => shown.show(&step, Some(Done { done, all })),
            None if done == 0 => shown.show(&step, None),
            None => shown.show_count(&step, done),
        }
    };
    match cluster.client().admin(request, &show).await {
        Err(Error::Rejected(status))
            if status.code() == Code::PermissionDenied && NEED_ROOT.contains(&C::NAME) =>
        {
            Err(Failure::refused(format!(
                "{}: this command needs the root role",
                status.message()
            )))
        }
        Err(Error::Rejected(status)) if status.code() == Code::Unimplemented => {
            Err(Failure::refused(unsupported(cluster.client()).await))
        }
        result => Ok(result?),
    }
}

/// The error for a call that the cluster's last endpoint does not know.
pub async fn unsupported(cluster: &quorate_client::Cluster) -> String {
    if let Some(endpoint) = cluster.endpoints().last()
        && !is_quorate(cluster, endpoint).await
    {
        return format!(
            "{endpoint} answers as etcd, which does not support the request\n\
             `quorate migrate` forwards its client addresses to etcd until the switchover."
        );
    }
    "this server does not support the request; it needs a later version of Quorate".to_owned()
}

/// Whether the options ask for JSON. These commands have none of etcdctl's other formats.
pub fn wants_json(client: &ClientArgs) -> Result<bool, Failure> {
    match client.form() {
        Form::Json | Form::Etcdctl(WriteOut::Json) => Ok(true),
        Form::People | Form::Etcdctl(WriteOut::Simple | WriteOut::Table) => Ok(false),
        Form::Etcdctl(_) => Err(Failure::usage("this command has only the formats table and json")),
    }
}

/// Prints a response as the admin API returns it, on one line.
pub fn print_json(response: &impl Serialize) {
    output::print_json_line(&serde_json::to_string(response).expect("responses are valid JSON"));
}

/// A time in UTC, to the second, in a form that `--to` accepts.
pub fn time(millis: Millis) -> String {
    let time = i64::try_from(millis)
        .ok()
        .and_then(DateTime::from_timestamp_millis);
    time.map_or_else(
        || millis.to_string(),
        |time| time.to_rfc3339_opts(chrono::SecondsFormat::Secs, true),
    )
}

/// Warns that a response may be out of date.
pub fn warn_if_stale(stale: bool) {
    if stale {
        output::report("warning: this member has no leader, so the result may be out of date");
    }
}
