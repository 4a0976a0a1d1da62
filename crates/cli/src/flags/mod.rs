//! etcd's server flags: parses them as Go's `flag` package does, and reads the `ETCD_*` variables.
//!
//! [`table`] lists every flag and how this server supports it. [`sources`] turns the command line, the
//! environment or the configuration file into [`Values`] by that table. Wrong values are refused, and so are
//! flags that must not be ignored in silence: all at once, as [`errors`]. [`crate::settings`] interprets the
//! accepted values (URLs, cluster maps, limits).

mod errors;
mod file;
mod help;
mod renamed;
mod sources;
pub mod table;
pub mod value;
mod yaml;

use std::collections::BTreeMap;
use std::path::Path;

pub use quorate_dir::layout::Program;
use quorate_dir::layout::default::{Elsewhere, find_elsewhere};

pub use errors::FlagErrors;
pub use help::help;
pub use renamed::gate_value;
use table::{Flag, TABLE};

/// Where a value came from. Messages name the flag accordingly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The command line.
    Flag,
    /// An `ETCD_*` variable.
    Env,
    /// The configuration file.
    File,
}

impl Origin {
    /// How the user sets this flag here.
    fn name_of(self, flag: &str) -> String {
        match self {
            Origin::Flag => format!("--{flag}"),
            Origin::Env => env_name(flag),
            Origin::File => format!("{flag} (in the configuration file)"),
        }
    }
}

/// What the command line asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Action {
    /// Run the server.
    #[default]
    Run,
    /// `-h`, `-help`, `--help`.
    Help,
    /// `--version`.
    Version,
}

/// The values that were set, each valid for its flag's type. Other flags have the table's default.
#[derive(Clone, Debug, Default)]
pub struct Values {
    set: BTreeMap<&'static str, (String, Origin)>,
    /// What the command line asks for.
    pub action: Action,
    /// The name under which the program runs.
    pub program: Program,
    /// Remarks for the log: shadowed or unknown variables, flags without effect.
    pub remarks: Vec<String>,
}

impl Values {
    /// Gives the flags that were not set the defaults that they have under this name of the program.
    pub fn run_as(&mut self, program: Program) {
        self.program = program;
        let as_etcd = program == Program::Etcd;
        if as_etcd && self.get("quota-backend-bytes").parse() == Ok(0) {
            let etcds = (2_u64 << 30).to_string();
            self.set.insert("quota-backend-bytes", (etcds, Origin::Flag));
        }
        if !self.is_set("data-dir") || (as_etcd && self.get("data-dir").is_empty()) {
            self.choose_data_dir();
        }
    }

    fn choose_data_dir(&mut self) {
        let name = self.get("name");
        let default = match self.program {
            Program::Quorate => self.get("data-dir").to_owned(),
            Program::Etcd => format!("{name}.etcd"),
        };
        // A member that joins starts no empty cluster, and must not serve an old restore instead.
        let joins = self.get("initial-cluster-state") == "existing";
        let elsewhere = find_elsewhere(Path::new("."), &default, name).filter(|_| !joins);
        let (dir, detail) = match elsewhere {
            None if self.program == Program::Quorate => return,
            None => (default, String::new()),
            Some(Elsewhere::Only(dir)) => (dir, format!(" because {default} contains no member data")),
            Some(Elsewhere::Also(other)) => (
                default,
                format!(" and ignoring the data in {other}, which --data-dir {other} would select"),
            ),
        };
        self.remarks
            .push(format!("--data-dir is not set; using {dir}{detail}"));
        self.set.insert("data-dir", (dir, Origin::Flag));
    }

    /// Whether the values come from a configuration file. etcd's flags and variables do not count then.
    pub fn is_from_file(&self) -> bool {
        self.set.values().any(|(_, origin)| *origin == Origin::File)
    }

    /// Whether the flag was set, to whatever value.
    pub fn is_set(&self, name: &str) -> bool {
        self.set.contains_key(name)
    }

    /// The effective value. Panics for a name that is not in the table, since that is a typing error in this
    /// program.
    pub fn get(&self, name: &str) -> &str {
        match self.set.get(name) {
            Some((value, _)) => value,
            None => {
                find(name)
                    .unwrap_or_else(|| panic!("--{name} is not in the table of flags"))
                    .default
            }
        }
    }

    /// The effective value of a flag of kind [`value::Kind::Uint`].
    pub fn number(&self, name: &str) -> u64 {
        value::parse_uint(self.get(name)).unwrap_or_else(|| panic!("--{name} was checked to be a number"))
    }

    /// The effective value of a flag of kind [`value::Kind::Duration`].
    pub fn duration(&self, name: &str) -> std::time::Duration {
        value::parse_duration(self.get(name))
            .unwrap_or_else(|| panic!("--{name} was checked to be a duration"))
    }

    /// The effective value of a flag of kind [`value::Kind::Bool`].
    pub fn is_true(&self, name: &str) -> bool {
        value::parse_bool(self.get(name)).unwrap_or_else(|| panic!("--{name} was checked to be a boolean"))
    }

    /// How the user set this flag: `--name` or `ETCD_NAME`.
    pub fn called(&self, name: &str) -> String {
        let origin = self.set.get(name).map_or(Origin::Flag, |(_, origin)| *origin);
        origin.name_of(name)
    }
}

/// The variables that are read, and their flags. `ETCD_VERSION` does not ask for the version: container
/// images set it to say which etcd they hold.
pub fn variables() -> BTreeMap<String, &'static Flag> {
    let settings = TABLE.iter().filter(|flag| flag.name != "version");
    settings.map(|flag| (env_name(flag.name), flag)).collect()
}

/// The table's row for `name`.
pub fn find(name: &str) -> Option<&'static Flag> {
    TABLE.iter().find(|flag| flag.name == name)
}

/// etcd's name of the variable for a flag.
pub fn env_name(flag: &str) -> String {
    format!("ETCD_{}", flag.to_uppercase().replace('-', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn started_as_etcd_the_data_directory_has_the_members_name() {
        for (args, dir) in [
            (&["--name=n1"][..], "n1.etcd"),
            (&["--name=n1", "--data-dir="], "n1.etcd"),
            (&["--data-dir=/d"], "/d"),
            (&[], "default.etcd"),
        ] {
            let args = args.iter().map(|arg| (*arg).to_owned());
            let mut values = Values::parse(args, []).expect("valid");
            values.run_as(Program::Etcd);
            assert_eq!(values.get("data-dir"), dir);
        }
    }

    #[test]
    fn started_as_etcd_the_store_has_etcds_quota() {
        for (program, given, quota) in [
            (Program::Etcd, "0", "2147483648"),
            (Program::Etcd, "-1", "-1"),
            (Program::Etcd, "5", "5"),
            (Program::Quorate, "0", "0"),
        ] {
            let args = [format!("--quota-backend-bytes={given}")];
            let mut values = Values::parse(args, []).expect("valid");
            values.run_as(program);
            assert_eq!(values.get("quota-backend-bytes"), quota);
        }
    }
}
