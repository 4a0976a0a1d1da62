//! The witness, with which two or four voters survive the loss of half of them. These calls need `root`.

use crate::doctor::Finding;
use crate::{Id, Missing};

requests! {
    /// Tells what each member knows about the witness. It works without a leader.
    "witness" Read: WitnessRequest -> Witness {
        /// Whether each member reads and writes the record now. Otherwise its view may be a minute old.
        pub check: bool,
    }

    /// Creates a record, verifies its store, and makes it the witness.
    "witness/add" LongWrite: AddWitnessRequest -> Witness {
        /// `s3://BUCKET/PATH`, or `http[s]://HOST:PORT/KEY` on a server with etcd's API.
        pub url: String,
    }

    /// Removes the witness. Its record stays in the store.
    "witness/remove" Write: RemoveWitnessRequest -> Witness {}
}

records! {
    /// The cluster's witness.
    Witness {
        /// Where its record is. `None` if there is no witness.
        pub url: Option<String>,
        /// Whether it takes the place of a voter that fails now, or has done so.
        pub has_vote: bool,
        /// The same in one sentence.
        pub summary: String,
        /// What needs attention, as `doctor` reports it.
        pub findings: Vec<Finding>,
        /// The members that have responded.
        pub members: Vec<WitnessView>,
        /// The others.
        pub missing: Vec<Missing>,
    }

    /// What one member knows about the witness.
    WitnessView {
        /// Its ID.
        pub id: Id,
        /// Its name.
        pub name: String,
        /// Whether it could take over: it can read and write the record, and that accepts its log.
        pub ready: bool,
        /// Why it cannot use the witness. `None` also until its first attempt has ended.
        pub problem: Option<String>,
        /// If it leads without a majority of an even number of voters, or alone: the members that store new writes.
        pub copies: Vec<String>,
        /// If the witness refuses it its vote: the members that have gone on without it.
        pub outdated_by: Vec<String>,
        /// The revision of its store.
        pub revision: i64,
    }
}
