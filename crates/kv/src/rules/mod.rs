//! The rules of the state machine [`Kv`](kv::Kv). [`entry`] applies log entries, [`apply`] executes etcd's commands,
//! [`range`] reads, [`txn`] plans transactions, [`check`] refuses requests without looking at the state, and
//! [`permission`] those that a user may not make.

pub(crate) mod apply;
pub(crate) mod changed;
pub mod check;
mod contents;
pub(crate) mod delete;
pub(crate) mod entry;
pub(crate) mod hash;
pub(crate) mod history;
pub(crate) mod kv;
pub(crate) mod list;
mod output;
mod overflow;
mod paging;
mod permission;
pub(crate) mod range;
pub(crate) mod read_view;
mod repair;
mod reserved;
pub(crate) mod salvage;
mod select;
pub(crate) mod streamed;
mod txn;
pub(crate) mod unreadable;
pub(crate) mod usage;
pub(crate) mod walk;
