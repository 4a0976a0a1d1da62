//! The wall clock, for records that people read.

use std::time::UNIX_EPOCH;

use quorate_admin::Millis;

/// The time of day.
pub fn now_millis() -> Millis {
    let elapsed = quorate_env::wall_clock().duration_since(UNIX_EPOCH);
    elapsed.map_or(0, |elapsed| elapsed.as_millis() as Millis)
}
