// SPDX-License-Identifier: Apache-2.0
//! Turns headers and data into requests.
//!
//! Owns      the header block that is arriving, and the decision whether a stream opens.
//! Holds     1. every block is decoded, even one for a refused stream, because it may change the table;
//!           2. the owner hears `End` only for a body of the promised length.
//! Never     passes on the trailers of a request. No call has any.

use super::{AfterData, Connection, Events, StallPolicy, StreamEvent, StreamState};
use crate::{
    budget::FrameCost,
    error::{ConnectionError, ErrorCode},
    frame::{END_HEADERS, END_STREAM, Frame, FrameHeader, StreamId},
    head::{RequestHead, are_regular},
    hpack::{HeaderBlock, HeaderFields, literal},
    limits::{BLOCK_BYTES_MAX, BLOCK_FRAMES_MAX, HEAD_BYTES_FREE, HEAD_BYTES_MAX, HEADS_BYTES_MAX},
    window::ReceiveWindow,
};
use bytes::Bytes;

/// The beginning of a header block.
pub(super) struct HeaderFragments {
    first: FrameHeader,
    bytes: Vec<u8>,
    frames: usize,
}

impl Connection {
    /// Takes back the headers of a request that has begun. The next request then allocates none.
    pub fn recycle(&mut self, head: RequestHead) {
        self.decoder.recycle(head.into_fields());
    }

    pub(super) fn on_headers(
        &mut self,
        header: FrameHeader,
        fragment: &[u8],
        events: Events<'_>,
    ) -> Result<(), ConnectionError> {
        if header.stream.is_multiple_of(2) {
            return Err(ErrorCode::Protocol.because("the streams of a client must have odd numbers"));
        }
        if header.has(END_HEADERS) {
            return self.on_block(header, fragment, events);
        }
        self.fragments = Some(HeaderFragments { first: header, bytes: fragment.to_vec(), frames: 1 });
        Ok(())
    }

    pub(super) fn on_continuation(
        &mut self,
        mut block: HeaderFragments,
        header: FrameHeader,
        frame: Frame<'_>,
        events: Events<'_>,
    ) -> Result<(), ConnectionError> {
        let fragment = match frame {
            Frame::Continuation(fragment) if header.stream == block.first.stream => fragment,
            _ => return Err(ErrorCode::Protocol.because("another frame interrupts a header block")),
        };
        self.charge(FrameCost::Other);
        block.frames += 1;
        if block.frames > BLOCK_FRAMES_MAX || block.bytes.len() + fragment.len() > BLOCK_BYTES_MAX {
            return Err(ErrorCode::EnhanceYourCalm.because("too_many_continuations"));
        }
        block.bytes.extend_from_slice(fragment);
        if header.has(END_HEADERS) {
            return self.on_block(block.first, &block.bytes, events);
        }
        self.fragments = Some(block);
        Ok(())
    }

    fn on_block(
        &mut self,
        header: FrameHeader,
        block: &[u8],
        events: Events<'_>,
    ) -> Result<(), ConnectionError> {
        let id = header.stream;
        let fields = self.decoder.decode(block)?;
        // A large list costs its size, however well it is compressed.
        self.charge(FrameCost::Headers(block.len().max(fields.size().saturating_sub(HEAD_BYTES_FREE))));
        if id > self.last_stream {
            self.last_stream = id;
            return self.open(id, fields, header.has(END_STREAM), events);
        }
        match self.streams.get(&id) {
            Some(stream) if stream.receiving.is_none() => self.reject(id, ErrorCode::StreamClosed, events),
            Some(_) if header.has(END_STREAM) && are_regular(&fields, 0, false) => {
                self.end_request(id, events)
            }
            Some(_) => self.reject(id, ErrorCode::Protocol, events),
            None if self.were_reset.contains(&id) => Ok(()),
            None if id == self.last_stream => {
                Err(ErrorCode::StreamClosed.because("headers name a closed stream"))
            }
            None => Err(ErrorCode::Protocol.because("the numbers of new streams must grow")),
        }
    }

    fn open(
        &mut self,
        id: StreamId,
        fields: HeaderFields,
        ends: bool,
        events: Events<'_>,
    ) -> Result<(), ConnectionError> {
        let head_bytes = fields.size().saturating_sub(HEAD_BYTES_FREE);
        if self.lifecycle.is_draining()
            || self.streams.len() >= self.settings.streams_max as usize
            || self.head_bytes + head_bytes > HEADS_BYTES_MAX
        {
            self.write_reset(id, ErrorCode::RefusedStream);
            return Ok(());
        }
        if fields.size() > HEAD_BYTES_MAX {
            self.refuse_large(id, ends);
            return Ok(());
        }
        let Some(head) = RequestHead::new(fields) else {
            return self.reject(id, ErrorCode::Protocol, events);
        };
        let stream = StreamState {
            receiving: Some(ReceiveWindow::new(self.inflow.first_stream_window())),
            held: 0,
            allowed: 0,
            promised: head.content_length,
            head_bytes,
            send_window: self.first_send_window,
            unsent: Bytes::new(),
            then: AfterData::More,
            is_queued: false,
            stall_policy: StallPolicy::Endless,
            sent_bytes: 0,
            waits_since: self.now,
        };
        self.head_bytes += head_bytes;
        self.has_grpc |= head.is_grpc_call();
        self.streams.insert(id, stream);
        events(id, StreamEvent::Head(head));
        if ends { self.end_request(id, events) } else { Ok(()) }
    }

    fn refuse_large(&mut self, id: StreamId, has_ended: bool) {
        let mut block = Vec::new();
        literal(&mut block, b":status", b"431");
        self.output.headers(id, &HeaderBlock::Literal(block), END_STREAM);
        if !has_ended {
            self.write_reset(id, ErrorCode::NoError);
        }
    }

    pub(super) fn on_data(
        &mut self,
        header: FrameHeader,
        bytes: &[u8],
        events: Events<'_>,
    ) -> Result<(), ConnectionError> {
        let id = header.stream;
        if !self.inflow.window.take(header.len) {
            return Err(ErrorCode::FlowControl.because("the client has sent more than its window allows"));
        }
        self.inflow.received += header.len as u64;
        self.send_receipt();
        let Some(stream) = self.streams.get_mut(&id) else {
            self.charge(FrameCost::Other);
            self.output.window_update(0, self.inflow.refill());
            if !self.has_grpc && !self.were_reset.contains(&id) {
                self.write_reset(id, ErrorCode::StreamClosed);
            }
            return Ok(());
        };
        self.inflow.held += header.len;
        if let Err(code) = stream.accept(header.len, bytes.len()) {
            return self.reject(id, code, events);
        }
        if !bytes.is_empty() {
            events(id, StreamEvent::Data(bytes));
        }
        self.free(id, header.len - bytes.len());
        if header.has(END_STREAM) { self.end_request(id, events) } else { Ok(()) }
    }

    fn end_request(&mut self, id: StreamId, events: Events<'_>) -> Result<(), ConnectionError> {
        let stream = self.streams.get_mut(&id).expect("the caller has found the stream");
        if stream.promised.is_some_and(|missing| missing > 0) {
            return self.reject(id, ErrorCode::Protocol, events);
        }
        stream.receiving = None;
        events(id, StreamEvent::End);
        Ok(())
    }
}

impl StreamState {
    /// Counts a DATA frame. Its padding takes room in the window, and is no part of the body.
    fn accept(&mut self, padded_len: usize, len: usize) -> Result<(), ErrorCode> {
        self.held += padded_len;
        if !self.receiving.as_mut().ok_or(ErrorCode::StreamClosed)?.take(padded_len) {
            return Err(ErrorCode::FlowControl);
        }
        if let Some(promised) = &mut self.promised {
            *promised = promised.checked_sub(len as u64).ok_or(ErrorCode::Protocol)?;
        }
        Ok(())
    }
}
