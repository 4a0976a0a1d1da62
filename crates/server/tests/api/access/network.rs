//! Connects members in memory, so that one of them can be cut off in both directions while it keeps running.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use quorate::{Accepted, Connecting, Stream, Transport};
use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tokio::sync::{mpsc, watch};

const BUFFER_BYTES: usize = 256 << 10;

#[derive(Clone, Debug, Default)]
pub struct Network {
    listeners: Arc<Mutex<BTreeMap<String, mpsc::UnboundedSender<DuplexStream>>>>,
    isolated: watch::Sender<Option<String>>,
}

impl Network {
    pub fn listen(&self, address: String) -> Arc<dyn Transport> {
        let (listener, incoming) = mpsc::unbounded_channel();
        self.listeners
            .lock()
            .expect("no panic")
            .insert(address.clone(), listener);
        Arc::new(Endpoint {
            network: self.clone(),
            address,
            incoming: incoming.into(),
        })
    }

    /// Cuts off the member at this address, and reconnects any other.
    pub fn isolate(&self, address: Option<String>) {
        self.isolated.send_replace(address);
    }
}

#[derive(Debug)]
struct Endpoint {
    network: Network,
    address: String,
    incoming: tokio::sync::Mutex<mpsc::UnboundedReceiver<DuplexStream>>,
}

impl Transport for Endpoint {
    fn connect<'a>(&'a self, address: &'a str) -> Connecting<'a, Box<dyn Stream>> {
        Box::pin(async move {
            let ends = [self.address.clone(), address.to_owned()];
            let is_cut =
                move |isolated: &Option<String>| isolated.as_ref().is_some_and(|it| ends.contains(it));
            let mut isolated = self.network.isolated.subscribe();
            if is_cut(&isolated.borrow()) {
                return Err(io::ErrorKind::HostUnreachable.into());
            }
            let ((ours, mut near), (mut far, theirs)) = (duplex(BUFFER_BYTES), duplex(BUFFER_BYTES));
            let listener = self
                .network
                .listeners
                .lock()
                .expect("no panic")
                .get(address)
                .cloned();
            if listener.is_none_or(|listener| listener.send(theirs).is_err()) {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    _ = isolated.wait_for(is_cut) => {}
                    _ = copy_bidirectional(&mut near, &mut far) => {}
                }
            });
            Ok(Box::new(ours) as Box<dyn Stream>)
        })
    }

    fn accept(&self) -> Connecting<'_, Accepted> {
        Box::pin(async {
            let Some(stream) = self.incoming.lock().await.recv().await else {
                return std::future::pending().await;
            };
            let (stream, from) = (Box::new(stream), "memory".to_owned());
            Ok(Accepted { stream, from })
        })
    }
}
