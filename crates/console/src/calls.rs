//! Runs a call by its name. Each call is a task of its own, so a client that stops reading cannot hold it in the
//! middle of a scan, and a panic ends only that call. The task is cancelled when its client has gone.

use std::time::Duration;

use axum::http::HeaderMap;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use quorate_admin::wire::Frame;
use quorate_admin::{self as admin, Call, Kind};
use quorate_member::Reporter;
use tokio::task::JoinSet;

use crate::http::Client;
use crate::transfer::{Payload, Received};
use crate::{Console, Context, Error};
use crate::{
    activity, audit, backups, cluster, doctor, events, history, keys, keyspaces, leases, repairs, session,
    upgrade, witness,
};

/// How often a long call reports its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// The only calls that accept the token of a login without a leader, whose password may have been revoked. They change
/// nothing, and show that caller no keys or values.
const DIAGNOSTICS: [&str; 10] = [
    admin::session::SessionRequest::NAME,
    admin::session::NameRequest::NAME,
    admin::cluster::MemberRequest::NAME,
    admin::cluster::ClusterRequest::NAME,
    admin::cluster::EventsRequest::NAME,
    admin::cluster::BackupsRequest::NAME,
    admin::upgrade::UpgradeRequest::NAME,
    admin::witness::WitnessRequest::NAME,
    admin::repair::RepairsRequest::NAME,
    admin::doctor::DoctorRequest::NAME,
];

/// Progress reports, then one result as JSON or one error.
pub type Frames = BoxStream<'static, Frame<Payload>>;

macro_rules! calls {
    ($($request:ty => $handler:path,)*) => {
        /// The kind of the call with this name, if there is one.
        pub fn kind(name: &str) -> Option<Kind> {
            [$((<$request>::NAME, <$request>::KIND)),*]
                .into_iter()
                .find_map(|(known, kind)| (known == name).then_some(kind))
        }

        async fn dispatch(ctx: &Context, name: &str, json: &[u8]) -> Result<Vec<u8>, Error> {
            $(if name == <$request>::NAME {
                let request: $request = serde_json::from_slice(json)?;
                let audit = audit::begin(ctx, &request);
                let handled: BoxFuture<'_, Result<<$request as Call>::Response, Error>> =
                    Box::pin($handler(ctx, request));
                let result = handled.await.map(|it| serde_json::to_vec(&it).expect("responses are valid JSON"));
                audit::end(audit, <$request>::KIND, &result);
                return result;
            })*
            Err(Error::UnknownCall(name.chars().take(64).collect()))
        }
    };
}

calls! {
    admin::session::SessionRequest => session::session,
    admin::session::LoginRequest => session::login,
    admin::session::LogoutRequest => session::logout,
    admin::session::NameRequest => session::name,
    admin::session::UsersRequest => session::users,
    admin::keys::ListRequest => keys::list,
    admin::keys::SearchRequest => keys::search,
    admin::keys::GetRequest => keys::get,
    admin::keys::DecodeRequest => keys::decode,
    admin::keys::CreateRequest => keys::create,
    admin::keys::PutRequest => keys::put,
    admin::keys::DeleteRequest => keys::delete,
    admin::keys::WaitRequest => keys::wait,
    admin::keys::UsageRequest => keys::usage,
    admin::history::HistoryRequest => history::history,
    admin::history::PreviewRequest => history::preview,
    admin::history::RevertRequest => history::revert,
    admin::history::KeysRequest => history::keys,
    admin::history::CheckRequest => history::check,
    admin::keyspaces::GetObjectRequest => keyspaces::get,
    admin::keyspaces::PutObjectRequest => keyspaces::put,
    admin::keyspaces::EndSessionRequest => keyspaces::end_session,
    admin::keyspaces::ObjectsRequest => keyspaces::objects,
    admin::keyspaces::RestoreRequest => keyspaces::restore,
    admin::services::ServicesRequest => keyspaces::services,
    admin::activity::ActivityRequest => activity::top,
    admin::activity::LeasesRequest => leases::leases,
    admin::activity::LocksRequest => leases::locks,
    admin::cluster::MemberRequest => cluster::member,
    admin::cluster::ClusterRequest => cluster::cluster,
    admin::cluster::TransferRequest => cluster::transfer,
    admin::cluster::EventsRequest => events::events,
    admin::upgrade::UpgradeRequest => upgrade::upgrade,
    admin::upgrade::FinalizeRequest => upgrade::finalize,
    admin::witness::WitnessRequest => witness::witness,
    admin::witness::AddWitnessRequest => witness::add,
    admin::witness::RemoveWitnessRequest => witness::remove,
    admin::cluster::BackupsRequest => backups::backups,
    admin::repair::RepairsRequest => repairs::repairs,
    admin::repair::ScrubRequest => repairs::scrub,
    admin::doctor::DoctorRequest => doctor::doctor,
}

impl Console {
    /// Starts a call. An empty body is the empty request.
    pub(crate) fn call(
        &self,
        client: &Client,
        headers: &HeaderMap,
        name: String,
        request: Received,
    ) -> Frames {
        let is_long = kind(&name).is_some_and(Kind::is_long);
        let (progress, link) = (Reporter::default(), client.link.clone());
        let mut caller = client.caller(headers);
        caller.credentials.accepts_local_token = DIAGNOSTICS.contains(&name.as_str());
        let ctx = Context {
            console: self.clone(),
            caller,
            progress: progress.clone(),
        };
        let mut task = JoinSet::new();
        task.spawn(async move {
            let (json, _memory) = (request.bytes, request.memory);
            let json = if json.is_empty() { &b"{}"[..] } else { &json };
            let json = dispatch(&ctx, &name, json).await;
            let json = json.inspect_err(|error| record_failure(&ctx, error))?;
            Ok::<_, Error>(Payload::charged(json, ctx.handles().budget(), &link))
        });
        let frames = stream::unfold((task, progress), move |(mut task, progress)| async move {
            let frame = tokio::select! {
                ended = task.join_next() => match ended? {
                    Ok(Ok(json)) => Frame::Result(json),
                    Ok(Err(error)) => Frame::Error(error.into()),
                    Err(panic) => Frame::Error(Error::from(internal(&panic)).into()),
                },
                () = tokio::time::sleep(PROGRESS_INTERVAL), if is_long && !task.is_empty() => {
                    Frame::Progress(progress.get())
                }
            };
            Some((frame, (task, progress)))
        });
        frames.boxed()
    }
}

/// Shows a failed call in `top`. Other texts than the store's may quote the request, including a password.
fn record_failure(ctx: &Context, error: &Error) {
    let text = match error {
        Error::Replica(quorate_member::Error::Store(error)) => error.to_string(),
        _ => "the call was refused or failed".to_owned(),
    };
    ctx.handles()
        .record_failure(&ctx.caller, &format_args!("admin API: {text}"), || None);
}

fn internal(panic: &tokio::task::JoinError) -> quorate_member::Error {
    tracing::error!(%panic, "an admin call failed");
    quorate_member::Error::Internal("the call failed unexpectedly; see the server's log".into())
}
