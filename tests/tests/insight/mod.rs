// SPDX-License-Identifier: Apache-2.0
//! `cairnctl status`, `doctor`, `top`, `du` and `audit`, against real members.
//!
//! Owns      the way in which these tests run the tool, and the users that they make.
//! Holds     every screen that they see fits 80 columns, and has no character that a terminal obeys.
//! Never     tests the console in a browser: `http` does.

mod audit;
mod causes;
mod console;
mod heavy;
mod protections;
mod reverted;

use cairn_proto::{etcdserverpb as pb, etcdserverpb::kv_client::KvClient};
use cairn_tests::{client::Client, server::Server, tools};
use serde_json::Value;
use std::{
    process::Command,
    time::{Duration, Instant},
};
use tonic::{Request, Status, service::interceptor::InterceptedService, transport::Channel};

const WAIT_MAX: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(200);
/// Markup, an escape sequence, a line break and a right-to-left override.
const HOSTILE: &str = "<img src=x>\x1b[2J\n\u{202e}";
const ROOT: &str = "--user=root:root-password";

/// `cairnctl` with the flags for one cluster.
#[derive(Clone)]
struct Operator(Vec<String>);

struct ToolOutput {
    code: i32,
    out: String,
    err: String,
}

impl Operator {
    fn of<'a>(servers: impl IntoIterator<Item = &'a Server>) -> Operator {
        Operator(vec![format!(
            "--endpoints={}",
            Vec::from_iter(servers.into_iter().map(Server::url)).join(",")
        )])
    }

    fn with(&self, flag: &str) -> Operator {
        Operator([&self.0[..], &[flag.to_owned()]].concat())
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(tools::cairnctl());
        command.env_clear().env("TZ", "UTC").args(&self.0).args(words);
        command
    }

    fn run(&self, words: &[&str]) -> ToolOutput {
        let output = tokio::task::block_in_place(|| self.command(words).output()).expect("cairnctl runs");
        let text = |bytes| String::from_utf8(bytes).expect("it prints text");
        ToolOutput {
            code: output.status.code().expect("no signal"),
            out: text(output.stdout),
            err: text(output.stderr),
        }
    }

    /// Returns what a command that succeeds prints.
    fn ok(&self, words: &[&str]) -> String {
        let ToolOutput { code, out, err } = self.run(words);
        assert_eq!(code, 0, "{words:?}: {out}{err}");
        out
    }

    /// Returns the exit status and the screen of a command for people.
    fn screen(&self, words: &[&str]) -> (i32, String) {
        let ToolOutput { code, out, err } = self.run(words);
        println!("$ cairnctl {}\n{out}{err}", words.join(" ").escape_debug());
        assert!(out.lines().all(|line| line.chars().count() <= 80), "a line is too wide");
        assert_harmless(&out);
        (code, out)
    }

    fn json(&self, words: &[&str]) -> Value {
        let ToolOutput { out, err, .. } = self.run(&[words, &["--json"]].concat());
        assert_harmless(&out);
        serde_json::from_str(&out).unwrap_or_else(|error| panic!("{words:?}: {error}: {out}{err}"))
    }

    /// Repeats a command until its JSON is as wanted.
    async fn until(&self, words: &[&str], is_wanted: impl Fn(&Value) -> bool) -> Value {
        let began = Instant::now();
        loop {
            let json = self.json(words);
            if is_wanted(&json) {
                return json;
            }
            assert!(began.elapsed() < WAIT_MAX, "{words:?} never gave what was wanted: {json:#}");
            tokio::time::sleep(POLL).await;
        }
    }

    /// Adds a user whose role may read and write below a prefix.
    fn add_user(&self, name: &str, prefix: &str) {
        self.ok(&["user", "add", name, "--new-user-password=user-password"]);
        self.ok(&["role", "add", name]);
        self.ok(&["role", "grant-permission", name, "readwrite", prefix, "--prefix"]);
        self.ok(&["user", "grant-role", name, name]);
    }

    /// Returns the operator who has logged in as root.
    fn enable_auth(&self) -> Operator {
        self.ok(&["user", "add", "root:root-password"]);
        self.ok(&["auth", "enable"]);
        self.with(ROOT)
    }

    fn as_user(&self, name: &str) -> Operator {
        self.with(&format!("--user={name}")).with("--password=user-password")
    }
}

fn assert_harmless(text: &str) {
    assert!(!text.contains(|c: char| (c.is_control() && c != '\n') || c == '\u{202e}'), "{text:?}");
}

type TokenAdder = Box<dyn Fn(Request<()>) -> Result<Request<()>, Status> + Send + Sync>;

/// Returns a client of KV that has logged in.
async fn kv_of_user(client: &mut Client, name: &str) -> KvClient<InterceptedService<Channel, TokenAdder>> {
    let login = pb::AuthenticateRequest { name: name.into(), password: "user-password".into() };
    let token = client.auth.authenticate(login).await.expect("logged in").into_inner().token;
    let add_token: TokenAdder = Box::new(move |mut request| {
        request.metadata_mut().insert("token", token.parse().expect("ASCII"));
        Ok(request)
    });
    KvClient::with_interceptor(client.channel.clone(), add_token)
}

fn put(key: impl Into<String>, value_bytes: usize) -> pb::PutRequest {
    pb::PutRequest { key: key.into().into(), value: vec![b'v'; value_bytes].into(), ..Default::default() }
}

/// Writes many pairs in transactions.
async fn fill(client: &Client, puts: impl Iterator<Item = pb::PutRequest>) {
    let mut ops =
        puts.map(|put| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }).peekable();
    while ops.peek().is_some() {
        let txn = pb::TxnRequest { success: ops.by_ref().take(128).collect(), ..Default::default() };
        client.kv.clone().txn(txn).await.expect("written");
    }
}

/// Writes until these members have dropped the part of the Raft log that an absent one needs.
async fn outrun_absent_member(servers: &[Server]) {
    // A leader sends this many messages ahead.
    const MESSAGES_IN_FLIGHT: usize = 512;
    let mut client = servers[0].client().await;
    for _ in 0..=MESSAGES_IN_FLIGHT {
        client.kv.put(put("other", 1)).await.expect("put");
    }
    for _ in 0..4 {
        for bytes in [[1 << 20; 8], [1; 8]].concat() {
            client.kv.put(put("other", bytes)).await.expect("put");
        }
        for server in servers {
            let mut maintenance = server.client().await.maintenance;
            maintenance.defragment(pb::DefragmentRequest {}).await.expect("a checkpoint");
        }
    }
}
