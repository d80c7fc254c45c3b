// SPDX-License-Identifier: Apache-2.0
//! What a connection allows its client.
//!
//! Owns      the bounds on sizes, counts and times. `budget` has those on unanswered work.
//! Holds     SECURITY.md names the same limits.

use std::time::Duration;

/// The largest payload of a frame that a client may send.
pub const FRAME_BYTES_MAX: usize = 16 << 10;
/// Large enough for a whole request of the default size, so that it does not wait for a window update.
pub const STREAM_WINDOW_BYTES: usize = 2 << 20;
/// The window of a stream from another member. It carries 16 MiB a second over round trips of 500 ms.
pub(crate) const MEMBER_STREAM_WINDOW_BYTES: usize = 8 << 20;
pub const CONNECTION_WINDOW_BYTES: usize = 16 << 20;
/// The size of every window until settings or updates change it.
pub const FIRST_WINDOW_BYTES: usize = 65_535;
/// The window of a stream while its connection is throttled. Small requests still need no window update.
pub const THROTTLED_WINDOW_BYTES: usize = 1 << 10;

/// A request with a larger list of headers gets status 431.
pub const HEAD_BYTES_MAX: usize = 64 << 10;
/// A larger list, compressed or not, ends the connection. So does one in more frames.
pub const BLOCK_BYTES_MAX: usize = 4 * HEAD_BYTES_MAX;
pub(crate) const BLOCK_FRAMES_MAX: usize = 64;
/// Each open stream may have this many bytes of headers.
pub(crate) const HEAD_BYTES_FREE: usize = 2 << 10;
/// All open streams together may have this many more. A few compressed bytes can stand for a large list.
pub(crate) const HEADS_BYTES_MAX: usize = 16 << 20;

/// Data of responses is put into frames until this much waits for the socket, unless the owner sets a higher limit.
pub const OUTPUT_BYTES: usize = 128 << 10;
/// While this much waits for the socket, the connection takes no input.
pub(crate) const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// A stream sends at most this much before the next one has its turn.
pub(crate) const TURN_BYTES: usize = 64 << 10;
/// The data of a stream counts as moving each time this much is sent, so that a trickle does not keep it alive.
pub const PROGRESS_BYTES: u64 = 16 << 10;

/// The connection remembers this many streams that it has reset, and ignores their late frames.
pub(crate) const RESET_HISTORY_MAX: usize = 1024;
/// A client may make the server reset this many streams for its errors (CVE-2025-8671).
pub(crate) const STREAM_ERRORS_MAX: u32 = 1024;

/// The two kinds of frames below are counted over this time.
pub const COUNT_PERIOD: Duration = Duration::from_secs(10);
pub(crate) const SETTINGS_MAX: u32 = 100;
pub(crate) const EMPTY_DATA_MAX: u32 = 1_000;

/// Streams that a client may reset in a burst (CVE-2023-44487). Each DATA frame of a response allows one more.
pub const RESETS_MAX: u32 = 2_000;
/// After the burst, the connection is read no faster than this. The budget of a proxy's listener lets as many through.
pub(crate) const RESETS_PER_SECOND: u32 = 4_000;
/// The reset of an older stream does not count, nor that of one that has had data. Clients cancel thousands of watches
/// at once, and the deadlines of thousands of calls pass in one election.
pub const RAPID_RESET: Duration = Duration::from_secs(1);

/// A client may send this many early pings, as in grpc-go.
pub const STRIKES_MAX: u32 = 2;
/// A client without open streams must wait this long between pings.
pub(crate) const IDLE_PING_MIN: Duration = Duration::from_secs(2 * 60 * 60);

/// The time for the preface and the client's first settings.
pub const PREFACE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection that shuts down accepts new streams until the client has heard of it, and at most for this time
/// and a round trip.
pub const NOTICE_TIMEOUT: Duration = Duration::from_secs(1);

/// A client decides how long its round trip seems, so no longer one counts.
pub(crate) const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// The limits that an operator chooses.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub streams_max: u32,
    pub pings: PingPolicy,
    pub keep_alive: Option<KeepAlive>,
}

/// How often the other end may ping.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PingPolicy {
    /// At least this long after the last ping. Earlier pings are strikes, as in grpc-go.
    Apart(Duration),
    /// At most this many pings in [`COUNT_PERIOD`]. Members use pings to test whether a connection still works, and
    /// a busy machine may deliver several at once.
    Counted(u32),
}

/// The server pings a client that was silent for `after`, and ends the connection after `timeout` more of silence.
#[derive(Clone, Copy, Debug)]
pub struct KeepAlive {
    pub after: Duration,
    pub timeout: Duration,
}
