//! The stores for a witness's record, from `quorate-witness`.

pub use quorate_witness::{Credentials, Location, LocationError, Stores};
