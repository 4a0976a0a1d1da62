//! The instruments that put Quorate and a real etcd side by side: same machine, same disk, same load, in turn
//! within one run. The programs in `src/bin/` are thin; what they do is here.
//!
//! - [`peers`]: where the etcd comes from; [`cluster`]: real server processes, ended whatever happens
//!   ([`children`]).
//! - [`certificates`]: both with TLS.
//! - [`load`]: `quorate bench` as the load generator for both; [`probe`]: single requests, for "since when
//!   does it answer".
//! - [`client`]: load from the `etcd-client` crate; [`dataset`]: the keys that exist beforehand; [`http`]:
//!   streamed responses.
//! - [`rates`]: everyday request rates; [`lists`]: large lists under a memory limit.
//! - [`process`] and [`machine`]: what the system tells about the servers and about itself.
//! - [`scenario`], [`rounds`]: the loads, measured round by round; [`filled`]: after 500,000 puts; [`sweep`]
//!   and [`growth`]: how cost grows; [`threads`]: the busiest thread; [`failover`]: gaps in service;
//!   [`kubernetes`]: its load; [`many`]: puts beside many other clients; [`space`]: puts while a cluster
//!   gives space back.
//! - [`survey`]: many kinds of work on one member, to find the slow ones.
//! - [`suite`]: all measurements of docs/performance.md in one run.
//! - [`options`]: what all programs are told on the command line, and the bench made of it.
//! - [`results`]: the figures, as written to a file; [`stats`]: medians of ratios; [`goals`]: the figures to
//!   reach; [`table`], [`svg`], [`charts`], [`plots`], [`headlines`], [`report`]: what people see.
//! - [`floor`]: a service that does nothing, to know what gRPC alone costs.
//!
//! How the algorithm alone compares is measured by the package beside this one.

pub mod certificates;
pub mod charts;
pub mod children;
pub mod client;
pub mod cluster;
pub mod dataset;
pub mod failover;
pub mod filled;
pub mod floor;
pub mod goals;
pub mod growth;
pub mod headlines;
pub mod http;
pub mod kubernetes;
pub mod lists;
pub mod load;
pub mod machine;
pub mod many;
pub mod options;
pub mod peers;
pub mod plots;
pub mod probe;
pub mod process;
pub mod rates;
pub mod report;
pub mod results;
pub mod rounds;
pub mod scenario;
pub mod space;
pub mod stats;
pub mod suite;
pub mod survey;
pub mod svg;
pub mod sweep;
pub mod table;
pub mod threads;
