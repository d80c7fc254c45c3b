// SPDX-License-Identifier: Apache-2.0
//! The frames of a WebSocket (RFC 6455), in small pieces.
//!
//! Owns      the order of a client's frames, their mask, and the size of a message.
//! Holds     no frame is ever whole in memory, so a socket keeps nothing of a large message. The `WebSocket` of
//!           `tungstenite` allocates what a header announces, and keeps it.

use super::{local_call::internal, requests::TextSource};
use bytes::{Buf as _, Bytes};
use std::io::Cursor;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    sync::mpsc,
};
use tonic::Status;
use tungstenite::{
    error::{CapacityError, ProtocolError},
    protocol::frame::{
        FrameHeader,
        coding::{Control, Data, OpCode},
    },
};

const READ_BYTES: usize = 4 << 10;
const CONTROL_BYTES_MAX: u64 = 125;

/// Reads the content of a client's messages as one text.
pub(super) struct FrameReader<R> {
    io: BufReader<R>,
    /// Gets the content of each ping.
    pings: mpsc::Sender<Vec<u8>>,
    message_bytes_max: usize,
    /// The text that stands for a blank message.
    blank: &'static [u8],
    message: Option<OpenMessage>,
    /// The close code in the client's last frame, once that has come.
    close_code: Option<Vec<u8>>,
}

/// A message that has begun, and its newest frame.
#[derive(Default)]
struct OpenMessage {
    len: usize,
    has_content: bool,
    /// For a text message: the beginning of a character that is incomplete.
    cut_character: Option<Vec<u8>>,
    is_last_frame: bool,
    frame_left: usize,
    mask: [u8; 4],
}

impl<R: AsyncRead + Unpin + Send> FrameReader<R> {
    pub(super) fn new(
        io: R,
        pings: mpsc::Sender<Vec<u8>>,
        message_bytes_max: usize,
        blank: &'static [u8],
    ) -> Self {
        let io = BufReader::with_capacity(READ_BYTES, io);
        FrameReader { io, pings, message_bytes_max, blank, message: None, close_code: None }
    }

    /// Returns the content of the frame that closes the server's side.
    pub(crate) fn close_code(&self) -> &[u8] {
        self.close_code.as_deref().unwrap_or_default()
    }

    /// Drops what the client sends, until it closes the connection.
    pub(super) async fn drain(&mut self) -> std::io::Result<u64> {
        tokio::io::copy_buf(&mut self.io, &mut tokio::io::sink()).await
    }

    /// Reads a header, and the content of a control frame.
    async fn begin_frame(&mut self) -> Result<(), Status> {
        let mut bytes = Vec::new();
        let (header, len) = loop {
            if self.read(&mut bytes, 1).await? == 0 {
                return Ok(());
            }
            if let Some(parsed) = FrameHeader::parse(&mut Cursor::new(&bytes)).map_err(violation)? {
                break parsed;
            }
        };
        let mask = header.mask.ok_or_else(|| violation(ProtocolError::UnmaskedFrameFromClient))?;
        match header.opcode {
            _ if header.rsv1 || header.rsv2 || header.rsv3 => {
                Err(violation(ProtocolError::NonZeroReservedBits))
            }
            OpCode::Control(_) if !header.is_final => Err(violation(ProtocolError::FragmentedControlFrame)),
            OpCode::Control(_) if len > CONTROL_BYTES_MAX => {
                Err(violation(ProtocolError::ControlFrameTooBig))
            }
            OpCode::Control(kind) => self.control(kind, len as usize, mask).await,
            OpCode::Data(kind) => {
                let len = usize::try_from(len).unwrap_or(usize::MAX);
                let message = self.message_of(kind, len)?;
                message.is_last_frame = header.is_final;
                message.frame_left = len;
                message.mask = mask;
                Ok(())
            }
        }
    }

    /// Returns the message to which a frame of this kind and length belongs.
    fn message_of(&mut self, kind: Data, len: usize) -> Result<&mut OpenMessage, Status> {
        let mut message = match (kind, self.message.take()) {
            (Data::Continue, Some(message)) => message,
            (Data::Continue, None) => return Err(violation(ProtocolError::UnexpectedContinueFrame)),
            (_, Some(_)) => return Err(violation(ProtocolError::ExpectedFragment(kind))),
            (_, None) => {
                OpenMessage { cut_character: (kind == Data::Text).then(Vec::new), ..Default::default() }
            }
        };
        message.len = message.len.saturating_add(len);
        if message.len > self.message_bytes_max {
            let too_long =
                CapacityError::MessageTooLong { size: message.len, max_size: self.message_bytes_max };
            return Err(violation(too_long));
        }
        Ok(self.message.insert(message))
    }

    async fn control(&mut self, kind: Control, len: usize, mut mask: [u8; 4]) -> Result<(), Status> {
        let mut content = vec![0; len];
        self.io.read_exact(&mut content).await?;
        unmask(&mut content, &mut mask);
        match kind {
            Control::Close => self.close_code = Some(content.get(..2).unwrap_or_default().to_vec()),
            Control::Ping => self.pings.send(content).await.map_err(internal)?,
            Control::Pong | Control::Reserved(_) => {}
        }
        Ok(())
    }

    /// Appends at most `len` bytes. The end of the connection counts as a last frame.
    async fn read(&mut self, bytes: &mut Vec<u8>, len: usize) -> Result<usize, Status> {
        bytes.reserve(len);
        let read = (&mut self.io).take(len as u64).read_buf(bytes).await?;
        if read == 0 {
            self.close_code = Some(Vec::new());
        }
        Ok(read)
    }
}

impl<R: AsyncRead + Unpin + Send> TextSource for &mut FrameReader<R> {
    async fn next_piece(&mut self, len: usize) -> Result<Option<Bytes>, Status> {
        while self.close_code.is_none() {
            tokio::task::coop::consume_budget().await;
            if let Some(ended) = self.message.take_if(|open| open.frame_left == 0 && open.is_last_frame) {
                if ended.cut_character.is_some_and(|bytes| !bytes.is_empty()) {
                    return Err(not_text());
                }
                if !ended.has_content {
                    return Ok(Some(Bytes::from_static(self.blank)));
                }
            }
            let Some(mut message) = self.message.take_if(|open| open.frame_left > 0) else {
                self.begin_frame().await?;
                continue;
            };
            let mut piece = Vec::new();
            message.frame_left -= self.read(&mut piece, len.min(message.frame_left)).await?;
            self.message.insert(message).decode(&mut piece)?;
            return Ok(Some(piece.into()));
        }
        Ok(None)
    }
}

impl OpenMessage {
    fn decode(&mut self, piece: &mut [u8]) -> Result<(), Status> {
        unmask(piece, &mut self.mask);
        self.has_content |= !piece.trim_ascii().is_empty();
        let Some(cut) = &mut self.cut_character else { return Ok(()) };
        cut.extend_from_slice(piece);
        *cut = match str::from_utf8(cut) {
            Ok(_) => Vec::new(),
            Err(error) if error.error_len().is_none() => cut[error.valid_up_to()..].to_vec(),
            Err(_) => return Err(not_text()),
        };
        Ok(())
    }
}

/// Also turns the mask, so that it fits the next bytes of the frame.
fn unmask(bytes: &mut [u8], mask: &mut [u8; 4]) {
    bytes.iter_mut().enumerate().for_each(|(at, byte)| *byte ^= mask[at % 4]);
    mask.rotate_left(bytes.len() % 4);
}

fn violation(error: impl Into<tungstenite::Error>) -> Status {
    Status::invalid_argument(error.into().to_string())
}

fn not_text() -> Status {
    Status::invalid_argument("a text message of the WebSocket is not UTF-8")
}

/// Writes whole frames, even if its caller gives up in the middle of one.
pub(crate) struct FrameWriter<W> {
    io: W,
    header: Bytes,
    content: Bytes,
}

impl<W: AsyncWrite + Unpin> FrameWriter<W> {
    pub(super) fn new(io: W) -> FrameWriter<W> {
        FrameWriter { io, header: Bytes::new(), content: Bytes::new() }
    }

    pub(super) async fn send(&mut self, opcode: OpCode, content: Bytes) -> Result<(), Status> {
        self.finish_frame().await?;
        let mut header = Vec::new();
        FrameHeader { opcode, ..FrameHeader::default() }
            .format(content.len() as u64, &mut header)
            .map_err(internal)?;
        self.header = header.into();
        self.content = content;
        Ok(self.finish_frame().await?)
    }

    pub(super) async fn shutdown(&mut self) -> std::io::Result<()> {
        self.io.shutdown().await
    }

    async fn finish_frame(&mut self) -> std::io::Result<()> {
        self.io.write_all_buf(&mut (&mut self.header).chain(&mut self.content)).await?;
        // Even an empty view would keep the memory.
        self.content = Bytes::new();
        self.io.flush().await
    }
}
