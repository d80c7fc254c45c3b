// SPDX-License-Identifier: Apache-2.0
//! Transfers between accounts, beside readers, a watcher, checkpoints and compactions. Also calls from a thread that ends.

use std::cell::OnceCell;
use std::path::PathBuf;
use std::thread;

use cairn_engine::sim::{SimVfs, SplitMix};
use cairn_mvcc::{Condition, Database, DatabaseError, Transaction};

use super::{all, number, open};

const ACCOUNTS: u8 = 40;
const BALANCE: u64 = 1_000_000;
const WRITERS: u64 = 8;
const TRANSFERS: u64 = 300;

fn transfer(db: &Database, rng: &mut SplitMix) {
    let from = rng.below(ACCOUNTS.into()) as u8;
    let amount = rng.below(100) as i64;
    loop {
        let mut transaction = Transaction::new();
        for (account, change) in [(from, -amount), ((from + 17) % ACCOUNTS, amount)] {
            let entry = db.get_entry([account]).expect("it reads").expect("an account");
            transaction.when(Condition::mod_revision_is([account], entry.mod_revision()));
            transaction.put([account], number(entry.value()).wrapping_add_signed(change).to_be_bytes());
        }
        match db.commit(&transaction) {
            Ok(_) => return,
            Err(error) => assert!(matches!(error, DatabaseError::ConditionFailed), "{error}"),
        }
    }
}

#[test]
fn concurrent_transfers_never_show_a_wrong_sum() {
    let total = u64::from(ACCOUNTS) * BALANCE;
    let db = &open(&SimVfs::new());
    for account in 0..ACCOUNTS {
        db.put([account], BALANCE.to_be_bytes()).expect("it writes");
    }
    let revisions = db.revision() + 1..=db.revision() + (WRITERS * TRANSFERS) as i64;
    let watcher = db.watch(..);
    // It is not scoped, so a failed writer does not leave the test waiting for it.
    let watched = thread::spawn(move || {
        let mut balances = [BALANCE; ACCOUNTS as usize];
        for (revision, changes) in revisions.zip(watcher) {
            for change in changes.expect("it reads") {
                assert_eq!(change.revision(), revision);
                balances[usize::from(change.key()[0])] = number(change.value().expect("a put"));
            }
            assert_eq!(balances.iter().sum::<u64>(), total);
        }
        balances
    });
    let balances = || Vec::from_iter(all(db.range(..)).iter().map(|entry| number(entry.value())));
    thread::scope(|scope| {
        let writers = Vec::from_iter(
            (0..WRITERS)
                .map(SplitMix::new)
                .map(|mut rng| scope.spawn(move || (0..TRANSFERS).for_each(|_| transfer(db, &mut rng)))),
        );
        while !writers.iter().all(|writer| writer.is_finished()) {
            let snapshot = db.snapshot();
            assert_eq!(balances().iter().sum::<u64>(), total);
            db.compact(db.revision()).expect("it compacts");
            let read = |account| number(&snapshot.get([account]).expect("it reads").expect("an account"));
            assert_eq!((0..ACCOUNTS).map(read).sum::<u64>(), total);
            assert!(
                all(db.history([0]).expect("it reads"))
                    .is_sorted_by(|new, old| new.revision() > old.revision())
            );
        }
    });
    assert_eq!(watched.join().expect("every sum was right").to_vec(), balances());
}

#[test]
fn the_destructor_of_a_thread_local_value_can_write_back_up_and_close() {
    struct SavesAtExit(Database, PathBuf);
    impl Drop for SavesAtExit {
        fn drop(&mut self) {
            self.0.put("last", "v").expect("it writes");
            self.0.backup(&self.1).expect("it writes a backup");
            self.0.compact(self.0.revision()).expect("it compacts");
        }
    }
    thread_local!(static SAVER: OnceCell<SavesAtExit> = const { OnceCell::new() });

    // Only real files use the engine's thread-local buffer.
    let root = tempfile::tempdir().expect("a directory");
    let [dir, first_backup, last_backup] = ["store", "first", "last"].map(|name| root.path().join(name));
    let worker_dir = dir.clone();
    // Destructors run in the reverse order of the first uses, so those of the engine come before this one.
    let work = move |saver: &OnceCell<SavesAtExit>| {
        let db = Database::open(worker_dir).expect("it opens");
        db.put("first", "v").expect("it writes");
        db.backup(first_backup).expect("it writes a backup");
        saver.get_or_init(|| SavesAtExit(db, last_backup));
    };
    thread::spawn(move || SAVER.with(work)).join().expect("no panic");
    assert_eq!(Database::open(dir).expect("it opens").get("last").expect("it reads"), Some(b"v".to_vec()));
}
