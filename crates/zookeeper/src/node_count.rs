//! The current number of nodes. One scan counts them, and the effects of later entries keep the count current.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::SeqCst};

use quorate_kv::zookeeper::{Change, ChangeKind, Effect};
use quorate_member::Error;
use tokio::sync::Mutex;

use crate::Frontend;

#[derive(Debug, Default)]
pub(crate) struct NodeCount {
    /// Creations less deletions.
    growth: AtomicI64,
    /// How often the store was replaced.
    generation: AtomicU64,
    /// A generation, and what `growth` lacks in it.
    base: Mutex<Option<(u64, i64)>>,
}

impl NodeCount {
    pub fn applied(&self, effects: &[Effect]) {
        let growth = effects.iter().map(|effect| match effect {
            Effect::Changed(Change {
                kind: ChangeKind::Created,
                ..
            }) => 1,
            Effect::Changed(Change {
                kind: ChangeKind::Deleted,
                ..
            }) => -1,
            _ => 0,
        });
        self.growth.fetch_add(growth.sum(), SeqCst);
    }

    pub fn store_replaced(&self) {
        self.generation.fetch_add(1, SeqCst);
    }

    fn now(&self) -> (u64, i64) {
        (self.generation.load(SeqCst), self.growth.load(SeqCst))
    }
}

/// The first call after a start waits for a scan.
pub(crate) async fn get(frontend: &Frontend) -> Result<i64, Error> {
    let (count, shared) = (&frontend.shared.nodes, frontend.shared.clone());
    let mut base = count.base.lock().await;
    let (generation, growth) = count.now();
    if let Some((_, base)) = base.filter(|(scanned, _)| *scanned == generation) {
        return Ok(base + growth);
    }
    let (view, (generation, growth)) = frontend.handle.tree_view(move || shared.nodes.now()).await?;
    let nodes = view.scan(|view| view.tree().totals()).await?.nodes.cast_signed();
    // The built-in nodes will appear without effects.
    *base = (nodes > 0).then_some((generation, nodes - growth));
    Ok(nodes)
}
