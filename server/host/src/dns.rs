// SPDX-License-Identifier: Apache-2.0
//! Resolves every host name of the daemon and the proxies, even while DNS is slow or down.
//!
//! Owns      the lookups, and the last good addresses of each name.
//! Holds     1. a lookup runs on a thread of its own, so its result outlives a caller that has given up;
//!           2. a name has one lookup at a time, and a peer that was resolved before delays no caller for long.
//! Never     treats an address as an identity: a certificate, a handshake or a request identifies the member.

use crate::blocking::run_blocking;
use futures_util::future::BoxFuture;
use hickory_resolver::{
    TokioResolver,
    net::NetError,
    proto::rr::{Name, RData},
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr, ToSocketAddrs as _},
    sync::{Arc, LazyLock},
    thread,
    time::{Duration, Instant},
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::{debug, info, warn};

/// Callers wait this long after the start of a lookup. Then they take the last good addresses. If there are none,
/// or they need current ones, they ask all DNS servers at once.
const LOOKUP_WAIT: Duration = Duration::from_millis(250);
/// A lookup that takes longer is logged.
const SLOW_LOOKUP: Duration = Duration::from_secs(2);
/// The maximum number of cached names.
const NAMES_MAX: usize = 256;
/// A DNS server that is asked directly has this long to respond.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// `resolv.conf` names at most this many servers.
const SERVERS_MAX: usize = 3;
/// At most this many names of an address are used.
const REVERSE_NAMES_MAX: usize = 64;

/// All dialers and listeners of the process share it. Dialers are created often, and a name must keep its last good
/// addresses and its one running lookup across them.
#[allow(clippy::disallowed_methods, reason = "each lookup has a thread of its own")]
static RESOLVER: LazyLock<Resolver> = LazyLock::new(|| {
    Resolver::new(
        |authority| Ok(authority.to_socket_addrs()?.collect()),
        |authority| Box::pin(race_name_servers(authority)),
    )
});

/// Returns the current addresses of a host and a port.
///
/// # Errors
/// If the lookup fails.
pub async fn resolve(authority: &str) -> io::Result<Vec<SocketAddr>> {
    RESOLVER.resolve_current(authority).await
}

/// Like [`resolve`], but falls back to the last good addresses. Another machine may have them by now, so the caller
/// must check who answers.
///
/// # Errors
/// If the lookup fails, and no earlier one has succeeded.
pub async fn resolve_peer(authority: &str) -> io::Result<Vec<SocketAddr>> {
    RESOLVER.resolve(authority).await
}

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;
type Race = fn(&str) -> BoxFuture<'_, Option<Vec<SocketAddr>>>;
type LookupResult = Result<Vec<SocketAddr>, Arc<io::Error>>;

struct Resolver {
    look_up: Arc<LookUp>,
    race: Race,
    names: Mutex<BTreeMap<String, Arc<Mutex<NameState>>>>,
}

#[derive(Default)]
struct NameState {
    last_good: Option<Vec<SocketAddr>>,
    running: Option<RunningLookup>,
    /// The last lookup failed or was slow, and that has been logged.
    is_troubled: bool,
}

#[derive(Clone)]
struct RunningLookup {
    began: Instant,
    result: watch::Receiver<Option<LookupResult>>,
}

impl Resolver {
    fn new(
        look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
        race: Race,
    ) -> Resolver {
        Resolver { look_up: Arc::new(look_up), race, names: Mutex::default() }
    }

    async fn resolve_current(&self, authority: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = authority.parse() {
            return Ok(vec![address]);
        }
        let lookup = self.begin_or_join(authority, &self.state_of(authority))?;
        self.finish_or_race(authority, lookup).await
    }

    async fn resolve(&self, authority: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = authority.parse() {
            return Ok(vec![address]);
        }
        let name = self.state_of(authority);
        let last_good = name.lock().last_good.clone();
        let lookup = self.begin_or_join(authority, &name);
        let Some(last_good) = last_good else { return self.finish_or_race(authority, lookup?).await };
        let Ok(lookup) = lookup else { return Ok(last_good) };
        let fresh = timeout(LOOKUP_WAIT.saturating_sub(lookup.began.elapsed()), lookup.finish()).await;
        Ok(fresh.ok().and_then(Result::ok).unwrap_or(last_good))
    }

    /// The result of the race is not kept, because a second DNS server may know other addresses than the first.
    async fn finish_or_race(&self, authority: &str, lookup: RunningLookup) -> io::Result<Vec<SocketAddr>> {
        let delay = LOOKUP_WAIT.saturating_sub(lookup.began.elapsed());
        let race = async {
            sleep(delay).await;
            (self.race)(authority).await
        };
        tokio::select! {
            biased;
            found = lookup.finish() => found.map_err(io::Error::other),
            Some(addresses) = race => Ok(addresses),
        }
    }

    fn state_of(&self, authority: &str) -> Arc<Mutex<NameState>> {
        let mut names = self.names.lock();
        if names.len() == NAMES_MAX && !names.contains_key(authority) {
            names.pop_first();
        }
        Arc::clone(names.entry(authority.to_owned()).or_default())
    }

    fn begin_or_join(&self, authority: &str, name: &Arc<Mutex<NameState>>) -> io::Result<RunningLookup> {
        let mut state = name.lock();
        if let Some(running) = &state.running {
            return Ok(running.clone());
        }
        let began = Instant::now();
        let (sender, result) = watch::channel(None);
        let look_up = Arc::clone(&self.look_up);
        let authority = authority.to_owned();
        let name = Arc::clone(name);
        thread::Builder::new().name("dns".into()).spawn(move || {
            let found = look_up(&authority).map_err(Arc::new);
            record(&name, &authority, &found, began.elapsed());
            sender.send_replace(Some(found));
        })?;
        Ok(state.running.insert(RunningLookup { began, result }).clone())
    }
}

impl RunningLookup {
    async fn finish(mut self) -> LookupResult {
        let result = self.result.wait_for(Option::is_some).await;
        result
            .ok()
            .and_then(|result| result.clone())
            .unwrap_or_else(|| Err(io::Error::other("the lookup has panicked").into()))
    }
}

/// Keeps the result of a lookup, and logs the start and the end of trouble.
fn record(name: &Mutex<NameState>, authority: &str, found: &LookupResult, took: Duration) {
    let mut state = name.lock();
    state.running = None;
    if let Ok(addresses) = found {
        state.last_good = Some(addresses.clone());
    }
    // The caller reports a name that was never resolved.
    if state.last_good.is_none() {
        return;
    }
    let is_troubled = found.is_err() || took > SLOW_LOOKUP;
    let was_troubled = std::mem::replace(&mut state.is_troubled, is_troubled);
    drop(state);
    match found {
        _ if is_troubled == was_troubled => {}
        Err(error) => {
            warn!(name = authority, %error, "a DNS lookup failed; peers keep their last good address")
        }
        Ok(_) if is_troubled => {
            warn!(name = authority, ?took, "a DNS lookup was slow; check the name servers")
        }
        Ok(_) => info!(name = authority, "DNS lookups work again"),
    }
}

/// Asks all of the machine's DNS servers at once for the addresses of a host and a port. Returns `None` if no server
/// has any.
///
/// The system's resolver waits 5 s for each server that is down. This only supplements it, because that resolver also
/// knows sources other than DNS.
async fn race_name_servers(authority: &str) -> Option<Vec<SocketAddr>> {
    let (host, port) = authority.rsplit_once(':')?;
    let port = port.parse().ok()?;
    let found = system_resolver().await.ok()?.lookup_ip(host).await.ok()?;
    let addresses = Vec::from_iter(found.iter().map(|address| SocketAddr::new(address, port)));
    (!addresses.is_empty()).then_some(addresses)
}

/// Returns a resolver that asks each of the machine's DNS servers once, and all at the same time.
#[allow(clippy::disallowed_methods, reason = "it runs on a blocking thread")]
async fn system_resolver() -> Result<TokioResolver, NetError> {
    // The builder reads `resolv.conf` and the hosts file.
    run_blocking(|| {
        let mut builder = TokioResolver::builder_tokio()?;
        builder.options_mut().timeout = SERVER_TIMEOUT;
        builder.options_mut().attempts = 1;
        builder.options_mut().num_concurrent_reqs = SERVERS_MAX;
        builder.build()
    })
    .await
}

/// Returns the names of an address in the hosts file and in DNS, or none if no DNS server is known or answers.
pub(crate) async fn names_of(address: IpAddr) -> Vec<String> {
    let found = lookup_names(address).await;
    found
        .inspect_err(|error| debug!(%address, %error, "cannot find the names of an address"))
        .unwrap_or_default()
}

async fn lookup_names(address: IpAddr) -> Result<Vec<String>, NetError> {
    let found = system_resolver().await?.reverse_lookup(Name::from(address)).await?;
    let names = found.answers().iter().filter_map(|record| match &record.data {
        RData::PTR(name) => Some(name.0.to_utf8().trim_end_matches('.').to_ascii_lowercase()),
        _ => None,
    });
    Ok(names.take(REVERSE_NAMES_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use std::sync::mpsc;

    const NAME: &str = "m1:2380";

    fn address(last: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([10, 0, 0, last], 2380))]
    }

    /// Each lookup takes the next answer that the test sends.
    fn scripted() -> (Resolver, mpsc::Sender<io::Result<Vec<SocketAddr>>>) {
        let (answers, answered) = mpsc::channel();
        let answered = Mutex::new(answered);
        let look_up =
            move |_: &str| answered.lock().recv().unwrap_or_else(|error| Err(io::Error::other(error)));
        (Resolver::new(look_up, |_| Box::pin(async { None })), answers)
    }

    /// Sends an answer to the lookup that runs, and waits until that has ended.
    async fn answer(resolver: &Resolver, send: impl FnOnce()) {
        let running = resolver.state_of(NAME).lock().running.clone().expect("a lookup runs");
        send();
        running.finish().await.ok();
    }

    #[tokio::test]
    async fn a_lookup_serves_the_next_caller_if_the_first_has_given_up() {
        let (resolver, answers) = scripted();
        assert!(resolver.resolve(NAME).now_or_never().is_none());
        answer(&resolver, || answers.send(Ok(address(1))).expect("it waits")).await;
        assert_eq!(resolver.resolve(NAME).await.ok(), Some(address(1)), "the next lookup never ends");
    }

    #[tokio::test]
    async fn a_second_server_stands_in_until_the_first_lookup_ends() {
        let (mut resolver, answers) = scripted();
        resolver.race = |_| Box::pin(async { Some(address(2)) });
        assert_eq!(resolver.resolve(NAME).await.ok(), Some(address(2)));
        answer(&resolver, || answers.send(Ok(address(1))).expect("it waits")).await;
        assert_eq!(resolver.resolve(NAME).await.ok(), Some(address(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_needs_the_current_address_asks_a_second_server_and_never_takes_the_last_good_one()
    {
        let (mut resolver, answers) = scripted();
        assert!(resolver.resolve(NAME).now_or_never().is_none());
        answer(&resolver, || answers.send(Ok(address(1))).expect("it waits")).await;
        assert!(timeout(SLOW_LOOKUP, resolver.resolve_current(NAME)).await.is_err());
        resolver.race = |_| Box::pin(async { Some(address(2)) });
        assert_eq!(resolver.resolve_current(NAME).await.ok(), Some(address(2)));
    }

    #[tokio::test]
    async fn the_last_good_address_stands_while_lookups_fail_and_until_one_finds_another() {
        let (resolver, answers) = scripted();
        let failure = || Err(io::Error::other("no server"));
        answers.send(failure()).expect("it waits");
        assert!(resolver.resolve(NAME).await.is_err());
        answers.send(Ok(address(1))).expect("it waits");
        assert_eq!(resolver.resolve(NAME).await.ok(), Some(address(1)));

        for (found, expected) in [(failure(), address(1)), (Ok(address(2)), address(2))] {
            assert_eq!(resolver.resolve(NAME).await.ok(), Some(address(1)));
            answer(&resolver, || answers.send(found).expect("it waits")).await;
            assert_eq!(resolver.resolve(NAME).await.ok(), Some(expected));
        }
    }

    #[tokio::test]
    async fn the_loopback_has_its_name_of_the_hosts_file() {
        assert!(names_of(IpAddr::from([127, 0, 0, 1])).await.contains(&"localhost".to_owned()));
    }
}
