//! [`Observer`]: the one way in which the layers above learn what the state machine does.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, LogRetention};
use quorate_kv::{Applied, EventBatch, Kv, ReadView};

use super::output::ViewCharge;

/// Follows the state machine. The methods run while entries wait, so they must be quick.
pub(crate) trait Observer: Send + Sync {
    /// The store was opened. `existed` is false if its file had to be created. An error fails the start.
    fn opened(&mut self, _disk: Arc<dyn Disk>, _kv: &Kv, _existed: bool) -> std::io::Result<()> {
        Ok(())
    }

    /// A command is about to be applied.
    fn applying(&mut self) {}

    /// A command has succeeded. No read has seen it yet.
    fn applied(&mut self, _kv: &Kv, _command: &Bytes, _applied: &Applied) {}

    /// Accounts for the view from which a write's large response will be read. `None` if there is no memory for it.
    fn charge_view(&self, _view: &ReadView) -> Option<ViewCharge> {
        None
    }

    /// An entry has changed nothing: it has no command, or that was refused.
    fn skipped(&mut self, _kv: &Kv) {}

    /// The users or alarms may have changed.
    fn state_changed(&self, _kv: &Kv) {}

    /// A batch of entries has ended. Its revision is not published yet.
    fn batch_ended(&mut self) {}

    /// The keys that this batch has changed, if there are any.
    fn keys_changed(&mut self, _events: Arc<EventBatch>) {}

    /// Readers on all threads can see the batch.
    fn batch_published(&mut self) {}

    /// A repair is about to replace the store.
    fn rebuilding(&mut self) {}

    /// A snapshot has replaced the store.
    fn replaced(&mut self, _kv: &Kv) {}

    /// The applied entries that the log must keep.
    fn log_retention(&self) -> Option<LogRetention> {
        None
    }
}

/// For a store without a server around it.
impl Observer for () {}
