//! Hints for mistakes on the command line: the command that was probably meant, and what a number stands for.

use std::error::Error as _;
use std::ffi::OsString;
use std::num::{IntErrorKind, ParseFloatError, ParseIntError};

use clap::builder::{StringValueParser, StyledStr, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Error};

use crate::flags::value::nearest;

/// Command names of other programs, each with the command here.
const OTHER_WORDS: [(&str, &str); 8] = [
    ("delete", "del"),
    ("remove", "del"),
    ("rm", "del"),
    ("set", "put"),
    ("ls", "get --prefix '' --keys-only"),
    ("list", "get --prefix '' --keys-only"),
    ("members", "member list"),
    ("start", "serve"),
];

/// Words with the same meaning, for commands within a group.
const SAME: [&[&str]; 3] = [
    &["list", "ls", "show"],
    &["remove", "delete", "rm", "del", "revoke"],
    &["add", "create", "new"],
];

/// Adds a hint that fits better than the parser's own. `words` are those after the program's name.
pub fn explain(mut error: Error, cli: &Command, words: &[OsString]) -> Error {
    let hints = match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let found = similar_commands(&context(&error, ContextKind::InvalidSubcommand), cli, words);
            // Drops the parser's own hint: its measure takes `completions` for similar to `compact`.
            error.remove(ContextKind::SuggestedSubcommand);
            found
        }
        ErrorKind::UnknownArgument => {
            let flag = context(&error, ContextKind::InvalidArg);
            let name = flag.trim_start_matches('-').split('=').next().unwrap_or_default();
            let is_first = words
                .first()
                .is_some_and(|word| word.as_encoded_bytes().starts_with(b"-"));
            match is_first && crate::flags::find(name).is_some() {
                true => vec![format!("quorate serve {flag} ...")],
                false => Vec::new(),
            }
        }
        ErrorKind::ValueValidation => return explain_number(error, cli, words),
        _ => Vec::new(),
    };
    if !hints.is_empty() {
        let hint = StyledStr::from(format!("did you mean '{}'?", hints.join("' or '")));
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![hint]));
    }
    error
}

fn context(error: &Error, kind: ContextKind) -> String {
    match error.get(kind) {
        Some(ContextValue::String(text)) => text.clone(),
        _ => String::new(),
    }
}

/// The command that the first words name, and the names that lead to it.
fn named<'a>(cli: &'a Command, words: &[OsString]) -> (&'a Command, Vec<&'a str>) {
    let (mut command, mut names) = (cli, Vec::new());
    while let Some(found) = words
        .get(names.len())
        .and_then(|word| command.find_subcommand(word))
    {
        command = found;
        names.push(found.get_name());
    }
    (command, names)
}

/// If a value is not a number, says what the number stands for. The standard library's error does not.
pub fn explain_number(error: Error, cli: &Command, words: &[OsString]) -> Error {
    let Some(source) = error.source() else {
        return error;
    };
    let mut why = match source.downcast_ref::<ParseIntError>().map(ParseIntError::kind) {
        Some(IntErrorKind::PosOverflow | IntErrorKind::NegOverflow) => "the number is too large".to_owned(),
        Some(_) => "expected a whole number".to_owned(),
        None if source.is::<ParseFloatError>() => "expected a number".to_owned(),
        None => return error,
    };
    let given = context(&error, ContextKind::InvalidArg);
    let command = named(cli, words).0;
    let arg = command.get_arguments().find(|arg| arg.to_string() == given);
    if let Some(about) = arg.and_then(|arg| arg.get_help()) {
        why += &format!(" ({about})");
    }
    // clap makes an error with a reason of ours only through a value parser.
    let refusing = StringValueParser::new().try_map(move |_| Err::<(), String>(why.clone()));
    let value = context(&error, ContextKind::InvalidValue);
    refusing
        .parse_ref(command, arg, value.as_ref())
        .err()
        .unwrap_or(error)
}

/// The commands that `word` may have been meant for. `words` begin with the group in which it was looked for.
fn similar_commands(word: &str, cli: &Command, words: &[OsString]) -> Vec<String> {
    let (group, names) = named(cli, words);
    let full = |name: &str| format!("quorate {}", [&names[..], &[name]].concat().join(" "));
    let other = OTHER_WORDS.iter().find(|(other, _)| *other == word);
    if let Some((_, command)) = other.filter(|_| names.is_empty()) {
        return vec![full(command)];
    }
    let same = SAME
        .iter()
        .filter(|same| !names.is_empty() && same.contains(&word));
    let mut same = same.flat_map(|same| same.iter());
    if let Some(command) = same.find_map(|name| group.find_subcommand(name)) {
        return vec![full(command.get_name())];
    }
    let groups = cli.get_subcommands();
    let within = groups.filter(|group| group.find_subcommand(word).is_some());
    let within: Vec<String> = within
        .map(|group| format!("quorate {} {word}", group.get_name()))
        .collect();
    if !within.is_empty() {
        return within;
    }
    let known = group
        .get_subcommands()
        .flat_map(Command::get_name_and_visible_aliases);
    nearest(word, known).map(full).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::Cli;

    fn similar(line: &str) -> Vec<String> {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        similar_commands(
            line.split(' ').next_back().unwrap_or_default(),
            &Cli::command(),
            &words,
        )
    }

    #[test]
    fn a_mistyped_command_finds_the_one_that_was_meant() {
        for (line, meant) in [
            ("serv", "quorate serve"),
            ("hashkv", "quorate endpoint hashkv"),
            ("members", "quorate member list"),
            ("compct", "quorate compact"),
            ("member ls", "quorate member list"),
            ("role rm", "quorate role delete"),
            ("member hashkv", "quorate endpoint hashkv"),
        ] {
            assert_eq!(similar(line), [meant], "{line}");
        }
        assert_eq!(similar("whatever"), Vec::<String>::new());
    }

    #[test]
    fn a_letter_may_be_missing_in_any_command() {
        let cli = Cli::command();
        let groups = cli
            .get_subcommands()
            .map(|group| (format!("{} ", group.get_name()), group));
        for (before, group) in groups.chain([(String::new(), &cli)]) {
            // A single letter resembles nothing.
            let names = group.get_subcommands().map(Command::get_name);
            for name in names.filter(|name| name.len() > 2) {
                let mistyped = format!("{before}{}{}", &name[..1], &name[2..]);
                assert_eq!(
                    similar(&mistyped),
                    [format!("quorate {before}{name}")],
                    "{mistyped}"
                );
            }
        }
    }
}
