//! `quorate events`: prints what has happened to the cluster, oldest first.

use quorate_admin::Millis;
use quorate_admin::cluster::{EventKind, EventsRequest, ListedEvent};

use crate::args::{ClientArgs, values};
use crate::client::{Cluster, Failure};
use crate::{admin, output};

const WIDTH: usize = 80;
/// The width of the time and the kind, each followed by two spaces.
const INDENT: usize = 34;

/// `quorate events`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  quorate events               Show the latest events of all members
  quorate events --since 1h    Show those of the last hour

Times are in UTC, by the clock of the member that recorded the event. The
command works without a leader. With authentication, it needs the root role.")]
pub struct Args {
    /// Show only events since this time, or of a recent period such as 30m or 2d
    #[arg(long, value_name = "TIME", value_parser = since)]
    since: Option<Millis>,
    /// Show at most the latest N events, up to 1000
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    #[command(flatten)]
    client: ClientArgs,
}

fn since(text: &str) -> Result<Millis, &'static str> {
    values::time_or_age(text).ok_or("expected a duration such as 30m, or a time such as 2026-12-24T18:00:00Z")
}

/// Runs the command.
pub async fn run(args: Args) -> Result<(), Failure> {
    let json = admin::wants_json(&args.client)?;
    let request = EventsRequest {
        since: args.since,
        limit: Some(args.limit),
    };
    let response = admin::call(&Cluster::new(&args.client)?, &request).await?;
    if json {
        admin::print_json(&response);
        return Ok(());
    }
    let mut text: String = response.events.iter().rev().map(lines).collect();
    if text.is_empty() {
        text.push_str("No events\n");
    }
    output::print(text.as_bytes());
    if response.events.len() == args.limit as usize {
        output::report(&format!("earlier events may exist; --limit is {}", args.limit));
    }
    for missing in &response.missing {
        let [member, error] = [&missing.member, &missing.error].map(|text| output::readable(text.as_bytes()));
        output::report(&format!("warning: no events from {member}: {error}"));
    }
    Ok(())
}

fn lines(ListedEvent { event, topic }: &ListedEvent) -> String {
    let kind = match event.kind {
        EventKind::Election => "election",
        EventKind::Membership => "membership",
        EventKind::Alarm => "alarm",
        EventKind::Snapshot => "snapshot",
        EventKind::Compaction => "compaction",
        EventKind::MassDelete => "delete",
        EventKind::Process => "process",
        EventKind::Other => "other",
    };
    let kind = output::readable(topic.as_deref().unwrap_or(kind).as_bytes());
    let message = output::wrap(&output::readable(event.message.as_bytes()), WIDTH - INDENT);
    let message = message.join(&format!("\n{:INDENT$}", ""));
    format!("{:<20}  {kind:<10}  {message}\n", admin::time(event.time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_escaped_and_fits_the_width() {
        let mut event = ListedEvent::default();
        event.event.kind = EventKind::Membership;
        event.event.message = format!("a\x1b[2J\nb {} was added", "x".repeat(50));
        let text = lines(&event);
        assert!(text.starts_with("1970-01-01T00:00:00Z  membership  a"), "{text}");
        assert!(!text.contains('\x1b'), "{text}");
        let rest: Vec<&str> = text.lines().skip(1).map(|line| &line[INDENT..]).collect();
        assert_eq!(rest, ["x".repeat(WIDTH - INDENT).as_str(), "xxxx was added"]);
    }
}
