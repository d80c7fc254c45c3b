// SPDX-License-Identifier: Apache-2.0
//! The load under which the power fails: writers, and an operator who compacts and defragments.
//!
//! Owns      their tasks, and the ledger while they run.
//! Holds     1. each write enters the ledger, with or without its response. The writers go on while no member answers;
//!           2. a response after the loss of power counts as none, because a real member could not have sent it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_proto::etcdserverpb::{CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest};
use cairn_tests::client::Client;
use cairn_tests::cluster::{HUNG, RETRY};
use cairn_tests::volume::Power;
use parking_lot::{Mutex, MutexGuard};
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;

use super::ledger::{Ledger, Write};

const WRITERS: usize = 6;
const KEYS: usize = 60;
/// The operator compacts up to this many revisions before the newest one.
const REVISIONS_KEPT: i64 = 30;

#[derive(Clone, Copy, Debug)]
pub(super) struct LoadShape {
    /// The share of values between 16 KiB and 1 MiB.
    pub large_percent: u32,
    pub compacts: bool,
    /// A defragmentation makes checkpoints, and moves pages.
    pub defragments: bool,
}

pub(super) struct Writers {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    shape: LoadShape,
    powers: Vec<Power>,
    ledger: Mutex<Ledger>,
    is_done: AtomicBool,
}

impl Writers {
    pub(super) fn start(
        urls: &[String],
        powers: Vec<Power>,
        ledger: Ledger,
        shape: LoadShape,
        rng: &mut ChaCha8Rng,
    ) -> Writers {
        let shared =
            Arc::new(Shared { shape, powers, ledger: Mutex::new(ledger), is_done: AtomicBool::new(false) });
        let clients: Vec<Client> = urls.iter().map(|url| Client::lazy(url)).collect();
        let mut tasks = JoinSet::new();
        for client in clients.iter().cycle().take(WRITERS) {
            tasks.spawn(write(shared.clone(), client.clone(), ChaCha8Rng::from_rng(rng)));
        }
        tasks.spawn(maintain(shared.clone(), clients));
        Writers { shared, tasks }
    }

    /// Returns the number of acknowledgements since the last check of the ledger.
    pub(super) fn acknowledged(&self) -> usize {
        self.shared.ledger().unchecked_count()
    }

    /// Waits for the last responses. The members must have ended.
    pub(super) async fn finish(self) -> Ledger {
        self.shared.is_done.store(true, Ordering::Relaxed);
        tokio::time::timeout(HUNG, self.tasks.join_all()).await.expect("a request ends with its member");
        std::mem::take(&mut self.shared.ledger())
    }
}

impl Shared {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    fn has_power(&self) -> bool {
        self.powers.iter().all(Power::is_on)
    }
}

async fn write(shared: Arc<Shared>, mut client: Client, mut rng: ChaCha8Rng) {
    while !shared.is_done.load(Ordering::Relaxed) {
        let write = draw_write(shared.shape, &mut rng);
        match send(&mut client, &write).await {
            Ok(Some(revision)) if shared.has_power() => shared.ledger().acknowledge(revision, write),
            Ok(None) => {}
            Ok(Some(_)) | Err(_) => {
                shared.ledger().miss_response(write);
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

fn draw_write(shape: LoadShape, rng: &mut ChaCha8Rng) -> Write {
    let value_bytes = if rng.random_ratio(1, 10) {
        None
    } else if rng.random_ratio(shape.large_percent, 100) {
        let bytes_max = 1 << rng.random_range(15..=20);
        Some(rng.random_range(bytes_max / 2..=bytes_max))
    } else {
        Some(rng.random_range(8..3000))
    };
    Write { key: format!("k{:02}", rng.random_range(0..KEYS)), id: rng.random(), value_bytes }
}

/// Returns the revision of the write. `None` for a delete that found no key.
async fn send(client: &mut Client, write: &Write) -> Result<Option<i64>, tonic::Status> {
    let key = write.key.clone().into();
    let Some(value) = write.value() else {
        let delete =
            client.kv.delete_range(DeleteRangeRequest { key, ..Default::default() }).await?.into_inner();
        return Ok((delete.deleted > 0).then_some(delete.header.expect("a header").revision));
    };
    let put = client.kv.put(PutRequest { key, value, ..Default::default() }).await?.into_inner();
    Ok(Some(put.header.expect("a header").revision))
}

/// Compacts and defragments again and again, if the shape says so. A refusal changes nothing here.
async fn maintain(shared: Arc<Shared>, clients: Vec<Client>) {
    for mut client in clients.into_iter().cycle() {
        tokio::time::sleep(RETRY).await;
        if shared.is_done.load(Ordering::Relaxed) {
            return;
        }
        let revision = shared.ledger().newest_unchecked_revision().unwrap_or(0) - REVISIONS_KEPT;
        if shared.shape.compacts && revision > 0 {
            shared.ledger().request_compaction(revision);
            // A physical compaction would have its response only after the purge.
            let compacted = client.kv.compact(CompactionRequest { revision, physical: false }).await;
            if compacted.is_ok() && shared.has_power() {
                shared.ledger().acknowledge_compaction(revision);
            }
        }
        if shared.shape.defragments {
            client.maintenance.defragment(DefragmentRequest {}).await.ok();
        }
    }
}
