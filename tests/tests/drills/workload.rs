// SPDX-License-Identifier: Apache-2.0
//! Draws the operations of a drill, and writes them beside a procedure.
//!
//! Owns      the mix of operations, and the writer's task.
//! Holds     an operation enters the record as pending before it is sent, and as acknowledged after its response.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use rand::seq::IteratorRandom as _;
use rand::{Rng as _, RngCore as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinHandle;
use tonic::Status;

use crate::drills::record::{Operation, Put, ROOT_PASSWORD, Record, State};
use crate::drills::session::Session;

pub(crate) const VALUE_BYTES_MAX: usize = 1_000_000;
/// All keys but the sequence key begin with this, then a digit below [`FOLDERS`] and a slash.
pub(crate) const KEY_PREFIX: &str = "k/";
pub(crate) const FOLDERS: u32 = 8;
/// etcd takes at most 128 operations in a transaction.
const PUTS_MAX: usize = 100;
/// No lease ends during a drill.
const TTL_MIN_S: i64 = 10_000;

/// Every value is a slice of this, so the record of a large store takes little memory.
static NOISE: LazyLock<Bytes> = LazyLock::new(|| {
    let mut bytes = vec![0; 2 * VALUE_BYTES_MAX];
    ChaCha8Rng::seed_from_u64(0).fill_bytes(&mut bytes);
    bytes.into()
});

/// The record, and the source of its next operations.
#[derive(Clone)]
pub(crate) struct Workload {
    pub record: Rc<RefCell<Record>>,
    rng: Rc<RefCell<ChaCha8Rng>>,
    /// Whether the mix has changes of users and roles. Each clone has its own setting.
    pub changes_users: bool,
}

impl Workload {
    pub(crate) fn new(seed: u64) -> Workload {
        let rng = Rc::new(RefCell::new(ChaCha8Rng::seed_from_u64(seed)));
        Workload { record: Rc::default(), rng, changes_users: true }
    }

    /// Returns the number of acknowledged operations.
    pub(crate) fn count(&self) -> usize {
        self.record.borrow().acknowledged.len()
    }

    /// Repeats an operation until it is acknowledged.
    pub(crate) async fn send(&self, session: &mut Session, operation: Operation) {
        let sequence = self.begin(&operation);
        let revision = session.send(&operation, sequence).await;
        self.acknowledge(operation, revision);
    }

    /// Sends the pending operation, or else this one, once. It stays pending if it fails.
    pub(crate) async fn attempt(&self, session: &mut Session, operation: Operation) -> Result<(), Status> {
        let operation = self.record.borrow().pending.clone().unwrap_or(operation);
        let sequence = self.begin(&operation);
        let revision = session.attempt(&operation, sequence).await?;
        self.acknowledge(operation, revision);
        Ok(())
    }

    /// Sends `count` operations of all kinds, with small values.
    pub(crate) async fn send_mixed(&self, session: &mut Session, count: usize) {
        for _ in 0..count {
            self.send(session, self.draw_mixed()).await;
        }
    }

    pub(crate) async fn enable_auth(&self, session: &mut Session) {
        let root = || "root".to_owned();
        self.send(session, Operation::AddUser { name: root(), password: ROOT_PASSWORD.into() }).await;
        self.send(session, Operation::GrantRole { user: root(), role: root() }).await;
        self.send(session, Operation::EnableAuth).await;
    }

    fn begin(&self, operation: &Operation) -> i64 {
        let mut record = self.record.borrow_mut();
        record.pending = Some(operation.clone());
        record.state.sequence()
    }

    fn acknowledge(&self, operation: Operation, revision: Option<i64>) {
        let mut record = self.record.borrow_mut();
        record.acknowledge(operation);
        let expected = record.state.revision;
        assert!(
            revision.is_none_or(|it| it == expected),
            "a write got revision {revision:?}, not {expected}"
        );
    }

    /// Draws a write of about `total_bytes`, in values of about `value_bytes`, to keys that are mostly new.
    pub(crate) fn draw_bulk(&self, total_bytes: usize, value_bytes: usize) -> Operation {
        let rng = &mut *self.rng.borrow_mut();
        let record = self.record.borrow();
        let count = (total_bytes / value_bytes).clamp(1, PUTS_MAX);
        let puts = draw_puts(rng, &record.state, count, u32::MAX, value_bytes);
        Operation::Write { delete_prefix: None, puts }
    }

    pub(crate) fn draw_mixed(&self) -> Operation {
        let rng = &mut *self.rng.borrow_mut();
        let record = self.record.borrow();
        let state = &record.state;
        let number = record.acknowledged.len();
        let drawn = match rng.random_range(0..100) {
            0..12 => draw_catalog_change(rng, state, number).filter(|change| {
                self.changes_users
                    || matches!(change, Operation::GrantLease { .. } | Operation::RevokeLease(_))
            }),
            12..14 if state.revision > state.compact_revision.max(1) => {
                Some(Operation::Compact(rng.random_range(state.compact_revision.max(1) + 1..=state.revision)))
            }
            14..18 => {
                // This prefix covers a few of the keys that are written often, and none of the bulk.
                let prefix = format!("{KEY_PREFIX}{}/000000000", rng.random_range(0..FOLDERS));
                Some(Operation::Write { delete_prefix: Some(prefix.into()), puts: Vec::new() })
            }
            _ => None,
        };
        drawn.unwrap_or_else(|| {
            let count = rng.random_range(1..6);
            let value_bytes = (1 << rng.random_range(0..14)) - 1;
            Operation::Write { delete_prefix: None, puts: draw_puts(rng, state, count, 400, value_bytes) }
        })
    }
}

fn draw_puts(rng: &mut ChaCha8Rng, state: &State, count: usize, keys: u32, value_bytes: usize) -> Vec<Put> {
    let mut puts = BTreeMap::new();
    for _ in 0..count {
        let number = rng.random_range(0..keys);
        let mut key = format!("{KEY_PREFIX}{}/{:010}", number % FOLDERS, number / FOLDERS).into_bytes();
        if number % 37 == 0 {
            // A long key that is no text.
            key.extend(&NOISE[..600]);
        }
        let start = rng.random_range(0..VALUE_BYTES_MAX);
        let lease = match state.catalog.leases.keys().choose(rng) {
            Some(id) if keys < u32::MAX && rng.random_ratio(1, 5) => *id,
            _ => 0,
        };
        let put = Put { key: key.into(), value: NOISE.slice(start..start + value_bytes), lease };
        puts.insert(put.key.clone(), put);
    }
    puts.into_values().collect()
}

/// `number` makes new names and ids.
fn draw_catalog_change(rng: &mut ChaCha8Rng, state: &State, number: usize) -> Option<Operation> {
    let catalog = &state.catalog;
    let user = catalog.users.keys().filter(|name| *name != "root").choose(rng).cloned();
    let role = catalog.roles.keys().choose(rng).cloned();
    let password = format!("password-{number}");
    Some(match rng.random_range(0..12) {
        0..4 => Operation::GrantLease { id: number as i64 + 1, ttl_s: TTL_MIN_S + number as i64 },
        4..6 => Operation::RevokeLease(*catalog.leases.keys().choose(rng)?),
        6 => Operation::AddRole(format!("role-{number}")),
        7 => Operation::Permit { role: role?, prefix: format!("{KEY_PREFIX}{number}/") },
        8 => Operation::AddUser { name: format!("user-{number}"), password },
        9 => Operation::SetPassword { name: user?, password },
        10 => Operation::GrantRole { user: user?, role: role? },
        _ => Operation::DeleteUser(user?),
    })
}

/// A client that writes beside a procedure.
pub(crate) struct Writer {
    stop: Rc<Cell<bool>>,
    task: JoinHandle<()>,
}

impl Writer {
    /// Sends one operation after each `pause`. It repeats an operation that fails, without end.
    pub(crate) fn start(workload: Workload, mut session: Session, pause: Duration) -> Writer {
        let stop = Rc::new(Cell::new(false));
        let stopped = stop.clone();
        let task = tokio::task::spawn_local(async move {
            loop {
                let is_acknowledged = workload.attempt(&mut session, workload.draw_mixed()).await.is_ok();
                if is_acknowledged && stopped.get() {
                    return;
                }
                tokio::time::sleep(pause).await;
            }
        });
        Writer { stop, task }
    }

    /// Ends after the next acknowledgement, so nothing stays pending.
    pub(crate) async fn finish(self) {
        self.stop.set(true);
        let ended = tokio::time::timeout(crate::drills::session::OUTAGE_TIMEOUT, self.task).await;
        ended.expect("the cluster takes writes").expect("the writer does not panic");
    }

    /// Ends at once. An operation may stay pending.
    pub(crate) async fn abort(self) {
        self.task.abort();
        assert!(self.task.await.is_err_and(|error| error.is_cancelled()), "the writer has panicked");
    }
}
