// SPDX-License-Identifier: Apache-2.0
//! Turns responses into frames.
//!
//! Owns      the client's windows, and the turns of the streams.
//! Holds     1. a stream keeps at most one piece of data, so its owner makes a response no faster than it is read;
//!           2. streams send one frame each in turn. A new response waits for one frame of each other one at most;
//!           3. a stream whose own window is shut holds up no other.
//! Never     follows the client's priorities. RFC 9113 has withdrawn them.

use super::{AfterData, Connection, Events, StallPolicy, StreamEvent, StreamState};
use crate::{
    error::ErrorCode,
    frame::{DATA, END_STREAM, StreamId},
    hpack::HeaderBlock,
    limits::{OUTPUT_BYTES, OUTPUT_BYTES_MAX, PROGRESS_BYTES},
};
use bytes::Bytes;
use std::{collections::VecDeque, time::Duration};

impl Connection {
    /// Sends the headers of a response. With `ends` they are the whole response.
    pub fn respond(&mut self, id: StreamId, head: &HeaderBlock, ends: bool) {
        if self.streams.contains_key(&id) {
            self.output.headers(id, head, if ends { END_STREAM } else { 0 });
            self.response_bytes = self.output_bytes();
            if ends {
                self.finish(id);
            }
        }
    }

    /// Sends data of a response, which may be empty, and what follows it. Returns true if the stream takes more data
    /// at once. Otherwise the owner waits for [`StreamEvent::Drained`].
    ///
    /// # Panics
    /// If the owner has not waited.
    pub fn send(&mut self, id: StreamId, data: Bytes, then: AfterData, stall_policy: StallPolicy) -> bool {
        let Some(stream) = self.streams.get_mut(&id) else { return false };
        assert!(stream.unsent.is_empty(), "a stream takes data only after it has sent the last");
        if data.is_empty() {
            if let AfterData::End = then {
                self.output.frame(DATA, END_STREAM, id, &[]);
            }
            return self.follow(id, then);
        }
        self.unsent_bytes += data.len();
        stream.unsent = data;
        stream.then = then;
        stream.stall_policy = stall_policy;
        stream.waits_since = self.now;
        stream.join(id, &mut self.queue);
        let mut takes_more = false;
        if self.queue == [id] {
            self.fill(&mut |_, _| takes_more = true);
        }
        takes_more
    }

    /// Returns true if [`Connection::fill`] has work.
    pub fn can_fill(&self) -> bool {
        !self.queue.is_empty() && self.send_window > 0 && !self.is_output_full()
    }

    /// Returns true if no more data is put into frames before the owner has written some.
    pub fn is_output_full(&self) -> bool {
        self.output_bytes() >= self.output_limit
    }

    /// Sets how many bytes make the output full, from [`OUTPUT_BYTES`] to half of [`OUTPUT_BYTES_MAX`].
    pub fn set_output_limit(&mut self, bytes: usize) {
        self.output_limit = bytes.clamp(OUTPUT_BYTES, OUTPUT_BYTES_MAX / 2);
    }

    /// Moves waiting data to the output, as far as the windows and the size of the output allow.
    pub fn fill(&mut self, events: Events<'_>) {
        while self.can_fill()
            && let Some(id) = self.queue.pop_front()
        {
            if self.send_frame(id).is_some_and(|then| self.follow(id, then)) {
                events(id, StreamEvent::Drained);
            }
        }
    }

    /// Gives a stream its turn. Returns what follows if that was the last of its data.
    fn send_frame(&mut self, id: StreamId) -> Option<AfterData> {
        let stream = self.streams.get_mut(&id)?;
        stream.is_queued = false;
        // New settings may have shut the window while the stream waited.
        let window =
            usize::try_from(stream.send_window.min(self.send_window)).ok().filter(|&bytes| bytes > 0)?;
        let len = stream.unsent.len().min(window).min(self.send_frame_bytes);
        let then = (len == stream.unsent.len()).then(|| std::mem::take(&mut stream.then));
        let flags = if let Some(AfterData::End) = then { END_STREAM } else { 0 };
        self.probe.count(len, self.first_send_window, &mut self.output);
        self.output.data(flags, id, &mut stream.unsent, len);
        if then.is_some() {
            // Even an empty view would keep the memory.
            stream.unsent = Bytes::new();
        }
        stream.send_window -= len as i64;
        stream.sent_bytes += len as u64;
        if stream.sent_bytes % PROGRESS_BYTES < len as u64 {
            stream.waits_since = self.now;
        }
        stream.join(id, &mut self.queue);
        self.send_window -= len as i64;
        self.unsent_bytes -= len;
        self.response_bytes = self.output_bytes();
        self.has_answered = true;
        self.resets.forgive_one();
        if let Some(budget) = &mut self.budget {
            budget.pay(len);
        }
        then
    }

    /// Returns true if the stream stays open.
    fn follow(&mut self, id: StreamId, then: AfterData) -> bool {
        match then {
            AfterData::More => return true,
            AfterData::End => self.finish(id),
            AfterData::Trailers(trailers) => self.respond(id, &trailers, true),
        }
        false
    }

    /// Closes a stream whose response is complete. A client that is still sending is asked to stop.
    fn finish(&mut self, id: StreamId) {
        if self.close(id).is_some_and(|stream| stream.receiving.is_some()) {
            self.write_reset(id, ErrorCode::NoError);
        }
    }

    /// Resets the streams with [`StallPolicy::Limited`] whose data has not moved for `limit`. The code is not
    /// CANCEL, because etcd's Go client would then send the request again, which may be a write. It looks at every stream.
    pub fn abandon(&mut self, limit: Duration, events: Events<'_>) {
        for id in self.stalled(limit, |stream| stream.stall_policy == StallPolicy::Limited) {
            self.reset(id, ErrorCode::Internal);
            events(id, StreamEvent::Reset);
        }
    }

    /// Resets streams whose own window has been shut for `limit`, until those that are left have less than `bytes`
    /// unsent. It looks at every stream.
    pub fn shed(&mut self, limit: Duration, bytes: usize, events: Events<'_>) {
        for id in self.stalled(limit, |stream| stream.send_window <= 0) {
            if self.unsent_bytes >= bytes {
                self.reset(id, ErrorCode::EnhanceYourCalm);
                events(id, StreamEvent::Reset);
            }
        }
    }

    /// Resets the streams that have more than `bytes` unsent, and whose data has not moved for `limit`. gRPC's clients
    /// take the code for a failure of the server, and resume their watches. It looks at every stream.
    pub fn evict(&mut self, limit: Duration, bytes: usize, events: Events<'_>) {
        for id in self.stalled(limit, |stream| stream.unsent.len() > bytes) {
            self.reset(id, ErrorCode::Internal);
            events(id, StreamEvent::Reset);
        }
    }

    /// Returns chosen streams whose data has not moved for `limit`, those with the most data first.
    fn stalled(&self, limit: Duration, is_chosen: impl Fn(&StreamState) -> bool) -> Vec<StreamId> {
        let is_late =
            |stream: &StreamState| !stream.unsent.is_empty() && self.now - stream.waits_since >= limit;
        let late = self.streams.iter().filter(|(_, stream)| is_late(stream) && is_chosen(stream));
        let mut late: Vec<_> = late.map(|(&id, stream)| (stream.unsent.len(), id)).collect();
        late.sort_unstable();
        late.into_iter().rev().map(|(_, id)| id).collect()
    }

    /// The bytes that wait for the socket. After [`Connection::share_payloads`], only their first slice.
    pub fn output(&self) -> &[u8] {
        self.output.slices().next().unwrap_or_default()
    }

    /// All bytes that wait for the socket, in their order. No slice is empty.
    pub fn output_slices(&self) -> impl Iterator<Item = &[u8]> {
        self.output.slices()
    }

    /// The number of bytes that wait for the socket.
    pub fn output_bytes(&self) -> usize {
        self.output.unwritten_bytes()
    }

    /// From now on, frames refer to large data instead of copying it. The owner writes
    /// [`Connection::output_slices`], and calls [`Connection::copy_payloads`] if the socket does not take them soon.
    pub fn share_payloads(&mut self) {
        self.output.is_vectored = true;
    }

    /// Returns true if the output keeps data of a response alive, even of one that has ended.
    pub fn has_shared_payloads(&self) -> bool {
        self.output.has_payloads()
    }

    /// Replaces that data with a copy of the bytes that wait.
    pub fn copy_payloads(&mut self) {
        self.output.copy_payloads();
    }

    /// Records that the socket has taken the first `len` bytes of the output.
    pub fn wrote(&mut self, len: usize) {
        if self.output_bytes() >= OUTPUT_BYTES_MAX {
            // The connection is not read now, so this is the only sign of life.
            self.lifecycle.record_activity(self.now);
        }
        if self.response_bytes > 0 {
            self.guard.forgive_pings();
        }
        self.response_bytes = self.response_bytes.saturating_sub(len);
        self.output.advance(len);
        if !self.can_fill() {
            self.output.shrink();
        }
    }

    /// The data that all streams keep, because it does not fit into a window or into the output yet.
    pub fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }

    /// Returns true if any response has had data.
    pub fn has_answered(&self) -> bool {
        self.has_answered
    }
}

impl StreamState {
    /// Joins the queue if the stream has data and its window is open.
    pub(super) fn join(&mut self, id: StreamId, queue: &mut VecDeque<StreamId>) {
        if !self.is_queued && !self.unsent.is_empty() && self.send_window > 0 {
            self.is_queued = true;
            queue.push_back(id);
        }
    }
}
