//! Sessions under oversized and mutated requests.

mod limits;
mod mutated_requests;
