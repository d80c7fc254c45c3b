// SPDX-License-Identifier: Apache-2.0
//! The network of a test: connections between members, and those of clients and tools, pass through this proxy.
//!
//! Owns      a listening port for each server, at which others reach it; the link and the faults of each direction;
//!           the thread that moves the bytes, so that a test may block.
//! Holds     1. the process at the other end of a connection tells which member dialled, so a fault can affect a
//!              single direction;
//!           2. held bytes are not lost: they continue when the fault is healed, or end with their connection;
//!           3. each order to corrupt changes at most one byte.
//! Never     keeps a connection whose ends are closed.

mod connection;
mod dialler;
mod link;

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rustix::process::Pid;
use tokio::net::TcpSocket;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

pub use crate::proxy::link::Link;
use crate::proxy::link::Wire;

/// The number of a machine that is no member, such as the one on which tools run.
pub const OUTSIDE: usize = usize::MAX;

const LISTEN_BACKLOG: u32 = 1024;

/// The kernel's own buffers would hide a slow link from its sender for many seconds.
const RECEIVE_BUFFER_BYTES: u32 = 32 << 10;

/// The fault of one direction between two members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Way {
    #[default]
    Open,
    /// Nothing arrives, not even the end of a connection.
    Held,
    /// A part of more than this many bytes is held, and so is all that follows it in its connection.
    Narrow(usize),
    /// Everything arrives later by this time.
    Slow(Duration),
}

impl Way {
    fn holds(self, part_bytes: usize) -> bool {
        match self {
            Way::Open | Way::Slow(_) => false,
            Way::Held => true,
            Way::Narrow(bytes_max) => part_bytes > bytes_max,
        }
    }
}

/// A direction: the number of the sending member, then of the receiving one.
pub type Direction = (usize, usize);

#[derive(Default)]
struct NetState {
    seed: u64,
    ways: BTreeMap<Direction, Way>,
    /// The link of each direction that has none in `links`.
    default_link: Link,
    links: BTreeMap<Direction, Link>,
    wires: BTreeMap<Direction, Wire>,
    /// The direction in which each connection was dialled, and the order to reset it.
    connections: Vec<(Direction, oneshot::Sender<()>)>,
    /// Directions whose next part gets one wrong bit.
    to_corrupt: Vec<Direction>,
    corrupted: usize,
    /// The process of each member, by its number.
    pids: BTreeMap<usize, Pid>,
}

impl NetState {
    fn way(&self, direction: Direction) -> Way {
        self.ways.get(&direction).copied().unwrap_or_default()
    }

    /// Returns the link of a direction, with the delay of its fault.
    fn link(&self, direction: Direction) -> Link {
        let mut link = self.links.get(&direction).copied().unwrap_or(self.default_link);
        if let Way::Slow(delay) = self.way(direction) {
            link.delay += delay;
        }
        link
    }

    fn wire(&mut self, direction: Direction) -> &mut Wire {
        self.wires.entry(direction).or_insert_with(|| Wire::new(self.seed, direction))
    }
}

/// What the handles of a network share with its tasks.
struct Shared {
    state: Mutex<NetState>,
    ways_changed: watch::Sender<()>,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, NetState> {
        self.state.lock()
    }
}

/// A runtime that may be dropped inside another one.
struct BackgroundRuntime(Option<Runtime>);

impl Drop for BackgroundRuntime {
    fn drop(&mut self) {
        self.0.take().expect("it is dropped once").shutdown_background();
    }
}

/// The network. Its ports and connections close with its last handle.
#[derive(Clone)]
pub struct Net {
    shared: Arc<Shared>,
    runtime: Arc<BackgroundRuntime>,
}

impl std::fmt::Debug for Net {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Net")
    }
}

impl Default for Net {
    fn default() -> Net {
        Net::with_seed(0)
    }
}

impl Net {
    /// Returns a network without delays or faults. The seed chooses the jitter of later links.
    ///
    /// # Panics
    /// If it gets no thread.
    pub fn with_seed(seed: u64) -> Net {
        let state = Mutex::new(NetState { seed, ..NetState::default() });
        let runtime =
            Builder::new_multi_thread().worker_threads(1).max_blocking_threads(1).enable_all().build();
        Net {
            shared: Arc::new(Shared { state, ways_changed: watch::Sender::new(()) }),
            runtime: Arc::new(BackgroundRuntime(Some(runtime.expect("a thread for the network")))),
        }
    }

    /// Forwards connections to member `to`, which listens at `port`. Returns the port that the other members dial.
    ///
    /// # Errors
    /// If the loopback has no free port.
    pub async fn expose(&self, to: usize, port: u16) -> io::Result<u16> {
        self.expose_peer(to, port)
    }

    /// Does what [`Net::expose`] does, for a caller without a runtime.
    ///
    /// # Errors
    /// If the loopback has no free port.
    pub fn expose_peer(&self, to: usize, port: u16) -> io::Result<u16> {
        self.listen(None, to, port)
    }

    /// Forwards connections to the server `to`, which listens at `port`. They all count as coming from `from`.
    /// Returns the port to dial.
    ///
    /// # Errors
    /// If the loopback has no free port.
    pub fn expose_to(&self, from: usize, to: usize, port: u16) -> io::Result<u16> {
        self.listen(Some(from), to, port)
    }

    /// Records that member `number` now runs as process `pid`.
    pub fn runs(&self, number: usize, pid: Pid) {
        self.shared.state().pids.insert(number, pid);
    }

    /// Sets the link of all directions that have none of their own.
    pub fn set_all_links(&self, link: Link) {
        self.shared.state().default_link = link;
    }

    /// Gives directions a link of their own. Bytes on their way keep their time of arrival.
    pub fn set_links(&self, directions: impl IntoIterator<Item = Direction>, link: Link) {
        self.shared.state().links.extend(directions.into_iter().map(|direction| (direction, link)));
    }

    /// Sets the fault of directions. A cut also holds the bytes on their way.
    pub fn set(&self, directions: impl IntoIterator<Item = Direction>, way: Way) {
        self.shared.state().ways.extend(directions.into_iter().map(|direction| (direction, way)));
        self.shared.ways_changed.send_replace(());
    }

    /// Ends all faults. The links stay as they are.
    pub fn heal(&self) {
        let mut state = self.shared.state();
        state.ways.clear();
        state.to_corrupt.clear();
        drop(state);
        self.shared.ways_changed.send_replace(());
    }

    /// Resets both ends of each connection that carries one of these directions. Returns their number.
    pub fn reset(&self, directions: impl IntoIterator<Item = Direction>) -> usize {
        let directions: Vec<Direction> = directions.into_iter().collect();
        self.reset_where(|(from, to)| directions.contains(&(from, to)) || directions.contains(&(to, from)))
    }

    /// Resets all connections. Returns their number.
    pub fn reset_all(&self) -> usize {
        self.reset_where(|_| true)
    }

    /// Corrupts one bit in the next part that takes each of these directions.
    pub fn corrupt(&self, directions: impl IntoIterator<Item = Direction>) {
        self.shared.state().to_corrupt.extend(directions);
    }

    /// Returns the number of corrupted bits so far.
    pub fn corrupted(&self) -> usize {
        self.shared.state().corrupted
    }

    /// Returns the bytes that a direction has delivered so far.
    pub fn carried(&self, direction: Direction) -> u64 {
        self.shared.state().wire(direction).carried_bytes
    }

    fn reset_where(&self, is_chosen: impl Fn(Direction) -> bool) -> usize {
        let mut state = self.shared.state();
        let chosen = state.connections.extract_if(.., |(direction, _)| is_chosen(*direction));
        // A connection that has ended takes no order.
        chosen.filter_map(|(_, order)| order.send(()).ok()).count()
    }

    /// Without `from`, the process that dials tells where a connection comes from.
    fn listen(&self, from: Option<usize>, to: usize, port: u16) -> io::Result<u16> {
        let runtime = self.runtime.0.as_ref().expect("it lives as long as its handles");
        let _context = runtime.enter();
        let socket = new_socket()?;
        socket.bind(loopback(0))?;
        let listener = socket.listen(LISTEN_BACKLOG)?;
        let own_port = listener.local_addr()?.port();
        let shared = self.shared.clone();
        runtime.spawn(async move {
            while let Ok((dialler, address)) = listener.accept().await {
                let dialled_at = Instant::now();
                let shared = shared.clone();
                tokio::spawn(async move {
                    // If the server is down, the connection ends here. That happens often, and then the search for
                    // the dialling member is not needed.
                    let target = new_socket().ok()?.connect(loopback(port)).await.ok()?;
                    let from = match from {
                        Some(from) => from,
                        None => dialler::find(&shared, address.port(), own_port).await?,
                    };
                    connection::forward(&shared, dialler, target, (from, to), dialled_at).await.ok()
                });
            }
        });
        Ok(own_port)
    }
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

fn new_socket() -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    // A sender sizes its buffer by its segments, and those of the loopback have 64 KiB.
    socket2::SockRef::from(&socket).set_tcp_mss(link::SEGMENT_BYTES as u32)?;
    Ok(socket)
}
