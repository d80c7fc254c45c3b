// SPDX-License-Identifier: Apache-2.0
//! A proxy that gives an S3 server the faults and the rules of other servers.
//!
//! Owns      the refusals in S3's words, and resets in the middle of a body.
//! Holds     it passes bytes on as they come, so a slow link stays slow for the server.
//! Never     keeps a connection for a second request.

use std::io;
use std::sync::Arc;

use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::{TcpListener, TcpStream};

/// What the proxy does with a request.
#[derive(Clone, Copy)]
pub(super) enum Treatment {
    Pass,
    /// Answers with this status, code and message.
    Refuse(u16, &'static str, &'static str),
    /// Resets the connection after this share of the request's body. Without a body, that of the response counts.
    Reset(f64),
}

/// Starts a proxy. `treat` gets the head of each request in lower case. Returns the port.
pub(super) async fn start(
    server_port: u16,
    treat: impl Fn(&str) -> Treatment + Send + Sync + 'static,
) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("the loopback has ports");
    let port = listener.local_addr().expect("it is bound").port();
    let treat = Arc::new(treat);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let treat = treat.clone();
            tokio::spawn(async move { relay(BufReader::new(client), server_port, &*treat).await });
        }
    });
    port
}

async fn relay(
    mut client: BufReader<TcpStream>,
    server_port: u16,
    treat: &impl Fn(&str) -> Treatment,
) -> io::Result<()> {
    let (head, body_bytes) = read_head(&mut client).await?;
    if head.is_empty() {
        return Ok(());
    }
    let treatment = treat(&head.to_lowercase());
    if let Treatment::Refuse(status, code, message) = treatment {
        copy(&mut client, &mut tokio::io::sink(), body_bytes).await?;
        let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
        let response = format!(
            "HTTP/1.1 {status} {code}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        return client.write_all(response.as_bytes()).await;
    }
    let mut server = BufReader::new(TcpStream::connect(("127.0.0.1", server_port)).await?);
    server.write_all(head.replacen("\r\n", "\r\nconnection: close\r\n", 1).as_bytes()).await?;
    let Treatment::Reset(share) = treatment else {
        copy(&mut client, &mut server, body_bytes).await?;
        return tokio::io::copy(&mut server, &mut client).await.map(drop);
    };
    if body_bytes > 0 {
        copy(&mut client, &mut server, (body_bytes as f64 * share) as u64).await?;
    } else if let (head, body_bytes @ 1..) = read_head(&mut server).await? {
        client.write_all(head.as_bytes()).await?;
        copy(&mut server, &mut client, (body_bytes as f64 * share) as u64).await?;
    }
    socket2::SockRef::from(client.get_ref()).set_linger(Some(std::time::Duration::ZERO))
}

/// Returns the head of a message, and the length of its body.
async fn read_head(stream: &mut BufReader<TcpStream>) -> io::Result<(String, u64)> {
    let mut head = String::new();
    while stream.read_line(&mut head).await? > "\r\n".len() {}
    let length =
        head.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    Ok((head, length.unwrap_or_default()))
}

async fn copy(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    bytes: u64,
) -> io::Result<()> {
    tokio::io::copy(&mut from.take(bytes), to).await.map(drop)
}
