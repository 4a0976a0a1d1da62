//! Finds the addresses of host names, also while name servers fail.
//!
//! When the first name server is down, glibc waits five seconds before it asks the second, which is longer than most
//! callers wait. So a lookup runs to its end on a thread of its own, and its result serves the next attempt. While a
//! lookup is slow or fails, callers get the last addresses that were found. Those are forgotten only when a name
//! server says that the name has none, because they may then belong to another host.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout_at};

/// A lookup that takes longer is slow.
const SLOW: Duration = Duration::from_millis(250);
/// For this long after a lookup, its addresses are used without another one.
const FRESH: Duration = Duration::from_secs(1);
/// Each lookup blocks a thread, and cannot be canceled.
const MAX_LOOKUPS: usize = 256;
/// Clients choose the names of service checks, so their number needs a limit.
const MAX_NAMES: usize = 16 << 10;

/// Why a lookup has found no address.
#[derive(Clone, Debug)]
enum Failure {
    /// A name server has said that there is none.
    NoAddress(String),
    /// No name server has answered, or the lookup could not be made.
    Temporary(String),
}

/// At least one address, each with the port 0.
type Answer = Result<Vec<SocketAddr>, Failure>;
type AskSystem = dyn Fn(&str) -> Answer + Send + Sync;

/// See the module. Clones share their lookups and addresses.
#[derive(Clone)]
pub struct Resolver {
    names: Arc<Mutex<BTreeMap<String, Name>>>,
    threads: Arc<Semaphore>,
    ask: Arc<AskSystem>,
}

/// What is known about a name. It has addresses, a running lookup, or both.
#[derive(Default)]
struct Name {
    /// The last addresses that were found, and when.
    found: Option<(Vec<SocketAddr>, Instant)>,
    running: Option<Running>,
}

#[derive(Clone, Debug)]
struct Running {
    began: Instant,
    answer: watch::Receiver<Option<Answer>>,
}

/// A lookup that has begun, or that was not needed.
#[derive(Debug)]
pub struct Lookup {
    known: Option<Vec<SocketAddr>>,
    running: Option<Running>,
}

impl Default for Resolver {
    fn default() -> Resolver {
        Resolver::new(Arc::new(ask_system))
    }
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

impl Resolver {
    fn new(ask: Arc<AskSystem>) -> Resolver {
        Resolver {
            names: Arc::default(),
            threads: Arc::new(Semaphore::new(MAX_LOOKUPS)),
            ask,
        }
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<String, Name>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a lookup, or joins the one that runs. This waits only if the name has no known address and too many
    /// other names are being looked up.
    pub async fn look_up(&self, host: &str) -> Lookup {
        let host = host.trim_matches(['[', ']']);
        if let Ok(ip) = host.parse() {
            return Lookup {
                known: Some(vec![SocketAddr::new(ip, 0)]),
                running: None,
            };
        }
        let mut permit = self.threads.clone().try_acquire_owned().ok();
        loop {
            if let Some(lookup) = self.begin(host, permit) {
                return lookup;
            }
            permit = self.threads.clone().acquire_owned().await.ok();
        }
    }

    /// Returns `None` if nothing is known about the name and there is no permit for a thread.
    fn begin(&self, host: &str, permit: Option<OwnedSemaphorePermit>) -> Option<Lookup> {
        let mut names = self.names();
        if !names.contains_key(host) {
            permit.as_ref()?;
            forget_oldest(&mut names);
        }
        let name = names.entry(host.to_owned()).or_default();
        let is_fresh = name.found.as_ref().is_some_and(|(_, at)| at.elapsed() < FRESH);
        let permit = permit.filter(|_| !is_fresh && name.running.is_none());
        let to_start = permit.map(|permit| {
            let (sender, answer) = watch::channel(None);
            let began = Instant::now();
            name.running = Some(Running { began, answer });
            (permit, sender)
        });
        let lookup = Lookup {
            known: name.found.as_ref().map(|(addresses, _)| addresses.clone()),
            running: name.running.clone(),
        };
        drop(names);
        if let Some((permit, sender)) = to_start {
            self.start(host, permit, sender);
        }
        Some(lookup)
    }

    /// Tokio's blocking pool will not do: a runtime that shuts down waits for it, and it also writes files.
    fn start(&self, host: &str, permit: OwnedSemaphorePermit, sender: watch::Sender<Option<Answer>>) {
        let (resolver, name, to_callers) = (self.clone(), host.to_owned(), sender.clone());
        let started = quorate_env::thread::spawn("quorate-lookup", async move {
            resolver.finish(&name, (resolver.ask)(&name), &to_callers);
            drop(permit);
        });
        if let Err(error) = started {
            self.finish(host, Err(Failure::Temporary(error.to_string())), &sender);
        }
    }

    fn finish(&self, host: &str, answer: Answer, to_callers: &watch::Sender<Option<Answer>>) {
        let mut names = self.names();
        let before = names.remove(host).expect("a running lookup is not forgotten");
        let found = match &answer {
            Ok(addresses) => Some((addresses.clone(), Instant::now())),
            Err(Failure::Temporary(_)) => before.found,
            Err(Failure::NoAddress(_)) => None,
        };
        if found.is_some() {
            names.insert(host.to_owned(), Name { found, running: None });
        }
        to_callers.send_replace(Some(answer));
    }
}

/// Makes space for one more name.
fn forget_oldest(names: &mut BTreeMap<String, Name>) {
    if names.len() < MAX_NAMES {
        return;
    }
    let found_at = |name: &Name| name.found.as_ref().map(|(_, at)| *at);
    let mut times = Vec::from_iter(names.values().map(found_at));
    let (_, median, _) = times.select_nth_unstable(MAX_NAMES / 2);
    names.retain(|_, name| name.running.is_some() || found_at(name) > *median);
}

impl Lookup {
    /// Returns at least one address. If none is known from an earlier lookup, this waits for the name servers.
    ///
    /// # Errors
    /// If the name has no address, or if the lookup fails and no address is known.
    pub async fn addresses(self, port: u16) -> io::Result<Vec<SocketAddr>> {
        let mut addresses = match (self.known, self.running) {
            (Some(known), Some(running)) => match timeout_at(running.began + SLOW, running.answer()).await {
                Err(_) | Ok(Err(Failure::Temporary(_))) => known,
                Ok(answer) => answer?,
            },
            (None, Some(running)) => running.answer().await?,
            (known, None) => known.expect("a name has addresses or a running lookup"),
        };
        addresses.iter_mut().for_each(|address| address.set_port(port));
        Ok(addresses)
    }
}

impl Running {
    async fn answer(mut self) -> Answer {
        let answer = self.answer.wait_for(Option::is_some).await;
        answer
            .ok()
            .and_then(|it| it.clone())
            .expect("every lookup is finished")
    }
}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> io::Error {
        let (Failure::NoAddress(why) | Failure::Temporary(why)) = failure;
        io::Error::other(why)
    }
}

fn ask_system(host: &str) -> Answer {
    let hints = AddrInfoHints {
        socktype: SockType::Stream.into(),
        ..AddrInfoHints::default()
    };
    let found = dns_lookup::getaddrinfo(Some(host), None, Some(hints)).map_err(|error| {
        let failure = match error.kind() {
            LookupErrorKind::NoName | LookupErrorKind::NoData => Failure::NoAddress,
            _ => Failure::Temporary,
        };
        failure(io::Error::from(error).to_string())
    })?;
    let addresses = Vec::from_iter(found.flatten().map(|it| it.sockaddr));
    if addresses.is_empty() {
        return Err(Failure::NoAddress("the host has no address".to_owned()));
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// A resolver whose lookups wait for the test's answers.
    fn resolver() -> (Resolver, mpsc::Sender<Answer>) {
        let (answers, next) = mpsc::channel();
        let next = Mutex::new(next);
        let ask = move |_: &str| next.lock().unwrap().recv().unwrap_or_else(|_| temporary());
        (Resolver::new(Arc::new(ask)), answers)
    }

    fn at(host: u8, port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, host], port))]
    }

    fn temporary() -> Answer {
        Err(Failure::Temporary("no response".to_owned()))
    }

    async fn addresses(resolver: &Resolver, host: &str) -> Result<Vec<SocketAddr>, String> {
        let found = resolver.look_up(host).await.addresses(7).await;
        found.map_err(|error| error.to_string())
    }

    /// Makes a lookup that ends before the caller waits, after the known addresses have aged.
    async fn after(answer: Answer, resolver: &Resolver, answers: &mpsc::Sender<Answer>) -> Lookup {
        for (_, at) in resolver.names().values_mut().flat_map(|name| &mut name.found) {
            *at -= FRESH;
        }
        let lookup = resolver.look_up("a").await;
        answers.send(answer).unwrap();
        let _ = lookup.running.clone().unwrap().answer().await;
        lookup
    }

    #[tokio::test]
    async fn a_lookup_outlives_its_caller_and_serves_the_next() {
        let (resolver, answers) = resolver();
        for _ in 0..3 {
            assert!(
                timeout_at(Instant::now(), addresses(&resolver, "a"))
                    .await
                    .is_err()
            );
        }
        assert_eq!(resolver.threads.available_permits(), MAX_LOOKUPS - 1);
        answers.send(Ok(at(1, 0))).unwrap();
        assert_eq!(addresses(&resolver, "a").await, Ok(at(1, 7)));
    }

    #[tokio::test]
    async fn the_last_addresses_serve_while_a_lookup_hangs() {
        let (resolver, answers) = resolver();
        after(Ok(at(1, 0)), &resolver, &answers).await;
        after(temporary(), &resolver, &answers).await;
        assert_eq!(addresses(&resolver, "a").await, Ok(at(1, 7)));
        assert!(resolver.names()["a"].running.is_some());
    }

    #[tokio::test]
    async fn only_a_name_servers_answer_replaces_the_last_addresses() {
        let (resolver, answers) = resolver();
        let unknown = Err(Failure::NoAddress("unknown".to_owned()));
        for (answer, expected) in [
            (temporary(), None),
            (Ok(at(1, 0)), Some(at(1, 7))),
            (temporary(), Some(at(1, 7))),
            (Ok(at(2, 0)), Some(at(2, 7))),
            (unknown, None),
            (temporary(), None),
        ] {
            let lookup = after(answer, &resolver, &answers).await;
            assert_eq!(lookup.addresses(7).await.ok(), expected);
        }
        assert!(resolver.names().is_empty());
    }

    #[tokio::test]
    async fn names_that_hang_delay_no_known_name_and_no_ip_address() {
        let (resolver, answers) = resolver();
        after(Ok(at(1, 0)), &resolver, &answers).await;
        after(temporary(), &resolver, &answers).await;
        for number in 0..MAX_LOOKUPS {
            resolver.look_up(&format!("n{number}")).await;
        }
        assert!(timeout_at(Instant::now(), resolver.look_up("b")).await.is_err());
        assert_eq!(addresses(&resolver, "a").await, Ok(at(1, 7)));
        assert_eq!(
            addresses(&resolver, "[::1]").await,
            Ok(vec!["[::1]:7".parse().unwrap()])
        );
    }

    #[test]
    fn the_number_of_names_is_limited() {
        let (mut names, start) = (BTreeMap::new(), Instant::now());
        for number in 0..3 * MAX_NAMES as u32 {
            forget_oldest(&mut names);
            let found = Some((at(1, 0), start + FRESH * number));
            names.insert(number.to_string(), Name { found, running: None });
            assert!(names.len() <= MAX_NAMES);
        }
        assert!(names.contains_key(&(3 * MAX_NAMES - 1000).to_string()));
    }

    #[test]
    fn the_system_resolves_localhost() {
        assert!(
            ask_system("localhost")
                .unwrap()
                .iter()
                .all(|it| it.ip().is_loopback())
        );
    }
}
