// SPDX-License-Identifier: Apache-2.0
//! The metrics of the memory budget and of admission.
//!
//! Owns      their names.
//! Holds     no label names a client, so their number is fixed.
//! Never     counts anything itself.

use cairn_common::syntax::MetricsText;
use cairn_host::memory::{MemoryBudget, MemoryPool, PoolStats};
use cairn_member::AdmissionMetrics;

type PoolFamily = (&'static str, &'static str, &'static str, fn(&PoolStats) -> u64);

#[rustfmt::skip]
const POOL_FAMILIES: [PoolFamily; 5] = [
    ("cairn_memory_pool_bytes", "gauge", "Size of each pool of the memory budget.", |pool| pool.size_bytes as u64),
    ("cairn_memory_reserved_bytes", "gauge", "Bytes that clients hold of each pool.", |pool| pool.used_bytes as u64),
    ("cairn_memory_waiting", "gauge", "Requests and responses that wait for memory.", |pool| pool.waiting as u64),
    ("cairn_memory_waits_total", "counter", "Requests and responses that had to wait for memory.", |pool| pool.waits),
    ("cairn_memory_refusals_total", "counter", "Streams and watchers refused for lack of memory.", |pool| pool.rejections),
];

/// Returns the text of these metrics. A proxy has no admission.
pub(crate) fn render_clients(budget: &MemoryBudget, admission: Option<AdmissionMetrics>) -> String {
    let mut text = MetricsText::default();
    text.gauge("cairn_memory_budget_bytes", "The memory for all clients together.", budget.bytes());
    for (name, kind, help, value) in POOL_FAMILIES {
        text.family(name, kind, help);
        for pool in MemoryPool::ALL {
            text.sample(name, &[("pool", pool.name())], value(&budget.stats(pool)));
        }
    }
    if let Some(AdmissionMetrics { stats, waits, waited_seconds }) = admission {
        text.gauge("cairn_admission_waiting", "Writes that wait for their turn.", stats.queued_writes);
        text.counter("cairn_admission_waits_total", "Writes that had to wait for their turn.", waits);
        text.counter(
            "cairn_admission_wait_seconds_total",
            "Time that writes spent waiting in the admission queue.",
            waited_seconds,
        );
        text.gauge(
            "cairn_admission_window_bytes",
            "Limit on the bytes of writes that are admitted but not yet applied.",
            stats.window_bytes,
        );
        text.gauge(
            "cairn_admission_paced",
            "1 while checkpoints slow heavy writers down.",
            u8::from(stats.is_paced),
        );
    }
    text.into_string()
}
