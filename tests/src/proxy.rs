// SPDX-License-Identifier: Apache-2.0
//! The network between the members of a test: every connection between two members passes through this proxy.
//!
//! Owns      a listening port for each member, at which the others reach it, and the behaviour of each direction
//!           between two members.
//! Holds     1. the process at the other end of a connection tells which member dialled, so a fault can affect a
//!              single direction;
//!           2. held bytes are not lost: they continue when the fault is healed, or end with their connection;
//!           3. each order to corrupt changes at most one byte.
//! Never     keeps a connection whose ends are closed.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rustix::process::Pid;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// Bytes that are moved at a time.
const PART_BYTES: usize = 16 << 10;

/// How often to look for the dialling process, and the pause between two looks.
const TRIES: u32 = 20;
const WAIT: Duration = Duration::from_millis(25);

/// The behaviour of one direction between two members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Way {
    #[default]
    Open,
    /// Nothing arrives.
    Held,
    /// Everything arrives after this delay, one part after the other.
    Slow(Duration),
}

/// A direction: the number of the sending member, then of the receiving one.
pub type Direction = (usize, usize);

#[derive(Default)]
struct NetState {
    ways: BTreeMap<Direction, Way>,
    /// Directions whose next part gets one wrong bit.
    to_corrupt: Vec<Direction>,
    corrupted: usize,
    /// The process of each member, by its number.
    pids: BTreeMap<usize, Pid>,
}

impl std::fmt::Debug for Net {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Net")
    }
}

/// The network. It ends with its last handle, and its tasks end with the runtime.
#[derive(Clone)]
pub struct Net {
    shared: Arc<Mutex<NetState>>,
    changed: watch::Sender<u64>,
}

impl Default for Net {
    fn default() -> Net {
        Net { shared: Arc::default(), changed: watch::Sender::new(0) }
    }
}

impl Net {
    /// Forwards connections to member `to`, which listens at `port`. Returns the port that the other members dial.
    ///
    /// # Errors
    /// If the loopback has no free port.
    pub async fn expose(&self, to: usize, port: u16) -> io::Result<u16> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let own = listener.local_addr()?.port();
        let net = self.clone();
        tokio::spawn(async move {
            while let Ok((dialler, from)) = listener.accept().await {
                let net = net.clone();
                tokio::spawn(async move {
                    // If the member is down, the connection ends here. That happens often, and then the search for
                    // the dialling member is not needed.
                    let Ok(target) = TcpStream::connect(("127.0.0.1", port)).await else { return };
                    let Some(from) = net.dialler(from.port(), own).await else { return };
                    net.join(dialler, target, (from, to)).await;
                });
            }
        });
        Ok(own)
    }

    /// Records that member `number` now runs as process `pid`.
    pub fn runs(&self, number: usize, pid: Pid) {
        self.shared().pids.insert(number, pid);
    }

    /// Sets the behaviour of directions, from now on and also for bytes on their way.
    pub fn set(&self, directions: impl IntoIterator<Item = Direction>, way: Way) {
        let mut shared = self.shared();
        for direction in directions {
            shared.ways.insert(direction, way);
        }
        drop(shared);
        self.changed.send_modify(|n| *n += 1);
    }

    /// Opens all directions again.
    pub fn heal(&self) {
        let mut shared = self.shared();
        shared.ways.clear();
        shared.to_corrupt.clear();
        drop(shared);
        self.changed.send_modify(|n| *n += 1);
    }

    /// Corrupts one bit in the next part that takes each of these directions.
    pub fn corrupt(&self, directions: impl IntoIterator<Item = Direction>) {
        self.shared().to_corrupt.extend(directions);
    }

    /// Returns the number of corrupted bits so far.
    pub fn corrupted(&self) -> usize {
        self.shared().corrupted
    }

    fn shared(&self) -> MutexGuard<'_, NetState> {
        self.shared.lock().expect("no panic under it")
    }

    /// Returns the member whose process owns the connection between two ports. A new process may become known only a
    /// moment later, and a read of a busy table of sockets may skip lines, so this tries several times. `None` if the
    /// process has ended.
    async fn dialler(&self, from: u16, to: u16) -> Option<usize> {
        for _ in 0..TRIES {
            let pids = self.shared().pids.clone();
            let find_member = move || {
                let inode = inode_of(from, to)?;
                pids.into_iter().find(|(_, pid)| has_socket(*pid, &inode))
            };
            if let Some((member, _)) = tokio::task::spawn_blocking(find_member).await.ok()? {
                return Some(member);
            }
            tokio::time::sleep(WAIT).await;
        }
        None
    }

    async fn join(&self, dialler: TcpStream, target: TcpStream, (from, to): Direction) {
        let latencies = [dialler.set_nodelay(true), target.set_nodelay(true)];
        if latencies.iter().any(Result::is_err) {
            return;
        }
        let (dialler_in, dialler_out) = dialler.into_split();
        let (target_in, target_out) = target.into_split();
        // When one end closes, close the other too.
        tokio::select! {
            _ = self.carry(dialler_in, target_out, (from, to)) => {}
            _ = self.carry(target_in, dialler_out, (to, from)) => {}
        }
    }

    async fn carry(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf, way: Direction) -> io::Result<()> {
        let mut changed = self.changed.subscribe();
        let mut part = vec![0; PART_BYTES];
        loop {
            let len = from.read(&mut part).await?;
            if len == 0 {
                return Ok(());
            }
            loop {
                changed.mark_unchanged();
                let now = self.shared().ways.get(&way).copied().unwrap_or_default();
                match now {
                    Way::Open => break,
                    Way::Held => changed.changed().await.map_err(io::Error::other)?,
                    Way::Slow(delay) => {
                        tokio::time::sleep(delay).await;
                        break;
                    }
                }
            }
            self.spoil(&mut part[..len], way);
            to.write_all(&part[..len]).await?;
        }
    }

    /// Flips a bit in the middle of `part` if this direction has an order to corrupt.
    fn spoil(&self, part: &mut [u8], way: Direction) {
        let mut shared = self.shared();
        let Some(position) = shared.to_corrupt.iter().position(|ordered| *ordered == way) else { return };
        shared.to_corrupt.swap_remove(position);
        shared.corrupted += 1;
        let middle = part.len() / 2;
        part[middle] ^= 0x10;
    }
}

/// Returns the inode of the socket between two loopback ports. Sockets to other ports may send from the same one.
fn inode_of(from: u16, to: u16) -> Option<String> {
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let ends = format!(" 0100007F:{from:04X} 0100007F:{to:04X} ");
    let line = table.lines().find(|line| line.contains(&ends))?;
    Some(line.split_whitespace().nth(9)?.to_owned())
}

fn has_socket(pid: Pid, inode: &str) -> bool {
    let socket = format!("socket:[{inode}]");
    let Ok(files) = fs::read_dir(format!("/proc/{}/fd", pid.as_raw_nonzero())) else { return false };
    files.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|to| to.to_string_lossy() == socket))
}
