// SPDX-License-Identifier: Apache-2.0
//! The disks of the tests do what other tests rely on.
//!
//! Owns      a few files on each file system.
//! Holds     even a broken guard would shut down only a file system of this test.
//! Never     runs Cairn.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;

use cairn_tests::volume::{FileSystem, Volume};
use rustix::fs::OFlags;

const BLOCK_BYTES: usize = 4096;

/// A direct write needs aligned memory.
#[repr(align(4096))]
struct Block([u8; BLOCK_BYTES]);

#[test]
fn a_loss_of_power_keeps_what_was_synced_and_loses_even_a_direct_write_that_was_not() {
    for file_system in FileSystem::ALL {
        let Some(volume) = Volume::format(file_system, file_system.mib_min()) else { return };
        let path = volume.path().join("file");
        fs::write(&path, [1; 3 * BLOCK_BYTES]).expect("the volume is ours");
        volume.sync();

        let buffered = File::options().write(true).open(&path).expect("it exists");
        let flags = OFlags::DIRECT.bits().cast_signed();
        let direct = File::options().write(true).custom_flags(flags).open(&path).expect("it exists");
        let block = Block([2; BLOCK_BYTES]);
        direct.write_all_at(&block.0, 0).expect("a write");
        direct.sync_data().expect("a sync");
        direct.write_all_at(&block.0, BLOCK_BYTES as u64).expect("a write");
        buffered.write_all_at(&block.0, 2 * BLOCK_BYTES as u64).expect("a write");
        assert!(volume.power().is_on());
        volume.cut_power();
        assert!(!volume.power().is_on());
        assert!(direct.sync_data().is_err(), "{file_system} syncs without power");
        drop((direct, buffered));
        volume.restore_power();

        let bytes = fs::read(&path).expect("it was synced");
        let blocks: Vec<u8> = bytes.into_iter().step_by(BLOCK_BYTES).collect();
        assert_eq!(blocks, [2, 1, 1], "{file_system}");
    }
}

#[test]
fn a_filled_volume_takes_no_further_block_until_it_is_freed() {
    for file_system in FileSystem::ALL {
        let Some(volume) = Volume::format(file_system, file_system.mib_min()) else { return };
        let write = || fs::write(volume.path().join("file"), vec![1; 16 * BLOCK_BYTES]);
        volume.fill();
        assert_eq!(write().map_err(|error| error.kind()), Err(ErrorKind::StorageFull), "{file_system}");
        volume.free();
        write().expect("there is space again");
    }
}

#[test]
fn a_loss_of_power_spares_another_file_system_at_the_mount_point() {
    let format = || Volume::format(FileSystem::Ext4, FileSystem::Ext4.mib_min());
    let Some(volume) = format() else { return };
    let Some(other) = format() else { return };
    let bound = Command::new("mount").arg("--bind").arg(other.path()).arg(volume.path()).status();
    assert!(bound.expect("`mount` runs").success());

    let cut = catch_unwind(AssertUnwindSafe(|| volume.cut_power()));
    let unbound = Command::new("umount").arg("--lazy").arg(volume.path()).status();
    assert!(unbound.expect("`umount` runs").success());
    assert!(cut.is_err(), "the guard refuses");
    fs::write(other.path().join("file"), "text").expect("the other file system runs");
}
