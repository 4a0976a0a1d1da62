//! `--auto-rejoin` and `--recover-from`: what a server does before it starts, if its data may be unusable.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorate::rejoin::{Rejoin, RejoinError};
use quorate::{Owner, StartError, Transport};
use quorate_replica::files::is_member_state;
use quorate_server::backup::NodeConfigSource;
use quorate_server::{ServerConfig, Waiting};

use crate::client::Failure;

use crate::flags::Values;
use crate::output::shell_word;
use crate::{notify, recover};

/// Most starts are admitted sooner, and then never open the client ports without a node behind them.
const PROBES_AFTER: Duration = Duration::from_millis(500);

/// The value of `--recover-from`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RecoverFrom {
    name: String,
    cluster: u64,
}

impl RecoverFrom {
    pub fn of(values: &Values) -> Result<Option<RecoverFrom>, Failure> {
        let text = values.get("recover-from");
        if text.is_empty() {
            return Ok(None);
        }
        let parsed = text.rsplit_once('/').and_then(|(name, cluster)| {
            let (name, cluster) = (name.to_owned(), u64::from_str_radix(cluster, 16).ok()?);
            (!name.is_empty()).then_some(RecoverFrom { name, cluster })
        });
        let flag = values.called("recover-from");
        if values.is_true("force-new-cluster") {
            return Err(Failure::usage(format!(
                "{flag} and --force-new-cluster cannot be used together"
            )));
        }
        parsed.map(Some).ok_or_else(|| {
            Failure::usage(format!(
                "{flag}: {text:?} does not have the form NAME/CLUSTER_ID, with the ID in hexadecimal"
            ))
        })
    }

    /// Recovers the cluster if this is the named member, and otherwise makes `rejoin` wait for that.
    pub async fn carry_out(
        &self,
        owner: Option<&Owner>,
        config: &ServerConfig,
        transport: Arc<dyn Transport>,
        mut rejoin: Rejoin,
    ) -> Result<Rejoin, Failure> {
        let is_interrupted = quorate::recover::is_interrupted(&config.data_dir);
        let Some(owner) = owner.filter(|owner| owner.cluster == self.cluster || is_interrupted) else {
            tracing::info!("--recover-from has no effect: this member has no data of that cluster");
            return Ok(rejoin);
        };
        if owner.name != self.name {
            return Ok(rejoin.await_recovery(&self.name, self.cluster));
        }
        let failed = |error| Failure::refused(format!("--recover-from: {error}"));
        let node = config.node_config();
        if is_interrupted || rejoin.needs_recovery(&node, transport).await.map_err(failed)? {
            let (dir, cluster) = (config.data_dir.clone(), self.cluster);
            let recovered = tokio::task::spawn_blocking(move || recover::at_start(&dir, cluster)).await;
            recovered.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?;
        } else {
            tracing::warn!(
                "ignoring --recover-from: a quorum of the cluster can run, or it was already recovered. Remove the \
                 flag, or it may take effect at a later start"
            );
        }
        Ok(rejoin)
    }
}

/// The policy that the flags ask for.
pub(super) fn policy(values: &Values) -> Rejoin {
    let rejoin = Rejoin::manual()
        .files(is_member_state)
        .recovery_advice(|name, cluster| {
            let value = format!("{name}/{cluster:x}");
            format!("restart the members with --recover-from {}", shell_word(&value))
        });
    if values.rejoins() {
        rejoin.limit(u32::try_from(values.number("auto-rejoin-limit")).unwrap_or(u32::MAX))
    } else {
        rejoin
    }
}

impl Values {
    /// Whether a member without usable data replaces its own ID.
    pub fn rejoins(&self) -> bool {
        self.is_true("auto-rejoin") || !self.get("recover-from").is_empty()
    }
}

/// Answers health checks, and keeps a service manager from giving up, until `work` completes.
pub(super) async fn with_probes<T>(
    config: &ServerConfig,
    work: impl Future<Output = T>,
) -> Result<T, Failure> {
    let mut work = pin!(work);
    if let Ok(done) = tokio::time::timeout(PROBES_AFTER, &mut work).await {
        return Ok(done);
    }
    let probes = Waiting::start(config).map_err(|error| Failure::refused(error.to_string()))?;
    let done = match tokio::time::timeout(notify::READY_WITHOUT_MAJORITY, &mut work).await {
        Ok(done) => done,
        Err(_) => {
            notify::tell("READY=1\nSTATUS=Waiting to join the cluster");
            work.await
        }
    };
    probes.close().await;
    Ok(done)
}

/// The failure of a member that is not admitted. `earlier` is that of its last start in this process.
pub(super) fn failure(error: RejoinError, earlier: Option<Failure>, rejoin: &Rejoin) -> Failure {
    match (error, earlier) {
        (RejoinError::OtherHistory(why), _) => Failure::must_not_restart(why),
        (RejoinError::NoQuorum(advice), Some(earlier)) => {
            tracing::warn!("{advice}");
            earlier
        }
        (RejoinError::Alone(_) | RejoinError::Start(StartError::Boot { .. }), Some(earlier)) => earlier,
        (_, Some(earlier)) if !rejoin.is_automatic() => earlier,
        (RejoinError::Refused(why), _) if !rejoin.is_automatic() => {
            with_remedy(Failure::must_not_restart(why))
        }
        (RejoinError::Refused(why), _) => Failure::must_not_restart(why),
        (error, _) => Failure::refused(error.to_string()),
    }
}

/// Names the flag to a member that has peers, cannot use its data, and was started without the flag.
pub(super) fn with_remedy(mut failure: Failure) -> Failure {
    failure.message = format!(
        "{}. If it is still a member, the others have a quorum, and no other process runs as this member, the \
         simplest remedy is to start it with --auto-rejoin: it then gets a new ID and fetches the data from them",
        failure.message.trim_end_matches('.')
    );
    failure
}
