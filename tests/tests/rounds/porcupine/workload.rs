// SPDX-License-Identifier: Apache-2.0
//! Clients that contend for a few keys and leases.
//!
//! Owns      the choice of each request.
//! Holds     1. no two puts have the same value, and no two grants the same id;
//!           2. a client uses a lease only after its grant was acknowledged.
//! Never     knows of a fault.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use cairn_proto::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut, RequestRange};
use cairn_proto::etcdserverpb::{self as pb, request_op};
use cairn_proto::mvccpb::KeyValue;
use cairn_tests::request::{get, op, put, range};
use parking_lot::Mutex;
use rand::Rng as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand_chacha::ChaCha8Rng;

use super::record::{Recorder, Request, Session};

const KEYS: [&str; 6] = ["k0", "k1", "k2", "k3", "k4", "k5"];
/// Follows all of [`KEYS`].
const KEYS_END: &str = "l";
/// The clients use this many of the newest leases.
const LEASES_USED: usize = 4;
/// The cluster grants no shorter lease.
pub(crate) const SHORT_TTL_S: i64 = 1;
const LONG_TTL_S: i64 = 600;

/// How the clients of a history behave.
pub(crate) struct ClientProfile {
    timeouts_ms: &'static [u64],
    /// A client rests after some requests and after each failure, so that the history stays short.
    rest_max: Duration,
    uses_leases: bool,
}

impl ClientProfile {
    /// With the short timeouts a client gives up on writes that still take effect.
    pub(crate) const HASTY: ClientProfile = ClientProfile {
        timeouts_ms: &[1, 50, 400, 400, 2000, 2000, 2000, 2000],
        rest_max: Duration::from_millis(60),
        uses_leases: true,
    };
    /// The timeout only ends a call that hangs after the fault.
    pub(crate) const PATIENT: ClientProfile =
        ClientProfile { timeouts_ms: &[60_000], rest_max: Duration::from_secs(2), uses_leases: false };
}

/// What the clients of one history share.
pub(crate) struct Workload {
    pub recorder: Recorder,
    /// The highest revision in a response.
    pub revision: AtomicI64,
    pub is_done: AtomicBool,
    /// Whether each transaction has a write. etcd answers an empty one as a serializable read (TXN-30), and 3.5.1
    /// panics if a client cancels one that only reads.
    pub writes_in_each_txn: bool,
    pub profile: ClientProfile,
    next_id: AtomicI64,
    leases: Mutex<Vec<i64>>,
}

impl Workload {
    pub(crate) fn new() -> Workload {
        Workload {
            recorder: Recorder::new(),
            revision: AtomicI64::new(1),
            is_done: AtomicBool::new(false),
            writes_in_each_txn: false,
            profile: ClientProfile::HASTY,
            next_id: AtomicI64::new(1),
            leases: Mutex::default(),
        }
    }

    pub(crate) fn unique_id(&self) -> i64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn unique_put(&self, key: &str, lease: i64) -> request_op::Request {
        RequestPut(pb::PutRequest { lease, prev_kv: true, ..put(key, format!("v{}", self.unique_id())) })
    }
}

/// Sends one request after the other until the workload is done.
pub(crate) async fn run_client(workload: Arc<Workload>, session: Session, rng: ChaCha8Rng) {
    let mut generator = RequestGenerator { workload: &workload, rng, seen: BTreeMap::new() };
    while !workload.is_done.load(Ordering::Relaxed) {
        let request = generator.request();
        let timeout_ms = workload.profile.timeouts_ms.choose(&mut generator.rng).expect("there are some");
        let timeout = Duration::from_millis(*timeout_ms);
        let response = workload.recorder.call(&session, request.clone(), timeout).await;
        if response.is_none() || generator.rng.random_ratio(1, 3) {
            tokio::time::sleep(generator.rng.random_range(Duration::ZERO..workload.profile.rest_max)).await;
        }
        let Some(response) = response else { continue };
        if let Request::Grant(grant) = &request {
            workload.leases.lock().push(grant.id);
        }
        workload.revision.fetch_max(response.revision, Ordering::Relaxed);
        for pair in response.pairs.into_iter().flatten() {
            generator.seen.insert(pair.key.clone(), pair);
        }
    }
}

struct RequestGenerator<'a> {
    workload: &'a Workload,
    rng: ChaCha8Rng,
    /// The last state of each key that this client saw. Its compares use them, so that they may go either way.
    seen: BTreeMap<Bytes, KeyValue>,
}

impl RequestGenerator<'_> {
    fn request(&mut self) -> Request {
        let key = self.key();
        match self.rng.random_range(0..100) {
            0..25 => Request::Single(self.put(key)),
            25..45 => Request::Single(RequestRange(get(key))),
            45..60 => Request::Single(RequestRange(range(key, KEYS_END))),
            60..64 => Request::Single(delete(key, "")),
            64..65 => Request::Single(delete(key, KEYS_END)),
            65..96 => Request::Txn(self.txn()),
            96..99 if self.workload.profile.uses_leases => {
                let ttl = if self.rng.random() { SHORT_TTL_S } else { LONG_TTL_S };
                Request::Grant(pb::LeaseGrantRequest { id: self.workload.unique_id(), ttl })
            }
            _ => match self.lease() {
                Some(id) => Request::Revoke(pb::LeaseRevokeRequest { id }),
                None => Request::Single(RequestRange(get(key))),
            },
        }
    }

    fn key(&mut self) -> &'static str {
        KEYS.choose(&mut self.rng).expect("there are some")
    }

    fn lease(&mut self) -> Option<i64> {
        let leases = self.workload.leases.lock();
        leases[leases.len().saturating_sub(LEASES_USED)..].choose(&mut self.rng).copied()
    }

    fn put(&mut self, key: &str) -> request_op::Request {
        let lease = if self.rng.random_ratio(1, 3) { self.lease() } else { None };
        self.workload.unique_put(key, lease.unwrap_or(0))
    }

    fn txn(&mut self) -> pb::TxnRequest {
        let compares = self.rng.random_range(0..=2);
        let compare = (0..compares).map(|_| self.compare()).collect();
        let mut txn = pb::TxnRequest { compare, success: self.branch(), failure: self.branch() };
        let is_range = |step: &pb::RequestOp| matches!(step.request, Some(RequestRange(_)));
        if self.workload.writes_in_each_txn && txn.success.iter().chain(&txn.failure).all(is_range) {
            let key = self.key();
            txn.success.push(op(self.put(key)));
        }
        txn
    }

    fn compare(&mut self) -> pb::Compare {
        let key = Bytes::from(self.key());
        let seen = self.seen.get(&key).cloned().unwrap_or_default();
        let (target, operand) = match self.rng.random_range(0..5) {
            0 => (CompareTarget::Value, TargetUnion::Value(seen.value)),
            1 => (CompareTarget::Version, TargetUnion::Version(seen.version)),
            2 => (CompareTarget::Create, TargetUnion::CreateRevision(seen.create_revision)),
            3 => (CompareTarget::Mod, TargetUnion::ModRevision(seen.mod_revision)),
            _ => (CompareTarget::Lease, TargetUnion::Lease(seen.lease)),
        };
        let results =
            [CompareResult::Equal, CompareResult::NotEqual, CompareResult::Less, CompareResult::Greater];
        let result = *results.choose(&mut self.rng).expect("there are some");
        pb::Compare {
            key,
            target: target.into(),
            result: result.into(),
            target_union: Some(operand),
            ..Default::default()
        }
    }

    fn branch(&mut self) -> Vec<pb::RequestOp> {
        // A transaction may change a key only once.
        let mut keys = KEYS;
        keys.shuffle(&mut self.rng);
        let steps = self.rng.random_range(0..=3);
        keys[..steps].iter().map(|key| op(self.step(key))).collect()
    }

    fn step(&mut self, key: &str) -> request_op::Request {
        match self.rng.random_range(0..6) {
            0..3 => self.put(key),
            3 => delete(key, ""),
            _ => RequestRange(range(key, KEYS_END)),
        }
    }
}

fn delete(key: &str, end: &'static str) -> request_op::Request {
    RequestDeleteRange(pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: end.into(),
        prev_kv: true,
    })
}
