//! How a process without usable data gets a place in the cluster: the leader's decision and the messages, without I/O.
//!
//! Before its node starts, such a process (the *applicant*) listens at its peer address and surveys the members. Its
//! [supervisor](crate::supervisor) decides from their replies. To get an ID it asks the leader, which connects to the
//! address that the membership has for it and decides with [`judge`].
//!
//! | Rule | Where |
//! | --- | --- |
//! | An ID that may have voted or acknowledged is replaced, by an ordinary membership change | [`judge`] |
//! | Only a place that the cluster has for the address is given out | [`place_of`] |
//! | The applicant is the process at that address, and the member is not running elsewhere | [`judge`] |
//! | Replacements are rate-limited | [`judge`], [`recent_replacements`] |

mod ids;
mod leader;
mod message;

pub use ids::{LIMIT_PERIOD, is_replacement, is_successor, keep_places, recent_replacements};
pub(crate) use ids::{describe, hash};
pub use leader::{Denial, Evidence, Grant, judge, place_of};
pub use message::{Applicant, Data, Question, Reply, View};
