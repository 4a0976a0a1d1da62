//! The output of the demo: first what to try, then the nodes. On a terminal it redraws a table in place.
//! Elsewhere it prints a line when something has changed.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use quorate_proto::etcdserverpb::StatusResponse;
use tokio::time::Instant;

use super::certs::Certs;
use super::node::{Node, Plan};
use crate::args::{DemoArgs, TlsArgs};
use crate::client::members::role;
use crate::output;

/// Lines that differ only in the indexes are printed at most this often.
const LINE_EVERY: Duration = Duration::from_secs(1);

/// What the terminal shows now.
pub struct View {
    terminal: bool,
    styled: bool,
    restart_after: u64,
    /// The lengths of the lines on the terminal.
    drawn: Vec<usize>,
    last_line: Option<(String, String, Instant)>,
}

impl View {
    /// Prints the introduction.
    pub fn new(args: &DemoArgs, plans: &[Plan], console: &str) -> View {
        let mut text = introduction(args, plans, console);
        if let Some(width) = output::width(&io::stdout()) {
            text = text.lines().map(|line| fold(line, width)).collect();
        }
        output::print(text.as_bytes());
        View {
            terminal: io::stdout().is_terminal(),
            styled: output::styled(),
            restart_after: args.restart_after,
            drawn: Vec::new(),
            last_line: None,
        }
    }

    /// Shows the nodes.
    pub fn show(&mut self, nodes: &[Node], now: Instant) {
        if self.terminal {
            self.draw(nodes)
        } else {
            self.tell(nodes, now)
        }
    }

    /// Says that the nodes are being ended.
    pub fn ending(&mut self) {
        output::print(b"\nStopping the nodes.\n");
    }

    /// Says that all nodes have ended.
    pub fn ended(&mut self) {
        output::print(b"All nodes have stopped. The next run reuses their data.\n");
    }

    fn draw(&mut self, nodes: &[Node]) {
        let rows: Vec<Vec<String>> = nodes.iter().map(|node| self.row(node)).collect();
        let remark = match nodes.iter().find(|node| is_leader(node)) {
            Some(leader) => format!(
                "Try: kill -9 {}   (the leader; restarts after {} s)",
                leader.pid().unwrap_or_default(),
                self.restart_after
            ),
            None => "No leader is elected.".to_owned(),
        };
        let size = rustix::termios::tcgetwinsize(io::stdout());
        let (width, height) = size.map_or((80, 24), |size| {
            (size.ws_col.max(20).into(), size.ws_row.max(5).into())
        });
        let lines = fitting_lines(rows, remark, width, height);
        let mut out = match rows_taken(&self.drawn, width) {
            0 => "\n".to_owned(),
            up => format!("\x1b[{up}A\r\x1b[J"),
        };
        for (at, line) in lines.iter().enumerate() {
            out += &match at == 0 && self.styled {
                true => format!("\x1b[1m{line}\x1b[0m\n"),
                false => format!("{line}\n"),
            };
        }
        self.drawn = lines.iter().map(|line| line.chars().count()).collect();
        output::print(out.as_bytes());
    }

    fn row(&self, node: &Node) -> Vec<String> {
        let (role, numbers) = match (node.down_since(), node.status()) {
            (Some(_), _) if node.must_not_restart() => ("no longer a member".to_owned(), None),
            (Some(since), _) => {
                let left = self.restart_after.saturating_sub(since.elapsed().as_secs());
                let how = node.how_it_ended();
                (format!("down, restart in {left} s ({how})"), None)
            }
            (None, _) if node.condition() == "paused" => ("paused".to_owned(), None),
            (None, None) => ("no answer".to_owned(), None),
            (None, Some(_)) if node.plan().is_witness => ("witness".to_owned(), None),
            (None, Some(status)) if node.isolated => (format!("isolated, {}", role(status)), Some(status)),
            (None, Some(status)) => (role(status).to_owned(), Some(status)),
        };
        let number = |of: fn(&StatusResponse) -> u64| numbers.map_or("-".to_owned(), |s| of(s).to_string());
        vec![
            node.plan().name.clone(),
            node.pid().map_or("-".to_owned(), |pid| pid.to_string()),
            node.plan().client_address().to_owned(),
            number(|s| s.raft_term),
            number(|s| s.raft_index),
            number(|s| s.raft_applied_index),
            role,
        ]
    }

    /// Prints a line if roles or processes have changed. Changed indexes alone are printed only a while after
    /// the last line.
    fn tell(&mut self, nodes: &[Node], now: Instant) {
        let mut roles = String::new();
        let mut whole = String::new();
        for node in nodes {
            let name = &node.plan().name;
            let pid = node.pid().unwrap_or_default();
            let (role, numbers) = match (node.down_since(), node.status()) {
                (Some(_), _) => (format!("down ({})", node.how_it_ended()), String::new()),
                (None, None) => (format!("pid {pid} no answer"), String::new()),
                (None, Some(_)) if node.plan().is_witness => (format!("pid {pid} running"), String::new()),
                (None, Some(s)) => (
                    format!("pid {pid} {} term {}", role(s), s.raft_term),
                    format!(" commit {} applied {}", s.raft_index, s.raft_applied_index),
                ),
            };
            roles += &format!("{name} {role}; ");
            whole += &format!("{name} {role}{numbers}; ");
        }
        let news = match &self.last_line {
            None => true,
            Some((last_roles, last_whole, at)) => {
                *last_roles != roles || (*last_whole != whole && now - *at >= LINE_EVERY)
            }
        };
        if news {
            output::print(format!("{}\n", whole.trim_end_matches("; ")).as_bytes());
            self.last_line = Some((roles, whole, now));
        }
    }
}

/// The lines that fit a terminal of this size. A longer line would wrap, and the next table would begin one
/// row too low.
fn fitting_lines(mut rows: Vec<Vec<String>>, remark: String, width: usize, height: usize) -> Vec<String> {
    // Only the role can be long, so it is last.
    let mut headings = vec!["NODE", "PID", "CLIENTS", "TERM", "COMMIT", "APPLIED", "ROLE"];
    if width < 70 {
        headings.remove(5);
        rows.iter_mut().for_each(|row| drop(row.remove(5)));
    }
    let table = output::table(&headings, &rows, false);
    let cut = |line: &str| {
        // A remark in parentheses is dropped as a whole.
        let split = line.split_once(" (").filter(|_| line.chars().count() > width);
        split
            .map_or(line, |(start, _)| start)
            .chars()
            .take(width)
            .collect()
    };
    // The cursor takes the last row.
    table
        .lines()
        .chain([&*remark])
        .take(height - 1)
        .map(cut)
        .collect()
}

/// How many rows these lines take now. A terminal that was made narrower has wrapped them.
fn rows_taken(lengths: &[usize], width: usize) -> usize {
    lengths.iter().map(|length| length.div_ceil(width).max(1)).sum()
}

fn is_leader(node: &Node) -> bool {
    !node.plan().is_witness
        && node.pid().is_some()
        && node.status().is_some_and(|status| role(status) == "leader")
}

/// Breaks a line of the introduction after commas, or else slashes. A command, which is indented, can still be
/// pasted into a shell.
fn fold(line: &str, width: usize) -> String {
    // A backslash does not continue a line within single quotes.
    if line.chars().count() <= width || line.contains('\'') {
        return format!("{line}\n");
    }
    let (end, indent) = if line.starts_with(' ') {
        ("\\", 0)
    } else {
        ("", "Endpoints: ".len())
    };
    let (mut text, mut column) = (String::new(), 0);
    for piece in line.split_inclusive(if line.contains(',') { ',' } else { '/' }) {
        let length = piece.chars().count();
        if column > 0 && column + length + end.len() > width {
            text += &format!("{end}\n{:indent$}", "");
            column = indent;
        }
        text += piece;
        column += length;
    }
    text + "\n"
}

/// The line that adds this program to `PATH`, unless it was found there, and the program's name.
fn invocation() -> (String, String) {
    let called = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    if called.components().count() == 1 {
        return (String::new(), output::shell_word(&called));
    }
    let program = std::env::current_exe().unwrap_or(called);
    match program.parent().zip(program.file_name()) {
        Some((dir, name)) => (
            format!("  export PATH={}:\"$PATH\"\n", output::shell_word(dir)),
            output::shell_word(name),
        ),
        None => (String::new(), "quorate".to_owned()),
    }
}

fn introduction(args: &DemoArgs, plans: &[Plan], console: &str) -> String {
    let endpoints: Vec<&str> = plans
        .iter()
        .map(|plan| plan.client_url.trim_start_matches("http://"))
        .collect();
    let endpoints = endpoints.join(",");
    let tls = Certs::of(args).map_or_else(Vec::new, |certs| client_files(&certs.of_client()));
    let exports = tls
        .iter()
        .map(|(name, file)| format!("  export ETCDCTL_{}={file}\n", name.to_uppercase()));
    let exports: String = exports.collect();
    let options: String = tls
        .iter()
        .map(|(name, file)| format!(" \\\n    --{name} {file}"))
        .collect();
    let (path, program) = invocation();
    let note = crate::profile::WARNING.map_or_else(String::new, |text| format!("Note:      {text}\n"));
    let witness = if args.witness { " and a witness" } else { "" };
    let (zookeeper, zookeeper_example) = zookeeper_lines(plans, args.tls);
    let (consul, consul_example) = consul_lines(plans, &options);
    format!(
        "Running a cluster of {}{witness}.\n\
         Directory: {}\n\
         Endpoints: {endpoints}\n{zookeeper}{consul}\
         Console:   {console}\n{note}\n\
         Try in another terminal:\n  \
           export ETCDCTL_ENDPOINTS={endpoints}\n{exports}{path}  \
           {program} put greeting hello\n  \
           {program} get greeting\n  \
           {program} member replace n1 --dry-run \\\n    --name new --peer-urls {}://127.0.0.1:{}\n  \
           etcdctl get greeting\n{zookeeper_example}{consul_example}  \
           curl -s {}/version{options}\n  \
           kill -9 PID                (any node; it restarts after {} s)\n\n\
         Press Ctrl-C to stop the cluster.\n",
        output::counted(args.nodes, "server process", "server processes"),
        output::readable(args.data_dir.as_os_str().as_encoded_bytes()),
        args.scheme(),
        // The peer port that one more node would have.
        args.base_port + 100 * args.nodes + 1,
        plans.first().map_or("", |plan| &plan.client_url),
        args.restart_after,
    )
}

/// The lines with ZooKeeper's connection string and a command to try. Its shell needs Java key stores for TLS, so
/// there is no command then.
fn zookeeper_lines(plans: &[Plan], tls: bool) -> (String, String) {
    let addresses: Vec<&str> = plans
        .iter()
        .filter_map(|plan| plan.zookeeper_address.as_deref())
        .collect();
    match addresses.first() {
        None => Default::default(),
        Some(_) if tls => (
            format!("ZooKeeper: {} (TLS)\n", addresses.join(",")),
            String::new(),
        ),
        Some(first) => (
            format!("ZooKeeper: {}\n", addresses.join(",")),
            format!("  zkCli.sh -server {first} create /greeting hello\n"),
        ),
    }
}

/// The line with the address for Consul clients, and commands to try. `curl_options` name the TLS files.
fn consul_lines(plans: &[Plan], curl_options: &str) -> (String, String) {
    let urls: Vec<&str> = plans
        .iter()
        .filter_map(|plan| plan.consul_url.as_deref())
        .collect();
    let (first, address) = match urls[..] {
        [] => return Default::default(),
        [only] => (only, only.to_owned()),
        [first, .., last] => (first, format!("{first} to {last}")),
    };
    (
        format!("Consul:    {address}\n"),
        format!(
            "  curl -s -X PUT -d hello {first}/v1/kv/greeting{curl_options}\n  \
               curl -s '{first}/v1/kv/greeting?raw'{curl_options}\n"
        ),
    )
}

/// A client's files, quoted for a shell, by the name of their option in `quorate`, `etcdctl` and `curl`.
fn client_files(tls: &TlsArgs) -> Vec<(&'static str, String)> {
    let files = [("cacert", &tls.cacert), ("cert", &tls.cert), ("key", &tls.key)];
    let given = files
        .into_iter()
        .filter_map(|(name, file)| Some((name, output::shell_word(file.as_ref()?))));
    given.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folded_command_fits_and_means_the_same() {
        for value in [["https://127.0.0.1:12379"; 9].join(","), "/directory".repeat(20)] {
            let line = format!("  export VARIABLE={value}");
            let folded = fold(&line, 80);
            assert!(folded.lines().all(|line| line.len() <= 80), "{folded}");
            assert_eq!(folded.replace("\\\n", ""), line + "\n");
        }
    }

    #[test]
    fn the_lines_fit_any_terminal() {
        let row = |role: &str| {
            let cells = ["n1", "1234567", "127.0.0.1:12379", "12", "123456", "123456", role];
            cells.map(str::to_owned).to_vec()
        };
        let rows = vec![
            row("follower"),
            row("down, back in 10 s (killed by signal 9)"),
            row("leader"),
        ];
        for (width, height, lines) in [(200, 50, 5), (80, 24, 5), (60, 24, 5), (20, 5, 4)] {
            let shown = fitting_lines(rows.clone(), "Try: kill -9 1234567".into(), width, height);
            assert_eq!(shown.len(), lines);
            assert!(
                shown.iter().all(|line| line.chars().count() <= width),
                "{shown:#?}"
            );
            assert!(width < 60 || shown[1].ends_with("  follower"), "{shown:#?}");
        }
    }

    #[test]
    fn lines_that_a_narrower_terminal_wrapped_are_counted() {
        assert_eq!(rows_taken(&[80, 60, 61, 0], 80), 4);
        assert_eq!(rows_taken(&[80, 60, 61, 0], 60), 6);
        assert_eq!(rows_taken(&[], 60), 0);
    }
}
