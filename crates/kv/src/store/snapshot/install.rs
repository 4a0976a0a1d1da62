//! Turns a snapshot of either kind into the store's file.

use std::io::{self, BufReader, Cursor, Read};
use std::sync::Arc;

use quorate_base::{Disk, LogId};
use quorate_marks::reached;

use super::receiver::{CHECKPOINT, INCOMING, Receiver};
use super::{MAGIC, STEP, receive, record, tail};
use crate::options::Options;
use crate::store::checked;
use crate::store::file::{FILE, File, NEW_FILE, remove_if_there};
use crate::store::rebuild::{as_damage, corrupt};

/// A snapshot whose pages, if it has any, are on disk.
pub(crate) struct Incoming<'a> {
    at: LogId,
    rows: Box<dyn Read + 'a>,
    /// The generation of the file with the pages.
    pub(crate) generation: Option<u64>,
    /// The unfinished file, unless another attempt needs it.
    pub(crate) expendable: Option<&'static str>,
}

impl<'a> Incoming<'a> {
    /// `source` is a whole snapshot, or a [`Receiver`]'s last checkpoint and what followed it.
    pub(crate) fn open(disk: Arc<dyn Disk>, at: LogId, source: &'a mut dyn Read) -> io::Result<Incoming<'a>> {
        let mut magic = [0; MAGIC.len()];
        source.read_exact(&mut magic)?;
        let mut source = Cursor::new(magic).chain(BufReader::with_capacity(STEP, source));
        let (checkpoint, expendable) = match &magic[..] {
            record::MAGIC => match Receiver::new(disk.clone()).read_from(&mut source) {
                Ok(checkpoint) => (checkpoint, Some(INCOMING)),
                Err(error) => return remove_if_there(&*disk, INCOMING).and(Err(error)),
            },
            CHECKPOINT => (Vec::new(), None),
            _ => (Vec::new(), Some(NEW_FILE)),
        };
        let mut rows = Box::new(Cursor::new(checkpoint).chain(source));
        let has_pages = expendable != Some(NEW_FILE);
        let generation = has_pages
            .then(|| Receiver::generation_in(&mut rows))
            .transpose()?;
        Ok(Incoming {
            at,
            rows,
            generation,
            expendable,
        })
    }

    /// Completes the new file, calls `make_way`, and gives the file the store's name.
    pub(crate) fn install(
        mut self,
        disk: &dyn Disk,
        options: &Options,
        make_way: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let Some(generation) = self.generation else {
            let file = File::begin(disk, options, None)?;
            let flushed = receive(&file, options, self.at, &mut self.rows)?;
            return make_way().and_then(|()| file.put_in_place(disk, &flushed, None));
        };
        if checked::generation(disk, INCOMING)? != generation {
            // An earlier attempt may have failed after the rename.
            if checked::generation(disk, FILE)? == generation {
                return Ok(());
            }
            return Err(corrupt(format_args!("{INCOMING} is missing or corrupt")));
        }
        reached!("kv.snapshot.pages_installed");
        let file = File::open_unfinished(disk, INCOMING, options).map_err(as_damage)?;
        let installed = file.backend.damage().clone().guard(|| {
            let flushed = tail::receive(&file, options, self.at, &mut self.rows)?;
            make_way()?;
            file.put_in_place_from(INCOMING, disk, &flushed, None)
        });
        installed.map_err(as_damage)
    }
}
