//! Every log message of a node is in that node's span, whichever thread or task logs it.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate::{Builder, Checkpointed, Frozen, LogId, State};
use quorate_conformance::MemDisk;
use quorate_testkit::hooked;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Dispatch, Event, Instrument};
use tracing_subscriber::Registry;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use crate::common::{Count, Nodes, TempDir, alone, commit, compact_past, stop, within};

#[derive(Default)]
struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0 += &format!(" {field}={value:?}");
    }
}

/// Keeps each message with the text of its innermost span.
#[derive(Clone, Default)]
struct Messages(Arc<Mutex<Vec<(String, String)>>>);

impl Layer<Registry> for Messages {
    fn on_new_span(&self, fields: &Attributes<'_>, id: &Id, context: Context<'_, Registry>) {
        let mut text = Text(fields.metadata().name().to_owned());
        fields.record(&mut text);
        context.span(id).unwrap().extensions_mut().insert(text);
    }

    fn on_record(&self, id: &Id, fields: &Record<'_>, context: Context<'_, Registry>) {
        let span = context.span(id).unwrap();
        fields.record(span.extensions_mut().get_mut::<Text>().unwrap());
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, Registry>) {
        let mut text = Text::default();
        event.record(&mut text);
        let span = context.event_span(event);
        let span = span.map(|span| span.extensions().get::<Text>().unwrap().0.clone());
        self.0.lock().unwrap().push((span.unwrap_or_default(), text.0));
    }
}

/// While only one subscriber exists, `tracing` lets the first thread that reaches a call site decide whether it is
/// enabled. That may be a thread of another test, which has no subscriber.
fn second_subscriber() -> Dispatch {
    Dispatch::new(Registry::default())
}

/// Logs on behalf of a member. It counts its messages, since a thread without the subscriber would lose them.
#[derive(Clone)]
struct Probe(u64, Arc<AtomicUsize>);

impl Probe {
    fn log(&self, place: &str) {
        self.1.fetch_add(1, SeqCst);
        tracing::info!(owner = self.0, "probe in {place}");
    }
}

impl State for Probe {
    type Output = ();

    fn apply(&mut self, _: LogId, _: &Bytes) {
        self.log("apply");
    }

    fn save(&self) -> Vec<u8> {
        Vec::new()
    }

    fn load(&mut self, _: &[u8]) -> io::Result<()> {
        self.log("load");
        Ok(())
    }

    /// The flusher calls the result for a checkpoint, and a blocking thread for a snapshot.
    fn freeze(&self) -> Frozen {
        let probe = self.clone();
        Box::new(move || {
            probe.log("a frozen state");
            Vec::new()
        })
    }
}

#[tokio::test]
async fn three_nodes_in_one_process_log_in_their_own_spans() {
    let (messages, _second) = (Messages::default(), second_subscriber());
    let _logging = tracing::subscriber::set_default(Registry::default().with(messages.clone()));
    let (nodes, probes) = (Nodes::new(), Arc::new(AtomicUsize::new(0)));
    let disks = [(); 3].map(|()| MemDisk::new());
    let start = async |id: u64| {
        let probe = Probe(id, probes.clone());
        let on_disk = probe.clone();
        let disk = hooked(disks[id as usize - 1].clone(), move |_, _| {
            on_disk.log("the disk");
            Ok(())
        });
        let builder = nodes.builder(id).disk(disk).log_retention(0, 0);
        let started = builder.start_in_background(|disk| Checkpointed::open(disk, probe));
        within(started).await.unwrap()
    };
    let (first, second, third) = (start(1).await, start(2).await, start(3).await);
    // After a few quick writes, the log is written outside the disk thread.
    for _ in 0..20 {
        commit(&third.0, b"x").await.unwrap();
    }
    let behind = third.0.clone();
    stop(third).await;
    compact_past(&[&first.0, &second.0], behind.status().last_log.index, b"x").await;
    let third = start(3).await;
    commit(&third.0, b"x").await.unwrap();
    for node in [third, second, first] {
        stop(node).await;
    }

    let messages = messages.0.lock().unwrap();
    let spans_of = |text: &str| -> BTreeSet<String> {
        let found = messages.iter().filter(|(_, message)| message.contains(text));
        found.map(|(span, _)| span.clone()).collect()
    };
    let span = |id| format!("node id={id}");
    let stray: Vec<_> = messages.iter().filter(|(span, _)| span.is_empty()).collect();
    assert!(stray.is_empty(), "{stray:?}");
    for id in 1..=3 {
        assert_eq!(spans_of(&format!("owner={id}")), [span(id)].into());
        assert_eq!(spans_of(&format!("started member={id}")), [span(id)].into());
    }
    for text in [
        "",
        "established",
        "stopped",
        "in apply",
        "in a frozen state",
        "in the disk",
    ] {
        assert_eq!(spans_of(text), [1, 2, 3].map(span).into(), "{text}");
    }
    assert!(spans_of("restored the snapshot").contains(&span(3)));
    let seen = messages
        .iter()
        .filter(|(_, message)| message.contains("probe in"));
    assert_eq!(seen.count(), probes.load(SeqCst));
}

#[tokio::test]
async fn a_node_whose_span_is_filtered_out_leaves_the_callers_span_unchanged() {
    let (messages, _second) = (Messages::default(), second_subscriber());
    let own = filter_fn(|metadata| metadata.target() == module_path!());
    let _logging = tracing::subscriber::set_default(Registry::default().with(messages.clone()).with(own));
    let dir = TempDir::new();
    let run = async {
        let started =
            Builder::from(alone(dir.path())).start(|disk| Checkpointed::open(disk, Count::default()));
        stop(within(started).await.unwrap()).await;
        tracing::info!("done");
    };
    run.instrument(tracing::info_span!("job", id = 7)).await;
    let expected = ("job id=7".to_owned(), " message=done".to_owned());
    assert_eq!(*messages.0.lock().unwrap(), [expected]);
}
