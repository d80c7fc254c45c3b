// SPDX-License-Identifier: Apache-2.0
//! What the daemon's tests share: the program under test, bounded waits, calls by hand, and the search for secrets.

use cairn_tests::{
    process::bounded_command,
    server::{Program, Server},
};
use std::{
    fs,
    future::Future,
    path::Path,
    time::{Duration, Instant},
};
use tonic::transport::{Channel, Endpoint};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_cairn");
const LIFE: Duration = Duration::from_secs(300);
/// The longest time that a test waits for anything.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(5);

/// Returns an isolated server of the built program that is not started yet.
pub(crate) fn idle_daemon(flags: &[&str]) -> Server {
    let mut daemon = Server::idle_isolated(Program::at(PROGRAM.into()));
    daemon.give(flags.iter().map(|flag| (*flag).to_owned()));
    daemon.set_life(LIFE);
    daemon
}

/// Starts such a server without waiting for it.
pub(crate) fn spawn_daemon(flags: &[&str]) -> Server {
    let mut daemon = idle_daemon(flags);
    daemon.begin();
    daemon
}

/// Starts such a server, and waits until it is ready.
pub(crate) async fn start_daemon(flags: &[&str]) -> Server {
    let mut daemon = idle_daemon(flags);
    daemon.restart().await;
    daemon
}

/// Kills a daemon, and checks that it has not ended by itself before.
pub(crate) fn kill_running(daemon: &mut Server) {
    assert_eq!(daemon.exit_status(), None, "it has ended before the kill");
    daemon.kill();
}

/// Opens a connection with tonic's default windows, which an unread stream fills sooner than those of a `Client`.
pub(crate) async fn default_channel(daemon: &Server) -> Channel {
    let endpoint = Endpoint::from_shared(daemon.url()).expect("a URL");
    endpoint.connect().await.expect("a ready daemon takes connections")
}

/// Runs the program to its end, with no variable of the test but `PATH`. Returns its exit status and both outputs.
pub(crate) fn run_to_end(arguments: &[&str], dir: &Path) -> (Option<i32>, String, String) {
    let mut command = bounded_command(60);
    command.arg(PROGRAM).args(arguments).current_dir(dir);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    let output = command.output().expect("`timeout` of coreutils runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// Runs a test against servers, within a time limit.
pub(crate) fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async { tokio::time::timeout(WAIT_MAX, test).await }).expect("the test ends in time")
}

/// Asks again until an answer comes, within a time limit.
pub(crate) async fn until<T, F: Future<Output = Option<T>>>(mut poll: impl FnMut() -> F) -> T {
    let begin = Instant::now();
    loop {
        if let Some(found) = poll().await {
            return found;
        }
        assert!(begin.elapsed() < WAIT_MAX, "it never came");
        tokio::time::sleep(POLL).await;
    }
}

/// Sends one message by hand, with these headers added to gRPC's own, and closes the client's direction. Returns the
/// status.
pub(crate) async fn raw_call(
    address: &str,
    path: &str,
    headers: &[(&str, &str)],
    message: &impl prost::Message,
) -> (u32, String) {
    let mut bytes = vec![0];
    bytes.extend_from_slice(&(message.encoded_len() as u32).to_be_bytes());
    message.encode(&mut bytes).expect("room");
    let headers: Vec<(&str, &[u8])> = headers.iter().map(|(name, value)| (*name, value.as_bytes())).collect();
    raw_body(address, path, &headers, http_body_util::Full::new(bytes::Bytes::from(bytes))).await
}

/// Sends any body by hand. Returns the status.
pub(crate) async fn raw_body<B>(
    address: &str,
    path: &str,
    headers: &[(&str, &[u8])],
    body: B,
) -> (u32, String)
where
    B: http_body::Body<Data = bytes::Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let (code, text, _) = raw_response(address, path, headers, body).await;
    (code, text)
}

/// Does the same, and also returns the bytes before the status.
pub(crate) async fn raw_response<B>(
    address: &str,
    path: &str,
    headers: &[(&str, &[u8])],
    body: B,
) -> (u32, String, bytes::Bytes)
where
    B: http_body::Body<Data = bytes::Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    use http_body_util::BodyExt as _;
    let stream = tokio::net::TcpStream::connect(address).await.expect("it listens");
    let (executor, io) = (hyper_util::rt::TokioExecutor::new(), hyper_util::rt::TokioIo::new(stream));
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(executor, io).await.expect("it speaks HTTP/2");
    tokio::spawn(connection);
    let request = http::Request::post(format!("http://{address}{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let request = request.body(body).expect("a request");
    let (head, body) = sender.send_request(request).await.expect("answered").into_parts();
    let collected = body.collect().await.expect("whole");
    let ended = collected.trailers().unwrap_or(&head.headers);
    let status = tonic::Status::from_header_map(ended).expect("a status");
    (status.code() as u32, status.message().to_owned(), collected.to_bytes())
}

/// Ends a daemon, and checks that it has logged no panic.
pub(crate) async fn quiet_end(daemon: &mut Server) {
    daemon.stop().await;
    let panic = daemon.lines().iter().find(|line| line["level"] == "panic" || line["level"] == "fatal");
    assert!(panic.is_none(), "{panic:?}");
}

/// Returns the log, all files of the data directory, and these pages, to search them for secrets.
pub(crate) fn everything(daemon: &Server, pages: &[&str]) -> Vec<(String, Vec<u8>)> {
    let mut all = vec![("the log".to_owned(), daemon.log().into_bytes())];
    all.extend(pages.iter().map(|page| ("a page".to_owned(), page.as_bytes().to_vec())));
    let mut open = vec![daemon.data_dir()];
    while let Some(path) = open.pop() {
        if path.is_dir() {
            let entries = fs::read_dir(path).expect("a directory");
            open.extend(entries.map(|entry| entry.expect("an entry").path()));
        } else {
            all.push((path.display().to_string(), fs::read(&path).expect("a file")));
        }
    }
    all
}

/// Checks that none of the secrets appears in any of the texts (S11).
pub(crate) fn assert_hidden(everything: &[(String, Vec<u8>)], secrets: &[&str]) {
    assert!(everything.len() > 3, "the data directory was read");
    assert!(secrets.iter().all(|secret| secret.len() >= 8), "shorter letters are found by accident");
    for (name, bytes) in everything {
        // Files are large, and a search in text is faster than one in bytes.
        let text = String::from_utf8_lossy(bytes);
        for secret in secrets {
            assert!(!text.contains(secret), "{name} has a secret of {} bytes", secret.len());
        }
    }
}
