//! Downgrades. A cluster of etcd can go back to the storage format of the release before, and this call
//! checks and begins that. Quorate's data has no older format, so no target is possible. Everything that etcd
//! refuses gets etcd's answer.

use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use tonic::Status;

use crate::CLUSTER_VERSION;

/// Why the target that etcd would accept is refused, and what to do instead.
const NO_OLDER_FORMAT: &str = "quorate has no older storage format to downgrade to; to move the data to \
     etcd, save a snapshot with etcdctl and restore it with etcdutl";

/// What a request for a downgrade asks for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Asked {
    /// To check this target, or to go there.
    Target(Version),
    /// To cancel a downgrade. There is none.
    Cancel,
}

/// A release without its patch number.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Version {
    major: i64,
    minor: i64,
}

impl Asked {
    pub fn of(action: i32, version: &str) -> Result<Asked, Status> {
        match DowngradeAction::try_from(action) {
            Ok(DowngradeAction::Validate | DowngradeAction::Enable) => {
                let version = Version::parse(version);
                version.map(Asked::Target).ok_or_else(|| {
                    Status::invalid_argument("etcdserver: wrong downgrade target version format")
                })
            }
            Ok(DowngradeAction::Cancel) => Ok(Asked::Cancel),
            Err(_) => Err(Status::unknown("etcdserver: unknown method")),
        }
    }
}

impl Version {
    /// The version that the whole cluster has.
    fn of_cluster() -> Version {
        Version::parse(CLUSTER_VERSION).expect("this server's own version is well-formed")
    }

    /// Reads `3.5` or, as semver has it, `3.5.0-pre.release+metadata`.
    fn parse(text: &str) -> Option<Version> {
        Version::parse_whole(text).or_else(|| Version::parse_whole(&format!("{text}.0")))
    }

    fn parse_whole(text: &str) -> Option<Version> {
        let (rest, metadata) = text.split_once('+').unwrap_or((text, ""));
        let (numbers, pre_release) = rest.split_once('-').unwrap_or((rest, ""));
        let is_name =
            |name: &str| !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        let are_names = |names: &str| names.is_empty() || names.split('.').all(is_name);
        let numbers: Result<Vec<i64>, _> = numbers.split('.').map(str::parse).collect();
        match numbers.ok()?[..] {
            [major, minor, _] if are_names(pre_release) && are_names(metadata) => {
                Some(Version { major, minor })
            }
            _ => None,
        }
    }

    /// Why the cluster cannot go to this version.
    pub fn refusal(&self) -> Status {
        let Version { major, minor } = Version::of_cluster();
        match *self
            == (Version {
                major,
                minor: minor - 1,
            }) {
            true => Status::unimplemented(NO_OLDER_FORMAT),
            false => Status::invalid_argument("etcdserver: invalid downgrade target version"),
        }
    }
}

/// The cluster's version as this call's answers have it.
pub(super) fn cluster_version() -> String {
    let Version { major, minor } = Version::of_cluster();
    format!("{major}.{minor}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_as_etcd_reads_them() {
        for text in [
            "3.5",
            "3.5.0",
            "3.5.9",
            "03.5.0",
            "3.5.0-x",
            "3.5.0-rc.1+a.b",
            "3.5.0-",
        ] {
            assert_eq!(
                Version::parse(text),
                Some(Version { major: 3, minor: 5 }),
                "{text}"
            );
        }
        for text in [
            "",
            "x",
            "4",
            "v3.5.0",
            " 3.5",
            "3.+5",
            "3.5.0.0",
            "3.5-x",
            "3.5.0-!",
            "3.5.0-a..b",
            "3.5.0+é",
            "3.99999999999999999999",
        ] {
            assert_eq!(Version::parse(text), None, "{text}");
        }
    }
}
