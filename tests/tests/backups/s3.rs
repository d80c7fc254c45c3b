// SPDX-License-Identifier: Apache-2.0
//! SeaweedFS and MinIO as S3 servers.
//!
//! Owns      the server's process, ports, credentials and bucket.
//! Holds     it listens on the loopback only, and sends no telemetry.
//! Never     lets a client go without an endpoint or credentials, which would make it ask a metadata address.

use std::fs;
use std::process::Command;

use cairn_tests::process::{ServerProcess, append_to, bounded_command, free_port};
use cairn_tests::tools;
use tempfile::TempDir;

use super::{LIFE_S, read, until};

const BUCKET: &str = "backups";
pub(super) const TARGET: &str = "s3://backups/cluster-a";
pub(super) const ACCESS_KEY: &str = "test-access";
pub(super) const SECRET_KEY: &str = "test-secret";

#[derive(Clone, Copy, Debug)]
pub(super) enum S3Program {
    SeaweedFs,
    Minio,
}

pub(super) struct S3Server {
    program: S3Program,
    process: Option<ServerProcess>,
    dir: TempDir,
    pub port: u16,
    port_flags: Vec<String>,
}

/// Returns the variables for a client of the server or proxy at this port.
pub(super) fn variables(port: u16) -> Vec<(String, String)> {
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

/// Returns a `curl` that signs its requests.
pub(super) fn curl() -> Command {
    let mut curl = Command::new("curl");
    curl.args([
        "-sf",
        "-m60",
        "--no-progress-meter",
        "--noproxy",
        "*",
        "--aws-sigv4",
        "aws:amz:us-east-1:s3",
    ]);
    curl.args(["-Hx-amz-content-sha256: UNSIGNED-PAYLOAD", "-HContent-Type: application/octet-stream"]);
    curl.arg(format!("-u{ACCESS_KEY}:{SECRET_KEY}"));
    curl
}

impl S3Server {
    /// Starts SeaweedFS. Returns `None` after counting a skip.
    pub(super) async fn start() -> Option<S3Server> {
        S3Server::start_program(S3Program::SeaweedFs).await
    }

    pub(super) async fn start_program(program: S3Program) -> Option<S3Server> {
        let [name, probe] = match program {
            S3Program::SeaweedFs => ["weed", "version"],
            S3Program::Minio => ["minio", "--version"],
        };
        if !Command::new(name).arg(probe).output().is_ok_and(|output| output.status.success()) {
            tools::skip(&format!("it needs `{name}` of {program:?}"));
            return None;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let port = free_port();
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
        let mut server = S3Server { program, process: None, dir, port, port_flags };
        server.restart().await;
        Some(server)
    }

    pub(super) fn kill(&mut self) {
        self.process = None;
    }

    /// Starts the server, and waits until it has stored an object.
    pub(super) async fn restart(&mut self) {
        let log = self.dir.path().join("log");
        let mut command = match self.program {
            S3Program::SeaweedFs => self.weed_command(),
            S3Program::Minio => self.minio_command(),
        };
        command.current_dir(self.dir.path()).env("HOME", self.dir.path());
        self.process = Some(ServerProcess::spawn(command.stdout(append_to(&log)), &log));
        let stores = async || {
            self.put(BUCKET, "").await;
            self.put(&format!("{BUCKET}/probe-{}", free_port()), "probe").await.then_some(())
        };
        until(stores, || format!("{:?} stores nothing:\n{}", self.program, read(&log))).await;
    }

    fn minio_command(&self) -> Command {
        let mut command = bounded_command(LIFE_S);
        command
            .args(["minio", "server", "data", "--quiet"])
            .arg(format!("--address=127.0.0.1:{}", self.port));
        command.envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)]);
        command.envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off"), ("MINIO_CALLHOME_ENABLE", "off")]);
        command
    }

    fn weed_command(&self) -> Command {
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
        command.arg(format!("-s3.port={}", self.port)).args(&self.port_flags);
        command
    }

    async fn put(&self, path: &str, body: &str) -> bool {
        let mut curl = curl();
        curl.args(["-m10", "-XPUT", "--data-binary", body])
            .arg(format!("http://127.0.0.1:{}/{path}", self.port));
        let output = tokio::task::spawn_blocking(move || curl.output()).await.expect("no panic");
        output.expect("curl runs").status.success()
    }

    /// Returns whether the path of an object in [`TARGET`] begins with this text.
    pub(super) fn has_object(&self, start: &str) -> bool {
        let prefix = format!("{}/{start}", TARGET.rsplit('/').next().expect("a prefix")).replace('/', "%2F");
        let url = format!("http://127.0.0.1:{}/{BUCKET}?list-type=2&prefix={prefix}", self.port);
        String::from_utf8_lossy(&curl().arg(url).output().expect("curl runs").stdout).contains("<Key>")
    }
}
