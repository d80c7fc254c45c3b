// SPDX-License-Identifier: Apache-2.0
//! Hashes and shrinks the store of a stopped member.
//!
//! Owns      the store in which a hash is computed.
//! Holds     a hash is the one that the member would report after applying its WAL.
//! Never     checks that the member is stopped: the caller holds its lock.

use std::path::Path;

use cairn_backup::files::SnapshotFile;
use cairn_backup::load;
use cairn_core::replay::replay;
use cairn_engine::inspect::Store;
use cairn_engine::io::{Budget, Progress};
use cairn_engine::{Db, Options, RecodingGoal};
use cairn_etcd::EtcdDatabase;
use cairn_mvcc::{HashDone, OpError, SCHEMA, is_mostly_key};

use super::follow::log_behind;
use super::restore::snapshot::refused;
use crate::member_paths::MemberPaths;
use crate::outcome::{Failure, Outcome};
use crate::{cli, target};

pub(crate) fn shrink(store: &Path) -> Outcome<()> {
    // An open would erase the checkpoints that it has skipped, and the log may not replace them.
    let (db, _) = Db::open_if(store, SCHEMA, Options::default(), |found| match found.fell_back {
        false => Ok(()),
        true => Err(Failure::Damage(format!(
            "the newest checkpoint in {} is damaged or incomplete: start its member or program once, and run engine \
             surgery salvage if that fails",
            store.display()
        ))),
    })?;
    // The other members may run an older build, so a store of format 1 stays so.
    db.set_compression(db.stats().dictionaries > 0);
    db.set_repeated_values(is_mostly_key);
    db.begin_recoding(RecodingGoal::Smaller)?;
    while db.recode(Budget::bytes(load::FOLD_BYTES))? == Progress::More {}
    Ok(load::finish(&db)?)
}

pub(crate) fn hash_of_member(dir: &Path, revision: i64) -> Outcome<HashDone> {
    let paths = MemberPaths::find(&cli::MemberArgs { dir: dir.to_owned(), wal_dir: None })?.with_keys()?;
    let store = Store::open(&paths.vfs, &paths.store, SCHEMA)?;
    let db = store.in_memory()?;
    if paths.log.is_some() {
        replay(&db, log_behind(&paths, &store)?.entries, |_| Ok(()))?;
    } else {
        // The command has no --wal-dir, and released scripts rely on its exit code.
        eprintln!(
            "Warning: the WAL of {} was not found, so the hash ends at the last checkpoint.",
            dir.display()
        );
    }
    hash(db, revision)
}

pub(crate) fn hash_of_database(file: &Path, scratch: &Path, revision: i64) -> Outcome<HashDone> {
    let source = EtcdDatabase::open(SnapshotFile::open(file, scratch)?.into_file());
    let source = source.map_err(|error| refused(file, error))?;
    let db = Db::create(scratch, SCHEMA, target::install()?, Options::default())?;
    source.load(&db, &mut |db, _| load::fold(db)).map_err(|error| refused(file, error))?;
    hash(db, revision)
}

pub(super) fn hash(db: Db, revision: i64) -> Outcome<HashDone> {
    cairn_mvcc::Store::open(db)?.reader().hash_kv(revision).map_err(|error| {
        Failure::Unable(match error {
            OpError::Compacted => "mvcc: required revision has been compacted".to_owned(),
            OpError::FutureRevision => "mvcc: required revision is a future revision".to_owned(),
            other => other.to_string(),
        })
    })
}
