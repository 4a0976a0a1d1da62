//! Passes what the state machine does to the layers above it. The order of the calls is decided here.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quorate_base::{Disk, LogRetention, StateMachine};
use quorate_kv::watch::Meter;
use quorate_kv::{Applied, Command, EventBatch, Kv, ReadView, Response};
use tokio::sync::mpsc;

use crate::cluster::repair::Repairs;
use crate::gate::auth::Authentication;
use crate::gate::budget::Budget;
use crate::gate::waiters::Waiters;
use crate::hooks::Archiver;
use crate::keyspaces::etcd::hub::ChargedBatch;
use crate::keyspaces::{consul, zookeeper};
use crate::records::Records;
use crate::records::journal::Recorder;
use crate::store::observer::Observer;
use crate::store::output::ViewCharge;

pub(crate) struct Observers {
    pub auth: Arc<Authentication>,
    pub budget: Arc<Budget>,
    pub waiters: Arc<Waiters>,
    pub records: Records,
    pub recorder: Recorder,
    pub repairs: Arc<Repairs>,
    /// Present if the server keeps an archive.
    pub backup: Option<Arc<dyn Archiver>>,
    /// Every batch of events, for the watch hub. Applying must not wait for watchers, so the channel has no bound.
    /// Instead, a batch loses its events while the hub is far behind, and watchers read them from the store.
    pub hub: mpsc::UnboundedSender<ChargedBatch>,
    /// The events in that channel.
    pub hub_backlog: Meter,
    pub consul: Arc<consul::Shared>,
    pub zookeeper: Arc<zookeeper::Shared>,
}

impl Observers {
    fn advance_backup(&self, kv: &Kv) {
        if let Some(backup) = &self.backup {
            backup.marked(kv.auth().is_backup_encrypted());
            backup.applied(kv.applied().index, kv.revision());
        }
    }
}

impl Observer for Observers {
    fn opened(&mut self, disk: Arc<dyn Disk>, kv: &Kv, existed: bool) -> std::io::Result<()> {
        let has_run = self.repairs.history.open(disk.clone(), crate::now_millis());
        crate::cluster::scrub::verify_at_start(&self.repairs, &*disk, kv)?;
        self.repairs.lost_store.store(has_run && !existed, Relaxed);
        if let Some(backup) = &self.backup {
            backup.marked(kv.auth().is_backup_encrypted());
            backup.opened(&*disk, kv.applied().index, kv.revision());
        }
        self.records.events.store_opened(kv);
        kv.keep_event_views(self.budget.events.clone(), self.budget.event_capacity);
        self.records.journal.attach(disk);
        self.zookeeper.clone().follow_large_changes(kv);
        self.recorder.skip_to(kv.revision());
        Ok(())
    }

    fn applying(&mut self) {
        self.recorder.begin();
    }

    fn applied(&mut self, kv: &Kv, command: &Bytes, applied: &Applied) {
        self.advance_backup(kv);
        self.records.events.applied(kv, &applied.response);
        if let Some(tree) = self.zookeeper.observer.get() {
            let effects = kv.zookeeper_effects();
            if !effects.is_empty() || matches!(applied.response, Response::Auth { .. }) {
                tree.auth_enabled(kv.auth().is_enabled());
            }
            if !effects.is_empty() {
                tree.applied(effects);
            }
        }
        if self.recorder.applied(command, applied) {
            self.recorder.report_deletes(kv, command);
        }
        if let Response::Auth { index } = applied.response {
            let command = Command::decode(command).expect("it was just applied");
            self.auth.applied(kv.auth(), &command, index.0);
        }
    }

    fn charge_view(&self, view: &ReadView) -> Option<ViewCharge> {
        // Reads alone may fill the pool. They can wait and a write cannot, so it may draw on the reserve.
        let has_room = self.budget.views.used() < 2 * self.budget.views.capacity();
        has_room.then(|| Arc::new(self.budget.pin(view)) as ViewCharge)
    }

    fn skipped(&mut self, kv: &Kv) {
        self.advance_backup(kv);
    }

    fn state_changed(&self, kv: &Kv) {
        self.auth.publish(kv.auth());
    }

    fn batch_ended(&mut self) {
        self.recorder.end_batch();
    }

    fn keys_changed(&mut self, mut events: Arc<EventBatch>) {
        self.waiters.notify(&events);
        self.consul.notify(&events);
        if self.hub_backlog.bytes() >= self.budget.event_capacity / 2 {
            events = Arc::new(events.as_gap());
        }
        let bytes = events.bytes();
        let charges = [self.budget.events.charge(bytes), self.hub_backlog.charge(bytes)];
        // Fails only while the server stops.
        let _ = self.hub.send((events, charges));
    }

    fn batch_published(&mut self) {
        if let Some(tree) = self.zookeeper.observer.get() {
            tree.batch_applied();
        }
    }

    fn rebuilding(&mut self) {
        self.repairs.rebuilds.fetch_add(1, Relaxed);
    }

    fn replaced(&mut self, kv: &Kv) {
        self.auth.replaced(kv.auth());
        if let Some(tree) = self.zookeeper.observer.get() {
            tree.store_replaced();
        }
        self.records.events.store_opened(kv);
        self.advance_backup(kv);
        self.recorder.skip_to(kv.revision());
    }

    fn log_retention(&self) -> Option<LogRetention> {
        self.backup.as_ref().map(|backup| backup.log_retention())
    }
}
