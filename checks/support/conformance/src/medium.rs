//! What checks of power failures need: a medium that can lose power, and how much to try.

use std::io;
use std::sync::Arc;

use quorate_base::Disk;

use crate::crash::CrashDisk;

/// A medium whose power can be cut. Like a real one, it keeps everything synced and any part of the rest.
pub trait Medium {
    /// Returns the disk that the machine finds when it starts. The one mounted before is no longer used.
    ///
    /// # Errors
    /// If the disk cannot be mounted. That fails the check, since it must be possible after a power failure.
    fn mount(&mut self) -> io::Result<Arc<dyn Disk>>;

    /// Lets power fail inside the changing operation (write, sync, set_len, create, rename, remove, sync_dir)
    /// after the next `operations`: that one and all later calls fail, until
    /// [`power_off`](Medium::power_off).
    fn cut_power_after(&mut self, operations: u64);

    /// Cuts the power, if it is still on, and decides what survives. [`mount`](Medium::mount) follows.
    ///
    /// # Errors
    /// If the medium itself fails.
    fn power_off(&mut self) -> io::Result<()>;

    /// The number of changing operations so far.
    fn operations(&self) -> u64;
}

/// How much to try. The cost grows with the product of the two numbers.
#[derive(Clone, Copy, Debug)]
pub struct Effort {
    /// The maximum number of moments in each scenario at which power fails. They are spread evenly.
    pub moments: u64,
    /// The number of different outcomes of each power failure.
    pub outcomes: u64,
}

impl Effort {
    /// A few hundred power failures: for media that are slow to set up.
    pub fn quick() -> Effort {
        Effort {
            moments: 40,
            outcomes: 2,
        }
    }

    /// Every moment, several outcomes.
    pub fn thorough() -> Effort {
        Effort {
            moments: u64::MAX,
            outcomes: 8,
        }
    }

    /// The operations, of `all`, in which power fails.
    pub(crate) fn moments_of(self, all: u64) -> impl Iterator<Item = u64> {
        let step = all.div_ceil(self.moments.max(1)).max(1);
        (0..all).step_by(usize::try_from(step).unwrap_or(usize::MAX))
    }
}

/// A medium for a disk that is built over another one, which can lose power.
pub struct Stacked<F> {
    raw: CrashDisk,
    over: F,
}

impl<F> Stacked<F>
where
    F: FnMut(Arc<dyn Disk>) -> io::Result<Arc<dyn Disk>>,
{
    /// `over` builds the disk to be checked over the raw one, at every mount.
    pub fn new(raw: CrashDisk, over: F) -> Stacked<F> {
        Stacked { raw, over }
    }
}

impl<F> Medium for Stacked<F>
where
    F: FnMut(Arc<dyn Disk>) -> io::Result<Arc<dyn Disk>>,
{
    fn mount(&mut self) -> io::Result<Arc<dyn Disk>> {
        let raw = self.raw.mount()?;
        (self.over)(raw)
    }

    fn cut_power_after(&mut self, operations: u64) {
        self.raw.cut_power_after(operations);
    }

    fn power_off(&mut self) -> io::Result<()> {
        self.raw.power_off()
    }

    fn operations(&self) -> u64 {
        Medium::operations(&self.raw)
    }
}
