// SPDX-License-Identifier: Apache-2.0
//! SeaweedFS as an S3 server, and a proxy that throttles its clients.
//!
//! Owns      the server's process, ports, credentials and bucket.
//! Holds     it listens on the loopback only, and sends no telemetry.
//! Never     lets a client go without an endpoint or credentials, which would make it ask a metadata address.

use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use cairn_tests::process::{ServerProcess, append_to, bounded_command, free_port};
use cairn_tests::tools;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::{LIFE_S, read, until};

const BUCKET: &str = "backups";
pub const TARGET: &str = "s3://backups/cluster-a";
const ACCESS_KEY: &str = "test-access";
const SECRET_KEY: &str = "test-secret";

pub struct S3Server {
    process: Option<ServerProcess>,
    dir: TempDir,
    pub port: u16,
    port_flags: Vec<String>,
}

/// Returns the variables for a client of the server or proxy at this port.
pub fn variables(port: u16) -> Vec<(String, String)> {
    let endpoint = format!("http://127.0.0.1:{port}");
    let all = [
        ("AWS_ENDPOINT_URL", endpoint.as_str()),
        ("AWS_ALLOW_HTTP", "true"),
        // The image trusts no authority either.
        ("SSL_CERT_FILE", "/dev/null"),
        ("SSL_CERT_DIR", ""),
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
    ];
    all.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

impl S3Server {
    /// Returns `None` after counting a skip.
    pub async fn start() -> Option<S3Server> {
        if !Command::new("weed").arg("version").output().is_ok_and(|output| output.status.success()) {
            tools::skip("it needs `weed` of SeaweedFS");
            return None;
        }
        let (dir, port) = (tempfile::tempdir().expect("a directory"), free_port());
        let identity = serde_json::json!({"identities": [{
            "name": "test",
            "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}],
            "actions": ["Admin", "Read", "Write", "List"],
        }]});
        fs::write(dir.path().join("s3.json"), identity.to_string()).expect("the directory is ours");
        let ports = [
            "master.port",
            "volume.port",
            "filer.port",
            "master.port.grpc",
            "volume.port.grpc",
            "filer.port.grpc",
            "s3.port.grpc",
        ];
        let port_flags = ports.map(|name| format!("-{name}={}", free_port())).into();
        let mut server = S3Server { process: None, dir, port, port_flags };
        server.restart().await;
        Some(server)
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Starts the server, and waits until it has stored an object.
    pub async fn restart(&mut self) {
        let (dir, log) = (self.dir.path(), self.dir.path().join("log"));
        let mut command = bounded_command(LIFE_S);
        command.args([
            "weed",
            "-logtostderr",
            "server",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-master.telemetry=false",
        ]);
        command.args([
            "-master.peers=none",
            "-master.volumeSizeLimitMB=1024",
            "-volume.max=32",
            "-volume.minFreeSpace=0",
        ]);
        command.args([
            "-filer",
            "-s3",
            "-s3.config=s3.json",
            "-s3.port.iceberg=0",
            "-s3.iam=false",
            "-dir=.",
        ]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        command
            .arg(format!("-s3.port={}", self.port))
            .args(&self.port_flags)
            .current_dir(dir)
            .env("HOME", dir);
        self.process = Some(ServerProcess::spawn(command.stdout(append_to(&log)), &log));
        let stores = async || {
            self.put(BUCKET, "").await;
            self.put(&format!("{BUCKET}/probe-{}", free_port()), "probe").await.then_some(())
        };
        until(stores, || format!("SeaweedFS stores nothing:\n{}", read(&log))).await;
    }

    async fn put(&self, path: &str, body: &str) -> bool {
        let mut curl = Command::new("curl");
        curl.args([
            "-sf",
            "-m10",
            "-XPUT",
            "--noproxy",
            "*",
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "--data-binary",
            body,
        ]);
        // The first conditional write after a start takes SeaweedFS many seconds.
        curl.args((!body.is_empty()).then_some("-HIf-None-Match: *"));
        curl.args(["-Hx-amz-content-sha256: UNSIGNED-PAYLOAD", "-HContent-Type: application/octet-stream"]);
        curl.arg(format!("-u{ACCESS_KEY}:{SECRET_KEY}"))
            .arg(format!("http://127.0.0.1:{}/{path}", self.port));
        tokio::task::spawn_blocking(move || curl.output())
            .await
            .expect("no panic")
            .expect("curl runs")
            .status
            .success()
    }
}

/// What a proxy has seen.
#[derive(Default)]
pub struct ProxyCounts {
    requests: AtomicUsize,
    pub throttled: AtomicUsize,
    pub continued_listings: AtomicUsize,
}

/// Starts a proxy that answers every third request with `503 SlowDown`. Returns its port.
pub async fn throttle(server_port: u16, counts: Arc<ProxyCounts>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("the loopback has ports");
    let port = listener.local_addr().expect("it is bound").port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, server_port, counts.clone()));
        }
    });
    port
}

/// Serves the one request of a connection.
async fn relay(client: TcpStream, server_port: u16, counts: Arc<ProxyCounts>) -> std::io::Result<()> {
    let (mut client, mut head) = (BufReader::new(client), String::new());
    while client.read_line(&mut head).await? > "\r\n".len() {}
    let length =
        head.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or_default()];
    client.read_exact(&mut body).await?;
    if counts.requests.fetch_add(1, Relaxed).is_multiple_of(3) {
        counts.throttled.fetch_add(1, Relaxed);
        let body = "<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>";
        let response = format!(
            "HTTP/1.1 503 Slow Down\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        return client.write_all(response.as_bytes()).await;
    }
    counts.continued_listings.fetch_add(usize::from(head.contains("continuation-token=")), Relaxed);
    let mut server = TcpStream::connect(("127.0.0.1", server_port)).await?;
    server
        .write_all(&[head.replacen("\r\n", "\r\nconnection: close\r\n", 1).as_bytes(), &body].concat())
        .await?;
    tokio::io::copy(&mut server, &mut client).await.map(drop)
}
