// SPDX-License-Identifier: Apache-2.0
//! Chooses between HTTP/1 and HTTP/2.
//!
//! Owns      the first bytes of a connection.
//! Holds     a connection ends if it does not show its protocol in time (S18).
//! Never     consults the ALPN result: the first bytes say the same.

use cairn_http2::{PREFACE, limits::PREFACE_TIMEOUT};
use std::io;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    time::timeout,
};

/// Reads until the bytes are the preface of HTTP/2, or differ from it, or end. Returns them.
pub async fn first_bytes(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let read = async {
        let mut first = [0; PREFACE.len()];
        let mut len = 0;
        while len < PREFACE.len() && first[..len] == PREFACE[..len] {
            match stream.read(&mut first[len..]).await? {
                0 => break,
                more => len += more,
            }
        }
        Ok(first[..len].to_vec())
    };
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "no protocol was begun in time");
    timeout(PREFACE_TIMEOUT, read).await.map_err(late)?
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::{io::AsyncWriteExt as _, time::Instant};

    #[tokio::test(start_paused = true)]
    async fn a_preface_that_does_not_come_to_its_end_is_waited_for_ten_seconds() {
        let (mut client, mut server) = tokio::io::duplex(4096);
        for decisive in [PREFACE, b"PU"] {
            client.write_all(decisive).await.expect("room");
            assert_eq!(first_bytes(&mut server).await.expect("bytes"), decisive);
        }
        client.write_all(&PREFACE[..7]).await.expect("room");
        let begin = Instant::now();
        let error = first_bytes(&mut server).await.expect_err("the rest never comes");
        assert_eq!((error.kind(), begin.elapsed().as_secs()), (io::ErrorKind::TimedOut, 10));
    }
}
