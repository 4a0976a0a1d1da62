//! The command lines of `put`, `get`, `del`, `watch`, `txn` and `compaction`. Names and flags are etcdctl's.
//! `Write`, `Read`, `Delete` and `Watch` have no options about the cluster, since they also parse single
//! lines of `txn` and of `watch --interactive`.

use std::ffi::OsString;

use clap::{Arg, Args, Parser, ValueEnum};

use super::ClientArgs;

/// A key, or several.
#[derive(Clone, Debug, Args)]
pub struct KeyArgs {
    /// Key, or the first key of a range
    pub key: OsString,
    /// End of the range (exclusive)
    #[arg(conflicts_with_all = ["prefix", "from_key"])]
    pub range_end: Option<OsString>,
    /// Select all keys with the prefix KEY ('' for all)
    #[arg(long, conflicts_with = "from_key")]
    pub prefix: bool,
    /// Select all keys greater than or equal to KEY
    #[arg(long)]
    pub from_key: bool,
}

/// What to write.
#[derive(Debug, Args)]
pub struct Write {
    /// Key to write
    pub key: OsString,
    /// Value to write [default: read from standard input]
    #[arg(allow_hyphen_values = true, conflicts_with = "ignore_value")]
    pub value: Option<OsString>,
    /// ID of the lease to attach
    #[arg(long, value_parser = super::leases::lease_id, default_value = "0")]
    pub lease: i64,
    /// Print the previous key-value pair
    #[arg(long)]
    pub prev_kv: bool,
    /// Keep the key's current value
    #[arg(long)]
    pub ignore_value: bool,
    /// Keep the key's current lease
    #[arg(long)]
    pub ignore_lease: bool,
}

/// What to say if the value is no value but a mistyped option, as in `put k --leese=12`. Behind `--` a value
/// may look like that.
pub fn mistyped_option(write: &Write, words: &[OsString]) -> Option<String> {
    let value = write.value.as_ref()?;
    let name = value.to_str()?.strip_prefix("--")?.split('=').next()?;
    let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    let mut before = words.iter().take_while(|word| *word != "--");
    (is_name && before.any(|word| word == value)).then(|| {
        format!(
            "unexpected argument '--{name}'. To write it as a value, use 'put {} -- '{}''",
            write.key.display(),
            value.display()
        )
    })
}

/// What to read.
#[derive(Debug, Args)]
pub struct Read {
    #[command(flatten)]
    pub keys: KeyArgs,
    /// Maximum number of keys (0: no limit)
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    pub limit: i64,
    /// Revision to read at (0: latest)
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    #[arg(value_parser = super::values::revision)]
    pub rev: i64,
    /// Field to sort by
    #[arg(long, value_enum, ignore_case = true)]
    pub sort_by: Option<SortBy>,
    /// Sort order
    #[arg(long, value_enum, ignore_case = true)]
    pub order: Option<Order>,
    /// Sort in descending order
    #[arg(long, conflicts_with = "order")]
    pub descending: bool,
    /// Return keys without their values
    #[arg(long)]
    pub keys_only: bool,
    /// Return only the number of keys
    #[arg(long, conflicts_with = "keys_only")]
    pub count_only: bool,
    #[command(flatten)]
    pub consistency: ConsistencyArgs,
    /// Only keys created at or after this revision
    #[arg(long, value_name = "REV", default_value_t = 0, hide_default_value = true)]
    #[arg(value_parser = super::values::revision)]
    pub min_create_rev: i64,
    /// Only keys created at or before this revision
    #[arg(long, value_name = "REV", default_value_t = 0, hide_default_value = true)]
    #[arg(value_parser = super::values::revision)]
    pub max_create_rev: i64,
    /// Only keys last modified at or after this revision
    #[arg(long, value_name = "REV", default_value_t = 0, hide_default_value = true)]
    #[arg(value_parser = super::values::revision)]
    pub min_mod_rev: i64,
    /// Only keys last modified at or before this revision
    #[arg(long, value_name = "REV", default_value_t = 0, hide_default_value = true)]
    #[arg(value_parser = super::values::revision)]
    pub max_mod_rev: i64,
}

/// Whether an answer may be stale.
#[derive(Clone, Copy, Debug, Args)]
pub struct ConsistencyArgs {
    /// Read the endpoint's local, possibly stale state
    #[arg(long)]
    pub serializable: bool,
    /// l for linearizable (default), s for serializable
    #[arg(long, value_enum, value_name = "l|s", default_value = "l")]
    #[arg(hide_default_value = true, hide_possible_values = true)]
    pub consistency: Consistency,
}

impl ConsistencyArgs {
    /// Whether a stale answer will do.
    pub fn is_serializable(self) -> bool {
        self.serializable || self.consistency == Consistency::Serializable
    }
}

/// etcdctl's letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Consistency {
    #[value(name = "l")]
    Linearizable,
    #[value(name = "s")]
    Serializable,
}

/// What `get` sorts by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum SortBy {
    Key,
    Version,
    Create,
    #[value(alias = "modify")]
    Mod,
    Value,
}

/// Which way `get` sorts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Order {
    Ascend,
    Descend,
}

/// What to delete.
#[derive(Debug, Args)]
pub struct Delete {
    #[command(flatten)]
    pub keys: KeyArgs,
    /// Print the deleted key-value pairs
    #[arg(long)]
    pub prev_kv: bool,
    /// With it etcdctl does not wait for two seconds before it deletes a range. Nothing waits here.
    #[arg(long, hide = true)]
    range: bool,
}

/// `quorate put`
#[derive(Debug, Args)]
pub struct PutArgs {
    #[command(flatten)]
    pub write: Write,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate get`
#[derive(Debug, Args)]
pub struct GetArgs {
    #[command(flatten)]
    pub read: Read,
    /// Print only the raw values
    #[arg(long, conflicts_with_all = ["keys_only", "count_only"])]
    pub print_value_only: bool,
    /// Show Kubernetes objects and gzip values as text
    #[arg(long, conflicts_with_all = ["keys_only", "count_only"])]
    pub decode: bool,
    /// Stream the response to reduce server memory use
    #[arg(long)]
    pub stream: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate del`
#[derive(Debug, Args)]
pub struct DelArgs {
    #[command(flatten)]
    pub delete: Delete,
    /// Show how many keys would be deleted, and the first 20; delete nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// What to watch.
#[derive(Debug, Args)]
pub struct Watch {
    #[command(flatten)]
    pub keys: KeyArgs,
    /// Revision to start at (0: new changes only)
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    #[arg(value_parser = super::values::revision)]
    pub rev: i64,
    /// Include the previous value in each event
    #[arg(long)]
    pub prev_kv: bool,
    /// Print periodic progress notifications while idle
    #[arg(long)]
    pub progress_notify: bool,
    /// Command to run for each event, with its arguments
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// `quorate watch`
#[derive(Debug, Args)]
#[command(mut_args(may_be_missing_if_interactive))]
pub struct WatchArgs {
    #[command(flatten)]
    pub watch: Watch,
    /// Read 'watch KEY [OPTIONS]' lines from standard input
    #[arg(short, long)]
    pub interactive: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

fn may_be_missing_if_interactive(arg: Arg) -> Arg {
    if arg.get_id() != "key" {
        return arg;
    }
    arg.required(false)
        .required_unless_present("interactive")
        .default_value("")
        .hide_default_value(true)
}

/// A line of `quorate watch --interactive`.
#[derive(Debug, Parser)]
#[command(
    no_binary_name = true,
    disable_help_flag = true,
    disable_help_subcommand = true
)]
pub enum WatchLine {
    /// Begins a watch, beside those that there are.
    Watch(Watch),
    /// Shows how far the server is, once for each watch.
    Progress,
}

/// `quorate txn`
#[derive(Debug, Args)]
pub struct TxnArgs {
    /// Prompt for each section of the transaction
    #[arg(short, long)]
    pub interactive: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// One request of a transaction, as a line of its own.
#[derive(Debug, Parser)]
#[command(
    no_binary_name = true,
    disable_help_flag = true,
    disable_help_subcommand = true
)]
pub enum TxnRequestLine {
    /// Writes a key.
    Put(Write),
    /// Reads keys.
    Get {
        #[command(flatten)]
        read: Read,
        /// etcdctl takes this flag here, and it changes nothing.
        #[arg(long)]
        print_value_only: bool,
    },
    /// Deletes keys.
    Del(Delete),
}

/// `quorate compaction`
#[derive(Debug, Args)]
pub struct CompactionArgs {
    /// Oldest revision to keep
    #[arg(allow_negative_numbers = true)]
    #[arg(value_parser = super::values::revision)]
    pub revision: i64,
    /// Wait until the compacted revisions have been removed from storage
    #[arg(long)]
    pub physical: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}
