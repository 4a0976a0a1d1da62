//! The text of `quorate serve --help`: how to start a server, and every flag with what it does.

use super::table::{Flag, sections};
use super::{Program, Values};

/// Nothing is wider: terminals have at least this many columns.
const WIDTH: usize = 80;

const EXAMPLES: &str = r"
Usage: quorate serve [--flag=value | --flag value | -flag value]...

Examples:
  Run a single node on 127.0.0.1:2379, with its data in ./quorate.data:
    quorate serve

  Run one member of a new three-member cluster:
    quorate serve --name n1 --data-dir n1.data \
      --listen-client-urls http://10.0.0.1:2379 \
      --listen-peer-urls http://10.0.0.1:2380 \
      --initial-cluster \
        n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380

  Join a running cluster:
    quorate member add n4 --peer-urls http://10.0.0.4:2380
    quorate serve --name n4 --data-dir n4.data \
      --initial-cluster-state existing \
      --initial-cluster n1=http://10.0.0.1:2380,n4=http://10.0.0.4:2380 ...

";

/// The text of `quorate serve --help`, or of `etcd --help`.
pub fn help(program: Program) -> String {
    let mut defaults = Values::default();
    defaults.run_as(program);
    let mut out = wrapped(
        "Run a server. It accepts etcd's flags and ETCD_* environment variables; a flag overrides its \
         variable.",
        0,
    );
    out += &match program {
        Program::Quorate => EXAMPLES.to_owned(),
        Program::Etcd => EXAMPLES
            .replace("quorate serve", "etcd")
            .replace("quorate.data", "default.etcd"),
    };
    out += &wrapped(
        "On SIGTERM or SIGINT the server transfers leadership, flushes its store and exits with code 0. Exit \
         code 5 means that the member must not be restarted: it was removed from the cluster, or its data \
         directory does not match what its peers have recorded.",
        0,
    );
    out += "\nEach flag is shown with its default value, if that is a constant.\n";
    for (section, flags) in sections() {
        out += &format!("\n{}:\n", section.title());
        if let Some(note) = section.note() {
            out += &(wrapped(note, 2) + "\n");
        }
        for flag in flags {
            out += &described(flag, &defaults);
        }
    }
    out
}

fn described(flag: &Flag, defaults: &Values) -> String {
    let mut name = format!("--{}", flag.name);
    if flag.has_fixed_default() {
        name += &format!(" '{}'", defaults.get(flag.name));
    }
    wrapped(&name, 2) + &wrapped(&flag.description(), 6)
}

/// The text in lines that begin with so many blanks.
fn wrapped(text: &str, indent: usize) -> String {
    let mut out = String::new();
    let mut length = 0;
    for word in text.split(' ') {
        let word_length = word.chars().count();
        if length > 0 && length + 1 + word_length <= WIDTH {
            out += " ";
            length += 1 + word_length;
        } else {
            out += if length > 0 { "\n" } else { "" };
            out += &" ".repeat(indent);
            length = indent + word_length;
        }
        out += word;
    }
    out + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::table::TABLE;

    #[test]
    fn help_names_every_flag_and_fits_a_terminal() {
        for program in [Program::Quorate, Program::Etcd] {
            let help = help(program);
            for flag in TABLE {
                assert!(
                    help.lines()
                        .any(|line| line.split(' ').nth(2) == Some(&format!("--{}", flag.name))),
                    "--{}",
                    flag.name
                );
            }
            for (section, _) in sections() {
                let heading = format!("\n{}:\n", section.title());
                assert_eq!(help.matches(&heading).count(), 1, "{heading}");
            }
            let too_wide = help.lines().find(|line| line.chars().count() > WIDTH);
            assert_eq!(too_wide, None);
        }
    }

    #[test]
    fn help_has_the_defaults_of_the_programs_name() {
        let has = |program, text| help(program).contains(text);
        assert!(has(Program::Quorate, "--data-dir 'quorate.data'"));
        assert!(has(Program::Etcd, "--data-dir 'default.etcd'"));
        assert!(has(Program::Etcd, "--quota-backend-bytes '2147483648'"));
        assert!(!has(Program::Etcd, "quorate serve"));
        assert!(
            !has(Program::Quorate, "--cors '*'"),
            "etcd's default does not apply"
        );
    }
}
