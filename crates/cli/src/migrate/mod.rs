//! `quorate migrate`: moves from a cluster of etcd to a new one while clients keep working. It makes the data
//! directory of a new member from a snapshot, applies the old cluster's changes to it, and becomes that
//! member when the operator says so.

pub mod args;
mod following;
mod majority;
mod old;
pub mod preflight;
mod request;
mod switch;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use quorate::Owner;
use quorate_client::proxy::ClientForwarder;
use quorate_server::backup::{Snapshot, Summary};
use quorate_server::{Address, ServerConfig};
use tokio::runtime::Runtime;

use crate::client::Failure;
use crate::flags::Program;
use crate::gateway::without_scheme;
use crate::serve::{self, Listening, Start};
use crate::{notify, output, snapshot};
use args::MigrateArgs;
use following::Contents;
use old::{Member, Old, State, UNREACHABLE};
use preflight::{Problems, Source, check_source};
use request::SwitchRequest;

/// Copies the old cluster, follows it, and then runs as a server.
pub fn run(args: &MigrateArgs) -> Result<(), Failure> {
    if args.serve.is_empty() && serve::environment()?.is_empty() {
        return Err(Failure::usage(
            "say after -- what the new member is, as for `quorate serve`: --name, --data-dir, --initial-cluster, ...",
        ));
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::refused(format!("cannot start: {error}")))?;
    let mut problems = Problems::default();
    let founder = match problems.record(serve::start_of(args.serve.clone())) {
        Some(Start::Founder(config, peer_addresses)) => Some((config, peer_addresses)),
        Some(start) => {
            if let Start::Member(owner) = start {
                runtime.block_on(check_owner(&Old::new(args, None)?, &owner))?;
            }
            return serve::run(args.serve.clone(), Program::Quorate);
        }
        None => None,
    };
    let config = founder.as_ref().map(|(config, _)| &**config);
    let old = problems.record(Old::new(args, config));
    let detour = config.zip(old.as_ref()).and_then(|(config, old)| {
        let endpoints = old.members.iter().map(|member| without_scheme(&member.endpoint));
        let _entered = runtime.enter();
        let max_files = quorate_server::raise_descriptor_limit();
        let detour = ClientForwarder::new(&client_addresses(config), endpoints.collect(), max_files);
        problems.record(detour.map_err(|error| Failure::refused(error.to_string())))
    });
    let source = old
        .as_ref()
        .and_then(|old| runtime.block_on(check_source(old, config, &mut problems)));
    if let Some(config) = config.filter(|_| source.is_none()) {
        problems.check_storage(&config.data_dir, 0);
    }
    let (((config, peer_addresses), old), (detour, source)) =
        problems.or(founder.zip(old).zip(detour.zip(source)))?;

    let listeners = detour.listeners();
    let last = Move {
        config: &config,
        old: &old,
        runtime: &runtime,
        detour: RefCell::new(detour),
        paused: Cell::new(None),
        peer_addresses,
        peer_ports: RefCell::default(),
        source,
    }
    .run(args.switch)?;
    if !last.is_confirmed {
        std::thread::spawn(move || confirm(&runtime, &old, &last));
    }
    serve::run_on(args.serve.clone(), Program::Quorate, listeners)
}

/// Refuses the data of an earlier switch if the old cluster takes writes again.
async fn check_owner(old: &Old, owner: &Owner) -> Result<(), Failure> {
    match old.ask(Member::status).await {
        // The new cluster may have the old one's addresses.
        Ok(seen) if seen.state == State::Serving && seen.cluster != owner.cluster => Err(Failure::refused(
            "the data directory is that of an earlier switch, and the old cluster takes writes again. To copy it anew, remove the \
             directory. To go on with the directory, use `quorate serve`",
        )),
        _ => Ok(()),
    }
}

/// Compares the hashes after the switch, if the old cluster's took too long before it.
fn confirm(runtime: &Runtime, old: &Old, last: &Contents) {
    let revision = last.revision;
    let compared = old.ask(async |member| last.compare(member).await);
    say(&match runtime.block_on(compared) {
        Ok(true) => format!("The old cluster has the same contents at revision {revision}"),
        Ok(false) => format!("The old cluster has gone on, so nobody can confirm revision {revision}"),
        Err(failure) if failure.code == UNREACHABLE => {
            format!("Revision {revision} is not confirmed: {}", failure.message)
        }
        Err(failure) => format!(
            "Beware: {}\nTo go back without what was written since, stop all new members for good, then: quorate alarm disarm --endpoints {}",
            failure.message,
            old.endpoints()
        ),
    });
}

struct Move<'a> {
    config: &'a ServerConfig,
    old: &'a Old,
    runtime: &'a Runtime,
    detour: RefCell<ClientForwarder>,
    /// When this process began to pause the old cluster.
    paused: Cell<Option<Instant>>,
    /// Where the new member will listen for the others.
    peer_addresses: Vec<Address>,
    /// Open from the moment when the copy is ready, so that the others know.
    peer_ports: RefCell<Listening>,
    source: Source,
}

impl Move<'_> {
    fn run(&self, switch: bool) -> Result<Contents, Failure> {
        let mut request = self.runtime.block_on(async { SwitchRequest::new(switch) })?;
        self.runtime.block_on(self.begin())?;
        notify::tell("READY=1\nSTATUS=Copying; clients are passed on to the old cluster");
        let (failed, mut last) = (Cell::new(None), None);
        let keep = |failure| {
            failed.set(Some(failure));
            io::Error::other("it has not ended")
        };
        let made = Snapshot::follow(
            self.config,
            |file| self.runtime.block_on(self.fetch(file)).map_err(keep),
            |copy| {
                let followed = self.runtime.block_on(self.follow(copy, &mut request));
                last = Some(followed.map_err(keep)?);
                Ok(())
            },
        );
        if let Err(error) = made {
            let failure = failed
                .take()
                .unwrap_or_else(|| Failure::refused(error.to_string()));
            let message = format!("{}\n{}", failure.message, self.runtime.block_on(self.give_back()));
            let message = message.trim_end().to_owned();
            return Err(Failure { message, ..failure });
        }
        let last = last.expect("it was followed");
        let since = self.paused.get().map_or(String::new(), |paused| {
            format!(
                " Writes have waited for {} ms so far.",
                paused.elapsed().as_millis()
            )
        });
        say(&format!(
            "Switched over at revision {}.{since} This member starts now\n\
             The old cluster refuses writes. Stop it when no client uses its addresses any more",
            last.revision
        ));
        Ok(last)
    }

    /// Passes clients on to the old cluster, unless a new member may have switched over.
    async fn begin(&self) -> Result<(), Failure> {
        match self.old.ask(Member::status).await?.state {
            State::Serving => {}
            State::Corrupt => return Err(corrupt()),
            State::Paused if self.config.members.len() > 1 => {
                say(&self.give_back().await);
                return Ok(());
            }
            // An earlier run of this command was killed before it had switched over.
            State::Paused if quorate::is_unfinished(&self.config.data_dir) => {
                self.paused.set(Some(Instant::now()));
                say(&self.give_back().await);
            }
            State::Paused | State::Taken => return Err(taken(self.old)),
        }
        self.forward()
    }

    fn forward(&self) -> Result<(), Failure> {
        let started = self.detour.borrow_mut().pass_on();
        started.map_err(|error| Failure::refused(format!("cannot forward clients: {error}")))
    }

    async fn fetch(&self, file: &Path) -> Result<Summary, Failure> {
        let fetch = async |member: &Member| match snapshot::fetch(&member.cluster.waiting(), file).await {
            Ok(fetched) => Ok(fetched.summary),
            Err(failure) if failure.message.contains("ended early") => {
                Err(Failure::unreachable(failure.message))
            }
            Err(failure) => Err(failure),
        };
        self.old.insist(fetch).await
    }
}

/// Prints a line. Nothing depends on whether anybody can read it.
fn say(text: &str) {
    let text = output::readable_lines(text.as_bytes());
    let mut out = io::stdout().lock();
    let _ = writeln!(out, "{text}").and_then(|()| out.flush());
}

/// The error if the old cluster is paused, and not by this process.
fn taken(old: &Old) -> Failure {
    Failure::refused(format!(
        "another `quorate migrate` has switched over from this cluster. If no new member is in use, let it take writes again, \
         and run this again: quorate alarm disarm --endpoints {}",
        old.endpoints()
    ))
}

/// Members that differ cannot be copied.
fn corrupt() -> Failure {
    Failure::refused(
        "the old cluster has the alarm CORRUPT: its members have different keys, and which are right must be decided first",
    )
}

/// A cluster of Quorate has another way to move.
fn of_quorate() -> Failure {
    Failure::refused(
        "the old cluster is one of Quorate. To move it while it serves, add the new members with `quorate member add`, and \
         remove the old ones",
    )
}

/// Where clients and their monitoring will find the new member.
fn client_addresses(config: &ServerConfig) -> Vec<SocketAddr> {
    let others = config.more_ports.iter().filter_map(|port| match port.address {
        Address::Tcp(address) => Some(address),
        Address::Unix(_) => None,
    });
    // An address may be listed both with and without TLS.
    let all: BTreeSet<_> = config.listen_clients.iter().copied().chain(others).collect();
    all.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use quorate::NodeId;

    use super::*;

    #[test]
    fn an_address_that_is_listed_twice_is_bound_once() {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let mut config = ServerConfig::new(NodeId(1), 7, Default::default(), "data");
        config.listen_clients = vec![address, address];
        assert_eq!(client_addresses(&config), [address]);
    }
}
