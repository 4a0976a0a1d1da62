//! A simulated object store. Requests take time and may fail. A write that failed, or whose writer has ended,
//! may still land, seconds later.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use bytes::Bytes;
use quorate_archive::{Error, Millis, Object, Store};

use crate::rng::Rng;

/// Completes when the condition holds. The simulator polls every future in every tick.
pub(super) async fn until(is_met: impl Fn() -> bool) {
    poll_fn(|context| {
        context.waker().wake_by_ref();
        if is_met() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

struct Write {
    lands: Millis,
    path: String,
    content: Bytes,
}

pub(super) struct Bucket {
    rng: RefCell<Rng>,
    now: Rc<Cell<Millis>>,
    objects: RefCell<BTreeMap<String, (Bytes, Millis)>>,
    in_flight: RefCell<Vec<Write>>,
    /// Until when requests fail, and how many of a million.
    trouble: Cell<(Millis, u32)>,
    /// The clusters that have written to each folder.
    pub writers: RefCell<BTreeMap<String, BTreeSet<usize>>>,
    pub deletions: Cell<u64>,
    /// The requests of all writers.
    pub requests: Cell<u64>,
    /// The cluster whose snapshot uploads never complete.
    pub stalled: Cell<Option<usize>>,
    /// Listings show the dates of a copy that was made much later.
    pub is_copy: Cell<bool>,
}

fn folder_of(path: &str) -> String {
    path.split('/').next().unwrap_or_default().to_owned()
}

impl Bucket {
    pub fn new(rng: Rng, now: Rc<Cell<Millis>>) -> Bucket {
        Bucket {
            rng: RefCell::new(rng),
            now,
            objects: RefCell::default(),
            in_flight: RefCell::default(),
            trouble: Cell::default(),
            writers: RefCell::default(),
            deletions: Cell::default(),
            requests: Cell::default(),
            stalled: Cell::default(),
            is_copy: Cell::default(),
        }
    }

    pub fn fail(&self, until: Millis, per_million: u32) {
        self.trouble.set((until, per_million));
    }

    pub fn heal(&self) {
        self.fail(0, 0);
    }

    /// The paths with this part, in order.
    pub fn paths(&self, part: &str) -> Vec<String> {
        let objects = self.objects.borrow();
        objects
            .keys()
            .filter(|path| path.contains(part))
            .cloned()
            .collect()
    }

    pub fn lose(&self, path: &str) {
        self.objects.borrow_mut().remove(path);
    }

    pub fn corrupt(&self, path: &str) {
        let mut objects = self.objects.borrow_mut();
        let (content, _) = objects.get_mut(path).expect("an object");
        *content = content.slice(1..);
    }

    pub fn land_writes(&self) {
        let now = self.now.get();
        for write in self
            .in_flight
            .borrow_mut()
            .extract_if(.., |write| write.lands <= now)
        {
            self.objects.borrow_mut().insert(write.path, (write.content, now));
        }
    }

    /// When a request that begins now ends, and whether it fails.
    fn draw(&self) -> (Millis, bool) {
        let (mut rng, now, (until, per_million)) =
            (self.rng.borrow_mut(), self.now.get(), self.trouble.get());
        self.requests.set(self.requests.get() + 1);
        let latency = if rng.below(3) == 0 { rng.within(1..200) } else { 0 };
        (now + latency, now < until && rng.chance(per_million))
    }
}

/// One user of the bucket.
#[derive(Clone)]
pub(super) struct Client {
    bucket: Rc<Bucket>,
    /// `None` for the oracle, whose requests succeed at once.
    cluster: Option<usize>,
}

impl Client {
    pub fn new(bucket: Rc<Bucket>, cluster: usize) -> Client {
        Client {
            bucket,
            cluster: Some(cluster),
        }
    }

    pub fn reliable(bucket: Rc<Bucket>) -> Client {
        Client {
            bucket,
            cluster: None,
        }
    }

    pub fn now(&self) -> Millis {
        self.bucket.now.get()
    }

    pub fn stalls_snapshots(&self) -> bool {
        self.bucket.stalled.get() == self.cluster
    }

    async fn request(&self) -> Result<(), Error> {
        match self.cluster {
            Some(_) => self.answer(self.bucket.draw()).await,
            None => Ok(()),
        }
    }

    async fn answer(&self, (end, fails): (Millis, bool)) -> Result<(), Error> {
        until(|| self.now() >= end).await;
        self.bucket.land_writes();
        if fails {
            Err(Error::io("the store fails"))
        } else {
            Ok(())
        }
    }
}

impl Store for Client {
    async fn folders(&self) -> Result<Vec<String>, Error> {
        self.request().await?;
        let folders: BTreeSet<String> = self
            .bucket
            .objects
            .borrow()
            .keys()
            .map(|path| folder_of(path))
            .collect();
        Ok(folders.into_iter().collect())
    }

    async fn list(&self, folder: &str) -> Result<Vec<Object>, Error> {
        self.request().await?;
        let objects = self.bucket.objects.borrow();
        let found = objects.range(format!("{folder}/")..format!("{folder}0"));
        let copied = self.bucket.is_copy.get().then(|| self.now() + 86_400_000);
        let object = |(path, (content, modified)): (&String, &(Bytes, Millis))| Object {
            path: path.clone(),
            bytes: content.len() as u64,
            modified: copied.unwrap_or(*modified) as i64,
        };
        Ok(found.rev().map(object).collect())
    }

    async fn get(&self, path: &str) -> Result<Option<Bytes>, Error> {
        self.request().await?;
        Ok(self
            .bucket
            .objects
            .borrow()
            .get(path)
            .map(|(content, _)| content.clone()))
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        let bucket = &self.bucket;
        bucket
            .writers
            .borrow_mut()
            .entry(folder_of(path))
            .or_default()
            .extend(self.cluster);
        let (end, fails) = bucket.draw();
        let delay = if fails {
            bucket.rng.borrow_mut().pick(&[None, Some(0), Some(8_000)])
        } else {
            Some(0)
        };
        let write = delay.map(|delay| Write {
            lands: end + delay,
            path: path.to_owned(),
            content,
        });
        bucket.in_flight.borrow_mut().extend(write);
        self.answer((end, fails)).await
    }

    async fn delete(&self, mut paths: Vec<String>) -> Result<(), Error> {
        self.bucket.rng.borrow_mut().shuffle(&mut paths);
        for some in paths.chunks(8) {
            self.request().await?;
            for path in some {
                self.bucket.objects.borrow_mut().remove(path);
                self.bucket.deletions.set(self.bucket.deletions.get() + 1);
            }
        }
        Ok(())
    }
}
