//! Keeps the [pages](crate::store::pages) of one commit readable while later commits continue.
//!
//! A read transaction protects the pages of the tables, but neither the header nor redb's own pages. Those are read at
//! once, while no job writes. The state machine must not wait for a job, so it only requests a [`Pin`]. The request is
//! served by its reader or by the next job, whichever comes first. So the commit has no entry from after the request.

use std::io;
use std::sync::{Arc, Mutex, Weak};

use redb::{ReadTransaction, ReadableDatabase};

use crate::store::backend::Backend;
use crate::store::file::{Engine, FILE, File};
use crate::store::flush::Shared;
use crate::store::lock::lock;
use crate::store::meta::{Flushed, Meta};
use crate::store::pages::{Pages, Preamble};
use crate::store::view::View;

/// A file and one of its views. It keeps neither open.
#[derive(Clone, Debug, Default)]
struct Anchor {
    db: Weak<Engine>,
    view: Weak<View>,
    generation: u64,
}

impl Anchor {
    fn new(file: &File, view: &Arc<View>) -> Anchor {
        Anchor {
            db: Arc::downgrade(&file.db),
            view: Arc::downgrade(view),
            generation: file.backend.file().generation(),
        }
    }

    /// The caller must hold [`Shared::replaced`], or else this thread could be the one that closes the file.
    fn hold(&self) -> Option<Hold> {
        let _view = self.view.upgrade()?;
        let _txn = self.db.upgrade()?.begin_read().ok()?;
        Some(Hold { _txn, _view })
    }
}

/// Protects the tables of the last commit.
pub(crate) struct Hold {
    _txn: ReadTransaction,
    /// It may be one commit older. It keeps the file open, and is dropped last, since only the store may
    /// [end the oldest transaction](crate::store::old_views).
    _view: Arc<View>,
}

/// A commit whose pages can be read.
pub(crate) struct Pinned {
    pub(crate) pages: Pages,
    pub(crate) preamble: Preamble,
    pub(crate) meta: Meta,
    _hold: Hold,
}

/// A request to pin a commit. Its owner must keep the view that was current at the time.
pub(crate) struct Pin {
    anchor: Anchor,
    backend: Backend,
    result: Mutex<Option<io::Result<Pinned>>>,
}

impl Pin {
    /// Waits for the running job. After an error, the rows may still be readable.
    pub(crate) fn take(&self, shared: &Shared) -> io::Result<Pinned> {
        if lock(&self.result).is_none() {
            Pins::serve(shared, shared.writing().as_ref());
        }
        lock(&self.result).take().expect("a pin is taken once")
    }

    fn capture(&self, on_disk: Option<&Flushed>, space_low: bool) -> io::Result<Pinned> {
        let unsupported = |why| io::Error::new(io::ErrorKind::Unsupported, why);
        // The writes of a reopening also wait, but they change no table, so the commit on disk is as good.
        if space_low && self.backend.is_deferred() {
            return Err(unsupported("the last commit waits for disk space"));
        }
        let held = on_disk.and_then(|state| Some((state.meta.clone(), self.anchor.hold()?)));
        let (meta, _hold) = held.ok_or_else(|| unsupported("the store has failed or was replaced"))?;
        let (pages, preamble) = Pages::with_preamble(Arc::new(self.backend.file().reopen(FILE)?))?;
        Ok(Pinned {
            pages,
            preamble,
            meta,
            _hold,
        })
    }
}

/// The part of [`Shared`] that concerns pins.
#[derive(Debug, Default)]
pub(crate) struct Pins {
    current: Mutex<Anchor>,
    requests: Mutex<Vec<Weak<Pin>>>,
}

impl Pins {
    /// Takes note of the store's new view.
    pub(crate) fn follow(&self, file: &File, view: &Arc<View>) {
        *lock(&self.current) = Anchor::new(file, view);
    }

    /// Lets go of the file and the view while `change` runs, and then follows them again.
    pub(crate) fn detached<T>(
        &self,
        file: &mut File,
        view: &mut Arc<View>,
        change: impl FnOnce(&mut File, &mut Arc<View>) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut current = lock(&self.current);
        *current = Anchor::default();
        change(file, view).inspect(|_| *current = Anchor::new(file, view))
    }

    pub(crate) fn request(&self, file: &File) -> Arc<Pin> {
        let (anchor, backend) = (lock(&self.current).clone(), file.backend.clone());
        let pin = Arc::new(Pin {
            anchor,
            backend,
            result: Mutex::default(),
        });
        let mut requests = lock(&self.requests);
        requests.retain(|pin| pin.strong_count() > 0);
        requests.push(Arc::downgrade(&pin));
        pin
    }

    /// Serves all requests. `on_disk` comes from the guard of [`Shared::writing`].
    pub(crate) fn serve(shared: &Shared, on_disk: Option<&Flushed>) {
        let requests = std::mem::take(&mut *lock(&shared.pins.requests));
        for pin in requests.iter().filter_map(Weak::upgrade) {
            let replaced = shared.replaced();
            let result = pin.capture(on_disk.filter(|_| !*replaced), shared.space_low());
            *lock(&pin.result) = Some(result);
        }
    }

    /// Protects pages that were opened under [`Shared::writing`] and [`Shared::replaced`], which are still held. `None`
    /// if their file is so new that the store has no view of it.
    pub(crate) fn hold(&self, pages: &Pages) -> Option<Hold> {
        let current = lock(&self.current).clone();
        current
            .hold()
            .filter(|_| current.generation == pages.generation())
    }
}
