//! An operator can recover one cluster twice, from members that cannot reach each other. Each of them then sees what it
//! would see if the other were gone, and must serve.

use std::rc::Rc;
use std::time::Duration;

use super::cluster::Cluster;
use super::machine::Machine;

/// A fault has asked for a recovery.
pub struct Request<'a> {
    pub cluster: u64,
    pub source: Rc<Machine<'a>>,
    pub at: Duration,
}

impl Request<'_> {
    /// When its source wrote the new cluster's identity, which may be the very moment of the request.
    fn committed_at(&self) -> Option<Duration> {
        let before = self.at.saturating_sub(Duration::from_nanos(1));
        self.source.volume.named_after("identity", before)
    }
}

impl Cluster<'_> {
    /// The proof that these two clusters come from such a pair of recoveries.
    pub fn rivalry(&self, clusters: [u64; 2]) -> Option<String> {
        let requests = self.recoveries.borrow();
        let mut pairs =
            (0..requests.len()).flat_map(|at| requests[..at].iter().zip(std::iter::repeat(&requests[at])));
        pairs.find_map(|(first, second)| {
            let (one, other) = (&first.source, &second.source);
            let at = first.committed_at()?.max(second.committed_at()?);
            let are_theirs = [one, other]
                .iter()
                .filter_map(|it| it.cluster())
                .all(|it| clusters.contains(&it));
            let are_rivals = first.cluster == second.cluster
                && clusters[0] != clusters[1]
                && !clusters.contains(&first.cluster)
                && are_theirs
                && self.world.network.separated_at(&one.address, &other.address, at);
            let (one, other) = (&one.label, &other.label);
            are_rivals.then(|| {
                format!("a partition separated {one} and {other} at the second recovery, at {at:.3?}")
            })
        })
    }
}
