// SPDX-License-Identifier: Apache-2.0
//! `surgery salvage`: a key that the report does not name has its value, and no deleted key comes back unnamed.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use crate::world::{World, engine, flip, json, leaves};

const PAGE: u64 = 4096;

fn pairs(dir: &Path, store: &str) -> BTreeMap<String, Value> {
    let pairs = json(&engine(dir, &["dump", "--values", "--json", store]).with(0));
    pairs.into_iter().map(|pair| (pair["key"].to_string(), pair)).collect()
}

/// Makes a store with overwritten and deleted keys, whose older checkpoints have the same pages as the newest.
fn settled() -> tempfile::TempDir {
    let mut world = World::new();
    for n in 0..900 {
        world.put(&format!("key/{:03}/{}", n % 600, "k".repeat(30)), format!("{n:0100}").as_bytes(), 0);
    }
    world.delete(&format!("key/007/{}", "k".repeat(30)));
    // Each of the four commit slots gets a checkpoint with all keys.
    for _ in 0..4 {
        world.member(1);
        world.checkpoint();
    }
    world.stop()
}

/// Salvages a store with damage in these pages, and checks the result. Returns the states of the reported keys.
fn salvage(dir: &Path, pages: &[u64]) -> Vec<Value> {
    let before = pairs(dir, "store");
    let flip_all =
        || pages.iter().for_each(|page| flip(&dir.join("store/member/engine.db"), page * PAGE + 100));
    let to = format!("salvaged{pages:?}");
    flip_all();
    let ran = engine(dir, &["surgery", "salvage", "store", &to, "--i-accept-data-loss", "--json"]);
    flip_all();
    let report = json(&ran.out).pop().unwrap_or_else(|| panic!("{}", ran.err));
    let named = report["keys"].as_array().expect("a list");
    ran.with(i32::from(!named.is_empty()));
    engine(dir, &["check", "--deep", &to]).with(0);
    let after = pairs(dir, &to);
    for key in before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key)) {
        let is_named = named.iter().map(|loss| loss["key"].to_string()).any(|lost| lost == *key);
        assert!(is_named || (!after.contains_key(key) && report["key_ranges"][0].is_object()), "{key}");
    }
    named.iter().map(|loss| loss["state"].clone()).collect()
}

#[test]
fn a_damaged_root_or_leaf_of_the_index_costs_no_key() {
    let temp = settled();
    let extents = json(&engine(temp.path(), &["pages", "--json", "store"]).with(0));
    let branches = extents.iter().filter(|extent| extent["kind"] == "branch");
    let roots = Vec::from_iter(branches.map(|extent| extent["page"].as_u64().expect("a number")));
    assert!(roots.len() >= 2);
    assert!(salvage(temp.path(), &roots).is_empty());
    assert!(salvage(temp.path(), &leaves(temp.path(), &cairn_mvcc::SCHEMA[2])[..1]).is_empty());
}

#[test]
fn each_key_of_a_damaged_leaf_is_named_as_lost_or_stale() {
    let temp = settled();
    let [records, index] = [0, 2].map(|tree| leaves(temp.path(), &cairn_mvcc::SCHEMA[tree]));
    let newest = records[records.len() - 1];
    assert!(salvage(temp.path(), &records[..1]).is_empty(), "all its records are outdated");
    assert!(salvage(temp.path(), &records[2..3]).contains(&"lost".into()));
    assert!(salvage(temp.path(), &[newest]).contains(&"stale".into()));
    assert!(salvage(temp.path(), &[newest, index[0]]).contains(&"may be stale".into()));
}

#[test]
fn the_wal_of_another_store_is_refused() {
    let temp = settled();
    let salvage = ["surgery", "salvage", "--i-accept-data-loss", "store"];
    engine(temp.path(), &[&salvage[..], &["other"]].concat()).with(0);
    let ran = engine(temp.path(), &[&salvage[..], &["mixed", "--wal-dir=other/member/wal"]].concat());
    assert!(ran.err.contains("was not written for"), "{}", ran.err);
    assert!(!temp.path().join("mixed").exists());
}

#[test]
fn the_store_of_a_replaced_cluster_counts_as_a_loss() {
    let temp = settled();
    let store = temp.path().join("store/member");
    assert!(store.join("engine.db").exists());
    std::fs::write(store.join("replaced"), "").expect("writes");
    let ran = engine(temp.path(), &["surgery", "salvage", "--i-accept-data-loss", "store", "new", "--json"]);
    assert_eq!(json(&ran.with(1))[0]["may_be_behind"], true);
}

#[test]
fn a_data_directory_in_place_of_the_wal_directory_is_refused() {
    let temp = settled();
    let ran = engine(
        temp.path(),
        &["surgery", "salvage", "--i-accept-data-loss", "store", "new", "--wal-dir=store"],
    );
    assert!(ran.code == 2 && ran.err.contains("is no WAL directory"), "{}", ran.err);
    assert!(!temp.path().join("new").exists());
}
