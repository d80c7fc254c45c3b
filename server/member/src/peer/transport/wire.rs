// SPDX-License-Identifier: Apache-2.0
//! What members send each other: the handshake, batches of messages, and the frames around both.
//!
//! Owns      the paths of the peer service, its messages, and the head of each frame: gRPC's five bytes and a
//!           checksum.
//! Holds     1. a frame is never larger than its reader allows, whatever its head says;
//!           2. a frame that changed on its way is refused, so a faulty link or proxy cannot change an entry;
//!           3. the messages and entries in a frame are counted before they are decoded: two bytes can become two
//!              hundred in memory;
//!           4. each frame has an allocation of its own size, because the entries in it keep that memory until they are
//!              applied.
//! Never     decides who may connect.

use bytes::{Buf, BufMut, Bytes};
use cairn_core::replica::message::PeerMessage;
use cairn_engine::snapshot::StreamPosition;
use futures_util::stream;
use http_body::{Body, Frame};
use http_body_util::{BodyExt as _, StreamBody};
use prost::Message;
use std::time::Duration;
use tokio::{sync::mpsc, time::timeout};

/// The path for streams of messages.
pub const RAFT_STREAM: &str = "/cairn.peer.v1.Peers/Talk";
/// The path for snapshots.
pub const SNAPSHOT: &str = "/cairn.peer.v1.Peers/Snapshot";
/// The path at which a member with a corrupt store asks for another.
pub(crate) const RESEND: &str = "/cairn.peer.v1.Peers/Resend";
/// The versions of this protocol that this build speaks.
pub(crate) const PROTOCOLS: std::ops::RangeInclusive<u32> = 1..=if cfg!(feature = "next") { 2 } else { 1 };
const HEAD_BYTES: usize = SUM_AT + size_of::<u32>();
/// Where the head holds the checksum of the content.
const SUM_AT: usize = 5;

/// The first frame of a request: the sender, the receiver, and the versions that the sender speaks.
#[derive(Clone, PartialEq, Message)]
pub struct Hello {
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    #[prost(uint64, tag = "2")]
    pub from: u64,
    #[prost(uint64, tag = "3")]
    pub to: u64,
    #[prost(uint32, tag = "4")]
    pub protocol_min: u32,
    #[prost(uint32, tag = "5")]
    pub protocol_max: u32,
    #[prost(string, tag = "6")]
    pub version: String,
    /// For a snapshot: the number of the transfer, so that a broken transfer can continue. For a request for a store:
    /// 1 if the member runs.
    #[prost(uint64, tag = "7")]
    pub transfer: u64,
    /// The URLs of the sender, for a receiver that does not know it yet.
    #[prost(string, repeated, tag = "8")]
    pub peer_urls: Vec<String>,
    /// For a request for a store: the entry that the store must hold at least. For a snapshot: not 0 if it was requested.
    #[prost(uint64, tag = "9")]
    pub wanted: u64,
}

impl Hello {
    /// Makes the handshake from one member to another of its cluster, with the versions that this build speaks.
    pub fn new(cluster_id: u64, from: u64, to: u64) -> Hello {
        Hello {
            cluster_id,
            from,
            to,
            protocol_min: *PROTOCOLS.start(),
            protocol_max: *PROTOCOLS.end(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..Default::default()
        }
    }

    /// Returns the newest version that both ends speak.
    pub fn protocol(&self) -> u32 {
        self.protocol_max.min(*PROTOCOLS.end())
    }
}

/// The first frame of an answer.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Welcome {
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    #[prost(uint64, tag = "2")]
    pub member_id: u64,
    #[prost(uint32, tag = "3")]
    pub protocol: u32,
    /// For a snapshot: the position of the receiver.
    #[prost(message, optional, tag = "4")]
    pub position: Option<SnapshotPosition>,
}

/// A position in a snapshot.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct SnapshotPosition {
    #[prost(uint64, tag = "1")]
    pub frames: u64,
    #[prost(uint64, tag = "2")]
    pub pages: u64,
    #[prost(uint64, tag = "3")]
    pub page: u64,
    #[prost(uint32, tag = "4")]
    pub digest: u32,
}

impl From<StreamPosition> for SnapshotPosition {
    fn from(StreamPosition { frames, pages, page, digest }: StreamPosition) -> SnapshotPosition {
        SnapshotPosition { frames, pages, page, digest }
    }
}

impl From<SnapshotPosition> for StreamPosition {
    fn from(SnapshotPosition { frames, pages, page, digest }: SnapshotPosition) -> StreamPosition {
        StreamPosition { frames, pages, page, digest }
    }
}

/// Messages that are sent together.
#[derive(Clone, PartialEq, Message)]
pub struct MessageBatch {
    #[prost(message, repeated, tag = "1")]
    pub messages: Vec<PeerMessage>,
}

/// The maximum number of messages in one frame.
pub const MESSAGES_MAX: usize = 4096;
/// The maximum number of entries in all messages of a frame. A frame has about a mebibyte of entries, and each has at
/// least four bytes.
const ENTRIES_MAX: usize = 256 << 10;
/// The tag of the messages in a batch. `ENTRIES_TAG` is the tag of the entries in a message.
const MESSAGES_TAG: u64 = 1;
const ENTRIES_TAG: u64 = 7;

impl MessageBatch {
    /// Reads the messages of a frame.
    ///
    /// # Errors
    /// If the frame holds something else, or more than any member sends at once.
    pub fn read(bytes: Bytes) -> Result<MessageBatch, FrameError> {
        let mut messages = 0;
        let mut entries = 0;
        for_each_field(&bytes, MESSAGES_TAG, |message| {
            messages += 1;
            for_each_field(message, ENTRIES_TAG, |_| {
                entries += 1;
                Ok(())
            })?;
            if messages > MESSAGES_MAX || entries > ENTRIES_MAX {
                return Err(FrameError::TooMany);
            }
            Ok(())
        })?;
        Ok(MessageBatch::decode(bytes)?)
    }
}

/// Calls `take` for each part of a message that has the tag `wanted`. Skips fields only if their kind occurs in these
/// messages, and refuses all other kinds.
fn for_each_field<'a>(
    mut bytes: &'a [u8],
    wanted: u64,
    mut take: impl FnMut(&'a [u8]) -> Result<(), FrameError>,
) -> Result<(), FrameError> {
    while !bytes.is_empty() {
        let key = varint(&mut bytes)?;
        let len = match key & 7 {
            0 => {
                // The decoder checks the number.
                let last = bytes.iter().position(|byte| *byte < 0x80).ok_or(FrameError::Broken)?;
                bytes = &bytes[last + 1..];
                continue;
            }
            1 => 8,
            2 => usize::try_from(varint(&mut bytes)?).unwrap_or(usize::MAX),
            5 => 4,
            _ => return Err(FrameError::Broken),
        };
        let part = bytes.split_off(..len).ok_or(FrameError::Broken)?;
        if key >> 3 == wanted {
            take(part)?;
        }
    }
    Ok(())
}

#[inline(always)]
fn varint(bytes: &mut &[u8]) -> Result<u64, FrameError> {
    // Each key has one byte.
    if let [byte @ ..0x80, rest @ ..] = *bytes {
        *bytes = rest;
        return Ok((*byte).into());
    }
    prost::encoding::decode_varint(bytes).map_err(FrameError::Decode)
}

/// Encodes a message with its head.
pub fn frame(message: &impl Message) -> Bytes {
    let mut out = headed(message.encoded_len());
    message.encode_raw(&mut out);
    summed(out)
}

/// Puts the same head before other bytes, such as a piece of a snapshot.
pub fn raw_frame(piece: &[u8]) -> Bytes {
    let mut out = headed(piece.len());
    out.extend_from_slice(piece);
    summed(out)
}

/// Writes the checksum of the content into the head.
fn summed(mut frame: Vec<u8>) -> Bytes {
    let sum = crc32fast::hash(&frame[HEAD_BYTES..]);
    frame[SUM_AT..HEAD_BYTES].copy_from_slice(&sum.to_be_bytes());
    frame.into()
}

/// A `Vec` takes single bytes with fewer instructions than a `BytesMut`.
fn headed(bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEAD_BYTES + bytes);
    out.put_u8(0);
    out.put_u32(u32::try_from(bytes).expect("messages and pieces are bounded far below"));
    out.put_u32(0);
    out
}

/// Makes a body of the frames that arrive on `frames`. It ends when their sender is dropped.
pub fn body<E>(frames: mpsc::Receiver<Bytes>) -> impl Body<Data = Bytes, Error = E> {
    let next = |mut frames: mpsc::Receiver<Bytes>| async {
        frames.recv().await.map(|bytes| (Ok(Frame::data(bytes)), frames))
    };
    StreamBody::new(stream::unfold(frames, next))
}

/// Why a stream of frames ended early.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    #[error("{0}")]
    Body(String),
    #[error("a frame of {found} bytes, more than {max}")]
    TooLarge { found: usize, max: usize },
    #[error("a frame that was cut, or is packed")]
    Broken,
    #[error("a frame of more than {MESSAGES_MAX} messages or {ENTRIES_MAX} entries")]
    TooMany,
    #[error("a message from {from:x} to {to:x} over the connection of another member")]
    OfAnother { from: u64, to: u64 },
    #[error("a frame that changed on its way: its checksum is {found:#010x}, and was {stated:#010x}")]
    Changed { stated: u32, found: u32 },
    #[error("an unexpected frame: {0}")]
    Decode(#[from] prost::DecodeError),
}

/// The frames of a body.
pub struct FrameReader<B> {
    body: B,
    /// The beginning of the next frame, with its head.
    buffer: Vec<u8>,
    /// The bytes that have arrived after those.
    unread: Bytes,
    bytes_max: usize,
}

impl<B: Body<Data = Bytes> + Unpin> FrameReader<B>
where
    B::Error: std::fmt::Display,
{
    /// Sets the largest size of the frames from now on.
    pub fn allow(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    pub fn new(body: B, bytes_max: usize) -> FrameReader<B> {
        FrameReader { body, buffer: Vec::new(), unread: Bytes::new(), bytes_max }
    }

    /// Waits for the next frame and returns its content, or `None` at the end. The caller may drop this future while
    /// it waits, and call again.
    ///
    /// # Errors
    /// If the stream broke off, or does not consist of frames.
    pub async fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        self.next_with_progress(|_| {}).await
    }

    /// As [`FrameReader::next`], and passes the length so far to `on_part` whenever bytes have arrived that leave the
    /// frame incomplete.
    pub(crate) async fn next_with_progress(
        &mut self,
        on_part: impl Fn(usize),
    ) -> Result<Option<Bytes>, FrameError> {
        loop {
            if let Some(whole) = self.take()? {
                return Ok(Some(whole));
            }
            if !self.buffer.is_empty() {
                on_part(self.buffer.len());
            }
            match self.body.frame().await {
                Some(Ok(part)) => {
                    if let Ok(data) = part.into_data() {
                        self.unread = data;
                    }
                }
                Some(Err(error)) => return Err(FrameError::Body(error.to_string())),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(FrameError::Broken),
            }
        }
    }

    /// As [`FrameReader::next_with_progress`], and fails if no byte arrives for about `silence`. A frame may take any
    /// time.
    pub(crate) async fn next_unless_silent(
        &mut self,
        silence: Duration,
        on_part: impl Fn(usize),
    ) -> Result<Option<Bytes>, FrameError> {
        loop {
            let buffered = self.buffer.len() + self.unread.len();
            match timeout(silence, self.next_with_progress(&on_part)).await {
                Ok(next) => return next,
                Err(_) if self.buffer.len() > buffered => {}
                Err(_) => return Err(FrameError::Broken),
            }
        }
    }

    /// Reads and decodes the next frame. The end of the stream is an error.
    ///
    /// # Errors
    /// As [`FrameReader::next`], and if the frame holds something else.
    pub async fn expect<M: Message + Default>(&mut self) -> Result<M, FrameError> {
        let frame = self.next().await?.ok_or(FrameError::Broken)?;
        Ok(M::decode(frame)?)
    }

    fn take(&mut self) -> Result<Option<Bytes>, FrameError> {
        // Most heads arrive in one piece. The buffer then gets the size of its frame at once.
        let head = if self.buffer.is_empty() && self.unread.len() >= HEAD_BYTES {
            &self.unread[..]
        } else {
            self.fill(HEAD_BYTES);
            &self.buffer[..]
        };
        let Some((&[packed, a, b, c, d, sum @ ..], _)) = head.split_first_chunk::<HEAD_BYTES>() else {
            return Ok(None);
        };
        let bytes = u32::from_be_bytes([a, b, c, d]) as usize;
        if packed != 0 {
            return Err(FrameError::Broken);
        }
        if bytes > self.bytes_max {
            return Err(FrameError::TooLarge { found: bytes, max: self.bytes_max });
        }
        self.fill(HEAD_BYTES + bytes);
        if self.buffer.len() < HEAD_BYTES + bytes {
            return Ok(None);
        }
        let mut content = Bytes::from(std::mem::take(&mut self.buffer));
        content.advance(HEAD_BYTES);
        let stated = u32::from_be_bytes(sum);
        let found = crc32fast::hash(&content);
        if stated != found {
            return Err(FrameError::Changed { stated, found });
        }
        Ok(Some(content))
    }

    /// Moves unread bytes into the buffer until it has `wanted`. A head alone reserves no memory for its frame.
    fn fill(&mut self, wanted: usize) {
        let missing = wanted.saturating_sub(self.buffer.len());
        let part = &self.unread[..missing.min(self.unread.len())];
        let needed = self.buffer.len() + part.len();
        if needed > self.buffer.capacity() {
            self.buffer.reserve_exact(wanted.min(2 * needed) - self.buffer.len());
        }
        self.buffer.extend_from_slice(part);
        self.unread.advance(part.len());
        if self.unread.is_empty() {
            // An empty `Bytes` would keep the body from using its buffer again.
            self.unread = Bytes::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core::replica::message::PeerEntry;
    use http_body_util::{Full, StreamBody};

    #[tokio::test]
    async fn frames_come_out_as_they_went_in_however_they_are_cut() {
        let hello = Hello { cluster_id: 7, from: 1, to: 2, ..Default::default() };
        let whole = [frame(&hello), frame(&MessageBatch::default())].concat();
        let pieces =
            whole.iter().map(|b| Ok::<_, String>(http_body::Frame::data(Bytes::copy_from_slice(&[*b]))));
        let mut frames = FrameReader::new(StreamBody::new(futures_util::stream::iter(pieces)), 100);
        assert_eq!(frames.expect::<Hello>().await.expect("whole"), hello);
        assert_eq!(frames.expect::<MessageBatch>().await.expect("whole"), MessageBatch::default());
        assert!(frames.next().await.expect("the end").is_none());
    }

    #[tokio::test]
    async fn a_frame_keeps_no_more_memory_than_its_size() {
        let sizes = [(1 << 20) + 50, 100, 0, 70_000];
        let whole = sizes.map(|size| raw_frame(&vec![7; size])).concat();
        let pieces =
            whole.chunks(16 << 10).map(|piece| Ok::<_, String>(Frame::data(Bytes::copy_from_slice(piece))));
        let mut frames = FrameReader::new(StreamBody::new(stream::iter(pieces)), 2 << 20);
        for size in sizes {
            let content = frames.next().await.expect("whole").expect("a frame");
            assert!(content == vec![7; size]);
            assert_eq!(content.try_into_mut().expect("it shares no memory").capacity(), size);
        }
    }

    #[test]
    fn what_is_in_a_frame_is_counted_before_it_is_decoded() {
        let of = |messages: usize, entries: usize| {
            let message = PeerMessage { entries: vec![PeerEntry::default(); entries], ..Default::default() };
            Bytes::from(MessageBatch { messages: vec![message; messages] }.encode_to_vec())
        };
        assert_eq!(
            MessageBatch::read(of(MESSAGES_MAX, 3)).expect("so many there may be").messages.len(),
            MESSAGES_MAX
        );
        assert_eq!(MessageBatch::read(of(1, ENTRIES_MAX)).expect("so many, too").messages.len(), 1);
        for (messages, entries) in [(MESSAGES_MAX + 1, 0), (1, ENTRIES_MAX + 1), (2, ENTRIES_MAX / 2 + 1)] {
            let read = MessageBatch::read(of(messages, entries));
            assert!(matches!(read, Err(FrameError::TooMany)), "{messages} messages of {entries} entries");
        }
        // A group could hide entries from the count.
        for bytes in [&b"\x0b\x0c"[..], b"\x0a\x05", b"\x0a", b"\x0a\x02\x3a\x01", b"\x80"] {
            assert!(MessageBatch::read(Bytes::copy_from_slice(bytes)).is_err(), "{bytes:?}");
        }
    }

    #[tokio::test]
    async fn a_frame_of_which_any_bit_changed_is_an_error() {
        let hello = Hello { cluster_id: 7, from: 1, to: 2, ..Default::default() };
        for whole in [frame(&hello), raw_frame(b"a piece")] {
            for bit in 0..8 * whole.len() {
                let mut changed = whole.to_vec();
                changed[bit / 8] ^= 1 << (bit % 8);
                let mut frames = FrameReader::new(Full::new(Bytes::from(changed)), 100);
                assert!(frames.next().await.is_err(), "bit {bit}");
            }
        }
    }

    #[tokio::test]
    async fn what_is_too_large_cut_or_packed_is_an_error() {
        for bytes in [
            &b"\0\xff\xff\xff\xff\0\0\0\0"[..],
            b"\0\0\0\0\x65\0\0\0\0",
            b"\0\0\0\0\x02\0\0\0\0x",
            b"\x01\0\0\0\0\0\0\0\0",
            b"\0\0",
        ] {
            let mut frames = FrameReader::new(Full::new(Bytes::copy_from_slice(bytes)), 100);
            assert!(frames.next().await.is_err(), "{bytes:?}");
        }
    }
}
