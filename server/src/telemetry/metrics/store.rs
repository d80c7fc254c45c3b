// SPDX-License-Identifier: Apache-2.0
//! The storage engine's statistics for a dashboard: what keeps space from being reused, and how long locks were held.

use cairn_common::syntax::MetricsText;
use cairn_engine::LockKind;
use cairn_member::MemberStatus;

pub(super) fn render(text: &mut MetricsText, status: &MemberStatus) {
    let stats = &status.store;
    let held = stats.used_bytes + stats.pinned_bytes + stats.overlay_bytes;
    for (name, help, bytes) in [
        ("cairn_store_file_bytes", "Length of the tree file.", stats.file_bytes),
        ("cairn_store_used_bytes", "Bytes of the file that the newest checkpoint needs.", stats.used_bytes),
        (
            "cairn_store_pending_bytes",
            "Bytes that become free after later checkpoints, or when readers end.",
            stats.pending_bytes,
        ),
        ("cairn_store_pinned_bytes", "Bytes that only old readers still need.", stats.pinned_bytes),
        ("cairn_store_held_bytes", "Bytes that cannot be reused yet. The quota counts them.", held),
        (
            "cairn_store_hole_bytes",
            "Bytes of the file that were returned to the file system.",
            stats.hole_bytes,
        ),
        (
            "cairn_store_saved_bytes",
            "Bytes that the values would take more without compression.",
            stats.saved_bytes,
        ),
    ] {
        text.gauge(name, help, bytes);
    }
    text.gauge(
        "cairn_store_oldest_reader_seconds",
        "For how long the oldest reader has held a checkpoint that was replaced.",
        seconds(stats.oldest_reader_ms as f64 / 1e3),
    );
    let full = u8::from(status.shortage.is_some());
    text.gauge("cairn_store_disk_full", "1 while writes are refused because the disk has no room.", full);
    text.counter(
        "cairn_store_refused_writes_total",
        "Writes that were refused because the disk had no room.",
        status.refused_for_space,
    );
    text.gauge(
        "cairn_store_dictionaries",
        "Dictionaries of compressed values. With any, the store is of format 2.",
        stats.dictionaries,
    );
    text.counter(
        "cairn_store_dictionary_repairs_total",
        "Dictionaries that were written again, because a copy was damaged.",
        stats.dictionary_repairs,
    );
    text.gauge("cairn_store_snapshots", "Snapshots that hold a checkpoint.", stats.snapshots);
    text.gauge(
        "etcd_mvcc_db_open_read_transactions",
        "Long reads and snapshots that are under way.",
        status.long_reads + stats.snapshots,
    );
    let each = || LockKind::ALL.map(|lock| (lock.name(), stats.locks.of(lock)));
    let name = "cairn_store_lock_holds_total";
    text.family(name, "counter", "Holds of locks that readers or the writer wait for.");
    each().iter().for_each(|(lock, held)| text.sample(name, &[("lock", lock)], held.holds));
    let name = "cairn_store_long_lock_holds_total";
    text.family(name, "counter", "Times that a lock was held for more than 5 ms.");
    each().iter().for_each(|(lock, held)| text.sample(name, &[("lock", lock)], held.long));
    let name = "cairn_store_longest_lock_hold_seconds";
    text.family(name, "gauge", "Longest time that a lock was held since startup.");
    for (lock, held) in each() {
        text.sample(name, &[("lock", lock)], seconds(held.longest_ns as f64 / 1e9));
    }
}

/// Prints seconds with the same six digits as the rest of the page.
fn seconds(seconds: f64) -> String {
    format!("{seconds:.6}")
}
