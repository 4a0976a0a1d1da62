//! Turns etcdctl's forms of a command line into the parser's: options about the cluster before the command's
//! name, abbreviated commands (`user grant`), switches with a value (`--prefix=true`), and environment
//! variables in place of arguments.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use clap::error::ErrorKind;
use clap::{Arg, Args, Command, Error};

use super::ClientArgs;
use crate::flags::value::parse_bool;
use crate::program_name::is_etcdctl;

/// etcdctl's variables that no option of the parser has. An empty one counts as none.
#[derive(Default)]
pub struct Variables {
    /// The form of the output. It counts only if the program runs as `etcdctl`.
    pub write_out: Option<OsString>,
    /// What `watch` watches if the command line does not say it.
    pub watched: Vec<OsString>,
}

impl Variables {
    /// Those of this process.
    pub fn from_env() -> Variables {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let key = variable("ETCDCTL_WATCH_KEY");
        let end = key.as_ref().and_then(|_| variable("ETCDCTL_WATCH_RANGE_END"));
        Variables {
            write_out: variable("ETCDCTL_WRITE_OUT"),
            watched: key.into_iter().chain(end).collect(),
        }
    }
}

/// Returns the words in the parser's form. Fails if the program runs as `etcdctl`, and both the variables and
/// the words say what to watch.
pub fn rewrite(
    cli: &mut Command,
    args: Vec<OsString>,
    variables: &Variables,
) -> Result<Vec<OsString>, Error> {
    let common = ClientArgs::augment_args(Command::new("options"));
    let mut words = args.into_iter().peekable();
    let mut names: Vec<OsString> = words.next().into_iter().collect();
    let as_etcdctl = names.first().is_some_and(|program| is_etcdctl(program));
    let as_given: Vec<OsString> = names.iter().cloned().chain(words.clone()).collect();
    let mut options = Vec::new();
    let mut has_others = false;
    let mut is_help = false;
    let mut command = &*cli;
    let mut path = Vec::new();
    while let Some(word) = words.peek() {
        if let Some(option) = option_of(&common, word) {
            let takes_next = takes_next_word(option, word);
            options.extend(words.next());
            options.extend(takes_next.then(|| words.next()).flatten());
        } else if may_be_of_later_command(command, word) {
            // `--data-dir d snapshot restore` and `endpoint --cluster health`: the next word is the option's
            // value if it is no command.
            let is_complete = word.as_encoded_bytes().contains(&b'=') || is_switch_below(command, word);
            has_others = true;
            options.extend(words.next());
            options.extend(words.next_if(|next| !is_complete && command.find_subcommand(next).is_none()));
        } else if names.len() == 1 && !is_help && word == "help" {
            is_help = true;
            words.next();
        } else if let Some(found) = command.find_subcommand(word) {
            command = found;
            path.push(found.get_name());
            names.extend(words.next());
        } else if let Some(found) = abbreviated(command, word).filter(|_| as_etcdctl) {
            command = found;
            path.push(found.get_name());
            names.push(found.get_name().into());
            words.next();
        } else {
            break;
        }
    }
    // The words name only a group of commands, or a mistyped command. Options about the cluster have no
    // effect there. The parser gets all others, and refuses those that it does not know.
    if command.has_subcommands() {
        if has_others {
            return Ok(as_given);
        }
        options.clear();
    }
    if as_etcdctl && command.get_arguments().any(|arg| arg.get_id() == "write_out") {
        let form = variables.write_out.clone().unwrap_or_else(|| "simple".into());
        // A form on the command line comes later, and overrides this one.
        options.splice(0..0, ["--write-out".into(), form]);
    }
    let mut rest: Vec<OsString> = words.collect();
    if is_help {
        rest.push("--help".into());
    }
    let mut given: Vec<OsString> = options.into_iter().chain(rest).collect();
    if asks_no_cluster(&path) {
        given = without_options_of(&common, command, given);
    }
    if !as_etcdctl && matches!(path[..], ["get" | "history" | "du" | "locks"]) {
        split_prefix(&mut given, matches!(path[..], ["du" | "locks"]));
    }
    let (mut own, positionals) = without_values_of_switches(command, given.into_iter());
    if command.get_name() == "watch" {
        if positionals == 0 {
            own.splice(0..0, variables.watched.iter().cloned());
        } else if as_etcdctl && !variables.watched.is_empty() {
            let text = "the key to watch is given both in ETCDCTL_WATCH_KEY and on the command line";
            return Err(cli.error(ErrorKind::ArgumentConflict, text));
        }
    }
    names.extend(own);
    Ok(names)
}

/// Turns `--prefix=/app/`, which `revert` accepts, into the switch and an argument. Where the switch is implied,
/// every value but `true` is a key, even `0` or `t`.
fn split_prefix(words: &mut Vec<OsString>, is_implied: bool) {
    let mut options = words.iter().take_while(|word| *word != "--").enumerate();
    let found = options.find_map(|(at, word)| {
        let prefix = word.as_bytes().strip_prefix(b"--prefix=")?;
        let is_switch = switch_value(word).is_some() && (!is_implied || prefix == b"true");
        let is_key = !is_switch && !prefix.is_empty() && !prefix.starts_with(b"-");
        is_key.then(|| (at, OsStr::from_bytes(prefix).to_owned()))
    });
    if let Some((at, prefix)) = found {
        words.splice(at..=at, ["--prefix".into(), prefix]);
    }
}

/// Commands that etcdctl does not have. They must not make one of its abbreviations ambiguous.
const NOT_IN_ETCDCTL: [&str; 28] = [
    "backup",
    "bench",
    "cert",
    "debug",
    "demo",
    "diff",
    "doctor",
    "du",
    "events",
    "history",
    "import",
    "locks",
    "migrate",
    "recover",
    "register",
    "restore",
    "revert",
    "salvage",
    "scrub",
    "serve",
    "services",
    "status",
    "top",
    "ui",
    "upgrade",
    "witness",
    "member replace",
    "member sync",
];

/// The only command of etcdctl in this group whose name begins with `word`.
fn abbreviated<'a>(group: &'a Command, word: &OsStr) -> Option<&'a Command> {
    let prefix = word.to_str().filter(|prefix| !prefix.is_empty())?;
    let mut matching = group.get_subcommands().filter(|command| {
        // The full name begins with the program's.
        let path = command.get_bin_name().and_then(|name| name.split_once(' '));
        command.get_name().starts_with(prefix)
            && !path.is_some_and(|(_, path)| NOT_IN_ETCDCTL.contains(&path))
    });
    matching.next().filter(|_| matching.next().is_none())
}

/// Whether a word is an option without a value for a command directly in this group.
fn is_switch_below(group: &Command, word: &OsStr) -> bool {
    let mut options = group
        .get_subcommands()
        .filter_map(|command| option_of(command, word))
        .peekable();
    options.peek().is_some() && options.all(|option| !takes_next_word(option, word))
}

/// Whether a word before a command's name is an option of that command.
fn may_be_of_later_command(group: &Command, word: &OsStr) -> bool {
    let is_option = word.as_encoded_bytes().starts_with(b"-") && word != "-" && word != "--";
    // `--help` is the group's own.
    is_option && group.has_subcommands() && option_of(group, word).is_none()
}

/// Whether this command asks no cluster. etcdctl accepts the options about a cluster even there.
fn asks_no_cluster(path: &[&str]) -> bool {
    matches!(
        path,
        ["version" | "options" | "completions"] | ["snapshot", "status" | "restore"]
    )
}

/// Drops the options about a cluster that the command does not have itself.
fn without_options_of(common: &Command, command: &Command, words: Vec<OsString>) -> Vec<OsString> {
    let mut words = words.into_iter();
    let mut out = Vec::new();
    while let Some(word) = words.next() {
        if word == "--" {
            out.push(word);
            break;
        }
        let own = option_of(command, &word);
        let takes_next = own
            .or(option_of(common, &word))
            .is_some_and(|option| takes_next_word(option, &word));
        let value = takes_next.then(|| words.next()).flatten();
        if own.is_some() || option_of(common, &word).is_none() {
            out.push(word);
            out.extend(value);
        }
    }
    out.extend(words);
    out
}

/// Turns `--prefix=true` into `--prefix`, and drops `--prefix=false` with any earlier `--prefix`. What
/// follows `--` stays as it is, and so does a command to run (`quorate lock`). Also returns the number of
/// positional arguments before that.
fn without_values_of_switches(
    command: &Command,
    words: impl Iterator<Item = OsString>,
) -> (Vec<OsString>, usize) {
    let to_run = command.get_positionals().position(Arg::is_trailing_var_arg_set);
    let mut positionals = 0;
    let mut words = words.peekable();
    let mut out: Vec<OsString> = Vec::new();
    // The positions in `out` of the switches that are on.
    let mut switches: Vec<usize> = Vec::new();
    let mut cancelled = Vec::new();
    while let Some(word) = words.next() {
        if word == "--" || to_run.is_some_and(|at| positionals > at) {
            out.push(word);
            break;
        }
        let Some(option) = option_of(command, &word) else {
            positionals += 1;
            out.push(word);
            continue;
        };
        if option.get_action().takes_values() {
            let takes_next = takes_next_word(option, &word);
            out.push(word);
            out.extend(takes_next.then(|| words.next()).flatten());
            continue;
        }
        match switch_value(&word) {
            Some((_, false)) => {
                let is_same = |at: &&usize| option_of(command, &out[**at]) == Some(option);
                cancelled.extend(switches.iter().filter(is_same).copied());
            }
            value => {
                switches.push(out.len());
                out.push(value.map_or(word.clone(), |(name, _)| name.into()));
            }
        }
    }
    let kept = out
        .into_iter()
        .enumerate()
        .filter(|(at, _)| !cancelled.contains(at));
    (kept.map(|(_, word)| word).chain(words).collect(), positionals)
}

/// The two parts of a word such as `--prefix=true`.
pub fn switch_value(word: &OsStr) -> Option<(&str, bool)> {
    let (name, value) = word.to_str()?.split_once('=')?;
    Some((name, parse_bool(value)?))
}

/// The option that a word names, in any form.
fn option_of<'a>(command: &'a Command, word: &OsStr) -> Option<&'a Arg> {
    // A value after `=` need not be text.
    let word = word.to_string_lossy();
    let is_named = |arg: &&Arg| match word.strip_prefix("--") {
        Some(long) => {
            let long = long.split_once('=').map_or(long, |(name, _)| name);
            let aliases = arg.get_all_aliases().unwrap_or_default();
            arg.get_long() == Some(long) || aliases.contains(&long)
        }
        None => {
            let mut letters = word.chars();
            letters.next() == Some('-') && arg.get_short().is_some() && letters.next() == arg.get_short()
        }
    };
    command.get_arguments().find(is_named)
}

/// Whether the option's value is the word after it.
fn takes_next_word(option: &Arg, word: &OsStr) -> bool {
    let text = word.to_string_lossy();
    let has_value = text.contains('=') || (!text.starts_with("--") && text.len() > 2);
    option.get_action().takes_values() && !has_value && !option.is_require_equals_set()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::Cli;

    fn form(line: &str) -> String {
        form_with(line, &Variables::default()).expect("no conflict")
    }

    fn form_with(line: &str, variables: &Variables) -> Result<String, Error> {
        let mut cli = Cli::command();
        cli.build();
        let args = line.split(' ').map(OsString::from).collect();
        let words = rewrite(&mut cli, args, variables)?;
        let words: Vec<String> = words
            .iter()
            .map(|word| word.to_string_lossy().into_owned())
            .collect();
        Ok(words.join(" "))
    }

    #[test]
    fn options_may_come_before_the_command() {
        for (line, expected) in [
            ("quorate --endpoints a:1 get k", "quorate get --endpoints a:1 k"),
            (
                "quorate -w=json --user u member --key=f list",
                "quorate member list -w=json --user u --key=f",
            ),
            (
                "quorate endpoint --cluster=true health",
                "quorate endpoint health --cluster",
            ),
            ("quorate help member list", "quorate member list --help"),
            ("quorate --endpoints a:1 help lease", "quorate lease --help"),
            (
                "quorate --data-dir d snapshot restore f",
                "quorate snapshot restore --data-dir d f",
            ),
            ("quorate --prefix get k", "quorate get --prefix k"),
            // The server's flags are its own.
            (
                "quorate serve --name n1 --pre-vote=true",
                "quorate serve --name n1 --pre-vote=true",
            ),
            ("quorate --name n1", "quorate --name n1"),
        ] {
            assert_eq!(form(line), expected);
        }
    }

    #[test]
    fn options_about_a_cluster_say_nothing_where_none_is_asked() {
        assert_eq!(form("quorate --endpoints a:1 version"), "quorate version");
        assert_eq!(
            form("quorate --endpoints a:1 completion bash"),
            "quorate completion bash"
        );
        assert_eq!(
            form("etcdctl --key f snapshot restore --cacert=f --name n1 f --endpoints a:1 --debug"),
            "etcdctl snapshot restore --name n1 f"
        );
        assert_eq!(form("quorate --endpoints a:1 lease"), "quorate lease");
        assert_eq!(form("quorate --endpoints a:1 gett k"), "quorate gett k");
    }

    #[test]
    fn under_etcdctls_name_commands_may_be_abbreviated() {
        for (line, expected) in [
            ("user grant u r", "user grant-role u r"),
            ("role revoke r k", "role revoke-permission r k"),
            ("user del u", "user delete u"),
            ("mem re 1", "member remove 1"),
            ("s sa f", "snapshot save f"),
            ("auth st", "auth status"),
            ("end --cluster hea", "endpoint health --cluster"),
            // Only names of commands are completed.
            ("g g", "get g"),
            // These fit several commands.
            ("endpoint h", "endpoint h"),
            ("de k", "de k"),
        ] {
            let found = form(&format!("etcdctl {line}")).replace(" --write-out simple", "");
            assert_eq!(found, format!("etcdctl {expected}"));
        }
        assert_eq!(form("quorate user del u"), "quorate user del u");
    }

    #[test]
    fn switches_may_have_values() {
        for (line, expected) in [
            (
                "quorate get --prefix=true --keys-only=false k",
                "quorate get --prefix k",
            ),
            (
                "quorate get --prefix --hex k --prefix=false",
                "quorate get --hex k",
            ),
            ("quorate get --prefix=false k --prefix", "quorate get k --prefix"),
            ("quorate du --prefix=0", "quorate du --prefix 0"),
            ("quorate du k --prefix=true", "quorate du k --prefix"),
            ("quorate locks --prefix=t", "quorate locks --prefix t"),
            (
                "quorate get --rev 3 --limit=1 k",
                "quorate get --rev 3 --limit=1 k",
            ),
            (
                "quorate put k -- --prev-kv=true",
                "quorate put k -- --prev-kv=true",
            ),
            (
                "quorate lock --ttl 5 l get --prefix=true",
                "quorate lock --ttl 5 l get --prefix=true",
            ),
            (
                "quorate user add u --interactive=false",
                "quorate user add u --interactive=false",
            ),
        ] {
            assert_eq!(form(line), expected);
        }
    }

    #[test]
    fn under_etcdctls_name_it_prints_as_etcdctl() {
        assert_eq!(
            form("/bin/etcdctl get k"),
            "/bin/etcdctl get --write-out simple k"
        );
        assert_eq!(form("etcdctl version"), "etcdctl version");
        let variables = Variables {
            write_out: Some("json".into()),
            ..Variables::default()
        };
        let form = |line| form_with(line, &variables).expect("no conflict");
        assert_eq!(form("etcdctl get k"), "etcdctl get --write-out json k");
        assert_eq!(form("quorate get k"), "quorate get k");
    }

    #[test]
    fn what_is_watched_may_be_in_variables() {
        let variables = Variables {
            watched: vec!["a".into(), "b".into()],
            ..Variables::default()
        };
        let form = |line| form_with(line, &variables).map_err(|error| error.to_string());
        assert_eq!(
            form("quorate watch --rev 1 -- echo"),
            Ok("quorate watch a b --rev 1 -- echo".to_owned())
        );
        assert_eq!(form("quorate watch zz"), Ok("quorate watch zz".to_owned()));
        assert_eq!(form("quorate get k"), Ok("quorate get k".to_owned()));
        assert!(form("etcdctl watch zz").is_err(), "as in etcdctl");
    }
}
