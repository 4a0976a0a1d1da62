//! What the survey's table is made of: stores, and rows that repeat one operation on a store.

use std::pin::Pin;
use std::rc::Rc;

use anyhow::Result;
use tokio::task::JoinSet;

use super::client::{Client, Digest, Shape};

/// Sends the requests of the operation with this number, and returns a digest of the responses.
type Operation = Rc<dyn Fn(Client, u64) -> Pin<Box<dyn Future<Output = Result<Digest>>>>>;

/// A member's contents and settings, and the rows that share them.
pub struct Store {
    pub name: &'static str,
    /// Two sizes ten times apart. A size of 0 before them is the baseline for the cost of the other two.
    pub sizes: &'static [u64],
    pub shape: Shape,
    pub tls: bool,
    pub quorate_flag: Option<&'static str>,
    /// In the order in which they run. A row may depend on the fill, but on no other row.
    pub rows: Vec<Row>,
}

impl Store {
    pub fn new(name: &'static str, sizes: &'static [u64], shape: Shape, rows: Vec<Row>) -> Store {
        Store {
            name,
            sizes,
            shape,
            tls: false,
            quorate_flag: None,
            rows,
        }
    }

    /// Clients use mutual TLS.
    pub fn tls(self) -> Store {
        Store { tls: true, ..self }
    }

    pub fn quorate_flag(self, flag: &'static str) -> Store {
        Store {
            quorate_flag: Some(flag),
            ..self
        }
    }
}

/// One kind of work.
pub struct Row {
    pub name: &'static str,
    /// The number of operations at each size of the store; `None` if the operation can run only once.
    pub times: Option<&'static [u64]>,
    /// After writes, the survey forces a flush and waits longer for the work that follows.
    pub writes: bool,
    /// The row runs even if it is not selected, because the others need its data.
    pub is_fill: bool,
    clients: u64,
    operation: Operation,
}

/// A row that changes nothing.
pub fn read(
    name: &'static str,
    times: &'static [u64],
    operation: impl AsyncFn(&Client, u64) -> Result<Digest> + Copy + 'static,
) -> Row {
    Row {
        name,
        times: Some(times),
        writes: false,
        is_fill: false,
        clients: 1,
        operation: Rc::new(move |client, number| Box::pin(async move { operation(&client, number).await })),
    }
}

/// A row that changes the store.
pub fn write(
    name: &'static str,
    times: &'static [u64],
    operation: impl AsyncFn(&Client, u64) -> Result<Digest> + Copy + 'static,
) -> Row {
    Row {
        writes: true,
        ..read(name, times, operation)
    }
}

/// A change that cannot be repeated, such as a compaction.
pub fn once(name: &'static str, operation: impl AsyncFn(&Client) -> Result<Digest> + Copy + 'static) -> Row {
    Row {
        times: None,
        ..write(name, &[], async move |client, _| operation(client).await)
    }
}

/// The row that creates the store's contents.
pub fn fill(operation: impl AsyncFn(&Client) -> Result<Digest> + Copy + 'static) -> Row {
    Row {
        is_fill: true,
        ..once("fill", operation)
    }
}

impl Row {
    /// Runs this many operations at a time, on one connection. Client `k` gets the operations whose number is
    /// `k` modulo `clients`. Their digests must not depend on the order in which the server handles them.
    pub fn clients(self, clients: u64) -> Row {
        Row { clients, ..self }
    }

    /// Runs the operations, and returns the sum of their digests. Needs a `LocalSet`.
    pub async fn run(&self, client: &Client, operations: u64) -> Result<Digest> {
        let mut tasks = JoinSet::new();
        for first in 0..self.clients {
            let (client, operation) = (client.clone(), self.operation.clone());
            let numbers = (first..operations).step_by(self.clients as usize);
            tasks.spawn_local(async move {
                let mut sum = Digest::default();
                for number in numbers {
                    sum += Digest::of((number, operation(client.clone(), number).await?));
                }
                anyhow::Ok(sum)
            });
        }
        let mut sum = Digest::default();
        while let Some(outcome) = tasks.join_next().await {
            sum += outcome??;
        }
        Ok(sum)
    }
}
