// SPDX-License-Identifier: Apache-2.0
//! One connection through the network.
//!
//! Owns      its two sockets, and the parts on their way between them.
//! Holds     1. parts travel at the same time, and arrive in the order in which they were sent;
//!           2. the end of a stream travels behind its last part, and closes both sockets;
//!           3. at most [`WINDOW_BYTES`] are on their way in each direction.
//! Never     decides how long a part travels.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use crate::proxy::link::PART_BYTES_MAX;
use crate::proxy::{Direction, Shared};

/// Linux lets the window of a sender grow to this size.
const WINDOW_BYTES: usize = 4 << 20;

/// Bytes on their way. A part without bytes is the end of the stream.
struct Part {
    bytes: Vec<u8>,
    arrives_at: Instant,
}

/// Moves bytes both ways until an end closes, or the test resets the connection.
pub(super) async fn forward(
    shared: &Shared,
    mut dialler: TcpStream,
    mut target: TcpStream,
    (from, to): Direction,
    dialled_at: Instant,
) -> io::Result<()> {
    dialler.set_nodelay(true)?;
    target.set_nodelay(true)?;
    let (order, reset) = oneshot::channel();
    let round_trip = {
        let mut state = shared.state();
        state.connections.retain(|(_, order)| !order.is_closed());
        state.connections.push(((from, to), order));
        state.link((from, to)).delay + state.link((to, from)).delay
    };
    let (dialler_in, dialler_out) = dialler.split();
    let (target_in, target_out) = target.split();
    let carry_both = async {
        // The kernel has accepted the connection at once. TCP's handshake needs both directions for a round trip.
        wait_until_open(shared, (from, to), 0).await;
        wait_until_open(shared, (to, from), 0).await;
        wait_until(dialled_at + round_trip).await;
        tokio::select! {
            () = carry(shared, dialler_in, target_out, (from, to)) => {}
            () = carry(shared, target_in, dialler_out, (to, from)) => {}
        }
    };
    tokio::select! {
        () = carry_both => return Ok(()),
        _ = reset => {}
    }
    // A socket that may not linger sends a reset when it closes.
    socket2::SockRef::from(&dialler).set_linger(Some(Duration::ZERO))?;
    socket2::SockRef::from(&target).set_linger(Some(Duration::ZERO))
}

/// Returns when the end of the sender's stream has arrived.
async fn carry(shared: &Shared, mut sender: ReadHalf<'_>, mut receiver: WriteHalf<'_>, direction: Direction) {
    // The window bounds the channel.
    let window = Semaphore::new(WINDOW_BYTES);
    let (departures, mut arrivals) = mpsc::unbounded_channel();
    let send = async {
        let mut buffer = vec![0; PART_BYTES_MAX];
        loop {
            let part_bytes = shared.state().link(direction).part_bytes();
            // An error ends the stream as a close does.
            let len = sender.read(&mut buffer[..part_bytes]).await.unwrap_or(0);
            wait_until_open(shared, direction, len).await;
            window.acquire_many(len as u32).await.expect("the window is never closed").forget();
            let passage = {
                let mut state = shared.state();
                let link = state.link(direction);
                state.wire(direction).send(link, len)
            };
            let part = Part { bytes: buffer[..len].to_vec(), arrives_at: passage.arrives_at };
            assert!(departures.send(part).is_ok(), "the receiver lives until the end has arrived");
            if len == 0 {
                return;
            }
            wait_until(passage.next_part_at).await;
        }
    };
    let deliver = async {
        while let Some(mut part) = arrivals.recv().await {
            wait_until(part.arrives_at).await;
            wait_until_open(shared, direction, part.bytes.len()).await;
            if part.bytes.is_empty() {
                return;
            }
            corrupt_if_ordered(shared, &mut part.bytes, direction);
            // If the receiver has closed, its own last bytes are still on their way. They end the connection.
            if receiver.write_all(&part.bytes).await.is_ok() {
                shared.state().wire(direction).carried_bytes += part.bytes.len() as u64;
            }
            window.add_permits(part.bytes.len());
        }
    };
    tokio::join!(send, deliver);
}

/// A timer would add a millisecond even to a time that has passed.
async fn wait_until(time: Instant) {
    if time > Instant::now() {
        tokio::time::sleep_until(time).await;
    }
}

async fn wait_until_open(shared: &Shared, direction: Direction, part_bytes: usize) {
    let mut changes = shared.ways_changed.subscribe();
    while shared.state().way(direction).holds(part_bytes) {
        changes.changed().await.expect("the sender is a part of `shared`");
    }
}

/// Flips a bit in the middle of `part` if this direction has an order to corrupt.
fn corrupt_if_ordered(shared: &Shared, part: &mut [u8], direction: Direction) {
    let mut state = shared.state();
    let Some(position) = state.to_corrupt.iter().position(|ordered| *ordered == direction) else { return };
    state.to_corrupt.swap_remove(position);
    state.corrupted += 1;
    let middle = part.len() / 2;
    part[middle] ^= 0x10;
}
