// SPDX-License-Identifier: Apache-2.0
//! Handles the frames of a client.
//!
//! Owns      the input that is not handled yet, how much one turn handles, and the frames that steer a connection.
//! Holds     the result does not depend on how the bytes were cut into reads.
//! Never     looks into a request: `requests` does.

use super::{Connection, Events, InputAction, StreamEvent};
use crate::{
    budget::{FrameCost, ReadAllowance},
    error::{ConnectionError, ErrorCode},
    frame::{self, ACK, END_STREAM, Frame, FrameHeader, SETTINGS, StreamId, U31_MAX},
    guard::one_more,
    limits::{FRAME_BYTES_MAX, OUTPUT_BYTES_MAX, RAPID_RESET, STREAM_ERRORS_MAX, TURN_BYTES},
};

/// A turn may cost this many units of the budget. A small call costs one or two.
const PLENTY_UNITS: f64 = 1024.0;
/// The same for a connection that has a debt, or has had no response yet.
const LITTLE_UNITS: f64 = 64.0;
const OVERFLOW: ConnectionError = ErrorCode::FlowControl.because("a window is larger than 2 GiB");

impl Connection {
    /// Says what the owner does next about input.
    pub fn next_input(&mut self) -> InputAction {
        match self.units_of_turn() {
            Ok(units) if self.is_behind || self.spent >= units => InputAction::Yield,
            Ok(_) => InputAction::Read,
            Err(next) => next,
        }
    }

    fn units_of_turn(&mut self) -> Result<f64, InputAction> {
        if self.output_bytes() >= OUTPUT_BYTES_MAX {
            return Err(InputAction::Write);
        }
        if let Some(time) = self.resets.pause(self.now) {
            return Err(InputAction::WaitUntil(time));
        }
        match self.budget.as_mut().map_or(ReadAllowance::Plenty, |budget| budget.allowance(self.now)) {
            ReadAllowance::Plenty => Ok(PLENTY_UNITS),
            ReadAllowance::Little => Ok(LITTLE_UNITS),
            ReadAllowance::NothingUntil(time) => Err(InputAction::WaitUntil(time)),
        }
    }

    /// Handles as many frames as this turn allows, and keeps the rest. The owner passes new bytes only after
    /// [`InputAction::Read`].
    ///
    /// # Errors
    /// If the connection must end. The output then tells the client why.
    pub fn receive(&mut self, bytes: &[u8], events: Events<'_>) -> Result<(), ConnectionError> {
        if !bytes.is_empty() {
            self.lifecycle.record_activity(self.now);
        } else if !self.is_behind {
            return Ok(());
        }
        let mut buffered = std::mem::take(&mut self.input);
        let mut input = if buffered.is_empty() {
            bytes
        } else {
            buffered.extend_from_slice(bytes);
            &buffered
        };
        self.is_behind = self.frames(&mut input, events).map_err(|error| self.fail(error))?;
        // Input that has not moved stays where it is. A frame may arrive byte by byte.
        self.input = if input.len() == buffered.len() { buffered } else { input.to_vec() };
        Ok(())
    }

    /// Returns true if the turn ended before the input did.
    fn frames(&mut self, input: &mut &[u8], events: Events<'_>) -> Result<bool, ConnectionError> {
        let len = self.preface.len().min(input.len());
        if len > 0 && self.preface.split_off(..len) != input.split_off(..len) {
            return Err(
                ErrorCode::Protocol.because("the connection does not begin with the preface of HTTP/2")
            );
        }
        let units = self.units_of_turn().unwrap_or(0.0);
        while self.spent < units {
            let Some((header, frame)) = frame::read(input)? else { return Ok(false) };
            if !matches!(frame, Frame::Reset) {
                self.guard.count(header, self.streams.is_empty(), self.now)?;
            } else if !self.may_cancel(header.stream) {
                self.resets.count(self.now);
            }
            self.on_frame(header, frame, events)?;
        }
        Ok(!input.is_empty())
    }

    fn may_cancel(&self, id: StreamId) -> bool {
        self.streams
            .get(&id)
            .is_some_and(|stream| stream.sent_bytes > 0 || self.now - stream.waits_since >= RAPID_RESET)
    }

    pub(super) fn charge(&mut self, cost: FrameCost) {
        self.spent += cost.units();
        if let Some(budget) = &mut self.budget {
            budget.charge(cost);
        }
    }

    fn on_frame(
        &mut self,
        header: FrameHeader,
        frame: Frame<'_>,
        events: Events<'_>,
    ) -> Result<(), ConnectionError> {
        let id = header.stream;
        if self.lifecycle.greeting_due.take().is_some() && !matches!(frame, Frame::Settings(_)) {
            return Err(ErrorCode::Protocol.because("the first frame is not SETTINGS"));
        }
        if let Some(fragments) = self.fragments.take() {
            return self.on_continuation(fragments, header, frame, events);
        }
        match frame {
            Frame::Headers(fragment) => return self.on_headers(header, fragment, events),
            Frame::Continuation(_) => {
                return Err(ErrorCode::Protocol.because("a CONTINUATION follows no headers"));
            }
            Frame::WindowUpdate(bytes) if id == 0 => self.on_connection_window(bytes)?,
            Frame::Data(_) | Frame::WindowUpdate(_)
                if !self.has_grpc && (id > self.last_stream || id.is_multiple_of(2)) =>
            {
                return Err(ErrorCode::Protocol.because("a frame names a stream that was never opened"));
            }
            Frame::Data(bytes) => {
                self.charge(FrameCost::Data(bytes.len(), header.has(END_STREAM)));
                return self.on_data(header, bytes, events);
            }
            // gRPC's C core resets a call that was cancelled before its headers went out, even its first one.
            Frame::Reset => {
                if self.close(id).is_some() {
                    events(id, StreamEvent::Reset);
                }
            }
            Frame::WindowUpdate(bytes) => self.on_stream_window(id, bytes, events)?,
            Frame::Settings(settings) => self.on_settings(settings)?,
            Frame::Ping(payload) if header.has(ACK) => self.on_pong(payload),
            Frame::Ping(payload) => self.on_ping(payload),
            Frame::Ignored if header.kind == SETTINGS => self.on_settings_confirmed(),
            Frame::Ignored => {}
        }
        self.charge(FrameCost::Other);
        Ok(())
    }

    /// Ends one stream for an error of the client.
    pub(super) fn reject(
        &mut self,
        id: StreamId,
        code: ErrorCode,
        events: Events<'_>,
    ) -> Result<(), ConnectionError> {
        if self.close(id).is_some() {
            events(id, StreamEvent::Reset);
        }
        self.write_reset(id, code);
        one_more(&mut self.stream_errors, STREAM_ERRORS_MAX, "too_many_internal_resets")
    }

    fn on_connection_window(&mut self, bytes: u32) -> Result<(), ConnectionError> {
        if bytes == 0 {
            return Err(ErrorCode::Protocol.because("a window update adds nothing"));
        }
        grow(&mut self.send_window, bytes.into(), self.has_grpc)
    }

    fn on_stream_window(
        &mut self,
        id: StreamId,
        bytes: u32,
        events: Events<'_>,
    ) -> Result<(), ConnectionError> {
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        if bytes == 0 {
            return self.reject(id, ErrorCode::Protocol, events);
        }
        if grow(&mut stream.send_window, bytes.into(), self.has_grpc).is_err() {
            return self.reject(id, ErrorCode::FlowControl, events);
        }
        stream.join(id, &mut self.queue);
        Ok(())
    }

    fn on_settings(&mut self, settings: &[[u8; 6]]) -> Result<(), ConnectionError> {
        let window_before = self.first_send_window;
        for &[a, b, value @ ..] in settings {
            match (u16::from_be_bytes([a, b]), u32::from_be_bytes(value) as usize) {
                (frame::HEADER_TABLE_SIZE, bytes) => self.output.encoder.limit(bytes),
                (frame::INITIAL_WINDOW_SIZE, bytes) if bytes > U31_MAX as usize => return Err(OVERFLOW),
                (frame::INITIAL_WINDOW_SIZE, bytes) => self.first_send_window = bytes as i64,
                (frame::MAX_FRAME_SIZE, bytes @ FRAME_BYTES_MAX..=0xff_ffff) => {
                    self.send_frame_bytes = bytes.min(TURN_BYTES);
                }
                (frame::MAX_FRAME_SIZE, _) | (frame::ENABLE_PUSH, 2..) => {
                    return Err(ErrorCode::Protocol.because("a setting is out of its range"));
                }
                _ => {}
            }
        }
        self.output.frame(SETTINGS, ACK, 0, &[]);
        if self.first_send_window != window_before {
            let queued = self.queue.len();
            for (&id, stream) in &mut self.streams {
                grow(&mut stream.send_window, self.first_send_window - window_before, self.has_grpc)?;
                stream.join(id, &mut self.queue);
            }
            // The order of the map is random, and the same input must give the same output.
            self.queue.make_contiguous()[queued..].sort_unstable();
        }
        Ok(())
    }
}

fn grow(window: &mut i64, bytes: i64, may_overflow: bool) -> Result<(), ConnectionError> {
    *window = window.saturating_add(bytes);
    if *window > U31_MAX.into() && !may_overflow { Err(OVERFLOW) } else { Ok(()) }
}
