// SPDX-License-Identifier: Apache-2.0
//! Lets the commands that read keys take the file of `snapshot save`.
//!
//! Owns      the temporary store that is made from it.
//! Holds     only this user can read that store, and it goes when the command ends, also by SIGINT or SIGTERM.
//! Never     changes the file.

use std::path::Path;
use std::sync::Arc;

use cairn_backup::files::{FileFormat, SnapshotFile};
use cairn_backup::load;
use cairn_engine::Db;
use cairn_engine::wal::{LogBase, Wal};
use cairn_etcd::EtcdDatabase;
use cairn_mvcc::SCHEMA;

use super::restore::snapshot::refused;
use crate::member_paths::{MemberPaths, format_of};
use crate::outcome::Outcome;
use crate::{cli, target};
use cairn_cli::progress::{Progress, ProgressUnit};

/// Finds a member's directories or a backup, or unpacks a snapshot.
pub(crate) fn find_keys(args: &cli::MemberArgs) -> Outcome<MemberPaths> {
    if args.dir.is_file()
        && args.wal_dir.is_none()
        && matches!(format_of(&args.dir)?, FileFormat::Bbolt | FileFormat::Gzip | FileFormat::Zip)
    {
        return unpack(&args.dir);
    }
    MemberPaths::find_readable(args)?.with_keys()
}

fn unpack(file: &Path) -> Outcome<MemberPaths> {
    let dir = target::private_dir("snapshot-", &std::env::temp_dir())?;
    let snapshot = SnapshotFile::open(file, dir.path())?;
    snapshot.check()?;
    let source = EtcdDatabase::open(snapshot.into_file()).map_err(|error| refused(file, error))?;
    let install = target::install()?;
    let db = Db::create(dir.path(), SCHEMA, install, target::store_options())?;
    let mut progress = Progress::new("unpacking", ProgressUnit::Bytes, source.bytes());
    let loaded = source.load(&db, &mut |db, bytes| {
        progress.tick(bytes as u64);
        load::fold(db)
    });
    loaded.map_err(|error| refused(file, error))?;
    db.checkpoint()?;
    let log = dir.path().join("wal");
    Wal::create(&log, target::wal_options(0)?, LogBase { index: 0, term: 0, install })?;
    let paths = MemberPaths::in_dirs(dir.path(), Some(log));
    Ok(MemberPaths { _unpacked: Some(Arc::new(dir)), ..paths })
}
