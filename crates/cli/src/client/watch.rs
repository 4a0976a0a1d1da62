//! `watch`: prints the changes of keys, and runs a command for each.

use std::ffi::OsString;
use std::rc::Rc;

use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use quorate_proto::mvccpb::Event;
use quorate_proto::mvccpb::event::EventType;
use tokio::process::Command;
use tokio::sync::{Notify, mpsc};
use tokio::task::LocalSet;

use super::etcdctl::text::quoted;
use super::follow::{follow, follow_asking};
use super::{Cluster, Failure, etcdctl, keys, signals, txn};
use crate::args::keys::{Watch, WatchLine};
use crate::args::{ClientArgs, WatchArgs};
use crate::output;
use crate::text::Lines;

/// `quorate watch`, until Ctrl-C or until no endpoint has answered for the command timeout.
pub async fn watch(args: WatchArgs) -> Result<(), Failure> {
    signals::end_the_program();
    let cluster = Cluster::new(&args.client)?;
    if args.interactive {
        return interactive(cluster, args.client).await;
    }
    let (watch, client) = (&args.watch, &args.client);
    let ended = follow(&cluster, request(watch), async |answer| {
        show(watch, client, answer).await
    });
    Err(ended.await.or_in_etcdctl(5))
}

/// `quorate watch --interactive`, until standard input ends.
async fn interactive(cluster: Cluster, client: ClientArgs) -> Result<(), Failure> {
    let (cluster, client) = (Rc::new(cluster), Rc::new(client));
    let watches = LocalSet::new();
    let mut asks_for_progress = Vec::new();
    let read = async {
        let mut lines = lines_of_stdin();
        while let Some(line) = lines.recv().await {
            let words = txn::words(&line);
            let parsed = words.and_then(|words| txn::parse_line::<WatchLine>(&words));
            match parsed {
                Err(why) => output::report(&format!("{line}: {why}")),
                Ok(WatchLine::Progress) => asks_for_progress
                    .iter()
                    .for_each(|ask: &Rc<Notify>| ask.notify_one()),
                Ok(WatchLine::Watch(watch)) => {
                    let ask = Rc::new(Notify::new());
                    asks_for_progress.push(ask.clone());
                    let (cluster, client) = (cluster.clone(), client.clone());
                    tokio::task::spawn_local(async move {
                        let seen = async |answer: &WatchResponse| show(&watch, &client, answer).await;
                        let ended = follow_asking(&cluster, request(&watch), &ask, seen).await;
                        output::report(&format!("{line}: {}", ended.message));
                    });
                }
            }
        }
    };
    watches.run_until(read).await;
    Err(Failure::refused("standard input was closed; all watches are canceled").or_in_etcdctl(3))
}

/// The lines of standard input that are not blank. A thread of its own reads them.
fn lines_of_stdin() -> mpsc::UnboundedReceiver<String> {
    let (send, lines) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        let mut input = Lines::new(std::io::stdin().lock());
        let read = std::iter::from_fn(|| input.read().ok().flatten());
        for line in read.filter(|line| !line.trim().is_empty()) {
            if send.send(line).is_err() {
                return;
            }
        }
    });
    lines
}

fn request(args: &Watch) -> WatchCreateRequest {
    let (key, range_end) = keys::range_of(&args.keys);
    WatchCreateRequest {
        key: key.into(),
        range_end: range_end.into(),
        start_revision: args.rev,
        prev_kv: args.prev_kv,
        progress_notify: args.progress_notify,
        ..WatchCreateRequest::default()
    }
}

/// Prints changes, and runs the command for each.
async fn show(watch: &Watch, client: &ClientArgs, answer: &WatchResponse) -> Result<(), Failure> {
    let revision = answer.header.as_ref().map_or(0, |header| header.revision);
    if answer.events.is_empty() {
        output::print(format!("progress notify: {revision}\n").as_bytes());
        return Ok(());
    }
    etcdctl::print(client, answer, || answer.events.iter().map(line).collect());
    for event in &answer.events {
        run(&watch.command, revision, event).await?;
    }
    Ok(())
}

/// Runs the command for one change. The watch ends if it fails.
async fn run(command: &[OsString], revision: i64, event: &Event) -> Result<(), Failure> {
    let Some((program, words)) = command.split_first() else {
        return Ok(());
    };
    let pair = event.kv.clone().unwrap_or_default();
    let ran = Command::new(program)
        .args(words)
        .env("ETCD_WATCH_REVISION", revision.to_string())
        .env(
            "ETCD_WATCH_EVENT_TYPE",
            quoted(etcdctl::event_type(event.r#type).as_bytes()),
        )
        .env("ETCD_WATCH_KEY", quoted(&pair.key))
        .env("ETCD_WATCH_VALUE", quoted(&pair.value))
        .status()
        .await;
    match ran {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(Failure::refused(format!("{}: {status}", program.display()))),
        Err(error) => Err(Failure::refused(format!(
            "cannot run {}: {error}",
            program.display()
        ))),
    }
}

/// One event on one line: revision, kind, key, value, and the previous value if asked for.
fn line(event: &Event) -> String {
    let Some(kv) = &event.kv else { return String::new() };
    let key = output::readable(&kv.key);
    let before = match &event.prev_kv {
        Some(before) => format!("  (was {})", output::readable(&before.value)),
        None => String::new(),
    };
    if event.r#type == EventType::Delete as i32 {
        format!("{:>8}  DELETE  {key}{before}\n", kv.mod_revision)
    } else {
        format!(
            "{:>8}  PUT     {key}  {}{before}\n",
            kv.mod_revision,
            output::readable(&kv.value)
        )
    }
}
