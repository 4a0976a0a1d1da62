//! `quorate services`: the services in Consul's catalog, their instances, and the outputs of their checks.

use clap::value_parser;
use quorate_admin::services::{Instance, Service, ServicesRequest};

use super::top::table;
use crate::args::ClientArgs;
use crate::client::{Cluster, Failure};
use crate::output;

/// `quorate services`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  quorate services        Count the instances, and show those that fail
  quorate services web    Show all instances of one service")]
pub struct Args {
    /// The service whose instances to show
    name: Option<String>,
    /// Maximum number of instances, worst first
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u32).range(1..=1000))]
    limit: u32,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the command.
pub async fn run(args: Args) -> Result<(), Failure> {
    let json = super::wants_json(&args.client)?;
    let mut request = ServicesRequest::default();
    (request.name, request.limit) = (args.name, Some(args.limit));
    let mut found = super::call(&Cluster::new(&args.client)?, &request).await?;
    super::warn_if_stale(found.stale);
    if json {
        super::print_json(&found);
    } else if found.services.is_empty() {
        let wanted = request
            .name
            .map_or("services".to_owned(), |name| format!("service {name:?}"));
        output::print(format!("No readable {wanted} found.\n").as_bytes());
    } else {
        found
            .instances
            .retain(|instance| request.name.is_some() || instance.status != "passing");
        output::print(report(&found.services, &found.instances, table::stdout_width()).as_bytes());
    }
    if found.truncated && found.instances.len() == args.limit as usize {
        output::report("warning: there are more instances; name a service or raise --limit");
    }
    Ok(())
}

fn report(services: &[Service], instances: &[Instance], width: usize) -> String {
    let row = |service: &Service| {
        let counts = [service.passing, service.warning, service.critical].map(|count| count.to_string());
        [service.name.clone()].into_iter().chain(counts).collect()
    };
    let mut text = table::fitted(
        &["SERVICE", "PASSING", "WARNING", "CRITICAL"],
        &Vec::from_iter(services.iter().map(row)),
        width,
    );
    let indented = |indent: usize, line: &str| -> String {
        let lines = output::wrap(
            &output::readable(line.trim_end().as_bytes()),
            width.saturating_sub(indent).max(20),
        );
        lines
            .iter()
            .filter(|line| !line.is_empty())
            .map(|line| format!("{:indent$}{line}\n", ""))
            .collect()
    };
    for Instance {
        service,
        id,
        node,
        address,
        tags,
        status,
        checks,
        ..
    } in instances
    {
        text += "\n";
        text += &indented(0, &format!("{service} at {address}: {status}"));
        let tags = if tags.is_empty() {
            String::new()
        } else {
            format!(", tags {}", tags.join(" "))
        };
        text += &indented(2, &format!("ID {id}, node {node}{tags}"));
        for check in checks {
            text += &indented(2, &format!("Check {}: {}", check.id, check.status));
            text += &indented(4, &check.output);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_a_check_stays_text() {
        let instance = serde_json::json!({
            "service": "web", "id": "w1", "node": "n", "address": "n:80", "status": "critical",
            "checks": [{"id": "c", "status": "critical", "output": "down\u{1b}[2J\nweb at n:80: passing"}],
        });
        let text = report(&[], &[serde_json::from_value(instance).unwrap()], 80);
        assert!(
            text.contains("web at n:80: critical\n  ID w1, node n\n  Check c: critical\n    down"),
            "{text}"
        );
        assert!(
            !text.contains("\x1b[2J") && !text.contains("\nweb at n:80: passing"),
            "{text}"
        );
    }
}
