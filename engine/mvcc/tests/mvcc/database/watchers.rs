// SPDX-License-Identifier: Apache-2.0
//! Which commits wake a watcher, and what an unread one holds back.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use cairn_engine::sim::SimVfs;
use cairn_mvcc::{Keys, Transaction};

use super::{TestResult, all, open};

#[derive(Default)]
struct WakeCount(AtomicU64);

impl Wake for WakeCount {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, SeqCst);
    }
}

#[test]
fn only_a_change_of_its_own_keys_or_the_close_wakes_a_task() -> TestResult {
    let db = open(&SimVfs::new());
    let mut watcher = db.watch(Keys::prefix("job/"));
    let wakes = Arc::new(WakeCount::default());
    let waker = Waker::from(Arc::clone(&wakes));
    // Each future is dropped after one poll, as `select!` would drop it.
    let mut poll = || {
        let polled = pin!(watcher.recv()).poll(&mut Context::from_waker(&waker));
        polled.map(|next| next.map(|changes| changes.expect("it reads")[0].revision()))
    };
    assert_eq!(poll(), Poll::Pending);
    db.commit(Transaction::new().put("job", "").put("job0", ""))?;
    db.delete_range(..)?;
    assert_eq!(wakes.0.load(SeqCst), 0);
    let revision = db.put("job/1", "build")?;
    assert_eq!(wakes.0.load(SeqCst), 1);
    assert_eq!([poll(), poll()], [Poll::Ready(Some(revision)), Poll::Pending]);
    drop(db);
    assert_eq!(wakes.0.load(SeqCst), 2);
    assert_eq!(poll(), Poll::Ready(None));
    Ok(())
}

#[test]
fn a_watcher_of_a_future_revision_skips_the_changes_before_it() -> TestResult {
    let db = open(&SimVfs::new());
    let mut watcher = db.watch_from(.., 4)?;
    db.put("k", "2")?;
    db.put("k", "3")?;
    assert_eq!(watcher.next_timeout(Duration::ZERO)?, None);
    db.compact(db.put("k", "4")?)?;
    db.compact(db.put("k", "5")?)?;
    drop(db);
    assert_eq!(Vec::from_iter(all(watcher).iter().map(|changes| changes[0].revision())), [4, 5]);
    Ok(())
}

#[test]
fn an_unread_watcher_of_a_quiet_key_keeps_no_history() -> TestResult {
    let disk = SimVfs::new();
    disk.stop_recording();
    let db = open(&disk);
    let watcher = db.watch(Keys::one("quiet"));
    let mut rng = cairn_engine::sim::SplitMix::new(1);
    let mut value = vec![0; 1 << 20];
    for _ in 0..40 {
        rng.fill(&mut value);
        db.compact(db.put("busy", &value)?)?;
    }
    let revision = db.put("quiet", "at last")?;
    db.close()?;
    assert!(disk.used_bytes() < 24 << 20, "{} bytes after 40 values of 1 MiB", disk.used_bytes());
    assert_eq!(all(watcher)[0][0].revision(), revision);
    Ok(())
}
