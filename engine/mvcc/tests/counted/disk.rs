// SPDX-License-Identifier: Apache-2.0
//! Counts the bytes in the files of a store with the default options: new, under load, and after it.

use std::path::Path;
use std::sync::Arc;

use cairn_engine::Options;
use cairn_engine::io::{OpenHow, Vfs};
use cairn_engine::sim::SimVfs;
use cairn_engine::wal::WalOptions;

use crate::member::{GROUP, KEY_BYTES, Member, VALUE_BYTES};

const MIB: u64 = 1 << 20;

fn member() -> (Member, SimVfs) {
    let (disk, mut options) = (SimVfs::new(), Options::default());
    disk.stop_recording();
    options.vfs = Arc::new(disk.clone());
    let log = WalOptions::new(Arc::clone(&options.vfs), 1, 7);
    (Member::with(Path::new("/member"), options, log), disk)
}

fn bytes(member: &Member, disk: &SimVfs) -> u64 {
    let log = disk.list(Path::new("/member/wal")).expect("the log's directory");
    let sizes =
        log.iter().map(|path| disk.open(path, OpenHow::Read).and_then(|file| file.size()).expect("a file"));
    member.db.stats().file_bytes + sizes.sum::<u64>()
}

fn idle(member: &mut Member, seconds: u64) {
    (0..seconds).for_each(|_| member.tend(1000));
}

#[test]
fn a_new_store_is_small_and_an_idle_one_writes_nothing() {
    let (mut member, disk) = member();
    member.put(0..1);
    idle(&mut member, 100);
    let (size, counters) = (bytes(&member, &disk), disk.counters());
    assert!(size <= 5 * MIB, "{size} bytes");
    idle(&mut member, 3600);
    assert_eq!((bytes(&member, &disk), disk.counters().syncs), (size, counters.syncs));
}

#[test]
fn files_grow_with_the_load_and_shrink_after_it() {
    const PUTS: u64 = 100_000;
    let (mut member, disk) = member();
    for first in (0..PUTS).step_by(GROUP as usize) {
        member.put(first..first + GROUP);
        member.tend(1);
    }
    let of_stored = |bytes: u64| bytes as f64 / (PUTS as usize * (KEY_BYTES + VALUE_BYTES)) as f64;
    let busy = of_stored(bytes(&member, &disk));
    idle(&mut member, 120);
    let rested = of_stored(bytes(&member, &disk));
    println!("bytes on disk for a stored byte: {busy:.2} under load, {rested:.2} two minutes later");
    assert!(busy <= 2.5 && rested <= 1.6);
}

#[test]
fn a_single_writer_does_not_fill_the_disk_with_padding() {
    let (mut member, disk) = member();
    // These puts write 117 MiB of log, and do not fill one overlay.
    for n in 0..30_000 {
        member.put(n..n + 1);
        member.tend(0);
    }
    let log = bytes(&member, &disk) - member.db.stats().file_bytes;
    println!("{} MiB of log", log / MIB);
    assert!(log <= 80 * MIB);
}
