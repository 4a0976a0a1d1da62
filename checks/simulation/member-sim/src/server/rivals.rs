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
    /// Its address led to another cluster then.
    pub was_crossed: bool,
}

impl Cluster<'_> {
    /// The proof that these two clusters come from such a pair of recoveries.
    pub fn rivalry(&self, clusters: [u64; 2]) -> Option<String> {
        let requests = self.recoveries.borrow();
        let mut pairs =
            (0..requests.len()).flat_map(|at| requests[..at].iter().zip(std::iter::repeat(&requests[at])));
        let (first, second) = pairs.find(|(first, second)| {
            let (one, other) = (&first.source, &second.source);
            let was_cut = first.was_crossed
                || second.was_crossed
                || self
                    .world
                    .network
                    .has_separated(&one.address, &other.address, second.at);
            first.cluster == second.cluster
                && !clusters.contains(&first.cluster)
                && one.label != other.label
                && was_cut
        })?;
        let (one, other) = (&first.source.label, &second.source.label);
        (clusters[0] != clusters[1])
            .then(|| format!("{one} and {other} were both recovered, and could not reach each other"))
    }
}
