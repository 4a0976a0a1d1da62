//! The layout of `--help`. The top level groups the commands by task. A client command shows its own options
//! and its examples, and refers to the global options. The texts are the doc comments of the parser's types.

use std::fmt::Write as _;

use clap::{Arg, Args, Command, CommandFactory};

use super::{Cli, ClientArgs};

/// The heading of the options that all client commands share.
pub const GLOBAL_OPTIONS: &str = "Global options";

/// Help is wrapped at this width, or at the terminal's if that is narrower.
const MAX_WIDTH: usize = 80;

/// The commands by task. A test checks that each command is in exactly one group.
pub const GROUPS: [(&str, &[&str]); 9] = [
    ("Servers", &["serve", "demo"]),
    ("Keys", &["put", "get", "del", "watch", "txn"]),
    (
        "Coordination",
        &["lease", "lock", "locks", "elect", "services", "register"],
    ),
    (
        "Diagnostics",
        &["status", "doctor", "top", "events", "du", "history", "ui"],
    ),
    (
        "Cluster administration",
        &[
            "endpoint",
            "member",
            "witness",
            "move-leader",
            "upgrade",
            "compaction",
            "defrag",
            "scrub",
            "alarm",
        ],
    ),
    ("Security", &["auth", "user", "role", "cert"]),
    (
        "Backup and recovery",
        &[
            "revert", "snapshot", "backup", "restore", "recover", "salvage", "diff",
        ],
    ),
    (
        "Migration",
        &["migrate", "import", "export", "make-mirror", "downgrade"],
    ),
    (
        "Tools",
        &["bench", "check", "debug", "completions", "options", "version"],
    ),
];

/// The parser with the layout of its help. It accepts the same arguments as [`Cli`].
pub fn command() -> Command {
    let mut cli = Cli::command().max_term_width(MAX_WIDTH);
    cli.build();
    let cli = with_global_options_last(cli);
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{}Options:\n{{options}}{{after-help}}",
        grouped_commands(&cli)
    );
    cli.help_template(template)
}

/// The help of the global options, which is also the output of `quorate options`.
pub fn global_options() -> String {
    let command = Command::new("options")
        .disable_help_flag(true)
        .max_term_width(MAX_WIDTH);
    let mut command = ClientArgs::augment_args(command).help_template("{all-args}");
    command.render_help().to_string()
}

/// Whether an option is one that all client commands share.
pub fn is_global(arg: &Arg) -> bool {
    arg.get_help_heading() == Some(GLOBAL_OPTIONS)
}

fn grouped_commands(cli: &Command) -> String {
    let lengths = cli.get_subcommands().map(|command| command.get_name().len());
    let width = lengths.max().unwrap_or_default();
    let mut text = String::new();
    for (title, names) in GROUPS {
        let _ = writeln!(text, "{title}:");
        for name in names {
            let command = cli.find_subcommand(name).expect("a group names only commands");
            let _ = write!(
                text,
                "  {name:width$}  {}",
                command.get_about().unwrap_or_default()
            );
            for alias in command.get_visible_aliases() {
                let _ = write!(text, " [alias: {alias}]");
            }
            text.push('\n');
        }
        text.push('\n');
    }
    text
}

/// The global options of a command that has only some of them, such as `bench put`.
pub fn partial_global_options(command: &Command) -> Vec<String> {
    let global = ClientArgs::augment_args(Command::new("options"));
    let is_shared = |arg: &Arg| {
        global
            .get_arguments()
            .any(|other| other.get_id() == arg.get_id() && other.get_help() == arg.get_help())
    };
    // The output formats differ between commands.
    let is_format = |arg: &Arg| matches!(arg.get_id().as_str(), "output" | "write_out");
    let shared = command
        .get_arguments()
        .filter(|arg| !is_global(arg) && !arg.is_hide_set() && !is_format(arg) && is_shared(arg));
    shared
        .filter_map(Arg::get_long)
        .map(|long| format!("--{long}"))
        .collect()
}

/// Replaces the global options, which would fill two screens, with a reference to `quorate options`.
fn with_global_options_last(command: Command) -> Command {
    let mut command = command.mut_subcommands(with_global_options_last);
    let partial = partial_global_options(&command);
    let names = if command.get_arguments().any(is_global) {
        "--endpoints, --user, -o json and more".to_owned()
    } else if partial.is_empty() {
        return command;
    } else {
        partial.join(", ")
    };
    let examples = command
        .get_after_help()
        .map_or_else(String::new, |examples| format!("{examples}\n\n"));
    // The usage line must keep `[OPTIONS]` even if all options are hidden.
    let usage = command.render_usage().to_string().replacen("Usage: ", "", 1);
    let hide_global = |arg: Arg| {
        if is_global(&arg) || is_among(&arg, &partial) {
            arg.hide(true)
        } else {
            arg
        }
    };
    command
        .mut_args(hide_global)
        .override_usage(usage)
        .after_help(format!(
            "{examples}{GLOBAL_OPTIONS}: {names}; see 'quorate options'."
        ))
}

/// Whether an argument is one of these long options.
pub fn is_among(arg: &Arg, options: &[String]) -> bool {
    arg.get_long()
        .is_some_and(|long| options.contains(&format!("--{long}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::parse::parse;

    fn help(path: &str) -> String {
        let line = format!("{path} --help");
        parse(line.split(' ').map(Into::into))
            .expect_err("help")
            .to_string()
    }

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let cli = Cli::command();
        let mut commands: Vec<&str> = cli.get_subcommands().map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
        assert!(help("quorate").contains("\nKeys:\n  put "));
    }

    #[test]
    fn own_options_and_examples_come_before_the_global_options() {
        let help = help("quorate member add");
        let parts = ["--learner", "Examples:", "Global options:", "--endpoints"];
        let positions = parts.map(|part| help.find(part).expect(part));
        assert!(positions.is_sorted(), "{help}");
        assert!(self::help("quorate user list").contains("Usage: quorate user list [OPTIONS]"));
    }

    #[test]
    fn all_help_fits_a_screen_and_describes_every_argument() {
        let cli = Cli::command();
        let shared = ClientArgs::augment_args(Command::new("options"));
        let mut pending = vec![("quorate".to_owned(), &cli)];
        while let Some((path, command)) = pending.pop() {
            let help = help(&path);
            assert_eq!(
                help.lines().find(|line| line.chars().count() > 80),
                None,
                "{path}"
            );
            let options = help
                .split("\n\n")
                .find(|part| part.starts_with("Options:"))
                .expect("options");
            assert!(options.lines().count() <= 24, "{help}");
            for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
                assert!(arg.get_help().is_some(), "{path}: {}", arg.get_id());
                let is_shared = shared.get_arguments().any(|other| other.get_id() == arg.get_id());
                assert!(
                    is_shared || !is_global(arg),
                    "{path}: {} is not global",
                    arg.get_id()
                );
                let long = arg.get_long().map(|long| format!("--{long}"));
                assert!(
                    is_global(arg) || long.is_none_or(|long| help.contains(&long)),
                    "{path}: {}",
                    arg.get_id()
                );
            }
            // `serve` has its own parser and help.
            let children = command
                .get_subcommands()
                .filter(|child| child.get_name() != "serve");
            pending.extend(children.map(|child| (format!("{path} {}", child.get_name()), child)));
        }
    }
}
