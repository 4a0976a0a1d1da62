//! [`Output`]: what the state machine returns to the request that proposed a command.

use std::fmt::Debug;
use std::sync::Arc;

use quorate_kv::{Applied, Detail, StreamedResponse};

/// Counts a view against the memory budget until its last clone is dropped.
pub(crate) type ViewCharge = Arc<dyn Debug + Send + Sync>;

/// The result of a command that has succeeded.
#[derive(Debug)]
pub struct Output {
    /// The revision and the response. A response with more than one key may be incomplete; `detail` then has all of it.
    pub applied: Applied,
    /// Boxed because most writes have none, and every output passes through the node's queues.
    pub(crate) detail: Option<Box<Kept>>,
}

/// A [`Detail`] on its way to its request.
#[derive(Debug)]
pub(crate) enum Kept {
    /// A large response. `None` if there was no memory for its view.
    Written(Option<Written>),
    /// Any other detail.
    Small(Detail),
}

/// The complete response to a write.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    pub response: StreamedResponse,
    _charge: ViewCharge,
}

impl Kept {
    /// Keeps a detail. The view of a large response is counted now, and not when its request runs again. Otherwise one
    /// batch of large writes could hold any number of views.
    pub fn new(detail: Detail, charge: impl FnOnce(&StreamedResponse) -> Option<ViewCharge>) -> Kept {
        match detail {
            Detail::Streamed(response) => Kept::Written(charge(&response).map(|charge| Written {
                response: *response,
                _charge: charge,
            })),
            small => Kept::Small(small),
        }
    }
}
