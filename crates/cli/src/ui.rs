//! `quorate ui`: serves the web console on this machine and makes its calls with the command line's credentials.
//! A browser then needs neither a client certificate nor a route to the cluster. The demo uses the same gateway.

mod access;
mod gateway;
mod members;

use std::net::Ipv4Addr;

use tokio::net::TcpListener;

use crate::args::ClientArgs;
use crate::client::{Cluster, Failure, signals};
use crate::{admin, output};
use access::Access;
pub use gateway::{Gateway, Mode, failure};

/// `quorate ui`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  quorate ui --endpoints https://10.0.0.1:2379,https://10.0.0.2:2379 \\
    --cacert ca.crt --cert admin.crt --key admin.key

Prints a link that works once. The browser tab that opens it acts with this command's credentials until you \
press Ctrl-C. List several endpoints, so that the console survives the loss of a member.")]
pub struct Args {
    /// Port to listen on, on 127.0.0.1 [default: any free port]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    port: u16,
    #[command(flatten)]
    client: ClientArgs,
}

/// Serves the console until Ctrl-C.
pub async fn run(args: Args) -> Result<(), Failure> {
    let (json, cluster) = (admin::wants_json(&args.client)?, Cluster::new(&args.client)?);
    // Wrong endpoints or credentials are reported here, and not in the browser.
    admin::call(&cluster, &quorate_admin::session::SessionRequest {}).await?;
    let (listener, url) = listen(args.port)
        .await
        .map_err(|error| Failure::refused(format!("cannot listen on port {}: {error}", args.port)))?;
    let (access, token) =
        Access::new().map_err(|error| Failure::refused(format!("cannot create a token: {error}")))?;
    let url = format!("{url}#token={token}");
    signals::end_the_program();
    if json {
        admin::print_json(&serde_json::json!({ "url": url }));
    } else {
        let text =
            format!("Open this link in a browser. It works once.\n\n  {url}\n\nPress Ctrl-C to stop.\n");
        output::print(text.as_bytes());
    }
    Gateway::new(&cluster, Mode::Ui(access)).serve(listener).await;
    Ok(())
}

/// Listens on loopback, and returns the console's address.
pub async fn listen(port: u16) -> std::io::Result<(TcpListener, String)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    let url = format!("http://{}/ui/", listener.local_addr()?);
    Ok((listener, url))
}
