//! The data that requests work on. Each name and each value has a marker that occurs nowhere else, so a search of
//! the raw response finds what it reveals, whatever its format is.

use quorate_testkit::Random;

use super::choose;
use super::model::{Grant, Model, ROOT};
use crate::consul::client::base64;

/// They exist in etcd's and in Consul's keyspace. In key order.
pub const KEYS: [&str; 6] = [
    "a/key-alpaca",
    "a/key-badger",
    "a/x/key-cougar",
    "b/key-donkey",
    "b/key-ermine",
    "c/key-ferret",
];
pub const FOLDERS: [&str; 4] = ["a/", "a/x/", "b/", "c/"];
/// Each has one instance on [`NODE`], whose ID is the service's name.
pub const SERVICES: [&str; 2] = ["svc-walrus", "svc-toucan"];
pub const NODE: &str = "external";
pub const LEASES: [i64; 2] = [101, 102];
/// Every password begins with this.
pub const PASSWORD: &str = "open-sesame";
/// Requests name Consul's session and the revision of etcd's keys by these, because both change with each reset.
pub const SESSION: &str = "$SESSION";
pub const REVISION: i64 = 987_654_321;

/// The parts of the state that are compared after a refused write, and reset after a permitted one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Etcd,
    Consul,
    Catalog,
    Users,
}

/// Which keys belong to the leases and to Consul's session.
#[derive(Clone, Debug)]
pub struct Layout {
    /// For each of [`KEYS`], its lease or 0.
    pub leases: [i64; KEYS.len()],
    pub session_creator: String,
    pub session_holds: Vec<&'static str>,
}

impl Layout {
    pub fn generate(random: &mut Random, model: &Model) -> Layout {
        // The manual does not say who may use an idle session whose creator may write nothing.
        let writers = model
            .users
            .keys()
            .filter(|user| !model.spans(user, Grant::Write).is_empty());
        Layout {
            leases: KEYS.map(|_| random.pick(&[0, 0, 0, LEASES[0], LEASES[0], LEASES[1]])),
            session_creator: choose(random, writers.map(String::as_str).chain([ROOT])).to_owned(),
            session_holds: KEYS.into_iter().filter(|_| random.one_in(5)).collect(),
        }
    }

    pub fn keys_of(&self, lease: i64) -> impl Iterator<Item = &'static str> {
        let attached = KEYS.into_iter().zip(self.leases);
        attached
            .filter(move |(_, own)| *own == lease && lease != 0)
            .map(|(key, _)| key)
    }
}

/// The keys whose read permission guards something. That of a service is `_service/NAME`.
pub fn guarded() -> impl Iterator<Item = String> {
    let services = SERVICES.map(|name| format!("_service/{name}"));
    KEYS.map(str::to_owned).into_iter().chain(services)
}

/// The marker in the name of a key or service.
pub fn name(key: &str) -> &str {
    key.rsplit('/').next().expect("at least one part")
}

/// The value of a key, or the tag of a service.
pub fn value(key: &str) -> String {
    format!("value-{}", &name(key)[4..])
}

/// Whether `text` contains the marker, as it is or at any offset within Base64.
pub fn reveals(text: &str, marker: &str) -> bool {
    let encoded = |skip: usize| base64(&marker[skip..][..(marker.len() - skip) / 3 * 3]);
    text.contains(marker) || (0..3).any(|skip| text.contains(&encoded(skip)))
}

#[test]
fn a_marker_is_found_in_base64_and_is_not_taken_for_another() {
    let markers = Vec::from_iter(guarded().flat_map(|key| [name(&key).to_owned(), value(&key)]));
    for (marker, before) in markers
        .iter()
        .flat_map(|marker| ["", "a", "a/"].map(|it| (marker, it)))
    {
        let text = base64(format!("{before}{marker}"));
        assert_eq!(
            Vec::from_iter(markers.iter().filter(|it| reveals(&text, it))),
            [marker]
        );
    }
}
