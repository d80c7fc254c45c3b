// SPDX-License-Identifier: Apache-2.0
//! Reports a connection on which nothing arrives as blocked, and later ends it.
//!
//! A ping waits behind the data before it, and that takes many seconds on a slow link. So its response has no
//! deadline. Any byte shows that the peer is there, and a peer that receives data sends some every second.
//!
//! Owns      the count of checks since the last read.
//! Holds     a pause of this process counts as one check, because it has sent no ping meanwhile.
//! Never     makes the peer speak: the pings of the HTTP library do, or those of `upgrade.rs`.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, ReadBuf},
    sync::Notify,
    time::{Instant, Sleep, sleep},
};

/// The limit is divided into this many checks.
const CHECKS: u32 = 10;
/// By then, a ping has had no response for most of an election timeout.
const BLOCKED_CHECKS: u32 = CHECKS / 2;

pub(super) struct SilenceTimer {
    limit: Duration,
    silent_checks: u32,
    next_check: Pin<Box<Sleep>>,
    on_blocked: Arc<Notify>,
}

impl SilenceTimer {
    pub(super) fn new(limit: Duration, on_blocked: Arc<Notify>) -> SilenceTimer {
        SilenceTimer { limit, silent_checks: 0, next_check: Box::pin(sleep(limit / CHECKS)), on_blocked }
    }

    /// Reads from `stream`, and fails once it has been silent for the limit.
    pub(super) fn poll_read(
        &mut self,
        stream: Pin<&mut impl AsyncRead>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(read) = stream.poll_read(context, buffer) {
            self.silent_checks = 0;
            return Poll::Ready(read);
        }
        // The first check may follow the last read at once, so it does not count.
        while self.silent_checks <= CHECKS {
            ready!(self.next_check.as_mut().poll(context));
            self.silent_checks += 1;
            if self.silent_checks >= BLOCKED_CHECKS {
                self.on_blocked.notify_waiters();
            }
            self.next_check.as_mut().reset(Instant::now() + self.limit / CHECKS);
        }
        let text = format!("the peer has sent nothing for {:?}", self.limit);
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, text)))
    }
}
