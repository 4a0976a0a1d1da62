//! The store against models, crashes, damage and full disks. One program for all of them, since each
//! would be linked with everything below it.

mod auth;
mod bounded;
mod cache;
mod checkpoints;
mod consul;
mod consul_catalog;
mod consul_codec;
mod copies;
mod counts;
mod crash;
mod damage;
mod engine;
mod entries;
mod expiry;
mod formats;
mod large_deletes;
mod model;
mod rules;
mod space;
mod streamed;
mod support;
mod vacancies;
mod watch;
mod zookeeper;
