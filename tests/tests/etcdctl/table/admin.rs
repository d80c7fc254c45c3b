// SPDX-License-Identifier: Apache-2.0
//! The test's own client. It prepares each try and checks its effect.
//!
//! Owns      a connection to one healthy member, and root's token while authentication is on.
//! Never     uses a tool or a proxy under test. A set-up that fails is a panic, and no failed try.

use std::sync::Arc;

use cairn_proto::etcdserverpb::Member;
use cairn_proto::mvccpb::KeyValue;
use cairn_tests::client::Client;
use cairn_tests::cluster::HUNG;
use parking_lot::Mutex;

/// The password of every user.
pub(super) const PASSWORD: &str = "secret";

/// How often to repeat a request that a member refuses because another try has just changed a user.
pub(super) const REPEATS_MAX: usize = 100;

/// Sends a request with the given fields. Returns the response or the refusal.
macro_rules! ask {
    ($admin:expr, $service:ident.$method:ident, $request:ident { $($field:ident: $value:expr),* $(,)? }) => {{
        #[allow(clippy::needless_update, reason = "some callers name every field")]
        let message = cairn_proto::etcdserverpb::$request { $($field: $value,)* ..Default::default() };
        let mut service = $admin.client.$service.clone();
        let mut repeats = 0..$crate::etcdctl::table::admin::REPEATS_MAX;
        loop {
            match service.$method($admin.request(Clone::clone(&message))).await {
                Err(refusal) if refusal.message().ends_with("store is old") && repeats.next().is_some() => {}
                response => break response.map(tonic::Response::into_inner),
            }
        }
    }};
}

/// Like `ask`, but panics at a refusal.
macro_rules! must {
    ($($request:tt)*) => {
        ask!($($request)*).expect("a healthy member serves the test")
    };
}

#[derive(Clone)]
pub(super) struct Admin {
    pub client: Client,
    token: Arc<Mutex<Option<String>>>,
}

impl Admin {
    pub(super) fn new(client: Client) -> Admin {
        Admin { client, token: Arc::default() }
    }

    /// Returns a client of another member that shares the token.
    pub(super) fn on(&self, client: Client) -> Admin {
        Admin { client, token: self.token.clone() }
    }

    pub(super) fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.set_timeout(HUNG);
        if let Some(token) = &*self.token.lock() {
            request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
        }
        request
    }

    /// Logs in, or drops the token if authentication is off. Returns whether it is on.
    pub(super) async fn log_in(&self, user: &str) -> bool {
        *self.token.lock() = None;
        match ask!(
            self,
            auth.authenticate,
            AuthenticateRequest { name: user.into(), password: PASSWORD.into() }
        ) {
            Ok(response) => {
                *self.token.lock() = Some(response.token);
                true
            }
            Err(rejection) if rejection.message().contains("not enabled") => false,
            Err(rejection) => panic!("{user} cannot log in: {rejection}"),
        }
    }

    pub(super) async fn set_auth(&self, enabled: bool) {
        match (self.log_in("root").await, enabled) {
            (false, true) => {
                must!(self, auth.auth_enable, AuthEnableRequest {});
            }
            (true, false) => {
                must!(self, auth.auth_disable, AuthDisableRequest {});
            }
            _ => return,
        }
        assert_eq!(self.log_in("root").await, enabled);
    }

    pub(super) async fn add_user(&self, name: &str) {
        must!(self, auth.user_add, AuthUserAddRequest { name: name.into(), password: PASSWORD.into() });
    }

    pub(super) async fn add_role(&self, name: &str) {
        must!(self, auth.role_add, AuthRoleAddRequest { name: name.into() });
    }

    pub(super) async fn grant_role(&self, user: &str, role: &str) {
        must!(self, auth.user_grant_role, AuthUserGrantRoleRequest { user: user.into(), role: role.into() });
    }

    /// Returns the roles of a user, or `None` if there is no such user.
    pub(super) async fn roles(&self, user: &str) -> Option<Vec<String>> {
        found(ask!(self, auth.user_get, AuthUserGetRequest { name: user.into() })).map(|user| user.roles)
    }

    /// Returns the number of a role's permissions, or `None` if there is no such role.
    pub(super) async fn permissions(&self, role: &str) -> Option<usize> {
        found(ask!(self, auth.role_get, AuthRoleGetRequest { role: role.into() })).map(|role| role.perm.len())
    }

    /// Returns the revision of the write.
    pub(super) async fn put(&self, key: &str, value: &str) -> i64 {
        let put =
            must!(self, kv.put, PutRequest { key: key.to_owned().into(), value: value.to_owned().into() });
        put.header.expect("a header").revision
    }

    pub(super) async fn delete(&self, key: &str) {
        must!(self, kv.delete_range, DeleteRangeRequest { key: key.to_owned().into() });
    }

    pub(super) async fn value(&self, key: &str) -> Option<String> {
        let range = must!(self, kv.range, RangeRequest { key: key.to_owned().into() });
        range.kvs.first().map(|pair| String::from_utf8_lossy(&pair.value).into_owned())
    }

    /// Returns the first few pairs below `name/`.
    pub(super) async fn children(&self, name: &str) -> Vec<KeyValue> {
        let first = format!("{name}/");
        let end = format!("{name}0");
        must!(self, kv.range, RangeRequest { key: first.into(), range_end: end.into(), limit: 4 }).kvs
    }

    pub(super) async fn grant_lease(&self, ttl_s: i64) -> i64 {
        must!(self, lease.lease_grant, LeaseGrantRequest { ttl: ttl_s }).id
    }

    /// Returns the seconds that a lease has left, or -1 if it is gone.
    pub(super) async fn time_to_live(&self, lease: i64) -> i64 {
        must!(self, lease.lease_time_to_live, LeaseTimeToLiveRequest { id: lease }).ttl
    }

    pub(super) async fn members(&self) -> Vec<Member> {
        must!(self, cluster.member_list, MemberListRequest { linearizable: true }).members
    }

    /// Waits until the member has applied everything that was acknowledged before.
    pub(super) async fn catch_up(&self) {
        self.value("any").await;
    }
}

fn found<T>(response: Result<T, tonic::Status>) -> Option<T> {
    response.inspect_err(|rejection| assert!(rejection.message().contains("not found"), "{rejection}")).ok()
}
