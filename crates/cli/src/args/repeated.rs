//! What a repeated option means. An option that takes several values collects them. An option that takes one is
//! refused, because dropping either value could make the command read, overwrite or delete the wrong data.
//!
//! The exceptions select no data: switches, and the options that wrapper scripts set and their callers override.

use clap::{Arg, ArgAction, Command};

/// Of these options the last value counts, as in etcdctl.
const OVERRIDABLE: [&str; 13] = [
    "output",
    "write-out",
    "timeout",
    "dial-timeout",
    "command-timeout",
    "keepalive-time",
    "keepalive-timeout",
    "cacert",
    "cert",
    "key",
    "user",
    "password",
    "auth-jwt-token",
];

/// Lets the exceptions of this command and its subcommands be repeated. The parser refuses all others by itself.
pub fn allow_overrides(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        if is_overridable(&arg) {
            let id = arg.get_id().clone();
            arg.overrides_with(id)
        } else {
            arg
        }
    });
    command.mut_subcommands(allow_overrides)
}

fn is_overridable(arg: &Arg) -> bool {
    // A switch that is on by default takes a value, as in `--interactive=false`.
    let is_switch = matches!(arg.get_action(), ArgAction::SetTrue) || arg.is_require_equals_set();
    is_switch || arg.get_long().is_some_and(|name| OVERRIDABLE.contains(&name))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use super::*;
    use crate::args::Cli;
    use crate::args::keys::{TxnRequestLine, WatchLine};
    use crate::args::parse::parse;
    use crate::client::txn::parse_line;

    /// Every option with a value, and the words that name its command.
    fn options(command: &Command, path: &[String], found: &mut Vec<(Vec<String>, Arg)>) {
        let all = command.get_arguments();
        let with_values = all.filter(|arg| !arg.is_positional() && arg.get_action().takes_values());
        found.extend(with_values.map(|arg| (path.to_vec(), arg.clone())));
        for command in command.get_subcommands() {
            options(command, &[path, &[command.get_name().to_owned()]].concat(), found);
        }
    }

    #[test]
    fn no_option_of_any_command_drops_a_value_that_selects_data() {
        let mut cli = Cli::command();
        cli.build();
        let mut all = Vec::new();
        options(&cli, &["quorate".to_owned()], &mut all);
        let mut checked = 0;
        for (path, arg) in all {
            if is_overridable(&arg) || matches!(arg.get_action(), ArgAction::Append) {
                continue;
            }
            let name = arg.get_long().expect("each option has a long name");
            let error = |value: &str| {
                let option = format!("--{name}={value}");
                let words = path.iter().chain([&option, &option]).map(Into::into);
                parse(words)
                    .err()
                    .map(|error| error.to_string())
                    .unwrap_or_default()
            };
            let choices = arg.get_possible_values();
            let values = choices.iter().map(|choice| choice.get_name());
            let mut values = values.chain([
                "1",
                "1s",
                "20000",
                "l",
                "http://a:1",
                "a=http://a:1",
                "Cargo.toml",
            ]);
            assert!(
                values.any(|value| error(value).contains("cannot be used multiple times")),
                "{} --{name}: {}",
                path.join(" "),
                error("1")
            );
            checked += 1;
        }
        assert!(checked > 100, "only {checked} options were found");
    }

    #[test]
    fn a_second_prefix_is_refused_in_every_form() {
        for command in ["get", "del", "watch", "history", "du", "locks", "revert --to 1"] {
            for prefixes in [
                "--prefix /a --prefix /b",
                "--prefix=/a --prefix=/b",
                "--prefix=/a --prefix /b",
            ] {
                let line = format!("quorate {command} {prefixes}");
                let error = parse(line.split(' ').map(Into::into)).expect_err(&line);
                assert_ne!(error.kind(), ErrorKind::DisplayHelp, "{line}");
            }
        }
    }

    #[test]
    fn the_lines_of_txn_and_watch_follow_the_same_rule() {
        let words = |line: &str| Vec::from_iter(line.split(' ').map(std::ffi::OsString::from));
        assert!(parse_line::<TxnRequestLine>(&words("get k --rev 1 --rev 2")).is_err());
        assert!(parse_line::<WatchLine>(&words("watch k --rev 1 --rev 2")).is_err());
        assert!(parse_line::<TxnRequestLine>(&words("get k --prefix --prefix")).is_ok());
    }
}
