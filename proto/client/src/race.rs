// SPDX-License-Identifier: Apache-2.0
//! Connects to the address or the endpoint that answers first.
//!
//! Owns      the order of the addresses, and when the next one is tried (RFC 8305).
//! Holds     an address that loses packets delays the connection by [`HEAD_START`], and does not prevent it.
//! Never     resolves a name twice, or sends anything.

use futures_util::{
    StreamExt as _,
    future::{BoxFuture, select_all},
    stream::FuturesUnordered,
};
use std::{collections::VecDeque, future::Future, io, net::SocketAddr, sync::OnceLock, time::Duration};
use tokio::{
    net::{TcpStream, lookup_host},
    time::{Instant, sleep, timeout},
};

/// How long an address is tried alone. Then the next one is tried at the same time.
pub const HEAD_START: Duration = Duration::from_millis(250);
/// When an address has refused, the others get this many times the time that the refusal took.
const RESPONSE_TIME_FACTOR: u32 = 4;
/// The maximum number of addresses of one name that are tried.
const ADDRESSES_MAX: usize = 16;
const HUNG_ATTEMPTS_MAX: usize = 8;

static RESOLVER: OnceLock<Resolver> = OnceLock::new();

/// Connects to a host and a port.
///
/// # Errors
/// If no address answers: the error of the address that failed last.
pub async fn connect(authority: &str) -> io::Result<TcpStream> {
    connect_first(resolve(authority).await?, TcpStream::connect).await
}

/// Returns the addresses of a host and a port.
pub type Resolver = fn(&str) -> BoxFuture<'_, io::Result<Vec<SocketAddr>>>;

/// Makes all clients of this process use `resolver` instead of tokio's. Only the first call counts.
pub fn set_resolver(resolver: Resolver) {
    RESOLVER.get_or_init(|| resolver);
}

/// Like [`connect`], for a caller that has resolved the name, and creates its own sockets.
///
/// # Errors
/// If no address answers: the error of the address that failed last.
pub async fn connect_resolved<F: Future<Output = io::Result<TcpStream>>>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<TcpStream> {
    connect_first(interleave_families(addresses.into_iter()), connect).await
}

/// Returns the addresses of a host and a port, in the order in which they are tried.
pub(crate) async fn resolve(authority: &str) -> io::Result<Vec<SocketAddr>> {
    Ok(match RESOLVER.get() {
        Some(resolver) => interleave_families(resolver(authority).await?.into_iter()),
        None => interleave_families(lookup_host(authority).await?),
    })
}

/// Returns the first success. Each attempt begins when the one before has failed or has had its head start.
///
/// # Errors
/// Those of all attempts, in the order in which they failed.
pub async fn first_ok<T, E>(
    attempts: impl IntoIterator<Item = impl Future<Output = Result<T, E>>>,
) -> Result<T, Vec<E>> {
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        running.extend(waiting.next());
        match timeout(HEAD_START, running.next()).await {
            Ok(Some(Ok(first))) => return Ok(first),
            Ok(Some(Err(error))) => errors.push(error),
            Ok(None) => return Err(errors),
            Err(_) => {}
        }
    }
}

/// Returns the first result, good or bad. Another attempt begins after each `head_start` without one.
pub(crate) async fn first_result<F: Future>(
    head_start: Duration,
    attempts_max: usize,
    mut attempt: impl FnMut() -> F,
) -> F::Output {
    let mut running = FuturesUnordered::new();
    loop {
        running.push(attempt());
        let is_last = running.len() >= attempts_max;
        let first =
            if is_last { Ok(running.next().await) } else { timeout(head_start, running.next()).await };
        if let Ok(Some(result)) = first {
            return result;
        }
    }
}

/// Like [`first_result`], but never runs out of attempts, because all so far may hang for good. `head_start` gets the
/// number of the attempt, from 1. The first one stays, since it may only be slow.
pub(crate) async fn first_result_of_endless<F: Future>(
    head_start: impl Fn(u32) -> Duration,
    mut attempt: impl FnMut() -> F,
) -> F::Output {
    let mut running = Vec::new();
    let mut number = 0_u32;
    loop {
        if running.len() == HUNG_ATTEMPTS_MAX {
            drop(running.remove(1));
        }
        running.push(Box::pin(attempt()));
        number = number.saturating_add(1);
        if let Ok((result, ..)) = timeout(head_start(number), select_all(&mut running)).await {
            return result;
        }
    }
}

/// Alternates between IPv4 and IPv6, and begins with the family of the first address. A name may have many addresses
/// of a family that does not work here.
fn interleave_families(addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let addresses: Vec<SocketAddr> = addresses.collect();
    let first_is_v4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let (mut first, mut second): (VecDeque<_>, VecDeque<_>) =
        addresses.into_iter().partition(|address| address.is_ipv4() == first_is_v4);
    let mut interleaved = Vec::new();
    while interleaved.len() < ADDRESSES_MAX && !(first.is_empty() && second.is_empty()) {
        interleaved.extend(first.pop_front());
        interleaved.extend(second.pop_front());
    }
    interleaved
}

/// Returns the first connection that is made. When an address fails, the next one is tried at once.
///
/// A refusal means that the host is up and nothing listens there yet. The other addresses then get only the time that
/// an answer takes. It is better that the caller tries again soon than that it waits for an address that loses
/// packets.
async fn connect_first<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut waiting = addresses.into_iter();
    let mut trying = FuturesUnordered::new();
    let mut error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    let mut grace_period = None;
    loop {
        trying.extend(waiting.next().map(|address| timed(connect(address))));
        let more = waiting.len() > 0;
        let wait = if more { Some(HEAD_START) } else { grace_period };
        tokio::select! {
            result = trying.next() => match result {
                Some((Ok(connection), _)) => return Ok(connection),
                Some((Err(failed), took)) => {
                    if failed.kind() == io::ErrorKind::ConnectionRefused {
                        grace_period = Some(HEAD_START.max(took * RESPONSE_TIME_FACTOR));
                    }
                    error = failed;
                }
                None => return Err(error),
            },
            () = sleep(wait.unwrap_or_default()), if wait.is_some() => {
                if !more {
                    return Err(error);
                }
            }
        }
    }
}

/// Adds the time that the connection took.
async fn timed<T>(connecting: impl Future<Output = io::Result<T>>) -> (io::Result<T>, Duration) {
    let begin = Instant::now();
    (connecting.await, begin.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().expect("an address")).collect()
    }

    #[test]
    fn the_families_of_a_name_take_turns() {
        let found = addresses(&["[::1]:1", "[::2]:1", "[::3]:1", "1.1.1.1:1", "1.1.1.2:1"]);
        let interleaved = addresses(&["[::1]:1", "1.1.1.1:1", "[::2]:1", "1.1.1.2:1", "[::3]:1"]);
        assert_eq!(interleave_families(found.into_iter()), interleaved);
        let many = vec![SocketAddr::from(([10, 0, 0, 1], 1)); 100];
        assert_eq!(interleave_families(many.into_iter()).len(), ADDRESSES_MAX);
    }

    /// Plays an address that answers after a time, refuses, or loses every packet.
    async fn act(port: u16) -> io::Result<u16> {
        match port {
            0 => std::future::pending().await,
            1 => Err(io::ErrorKind::ConnectionRefused.into()),
            _ => {
                sleep(Duration::from_millis(port.into())).await;
                Ok(port)
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_loses_packets_costs_a_quarter_of_a_second() {
        for (ports, expected, after_ms, tried) in [
            (vec![10], Some(10), 10, 1),
            (vec![0, 10], Some(10), 260, 2),
            (vec![0, 0, 10], Some(10), 510, 3),
            // After a refusal the next address is tried at once.
            (vec![1, 10], Some(10), 10, 2),
            // The address that was tried first may still answer first.
            (vec![300, 200], Some(300), 300, 2),
            (vec![200, 10], Some(200), 200, 1),
            (vec![1, 1], None, 0, 2),
            // A refusal means that the host is up, so the caller should try again soon.
            (vec![0, 1], None, 500, 2),
            (vec![], None, 0, 0),
        ] {
            let (begin, count) = (Instant::now(), Mutex::new(0));
            let addresses = ports.iter().map(|port| SocketAddr::from(([10, 0, 0, 1], *port))).collect();
            let connected = connect_first(addresses, |address| {
                *count.lock().expect("a number") += 1;
                act(address.port())
            });
            let (connected, took) = (connected.await.ok(), begin.elapsed().as_millis());
            let tried_addresses = *count.lock().expect("a number");
            assert_eq!((connected, took, tried_addresses), (expected, after_ms, tried), "{ports:?}");
        }
    }
}
