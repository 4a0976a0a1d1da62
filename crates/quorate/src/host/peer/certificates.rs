//! Checks a dialler's certificate against the membership. A member that was down may not know the current leader, and
//! only that leader would send it the new membership. So it asks the members that it knows before it refuses a peer.

use std::time::Duration;

use quorate_base::NodeId;
use quorate_env::JoinSet;
use quorate_node::About;
use quorate_node::handshake::{Certificate, Hello, Refusal, Welcome};
use tokio::time::timeout;

use super::inquire::inquire;
use super::listen::Listener;

/// This leaves time for the rest of the handshake.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(2);

impl Listener {
    /// Whether the dialler may act as the member that it claims to be, or may send its inquiry.
    pub(super) async fn check_certificate(
        &self,
        hello: &Hello,
        certificate: Option<&Certificate>,
    ) -> Result<(), Refusal> {
        let checked = self.links.check_certificate(hello, certificate, &self.myself);
        // An inquiry must cause no further ones, or members that do not know each other would never stop.
        if checked == Err(Refusal::UnrelatedCertificate)
            && !hello.is_inquiry()
            && hello.cluster == self.myself.cluster
            && let Some(certificate) = certificate
            && timeout(INQUIRY_TIMEOUT, self.is_listed_by_a_peer(hello.from, certificate)).await == Ok(true)
        {
            return Ok(());
        }
        checked
    }

    async fn is_listed_by_a_peer(&self, dialler: NodeId, certificate: &Certificate) -> bool {
        let mut inquiries = JoinSet::new();
        for address in self.links.addresses_for(NodeId::ZERO, &self.myself) {
            let (transport, features) = (self.transport.clone(), self.myself.features);
            inquiries.spawn(async move { inquire(&*transport, &address, features, Vec::new()).await });
        }
        while let Some(answered) = inquiries.join_next().await {
            if let Ok(Ok(Welcome { cluster, config, .. })) = answered
                && cluster == self.myself.cluster
                && let Some(Ok(about)) = config.about.get(&dialler).map(|about| About::decode(about))
                && certificate
                    .check(dialler, &[(dialler, about)].into(), &[])
                    .is_ok()
            {
                return true;
            }
        }
        false
    }
}
