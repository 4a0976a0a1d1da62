//! What is wrong with the flags, the variables or the configuration file, as sentences.

use std::fmt;

/// Everything that is wrong with the flags, the variables or the configuration file. It is never empty.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub struct FlagErrors(pub Vec<FlagError>);

impl fmt::Display for FlagErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&texts.join("\n"))
    }
}

/// Why a command line was not accepted.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum FlagError {
    /// No such flag, in etcd or here.
    #[error("unknown flag --{name}{}", hint(.nearest))]
    Unknown {
        /// As written, without dashes.
        name: String,
        /// The closest flag there is.
        nearest: Option<&'static str>,
    },
    /// Something that is not a flag at all.
    #[error("{0:?} is not a flag (write a value that starts with a dash as --flag=value)")]
    NotAFlag(String),
    /// The last argument is a flag that needs a value.
    #[error("--{0} requires a value")]
    NoValue(&'static str),
    /// The value does not parse as the flag's type.
    #[error("{what}: {value:?} is not {expected}")]
    BadValue {
        /// Flag or variable.
        what: String,
        /// What was given.
        value: String,
        /// What would have been right.
        expected: String,
    },
    /// The configuration file cannot be read.
    #[error("cannot read the configuration file {path}: {why}")]
    NoFile {
        /// Its path.
        path: String,
        /// The system's answer.
        why: String,
    },
    /// The configuration file sets nothing. The usual causes are a failed template and a full disk.
    #[error("the configuration file {0} has no settings; to use the defaults, start without it")]
    EmptyFile(String),
    /// The configuration file would turn off a TLS setting.
    #[error("{what} has no effect beside the configuration file {path}: set it in that file, or remove it")]
    DroppedByFile {
        /// Flag or variable.
        what: String,
        /// The file.
        path: String,
    },
    /// Something in the configuration file is wrong.
    #[error("{path}:{line}: {what}")]
    InFile {
        /// Its path.
        path: String,
        /// The line, from 1 on.
        line: usize,
        /// What is wrong there.
        what: String,
    },
    /// A setting has different values under its former and its current name.
    #[error("{old} conflicts with {new}: both name the same setting; remove the experimental one")]
    Conflict {
        /// The former name and its value.
        old: String,
        /// The current name and its value.
        new: String,
    },
    /// An etcd flag that this server does not support at this value.
    #[error("{what}={value} is not supported: {why}")]
    Refused {
        /// Flag or variable.
        what: String,
        /// What was given.
        value: String,
        /// The reason, from the table.
        why: &'static str,
    },
}

fn hint(nearest: &Option<&'static str>) -> String {
    nearest.map_or_else(
        || " (quorate serve --help lists all flags)".to_owned(),
        |flag| format!(" (did you mean --{flag}?)"),
    )
}
