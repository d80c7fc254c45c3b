// SPDX-License-Identifier: Apache-2.0
//! Requests from a seed: users and roles come and go, and each sends requests.
//!
//! Owns      the random choices, and two facts that later choices need: whether authentication is on, and the
//!           passwords.
//! Never     uses more of an answer than whether it succeeded.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_proto::authpb::Permission;
use cairn_proto::etcdserverpb::request_op::Request as Op;
use cairn_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::ROOT_PASSWORD;
use super::request::{AuthRequest, Caller};

/// Number of login slots. Slot 0 is for root, the others for any user.
pub(super) const SLOTS: usize = 12;
/// A slot for requests outside the random sequence.
pub(super) const SPARE_SLOT: usize = SLOTS - 1;

const USERS: &[&str] = &["alice", "bob", "carol", "dave"];
const ROLES: &[&str] = &["r", "s", "t", "root"];
const KEYS: &[&str] = &["a", "b", "c", "d", "e", "f"];
const LEASES: &[i64] = &[1, 2, 3];

pub(super) struct AuthGenerator {
    rng: ChaCha8Rng,
    enabled: bool,
    passwords: BTreeMap<String, String>,
    /// Requests to send before any random one.
    queue: Vec<(AuthRequest, Caller)>,
}

fn root_login() -> (AuthRequest, Caller) {
    (AuthRequest::Login { user: "root".into(), password: ROOT_PASSWORD.into(), slot: 0 }, Caller::Nobody)
}

/// Returns requests that cause each listed difference and some rare refusals. They use a user of their own, who may
/// write `w` and read `v`.
fn every_difference() -> Vec<(AuthRequest, Caller)> {
    const WALTER: Caller = Caller::Slot(SPARE_SLOT - 1);
    const ROOT: Caller = Caller::Slot(0);
    let permit = |perm_type, key: &'static str| {
        let perm = Permission { perm_type, key: key.into(), range_end: Bytes::new() };
        (AuthRequest::Permit { role: "w".into(), perm: Some(perm) }, ROOT)
    };
    let put = |prev_kv, lease| PutRequest { key: "w".into(), prev_kv, lease, ..PutRequest::default() };
    let op = |request| vec![RequestOp { request: Some(request) }];
    let nested = TxnRequest {
        success: op(Op::RequestPut(PutRequest { key: "x".into(), ..PutRequest::default() })),
        ..TxnRequest::default()
    };
    let nesting = TxnRequest { success: op(Op::RequestTxn(nested)), ..TxnRequest::default() };
    let watch = |range_end: &'static str| {
        AuthRequest::Watch(WatchCreateRequest {
            key: "v".into(),
            range_end: range_end.into(),
            ..WatchCreateRequest::default()
        })
    };
    let walter = || "walter".to_owned();
    vec![
        (AuthRequest::RoleAdd("w".into()), ROOT),
        permit(1, "w"),
        permit(0, "v"),
        (AuthRequest::UserAdd { name: walter(), password: walter(), no_password: false }, ROOT),
        (AuthRequest::GrantRole { user: walter(), role: "w".into() }, ROOT),
        (AuthRequest::Login { user: walter(), password: walter(), slot: SPARE_SLOT - 1 }, Caller::Nobody),
        (AuthRequest::UserAdd { name: "cert".into(), password: String::new(), no_password: true }, ROOT),
        (
            AuthRequest::Login { user: "cert".into(), password: walter(), slot: SPARE_SLOT - 1 },
            Caller::Nobody,
        ),
        (AuthRequest::UserDelete("root".into()), ROOT),
        (AuthRequest::AuthStatus, Caller::Nobody),
        (AuthRequest::RoleAdd("root".into()), ROOT),
        (AuthRequest::RoleGet("root".into()), ROOT),
        (AuthRequest::Put(put(true, 0)), WALTER),
        (AuthRequest::Txn(nesting), WALTER),
        (AuthRequest::Grant { id: 9 }, Caller::Nobody),
        (AuthRequest::Put(put(false, 9)), ROOT),
        (AuthRequest::TimeToLive { id: 9, keys: true }, WALTER),
        (AuthRequest::Compact, WALTER),
        (AuthRequest::Members, Caller::Nobody),
        (AuthRequest::Hash, WALTER),
        (watch(""), Caller::Garbage),
        (watch("\0"), WALTER),
    ]
}

impl AuthGenerator {
    pub(super) fn new(seed: u64) -> AuthGenerator {
        let add = |name: &str, password: &str| AuthRequest::UserAdd {
            name: name.into(),
            password: password.into(),
            no_password: false,
        };
        let mut queue = vec![
            (add("root", ROOT_PASSWORD), Caller::Nobody),
            (AuthRequest::GrantRole { user: "root".into(), role: "root".into() }, Caller::Nobody),
            (add("alice", "alice 1"), Caller::Nobody),
            (add("bob", "bob 1"), Caller::Nobody),
            (AuthRequest::RoleAdd("r".into()), Caller::Nobody),
            (AuthRequest::RoleAdd("s".into()), Caller::Nobody),
            (AuthRequest::GrantRole { user: "alice".into(), role: "r".into() }, Caller::Nobody),
            (root_login().0, Caller::Nobody),
            (AuthRequest::Enable, Caller::Nobody),
        ];
        queue.extend(every_difference());
        queue.reverse();
        AuthGenerator {
            rng: ChaCha8Rng::seed_from_u64(seed),
            enabled: false,
            passwords: BTreeMap::new(),
            queue,
        }
    }

    pub(super) fn next(&mut self) -> (AuthRequest, Caller) {
        if let Some(first) = self.queue.pop() {
            return first;
        }
        if !self.enabled && self.chance(10) {
            self.queue.push((AuthRequest::Enable, Caller::Nobody));
            return (AuthRequest::GrantRole { user: "root".into(), role: "root".into() }, Caller::Nobody);
        }
        let (request, by) = self.any();
        // 3.5.1 refuses expired tokens even while authentication is off (AU-23).
        (request, if self.enabled { by } else { Caller::Nobody })
    }

    fn any(&mut self) -> (AuthRequest, Caller) {
        match self.rng.random_range(0..100) {
            0..30 => {
                let by = if self.chance(75) { Caller::Slot(0) } else { self.by() };
                (self.management(), by)
            }
            30..45 => (self.login(), Caller::Nobody),
            _ => (self.data(), self.by()),
        }
    }

    pub(super) fn observe(&mut self, request: &AuthRequest, answered: bool) {
        match request {
            AuthRequest::Enable if answered => {
                self.enabled = true;
                self.queue.push(root_login());
            }
            AuthRequest::Disable if answered => self.enabled = false,
            AuthRequest::UserAdd { name, password, .. } | AuthRequest::Password { name, password }
                if answered =>
            {
                self.passwords.insert(name.clone(), password.clone());
            }
            _ => {}
        }
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    fn of(&mut self, names: &[&str]) -> String {
        (*names.choose(&mut self.rng).expect("there are some")).into()
    }

    fn by(&mut self) -> Caller {
        match self.rng.random_range(0..100) {
            0..6 => Caller::Nobody,
            6..10 => Caller::Garbage,
            10..30 => Caller::Slot(0),
            _ => Caller::Slot(self.rng.random_range(1..SPARE_SLOT)),
        }
    }

    fn user(&mut self) -> String {
        match self.rng.random_range(0..20) {
            0 => String::new(),
            1 => "nobody".into(),
            2 => "root".into(),
            _ => self.of(USERS),
        }
    }

    fn role(&mut self) -> String {
        match self.rng.random_range(0..20) {
            0 => String::new(),
            1 => "none".into(),
            _ => self.of(ROLES),
        }
    }

    fn login(&mut self) -> AuthRequest {
        let user = self.user();
        let mut password = self.passwords.get(&user).cloned().unwrap_or_else(|| "unknown".into());
        if self.chance(10) {
            password.push('x');
        }
        let slot = self.rng.random_range(1..SPARE_SLOT);
        AuthRequest::Login { user, password, slot }
    }

    fn management(&mut self) -> AuthRequest {
        let password = format!("password {}", self.rng.random_range(0..3));
        match self.rng.random_range(0..100) {
            0 => AuthRequest::Disable,
            1..3 => AuthRequest::Enable,
            3..6 => AuthRequest::AuthStatus,
            6..18 => AuthRequest::UserAdd { name: self.user(), password, no_password: self.chance(10) },
            18..22 => AuthRequest::UserDelete(self.other_than_root()),
            22..26 => {
                let name = self.user();
                // The run logs in as root with the first password, so do not change it.
                AuthRequest::Password { name: if name == "root" { "nobody".into() } else { name }, password }
            }
            26..38 => AuthRequest::GrantRole { user: self.user(), role: self.role() },
            38..43 => AuthRequest::RevokeRole { user: self.other_than_root(), role: self.role() },
            43..48 => AuthRequest::UserGet(self.user()),
            48..50 => AuthRequest::UserList,
            50..60 => AuthRequest::RoleAdd(self.role()),
            60..63 => AuthRequest::RoleDelete(self.role()),
            63..68 => AuthRequest::RoleGet(self.role()),
            68..70 => AuthRequest::RoleList,
            70..92 => {
                let role = self.role();
                let perm = Some(self.permission(&role));
                AuthRequest::Permit { role, perm }
            }
            92 => AuthRequest::Permit { role: self.role(), perm: None },
            _ => {
                let role = self.role();
                let perm = self.permission(&role);
                AuthRequest::Forbid { role, perm }
            }
        }
    }

    /// Returns a user for a destructive request. While authentication is off, nothing protects root, so root is
    /// excluded.
    fn other_than_root(&mut self) -> String {
        let user = self.user();
        if user == "root" && !self.enabled { "nobody".into() } else { user }
    }

    /// Returns a permission. No two permissions of a role begin at the same key, because 3.5.1 might list the second
    /// one twice (AU-15).
    fn permission(&mut self, role: &str) -> Permission {
        let at = self.rng.random_range(0..KEYS.len());
        let key = KEYS[at];
        let range_end = match (at + role.len() + role.bytes().map(usize::from).sum::<usize>()) % 4 {
            0 => String::new(),
            1 => "\0".into(),
            2 => format!("{key}\0"),
            _ => KEYS.get(at + 2).map_or("g", |end| *end).into(),
        };
        let perm_type = self.rng.random_range(0..3);
        Permission { perm_type, key: key.to_owned().into(), range_end: range_end.into() }
    }

    /// Returns an interval that is not inverted. 3.5.1 accepts inverted ones (AU-15), and then its answers depend on
    /// the shape of its tree.
    fn interval(&mut self) -> (String, String) {
        loop {
            let key = self.of(KEYS);
            let end = match self.rng.random_range(0..10) {
                0..4 => String::new(),
                4 => "\0".into(),
                5 => format!("{key}\0"),
                _ => self.of(KEYS),
            };
            if end.is_empty() || end == "\0" || key < end {
                return (key, end);
            }
        }
    }

    fn data(&mut self) -> AuthRequest {
        match self.rng.random_range(0..100) {
            0..24 => AuthRequest::Range(self.range()),
            24..46 => AuthRequest::Put(self.put()),
            46..54 => AuthRequest::Delete(self.delete()),
            54..70 => AuthRequest::Txn(self.txn(0)),
            70..73 => AuthRequest::Grant { id: self.lease() },
            73..75 => AuthRequest::Revoke { id: self.lease() },
            75..79 => AuthRequest::KeepAlive { id: self.lease() },
            79..83 => AuthRequest::TimeToLive { id: self.lease(), keys: self.chance(70) },
            83..85 => AuthRequest::Leases,
            85..87 => AuthRequest::Members,
            87 => AuthRequest::Alarms,
            88 => AuthRequest::Disarm,
            89 => AuthRequest::MemberStatus,
            90 => AuthRequest::Hash,
            91 => AuthRequest::Compact,
            _ => {
                let (key, range_end) = self.interval();
                let key = if self.chance(10) { String::new() } else { key };
                let create = WatchCreateRequest {
                    key: key.into(),
                    range_end: range_end.into(),
                    ..WatchCreateRequest::default()
                };
                AuthRequest::Watch(create)
            }
        }
    }

    fn lease(&mut self) -> i64 {
        *LEASES.choose(&mut self.rng).expect("there are some")
    }

    fn range(&mut self) -> RangeRequest {
        let (key, range_end) = self.interval();
        RangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            serializable: self.chance(30),
            ..RangeRequest::default()
        }
    }

    fn put(&mut self) -> PutRequest {
        PutRequest {
            key: self.of(KEYS).into(),
            value: self.of(&["x", "y"]).into(),
            lease: if self.chance(20) { self.lease() } else { 0 },
            prev_kv: self.chance(25),
            ..PutRequest::default()
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = self.interval();
        DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: self.chance(25) }
    }

    fn txn(&mut self, depth: usize) -> TxnRequest {
        let compares = self.rng.random_range(0..2);
        let compare = (0..compares)
            .map(|_| {
                let (key, range_end) = self.interval();
                Compare { key: key.into(), range_end: range_end.into(), ..Compare::default() }
            })
            .collect();
        let mut keys = KEYS.to_vec();
        TxnRequest {
            compare,
            success: self.ops(depth, &mut keys),
            failure: if depth == 0 { self.ops(depth, &mut keys) } else { Vec::new() },
        }
    }

    /// Returns up to two operations. No key is put twice.
    fn ops(&mut self, depth: usize, keys: &mut Vec<&str>) -> Vec<RequestOp> {
        let count = self.rng.random_range(0..3);
        (0..count)
            .map(|_| {
                let request = match self.rng.random_range(0..10) {
                    0..4 => Op::RequestRange(self.range()),
                    4..7 if !keys.is_empty() => {
                        let key = keys.remove(self.rng.random_range(0..keys.len()));
                        Op::RequestPut(PutRequest { key: key.to_owned().into(), ..self.put() })
                    }
                    7 if depth < 2 => Op::RequestTxn(self.txn(depth + 1)),
                    _ => Op::RequestRange(self.range()),
                };
                RequestOp { request: Some(request) }
            })
            .collect()
    }
}
