//! Translates between the names that ZooKeeper's and Consul's users know, and the rows by which the admin API calls them.

use quorate_admin::Blob;
use quorate_kv::keyspace::Keyspace;

use crate::client::Failure;
use crate::output::readable;

/// The value of `--keyspace`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Choice {
    Etcd,
    #[value(alias = "zk")]
    Zookeeper,
    Consul,
}

impl Choice {
    pub const OTHERS: [Choice; 2] = [Choice::Zookeeper, Choice::Consul];

    fn keyspace(self) -> Option<Keyspace> {
        [None, Some(Keyspace::ZooKeeper), Some(Keyspace::Consul)][self as usize]
    }

    pub fn name(self) -> &'static str {
        self.keyspace().map_or("etcd", Keyspace::name)
    }

    /// What the admin API calls a name or prefix.
    pub fn row(self, name: &[u8]) -> Result<Blob, Failure> {
        if self == Choice::Zookeeper && name.first().is_some_and(|first| *first != b'/') {
            return Err(Failure::usage("a ZooKeeper path begins with '/'"));
        }
        Ok(self
            .keyspace()
            .map_or_else(|| name.to_vec().into(), |keyspace| keyspace.row(name).into()))
    }

    /// Whether a row or a prefix of rows is in this keyspace.
    pub fn contains(self, row: &[u8]) -> bool {
        Keyspace::split(row).map(|(keyspace, _)| keyspace) == self.keyspace()
    }

    /// The inverse of [`row`](Choice::row).
    pub fn strip(self, row: &mut Blob) {
        if let Some((_, name)) = Keyspace::split(row).filter(|_| self != Choice::Etcd) {
            *row = name.to_vec().into();
        }
    }
}

/// Runs a query in the chosen keyspace. Without a choice, it takes the first keyspace that has a result.
pub async fn search<T>(
    chosen: Option<Choice>,
    name: &[u8],
    query: impl AsyncFn(Blob) -> Result<T, Failure>,
    is_empty: impl Fn(&T) -> bool,
) -> Result<(Choice, T), Failure> {
    let first = chosen.unwrap_or(Choice::Etcd);
    let found = query(first.row(name)?).await?;
    for other in Choice::OTHERS
        .into_iter()
        .filter(|_| chosen.is_none() && is_empty(&found))
    {
        // Only root may read the others.
        if let Ok(row) = other.row(name)
            && let Ok(found) = query(row).await
            && !is_empty(&found)
        {
            eprintln!(
                "Nothing found among etcd's keys. Showing --keyspace {}.",
                other.name()
            );
            return Ok((other, found));
        }
    }
    Ok((first, found))
}

/// A name in a list that covers all keyspaces, such as `zookeeper:/kafka`.
pub fn labeled(row: &[u8]) -> String {
    match Keyspace::split(row) {
        Some((keyspace, name)) => format!("{}:{}", keyspace.name(), readable(name)),
        None => readable(row),
    }
}
