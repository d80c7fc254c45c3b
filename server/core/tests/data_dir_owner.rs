// SPDX-License-Identifier: Apache-2.0
//! Looks at members' directories before a start.
//!
//! Holds     a look finds the owner of the data. After a crash, a directory is whole, or marked as given up.
//! Never     runs a replica.

use cairn_core::{
    boot::{BootConfig, BootedMember, StartMode, boot},
    data_dir_owner::{DataDirOwner, OwnerClaim, abandon, is_abandoned},
};
use cairn_engine::{
    InstallId, Options,
    io::Vfs,
    sim::{Explorer, SearchLimits, SimVfs},
    wal::{LogBase, Wal, WalOptions},
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

const DIR: &str = "m";
const WAL_DIR: &str = "m/wal";

fn urls(member: u64) -> Vec<String> {
    vec![format!("http://m{member}:2380")]
}

/// Starts member 0 of three for the first time.
fn start(disk: &SimVfs) -> Result<BootedMember<(), ()>, String> {
    let vfs: Arc<dyn Vfs> = Arc::new(disk.clone());
    vfs.create_dir(Path::new(DIR)).map_err(|error| error.to_string())?;
    let mut options = Options::default();
    options.vfs = vfs.clone();
    let mut wal_options = WalOptions::new(vfs, 0, 0);
    wal_options.first_segment_bytes = 64 << 10;
    let config = BootConfig {
        dir: PathBuf::from(DIR),
        wal_dir: PathBuf::from(WAL_DIR),
        peer_urls: urls(0),
        cluster_token: "t".to_owned(),
        start: StartMode::New { others: vec![urls(1), urls(2)] },
        force_new_cluster: false,
        heartbeat_ms: 100,
        election_ms: 1000,
        pre_vote: true,
        lease_checkpoints: true,
        seed: 7,
        options,
        wal_options,
    };
    boot(config).map_err(|error| error.to_string())
}

fn look(disk: &SimVfs) -> Option<DataDirOwner> {
    let vfs: Arc<dyn Vfs> = Arc::new(disk.clone());
    let mut found =
        DataDirOwner::inspect(&vfs, Path::new(DIR), Path::new(WAL_DIR)).expect("it can be read")?;
    found.read_log(&*vfs, Path::new(WAL_DIR)).expect("it can be read");
    Some(found)
}

#[test]
fn a_directory_says_whose_it_is_and_whether_anybody_used_it() {
    let disk = SimVfs::new();
    assert!(look(&disk).is_none());
    let BootedMember { member_id, cluster_id, .. } = start(&disk).expect("a new member");
    let found = look(&disk).expect("there is one");
    assert_eq!((found.member_id, found.cluster_id, found.is_used), (member_id, Some(cluster_id), false));
    let claim = |at| OwnerClaim { name: "m".to_owned(), peer_urls: urls(at) };
    assert!(found.is_of(&claim(0)) && found.other_than(&claim(0)).is_none());
    let (own, other) = found.other_than(&claim(2)).expect("another member of the same cluster");
    assert!(own.id == member_id.0 && other.id != own.id);
    assert!(found.other_than(&claim(7)).is_none(), "a member may have moved");
}

#[test]
fn a_power_loss_while_a_directory_is_given_up_leaves_it_whole_or_marked() {
    let limits = SearchLimits {
        images_per_point: 40,
        subsets_up_to: 5,
        recovery_one_in: 0,
        images_per_recovery_point: 0,
    };
    let mut explorer = Explorer::new(5, limits);
    let workload = |disk: &SimVfs| {
        disk.submit(1);
        drop(start(disk).expect("a new member"));
        disk.ack(1);
        disk.submit(2);
        abandon(disk, Path::new(DIR), Path::new(WAL_DIR)).expect("no fault");
        disk.ack(2);
    };
    let check = |image: &SimVfs, acked: u64, _submitted: u64| {
        if acked == 0 {
            return Ok(());
        }
        image.stop_recording();
        let marked = is_abandoned(image, Path::new(DIR)).map_err(|error| error.to_string())?;
        let exists = image.exists(&Path::new(DIR).join("engine.db")).map_err(|error| error.to_string())?;
        if marked || acked == 2 {
            abandon(image, Path::new(DIR), Path::new(WAL_DIR)).map_err(|error| error.to_string())?;
            let left = image.list(Path::new(WAL_DIR)).map_err(|error| error.to_string())?;
            if exists || !left.is_empty() || is_abandoned(image, Path::new(DIR)).unwrap_or(true) {
                return Err(format!("not empty: {left:?}"));
            }
        }
        // The directory is whole, or a new one.
        start(image).map(drop)
    };
    explorer.check_crashes(workload, check).unwrap_or_else(|failure| panic!("{failure}"));
    println!("{}", explorer.report());
    assert!(explorer.report().checks > 10);
}

#[test]
fn the_empty_log_of_a_first_start_with_other_flags_is_refused_until_it_is_removed() {
    const OTHER_ID: u64 = 5;
    let disk = SimVfs::new();
    let base = LogBase { index: 0, term: 0, install: InstallId(OTHER_ID) };
    let options = WalOptions::new(Arc::new(disk.clone()), OTHER_ID, 0);
    drop(Wal::create(Path::new(WAL_DIR), options, base).expect("a log"));

    let refusal = start(&disk).err().expect("the member would not be among the founders");
    assert!(refusal.contains("remove m/wal, which holds no data"), "{refusal}");
    abandon(&disk, Path::new(DIR), Path::new(WAL_DIR)).expect("the log goes");
    assert_ne!(start(&disk).expect("a new member").member_id.0, OTHER_ID);
}
