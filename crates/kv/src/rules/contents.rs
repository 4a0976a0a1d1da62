//! The whole content of a store, to be written to other formats and to be read from them.

use std::io;
use std::ops::Bound;
use std::sync::Arc;

use quorate_base::{Disk, LogId};
use quorate_proto::quoratepb::AuthState;

use crate::auth::Auth;
use crate::error::Error;
use crate::keyspace::Horizons;
use crate::keyspace::horizons::Horizon;
use crate::options::Options;
use crate::rules::hash;
use crate::rules::kv::Kv;
use crate::rules::range::event;
use crate::rules::read_view::ReadView;
use crate::store::build::{Contents, build};
use crate::store::file::File;
use crate::store::row::{Changes, LeaseRow, Leases};
use crate::types::{Event, Lease};

impl ReadView {
    /// What the store holds besides its keys.
    pub fn contents(&self) -> Result<Contents, Error> {
        let all = (Bound::Unbounded, Bound::Unbounded);
        let mut leases = Vec::new();
        for row in self.reader().layers.range::<Leases>(&all)? {
            let row = row?;
            let granted = row.value()?;
            leases.push(Lease {
                id: row.key,
                ttl: granted.ttl,
                grant: granted.grant,
            });
        }
        Ok(Contents {
            applied: self.meta.applied,
            revision: self.meta.revision,
            compacted: self.meta.compacted,
            alarms: self.meta.alarms.iter().copied().collect(),
            leases,
            auth: self.meta.auth.to_proto(),
        })
    }

    /// All changes that the store still knows, in order. Some may be older than the compacted revision.
    pub fn events(&self) -> Result<impl Iterator<Item = Result<Event, Error>> + '_, Error> {
        let all = (Bound::Unbounded, Bound::Unbounded);
        let rows = self.reader().layers.range::<Changes>(&all)?;
        Ok(rows.map(|row| {
            let row = row?;
            let change = row.value()?;
            Ok(event(row.key.0, row.key.1, change.key, change.put, None))
        }))
    }
}

impl ReadView {
    /// Calls `each`, in order, with every change that was current at some revision from the compacted one to
    /// `revision`.
    pub fn each_current(&self, revision: i64, mut each: impl FnMut(Event)) -> Result<(), Error> {
        let shared = Horizons {
            own: [None; 2],
            ..self.horizons()
        };
        hash::current(self.reader(), shared, revision, |place, change| {
            each(event(place.0, place.1, change.key, change.put, None));
        })
    }
}

impl Kv {
    /// Completes a store for a new cluster: sets its users and roles, and makes `at` its last applied entry.
    /// That must be later than every entry applied before. Leases lose their checkpoints.
    ///
    /// # Panics
    /// If the store cannot be read.
    pub fn complete(&mut self, at: LogId, auth: AuthState) {
        assert!(at > self.meta.applied, "{at} was applied already");
        self.meta.applied = at;
        let mut auth = Auth::from_proto(auth);
        auth.set_reserved_keys(self.auth().has_reserved_keys());
        self.meta.auth = Arc::new(auth);
        self.forget_checkpoints().expect("the new store can be read");
    }

    /// Raises the latest revision of a store for a new cluster, after its last entry. With `compacts` no
    /// earlier revision can be read any more.
    ///
    /// # Panics
    /// If the store cannot be read.
    pub fn raise_revision(&mut self, by: i64, compacts: bool) {
        self.meta.revision += by;
        if compacts {
            let horizon = Horizon::at(self.meta.revision);
            let own = self.meta.own.map(|own| own.map(|_| horizon));
            self.set_horizons(own).expect("the new store can be read");
            self.meta.compacted = self.meta.revision;
        }
    }

    /// Changes the TTL of a lease in a store for a new cluster. Its keys stay.
    pub fn change_ttl(&mut self, id: i64, ttl: i64) -> Result<(), Error> {
        if let Some(Lease { grant, .. }) = self.lease(id)? {
            self.store
                .active_mut()
                .put::<Leases>(id, LeaseRow::new(ttl, grant));
        }
        Ok(())
    }

    /// Creates a store with these contents on a disk that has none. `events` are its changes, in order.
    ///
    /// # Errors
    /// Errors of the disk and of `events`, and [`io::ErrorKind::InvalidData`] if the changes are out of
    /// order.
    pub fn create(
        disk: &dyn Disk,
        options: &Options,
        contents: &Contents,
        events: &mut dyn Iterator<Item = io::Result<Event>>,
    ) -> io::Result<()> {
        let auth = Arc::new(Auth::from_proto(contents.auth.clone()));
        File::create(disk, options, |file| build(file, options, contents, auth, events))
    }
}
