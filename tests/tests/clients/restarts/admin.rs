// SPDX-License-Identifier: Apache-2.0
//! The test's own requests to a cluster with authentication.
//!
//! Owns      the users, the token of `root`, and the numbers that the key `sequence` gets.
//! Holds     1. each number is written once, even if its request is repeated;
//!           2. a request that fails goes to the next member, after a new login.
//! Never     compacts, so each watcher can resume.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_proto::authpb::{Permission, permission};
use cairn_proto::etcdserverpb as pb;
use cairn_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use cairn_proto::mvccpb::KeyValue;
use cairn_tests::client::Client;
use cairn_tests::cluster::{HUNG, RETRY};
use cairn_tests::server::Server;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Response, Status};

const PASSWORD: &str = "secret";
const SEQUENCE: &str = "sequence";
/// A member may lose a request while the leader changes.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
const WRITE_PAUSE: Duration = Duration::from_millis(20);

/// The client of `root`.
pub(super) struct Admin {
    members: Vec<Client>,
    token: RefCell<Option<AsciiMetadataValue>>,
    written: Cell<i64>,
}

impl Admin {
    /// Switches authentication on. The user `app` may use the sequence and the locks. All later requests go to
    /// `members`.
    pub(super) async fn enable_authentication(members: &[Server]) -> Result<Admin, Status> {
        let mut auth = members[0].client().await.auth;
        for name in ["root", "app"] {
            let password = PASSWORD.into();
            auth.user_add(pb::AuthUserAddRequest { name: name.into(), password, ..Default::default() })
                .await?;
            auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await?;
            auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() })
                .await?;
        }
        for (key, range_end) in [(SEQUENCE, ""), ("election/", "election0")] {
            let perm_type = permission::Type::Readwrite.into();
            let perm = Some(Permission { perm_type, key: key.into(), range_end: range_end.into() });
            auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: "app".into(), perm })
                .await?;
        }
        auth.auth_enable(pb::AuthEnableRequest {}).await?;
        let members = members.iter().map(|member| Client::lazy(&member.url())).collect();
        Ok(Admin { members, token: RefCell::default(), written: Cell::new(0) })
    }

    /// Returns the last number that is known to be written.
    pub(super) fn written(&self) -> i64 {
        self.written.get()
    }

    /// Writes 1, 2, 3 and so on until `stop` is set.
    pub(super) async fn write_sequence(&self, stop: &Cell<bool>) {
        while !stop.get() {
            let next = self.written() + 1;
            let is_unwritten = pb::Compare {
                target: CompareTarget::Version.into(),
                key: SEQUENCE.into(),
                target_union: Some(TargetUnion::Version(next - 1)),
                ..Default::default()
            };
            let put = pb::request_op::Request::RequestPut(put(SEQUENCE, next.to_string().into()));
            let success = vec![pb::RequestOp { request: Some(put) }];
            let txn = pb::TxnRequest { compare: vec![is_unwritten], success, failure: Vec::new() };
            self.call(txn, async |mut client, request| client.kv.txn(request).await).await;
            self.written.set(next);
            tokio::time::sleep(WRITE_PAUSE).await;
        }
    }

    /// Writes until the logs of the members no longer hold what they have now.
    pub(super) async fn write_past_the_log(&self) {
        const LARGE_PUTS: usize = 8;
        // A leader sends 512 messages to a silent follower. The first round exceeds them, so that whole segments of
        // the log follow the first entry that was not sent.
        const SMALL_PUTS: [usize; 4] = [520, 50, 50, 50];
        for small_puts in SMALL_PUTS {
            for bytes in [vec![1; small_puts], vec![1 << 20; LARGE_PUTS]].concat() {
                let put = put("ballast", vec![0; bytes].into());
                self.call(put, async |mut client, request| client.kv.put(request).await).await;
            }
            // Cairn's log keeps its entries until a checkpoint holds them, and a defragmentation makes one.
            for member in &self.members {
                let defragment = async |_, request| member.maintenance.clone().defragment(request).await;
                self.call(pb::DefragmentRequest {}, defragment).await;
            }
        }
    }

    /// Returns the keys of a lock. The first one owns it.
    pub(super) async fn lock_keys(&self, lock: &str) -> Vec<KeyValue> {
        let key = format!("election/{lock}/").into();
        let range_end = format!("election/{lock}0").into();
        let range = pb::RangeRequest { key, range_end, ..Default::default() };
        let mut keys = self.call(range, async |mut client, request| client.kv.range(request).await).await.kvs;
        keys.sort_by_key(|key| key.create_revision);
        keys
    }

    /// Returns Raft's term, and the seconds that a lease has left. They are negative if it is gone.
    pub(super) async fn time_to_live(&self, id: i64) -> (u64, i64) {
        let query = pb::LeaseTimeToLiveRequest { id, keys: false };
        let lease = self
            .call(query, async |mut client, request| client.lease.lease_time_to_live(request).await)
            .await;
        (lease.header.expect("a header").raft_term, lease.ttl)
    }

    async fn call<M: Clone, R>(
        &self,
        message: M,
        send: impl AsyncFn(Client, Request<M>) -> Result<Response<R>, Status>,
    ) -> R {
        let begin = Instant::now();
        for member in self.members.iter().cycle() {
            let attempt = async {
                let mut request = Request::new(message.clone());
                request.metadata_mut().insert("token", self.token(member).await?);
                send(member.clone(), request).await
            };
            let error = match tokio::time::timeout(ATTEMPT_TIMEOUT, attempt).await {
                Ok(Ok(response)) => return response.into_inner(),
                Ok(Err(status)) => status.to_string(),
                Err(elapsed) => elapsed.to_string(),
            };
            assert!(begin.elapsed() < HUNG, "no member has served a request for {HUNG:?}: {error}");
            self.token.take();
            tokio::time::sleep(RETRY).await;
        }
        unreachable!("the cycle has no end");
    }

    async fn token(&self, member: &Client) -> Result<AsciiMetadataValue, Status> {
        if let Some(token) = self.token.borrow().clone() {
            return Ok(token);
        }
        let login = pb::AuthenticateRequest { name: "root".into(), password: PASSWORD.into() };
        let token = member.auth.clone().authenticate(login).await?.into_inner().token;
        let token: AsciiMetadataValue = token.parse().expect("a token is ASCII");
        self.token.replace(Some(token.clone()));
        Ok(token)
    }
}

fn put(key: &'static str, value: Bytes) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value, ..Default::default() }
}
