//! `quorate endpoint live`: the servers' `/livez` check, for a container image that has no HTTP client.

use futures_util::future::join_all;
use quorate_client::liveness;

use crate::args::cluster::LiveArgs;
use crate::client::{Call, Cluster, Failure};
use crate::output;

/// `quorate endpoint live`
pub async fn live(mut args: LiveArgs) -> Result<(), Failure> {
    // A user in the environment must not cause a password prompt.
    args.tls.login = Default::default();
    let cluster = Cluster::with_servers(&args.servers, &args.tls, None)?;
    let timeout = args.servers.dial_timeout + cluster.timeout(Call::Read);
    let check = |url| liveness(cluster.client().dialer(), url, timeout);
    let results = join_all(cluster.endpoints().iter().map(|url| check(url))).await;
    let is_unreachable = results.iter().any(Result::is_err);
    let mut problems = Vec::new();
    for (url, result) in cluster.endpoints().iter().zip(results) {
        let endpoint = output::readable(cluster.as_written(url).as_bytes());
        match result {
            Ok(None) => output::print(format!("{endpoint} is live\n").as_bytes()),
            Ok(Some(report)) => {
                problems.push(format!(
                    "{endpoint} is not live: {}",
                    output::readable(report.as_bytes())
                ));
            }
            Err(error) => problems.push(format!("cannot reach {error}")),
        }
    }
    if problems.is_empty() {
        Ok(())
    } else if is_unreachable {
        Err(Failure::unreachable(problems.join("\n")))
    } else {
        Err(Failure::refused(problems.join("\n")))
    }
}
