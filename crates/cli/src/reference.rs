//! Generates `docs/reference/commands.md` from the parser and `docs/reference/flags.md` from the table of
//! flags, and checks that both pages are current.

#[path = "../tests/common/generated.rs"]
mod generated;

use clap::{Arg, Command, CommandFactory};
use generated::{check_page, prose, table};

use crate::args::Cli;
use crate::args::help::{GROUPS, is_among, is_global, partial_global_options};
use crate::flags::table::{Flag, Section, sections};
use crate::flags::variables;

#[test]
fn the_page_of_commands_is_current() {
    let mut cli = Cli::command();
    cli.build();
    let find = |name: &str| cli.find_subcommand(name).expect("a command");
    let mut page = "# Commands\n\nThis page lists every command of the `quorate` binary. \
                    `quorate COMMAND --help` shows the same information.\n\n"
        .to_owned();
    let overview = GROUPS.map(|(title, names)| {
        let link = |name: &&str| format!("[`{name}`](#quorate-{name})");
        vec![
            title.to_owned(),
            names.iter().map(link).collect::<Vec<_>>().join(", "),
        ]
    });
    page += &table(&["Task", "Commands"], overview);
    page += &notes(&cli);
    page += VALUES;
    let others = without_global_options(&cli).join(", ");
    page += &format!(
        "## Global options\n\nThese options can come before or after the command name. `quorate options` lists \
         them. All commands accept them, except for the following, which accept only what their own sections \
         list: {others}.\n\n\
         Repeating an option that takes one value is an error, except for output formats, timeouts and credentials, of \
         which the last one counts. `serve` uses the last value of every flag, as etcd does.\n\n"
    );
    page += &arguments(rows(find("get").get_arguments().filter(|arg| is_global(arg))));
    let mut listed = Listed::new();
    for (title, names) in GROUPS {
        page += &format!("## {title}\n\n");
        for name in names {
            page += &section(find(name), 3, &mut listed);
        }
    }
    check_page("commands.md", &page);
}

const VALUES: &str = "\
## IDs, revisions and times

| Value | Accepted forms |
| --- | --- |
| Lease, member or cluster ID | Hexadecimal, or decimal as in JSON output. Up to 16 digits are always read as \
hexadecimal; convert a shorter decimal ID with `printf %x`. A member can also be given by name. |
| Revision | `1041` or `1,041` |
| Time | `2026-12-24T18:00:00Z`, `'2026-12-24 19:00:00 +01:00'` or `'2026-12-24 18:00:00 UTC'`. The last two forms \
can omit the date (today) and the zone (local time). |
| Duration | `300ms`, `5s`, `1h30m` or `7d` |

Sizes are shown in binary units (KiB, MiB), except in etcdctl's output formats.

";

/// The names of the commands, or whole groups of commands, that do not have the global options.
fn without_global_options(command: &Command) -> Vec<String> {
    fn has_any(command: &Command) -> bool {
        command.get_arguments().any(is_global) || command.get_subcommands().any(has_any)
    }
    if has_any(command) {
        return command
            .get_subcommands()
            .flat_map(without_global_options)
            .collect();
    }
    let name = command.get_bin_name().expect("a built command");
    vec![format!("`{}`", name.trim_start_matches("quorate "))]
}

/// The commands so far, each with the rows of its table.
type Listed = Vec<(String, Vec<Row>)>;
/// An argument and its description.
type Row = Vec<String>;

/// A command that shares this many options with an earlier one links to it instead of describing them again.
const MIN_SHARED: usize = 4;

/// Takes the options that an earlier command describes out of `rows`, and returns a sentence that names them.
fn refer_to_earlier(rows: &mut Vec<Row>, listed: &Listed) -> String {
    let is_shared = |row: &Row, earlier: &[Row]| row[0].starts_with("`-") && earlier.contains(row);
    let count = |earlier: &[Row]| rows.iter().filter(|row| is_shared(row, earlier)).count();
    let best = listed.iter().rev().max_by_key(|(_, earlier)| count(earlier));
    let Some((name, earlier)) = best.filter(|(_, earlier)| count(earlier) >= MIN_SHARED) else {
        return String::new();
    };
    let shared = Vec::from_iter(
        rows.extract_if(.., |row| is_shared(row, earlier))
            .map(|row| row[0].clone()),
    );
    format!(
        "As in [`{name}`](#{}): {}.\n\n",
        name.replace(' ', "-"),
        shared.join(", ")
    )
}

/// The section of a command, with those of its subcommands.
fn section(command: &Command, level: usize, listed: &mut Listed) -> String {
    let name = command.get_bin_name().expect("a built command");
    let about = command.get_about().expect("a description").to_string();
    let mut text = format!("{} {name}\n\n{}.", "#".repeat(level), prose(&about));
    for alias in command.get_visible_aliases() {
        text += &format!(" Alias: `{alias}`.");
    }
    if command.get_name() == "serve" {
        return text + " See [Server flags](flags.md).\n\n";
    }
    let partial = partial_global_options(command);
    if !partial.is_empty() {
        text += &format!(" Also accepts `{}`.", partial.join("`, `"));
    }
    let usage = command.clone().render_usage().to_string();
    text += &format!("\n\n```text\n{usage}\n```\n\n");
    let mut own = rows(
        command
            .get_arguments()
            .filter(|arg| !is_global(arg) && !is_among(arg, &partial)),
    );
    let shared = refer_to_earlier(&mut own, listed);
    listed.push((name.to_owned(), own.clone()));
    text += &(arguments(own) + &shared);
    text += &notes(command);
    for child in command.get_subcommands() {
        text += &section(child, level + 1, listed);
    }
    text
}

/// The rows of the visible arguments.
fn rows<'a>(all: impl Iterator<Item = &'a Arg>) -> Vec<Row> {
    let visible = all.filter(|arg| !arg.is_hide_set() && arg.get_id() != "help");
    visible.map(argument).collect()
}

/// A table, or nothing if there are no rows.
fn arguments(rows: Vec<Row>) -> String {
    if rows.is_empty() {
        return String::new();
    }
    table(&["Argument", "Description"], rows)
}

fn argument(arg: &Arg) -> Row {
    let short = arg
        .get_short()
        .map(|short| format!("-{short}, "))
        .unwrap_or_default();
    let mut about = prose(&arg.get_help().expect("a description").to_string());
    let takes_value = arg.get_action().takes_values();
    let values = arg.get_possible_values();
    if takes_value && !values.is_empty() && !arg.is_hide_possible_values_set() {
        let names: Vec<String> = values
            .iter()
            .map(|value| format!("`{}`", value.get_name()))
            .collect();
        about += &format!(" [values: {}]", names.join(", "));
    }
    if takes_value
        && !arg.is_hide_default_value_set()
        && let [default] = arg.get_default_values()
    {
        about += &format!(" [default: `{}`]", default.display());
    }
    if let Some(variable) = arg.get_env().filter(|_| !arg.is_hide_env_set()) {
        about += &format!(" [env: `{}`]", variable.display());
    }
    for alias in arg.get_visible_aliases().unwrap_or_default() {
        about += &format!(" [alias: `--{alias}`]");
    }
    vec![format!("`{short}{arg}`"), about]
}

/// The examples and notes of a command. Indented lines become code blocks.
fn notes(command: &Command) -> String {
    let help = command
        .get_after_help()
        .map(ToString::to_string)
        .unwrap_or_default();
    let lines: Vec<&str> = help.lines().collect();
    let is_verbatim = |line: &str| line.is_empty() || line.starts_with("  ");
    let mut text = String::new();
    for run in lines.chunk_by(|a, b| is_verbatim(a) == is_verbatim(b)) {
        if !is_verbatim(run[0]) {
            text += &format!("{}\n\n", prose(&run.join(" ")));
        } else if run != [""] {
            let code: Vec<&str> = run.iter().map(|line| line.get(2..).unwrap_or_default()).collect();
            text += &format!("```text\n{}\n```\n\n", code.join("\n").trim_matches('\n'));
        }
    }
    text
}

const FLAGS_INTRODUCTION: &str = "\
# Server flags

`quorate serve` accepts etcd's flags, and a few of its own. `quorate serve --help` shows the same list.

- Write a flag as `--flag=value`, `--flag value` or `-flag value`. A boolean flag takes a value only after `=`.
- A flag overrides its environment variable. An empty variable counts as unset.
- With `--config-file`, etcd's other flags and variables are [ignored](server.md#configuration-files).
- An unknown flag is an error. An unknown `ETCD_*` variable causes a warning.
- Durations use Go's syntax, such as `300ms`, `5s` or `1h30m`, and also accept days: `7d`. Lists are separated by commas.

";

#[test]
fn the_page_of_flags_is_current() {
    let variables = variables();
    let code = |text: &str| {
        if text.is_empty() {
            String::new()
        } else {
            format!("`{text}`")
        }
    };
    let row = |flag: &Flag| {
        let variable = variables.iter().find(|(_, of)| of.name == flag.name);
        vec![
            format!("`--{}`", flag.name),
            code(variable.map_or("", |(variable, _)| variable)),
            if flag.has_fixed_default() {
                code(flag.default)
            } else {
                "see description".to_owned()
            },
            prose(&flag.description()),
        ]
    };
    let mut page = FLAGS_INTRODUCTION.to_owned();
    for (section, flags) in sections() {
        page += &format!("## {}\n\n", section.title());
        if let Some(note) = section.note() {
            page += &format!("{note}\n\n");
        }
        let last = match section {
            Section::Ignored | Section::Unsupported => "Reason",
            _ => "Description",
        };
        page += &table(
            &["Flag", "Environment variable", "Default", last],
            flags.iter().map(row),
        );
    }
    check_page("flags.md", &page);
}
