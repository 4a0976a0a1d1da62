//! Parses the command line into [`Cli`]. First, [`super::rewrite`] turns etcdctl's forms into the parser's.
//! If the parser fails, [`super::suggest`] adds a hint.

use std::ffi::{OsStr, OsString};

use clap::builder::Resettable;
use clap::error::ErrorKind;
use clap::{ArgMatches, Args, Command, CommandFactory, Error, FromArgMatches};

use super::repeated::allow_overrides;
use super::rewrite::{Variables, rewrite, switch_value};
use super::suggest::explain;
use super::{Cli, ClientArgs, help, keys};
use crate::program_name::is_etcdctl;

/// The command line, or an error that says what is wrong with it.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Cli, Error> {
    let args: Vec<OsString> = args.into_iter().collect();
    let mut command = without_ignored_variables(allow_overrides(Cli::command()), &switched_off(&args));
    if args.first().is_some_and(|program| is_etcdctl(program)) {
        // In etcdctl, a value that begins with a hyphen must stand after `--`.
        command = command.mut_subcommand("put", |put| {
            put.mut_arg("value", |value| value.allow_hyphen_values(false))
        });
    }
    command.build();
    let words = rewrite(&mut command, args, &Variables::from_env())?;
    let matches = command.clone().try_get_matches_from(&words);
    let matches = matches.map_err(|error| match error.kind() {
        // Laying out the help of all commands takes time, so it is done only when help is shown.
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            allow_overrides(help::command())
                .try_get_matches_from(&words)
                .err()
                .unwrap_or(error)
        }
        _ => explain(error, &command, words.get(1..).unwrap_or_default()),
    })?;
    refuse_empty(&mut command, &matches)?;
    let cli = Cli::from_arg_matches(&matches)?;
    if let super::Command::Put(put) = &cli.command
        && let Some(mistake) = keys::mistyped_option(&put.write, &words)
    {
        return Err(command.error(ErrorKind::UnknownArgument, mistake));
    }
    Ok(cli)
}

/// The long options that the command line sets to false.
fn switched_off(args: &[OsString]) -> Vec<&str> {
    let options = args.iter().take_while(|word| *word != "--");
    let off = options
        .filter_map(|word| switch_value(word))
        .filter(|(_, is_on)| !is_on);
    off.filter_map(|(name, _)| name.strip_prefix("--")).collect()
}

/// An empty environment variable counts as unset, as for etcdctl. So does that of a switch that the command
/// line turns off: the parser never sees `--switch=false`, and would let the variable turn it on.
fn without_ignored_variables(command: Command, switched_off: &[&str]) -> Command {
    let command = command.mut_args(|arg| {
        let is_empty = arg
            .get_env()
            .and_then(std::env::var_os)
            .is_some_and(|value| value.is_empty());
        let is_off = arg.get_long().is_some_and(|name| switched_off.contains(&name))
            && !arg.get_action().takes_values();
        if is_empty || is_off {
            arg.env(Resettable::Reset)
        } else {
            arg
        }
    });
    command.mut_subcommands(|command| without_ignored_variables(command, switched_off))
}

/// Refuses an empty value for an option that has a variable. If SERVERS is not set, `--endpoints "$SERVERS"`
/// would silently ask another server.
fn refuse_empty(command: &mut Command, matches: &ArgMatches) -> Result<(), Error> {
    if let Some((name, matches)) = matches.subcommand() {
        let command = command
            .find_subcommand_mut(name)
            .expect("it was just parsed by this command");
        return refuse_empty(command, matches);
    }
    let all = ClientArgs::augment_args(Command::new("options"));
    let is_empty = |id: &str| {
        matches.try_contains_id(id).unwrap_or_default()
            && matches.value_source(id) == Some(clap::parser::ValueSource::CommandLine)
            && matches
                .get_raw(id)
                .is_some_and(|mut values| values.all(OsStr::is_empty))
    };
    let mut with_variables = all.get_arguments().filter(|arg| arg.get_env().is_some());
    let Some(option) = with_variables.find(|arg| is_empty(arg.get_id().as_str())) else {
        return Ok(());
    };
    let option = option.get_long().unwrap_or_default();
    let text = format!(
        "--{option} is empty; check for an unset shell variable, or omit the option to use its default"
    );
    Err(command.error(ErrorKind::InvalidValue, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Cli, String> {
        parse(line.split(' ').map(OsString::from)).map_err(|error| error.to_string())
    }

    #[test]
    fn an_option_with_a_variable_behind_it_must_not_be_empty() {
        for line in [
            "quorate get k --endpoints ",
            "quorate get k --cacert=",
            "quorate bench put --endpoints ",
        ] {
            let error = parsed(line).expect_err("refused");
            assert!(error.contains("is empty"), "{line}: {error}");
        }
        assert!(parsed("quorate get k --endpoints a:1,").is_ok());
        assert!(parsed("quorate put k ").is_ok(), "an empty value is one");
    }

    #[test]
    fn switches_and_formats_can_be_repeated_and_endpoints_add_up() {
        let line = "quorate get k --limit=2 --prefix --prefix -w table -o table -o json \
                    --endpoints a --endpoints b,c";
        let super::super::Command::Get(get) = parsed(line).expect("well-formed").command else {
            panic!("get")
        };
        assert_eq!(get.read.limit, 2);
        assert_eq!(get.client.form(), super::super::Form::Json);
        assert_eq!(get.client.servers.endpoints, ["a", "b", "c"]);
    }

    #[test]
    fn insecure_discovery_can_be_turned_off() {
        for (option, is_insecure) in [
            ("--hex", true),
            ("--insecure-discovery", true),
            ("--insecure-discovery=false", false),
        ] {
            let line = format!("etcdctl {option} get k");
            let super::super::Command::Get(get) = parsed(&line).expect("well-formed").command else {
                panic!("get")
            };
            assert_eq!(get.client.others.insecure_discovery, is_insecure, "{line}");
        }
    }

    #[test]
    fn what_is_no_number_is_told_what_it_should_say() {
        for (line, about) in [
            ("lease grant 10s", "expected a whole number (Time to live"),
            ("compaction x", "Oldest revision"),
            ("get k --limit=1k", "Maximum number of keys"),
            ("demo --nodes three", "Number of nodes"),
            ("lease grant 99999999999999999999", "too large"),
            ("lease revoke x", "hexadecimal"),
            ("recover --data-dir d --confirm x", "hexadecimal"),
        ] {
            let error = parsed(&format!("quorate {line}")).expect_err("refused");
            assert!(error.contains(about) && !error.contains("in string"), "{error}");
        }
    }

    #[test]
    fn a_mistyped_option_is_no_value() {
        for line in ["quorate put k --leese=12", "quorate put k --prev"] {
            let error = parsed(line).expect_err("refused");
            assert!(error.contains("put k -- '--"), "{line}: {error}");
        }
        for line in [
            "quorate put k -- --leese=12",
            "quorate put k -5",
            "quorate put k -----BEGIN",
            "etcdctl put k -- -5",
        ] {
            assert!(parsed(line).is_ok(), "{line}");
        }
        assert!(parsed("etcdctl put k -5").is_err(), "as in etcdctl");
    }
}
