// SPDX-License-Identifier: Apache-2.0
//! Writes HTTP/2 frames by hand, which no normal client would send.
//!
//! Owns      the layout of a frame's header and of a list of fields, and a client that reads frames.
//! Never     checks what it writes.

use crate::support::WAIT_MAX;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;
pub(crate) const END_STREAM: u8 = 1;
pub(crate) const END_HEADERS: u8 = 4;

pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = (payload.len() as u32).to_be_bytes();
    let head = [&len[1..], &[kind, flags], &stream.to_be_bytes()[..]].concat();
    [&head[..], payload].concat()
}

/// Encodes a field with a literal name, without storing it in the table.
pub(crate) fn field(name: &str, value: &str) -> Vec<u8> {
    [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
}

/// Encodes the headers of a call. 0x83 and 0x86 stand for `:method: POST` and `:scheme: http`.
pub(crate) fn call(path: &str) -> Vec<u8> {
    let path = [&[4, path.len() as u8], path.as_bytes()].concat();
    let fields = [field("content-type", "application/grpc"), field("te", "trailers")].concat();
    [&[0x83, 0x86][..], &path, &field(":authority", "localhost"), &fields].concat()
}

pub(crate) struct RawClient<S>(S);

impl<S: AsyncRead + AsyncWrite + Unpin> RawClient<S> {
    /// Sends the greeting and then these frames.
    pub(crate) async fn open(mut stream: S, frames: &[u8]) -> RawClient<S> {
        stream.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[]), frames].concat()).await.expect("sent");
        stream.flush().await.expect("sent");
        RawClient(stream)
    }

    /// Returns the flags and the payload of the next frame of this type, or `None` once the connection has ended.
    pub(crate) async fn next_of(&mut self, kind: u8) -> Option<(u8, Vec<u8>)> {
        let read = async {
            loop {
                let mut head = [0; 9];
                self.0.read_exact(&mut head).await.ok()?;
                let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
                self.0.read_exact(&mut payload).await.ok()?;
                if head[3] == kind {
                    return Some((head[4], payload));
                }
            }
        };
        tokio::time::timeout(WAIT_MAX, read).await.expect("a frame or the end comes")
    }
}
