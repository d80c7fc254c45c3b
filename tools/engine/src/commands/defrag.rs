// SPDX-License-Identifier: Apache-2.0
//! `engine defrag`: copies a store entry by entry into another directory.
//!
//! Owns      the load of all trees in key order, which fills the leaves and puts neighbours together.
//! Holds     1. the source is only read, and no member runs on it;
//!           2. the new store has the same entries, revisions and applied index, and its WAL has the entries after
//!              it.
//! Never     leaves anything out, not even compacted entries that still wait to be purged.

use cairn_backup::load;
use cairn_engine::embedded::EmbeddedKind;
use cairn_engine::inspect::Store;
use cairn_engine::{DICTIONARIES, Db, Error, FEATURES, Options, TreeKind};
use cairn_mvcc::{IDX, INDEX_COPIES, InspectedStore, SCHEMA, is_mostly_key};
use serde::Serialize;

use super::follow::{CACHE_BYTES_MAX, log_behind};
use super::peers::refuse_incomplete_copy;
use super::{CheckpointReport, PAGE, next_step, vfs};
use crate::bytes::percent;
use crate::cli::DefragArgs;
use crate::copy::StoppedMemberLock;
use crate::member_paths::MemberPaths;
use crate::outcome::{Failure, Outcome, Soundness};
use crate::output::{FactList, Output};
use crate::store_kind::StoreKind;
use crate::target::{self, NewDataDir};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::text::{grouped, size};

/// A transaction ends once it has this many bytes, so it exceeds them by at most one entry.
const TXN_BYTES: usize = 4 << 20;

#[derive(Serialize)]
struct DefragReport {
    from: String,
    to: String,
    checkpoint: CheckpointReport,
    entries: u64,
    before: StoreSizes,
    after: StoreSizes,
}

#[derive(Serialize)]
struct StoreSizes {
    file_bytes: u64,
    used_pages: u64,
    format: u32,
}

impl StoreSizes {
    fn measure(store: &Store) -> Result<StoreSizes, Error> {
        let used = store.used_runs()?.map_or(0, |runs| runs.iter().map(|(_, n)| n).sum());
        Ok(StoreSizes { file_bytes: store.file_pages() * PAGE, used_pages: used, format: store.format() })
    }

    fn describe(&self) -> String {
        let used = self.used_pages * PAGE;
        format!("{}, {} of it in use", size(self.file_bytes), percent(used, self.file_bytes))
    }
}

pub(crate) fn run(args: &DefragArgs, output: &mut Output) -> Outcome {
    let paths = MemberPaths::find(&args.place)?;
    if paths.log.is_none() {
        return Err(paths.without_log());
    }
    let _at_rest = StoppedMemberLock::acquire(&paths.store)?;
    let target = NewDataDir::begin(&args.to)?;
    let store = Store::open(&vfs(), &paths.store, SCHEMA)?;
    refuse_incomplete_copy(&paths)?;
    let part = log_behind(&paths, &store)?;
    let has_copies = args.format.unwrap_or(store.format()) == 3;
    if args.format == Some(3) && EmbeddedKind::of_log_owner(part.member_id) != Some(EmbeddedKind::Database) {
        return Err(Failure::Usage("only a `Database` gains from format 3: use --format 2".to_owned()));
    }
    let install = target::install()?;
    // The other members may run an older build, so only the operator makes a store format 2 here.
    let mut options = Options::default();
    options.compress_values = args.format.map_or(store.is_compressed(), |format| format > 1);
    let db = Db::create(target.store(), StoreKind::of(&store).schema(), install, options)?;
    db.set_repeated_values(is_mostly_key);
    let entries = load_all(&store, &db, has_copies)?;
    load::finish(&db)?;
    drop(db);
    target.make_log(&part, install)?;
    let made = Store::open(&vfs(), target.store(), SCHEMA)?;
    let report = DefragReport {
        from: args.place.dir.display().to_string(),
        to: args.to.display().to_string(),
        checkpoint: CheckpointReport::from_store(&made)?,
        entries,
        before: StoreSizes::measure(&store)?,
        after: StoreSizes::measure(&made)?,
    };
    drop(made);
    target.finish()?;
    if output.json {
        output.json(&report)?;
        return Ok(Soundness::Sound);
    }
    let mut facts = FactList::default();
    facts.add("before", report.before.describe());
    facts.add("after", report.after.describe());
    if report.before.format != report.after.format {
        facts.add("format", format!("{}, and before {}", report.after.format, report.before.format));
    }
    facts.add("revision", report.checkpoint.revision.to_string());
    if !part.entries.is_empty() {
        facts.add("log", format!("the writes after that revision, to index {}", grouped(part.last_index())));
    }
    facts.print(output)?;
    output.line("")?;
    output.line(&format!("loaded into {}: {}", report.to, next_step(&args.to)))?;
    Ok(Soundness::Sound)
}

/// Loads all trees of `store` into `db`. The new index has copies of all small values, or of none. Returns the number
/// of entries.
fn load_all(store: &Store, db: &Db, has_copies: bool) -> Result<u64, Error> {
    let slot = store.slot();
    let view = store.view();
    // The new store trains its own dictionaries, and has its own features.
    let trees = || {
        StoreKind::of(store).schema().iter().filter(|tree| ![DICTIONARIES.id, FEATURES.id].contains(&tree.id))
    };
    let converts_cells = has_copies || store.format() == 3;
    let contents = converts_cells.then(|| InspectedStore::new(store.view())).transpose()?;
    if has_copies {
        store.cache_lookups(CACHE_BYTES_MAX);
        let mut txn = db.begin()?;
        txn.insert(&FEATURES, INDEX_COPIES, b"")?;
        txn.commit(slot.meta.clone(), slot.stamp)?;
    }
    let total = trees().map(|tree| view.root(tree).bytes).sum::<u64>() + view.saved_bytes()?;
    let mut progress = Progress::new("loading", ProgressUnit::Bytes, total);
    let mut entries = 0;
    for tree in trees() {
        let mut cursor = view.cursor(tree);
        let mut more = true;
        while more {
            let mut txn = db.begin()?;
            let mut bytes = 0;
            while bytes < TXN_BYTES {
                let Some((key, value)) = cursor.next()? else {
                    more = false;
                    break;
                };
                bytes += key.len() + value.len();
                match (tree.kind, <[u8; 16]>::try_from(key)) {
                    (TreeKind::Append, Ok(revision)) => {
                        txn.append(tree, revision, value.clone().into_bytes())
                    }
                    _ => {
                        let weight = (tree.weight)(key, value) as i64;
                        match &contents {
                            Some(contents) if tree.id == IDX.id => {
                                txn.put_slice(
                                    tree,
                                    key,
                                    &contents.convert_cell(key, value, has_copies)?,
                                    weight,
                                );
                            }
                            _ => txn.put_slice(tree, key, value, weight),
                        }
                    }
                }
                entries += 1;
            }
            txn.commit(slot.meta.clone(), slot.stamp)?;
            load::fold(db)?;
            progress.tick(bytes as u64);
        }
    }
    Ok(entries)
}
