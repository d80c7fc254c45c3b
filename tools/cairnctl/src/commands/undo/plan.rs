// SPDX-License-Identifier: Apache-2.0
//! What an `undo` would write.
//!
//! Owns      where the old keys come from, and when a key counts as different.
//! Holds     1. a plan compares two fixed revisions, so the same flags give the same plan again;
//!           2. only values and leases count. A key that has its old value again needs no step.
//! Never     writes.

use crate::{
    commands::{
        backup::source::{file_of, open_reader, warn_of_faults},
        past::KeyChange,
    },
    connect::Client,
    failure::{Failure, Outcome},
    flags::FlagValues,
    moment::{cluster_history, revision_of},
    pairs::PairPager,
    source,
};
use bytes::Bytes;
use cairn_backup::{
    files::{Pairs, read_pairs},
    moment::Moment,
};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_proto::{errors, etcdserverpb::RangeRequest, mvccpb::KeyValue};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

pub(super) struct UndoStep {
    pub key: Bytes,
    /// The pair when the plan was made.
    pub present: Option<KeyValue>,
    /// The old pair. Its lease is 0 if that is gone.
    pub wanted: Option<KeyValue>,
}

impl UndoStep {
    pub(super) fn word(&self) -> &'static str {
        match (&self.present, &self.wanted) {
            (None, _) => "restore",
            (_, None) => "delete",
            _ => "revert",
        }
    }

    pub(super) fn change(&self) -> KeyChange<'_> {
        KeyChange { word: self.word(), before: self.present.as_ref(), after: self.wanted.as_ref() }
    }
}

pub(crate) struct UndoPlan {
    pub to: i64,
    pub planned_at: i64,
    /// In the order of the keys.
    pub steps: Vec<UndoStep>,
    /// How many keys come back without each of these leases.
    pub gone_leases: BTreeMap<i64, u64>,
}

pub(super) fn is_same(one: Option<&KeyValue>, other: Option<&KeyValue>) -> bool {
    one.map(|pair| (&pair.value, pair.lease)) == other.map(|pair| (&pair.value, pair.lease))
}

impl UndoPlan {
    pub(super) async fn make(
        client: &Client,
        values: &FlagValues,
        keys: RangeRequest,
        to: Option<Moment>,
    ) -> Outcome<UndoPlan> {
        let (to, old) = match (values.explicit("from"), to) {
            (Some(address), _) => {
                let (to, old) = match file_of(&address, None)? {
                    Some(file) => read_file(values, &file, &keys, to)?,
                    None => read_backup(client, values, &address, &keys, to).await?,
                };
                (to, Some(old))
            }
            (None, Some(to)) => (revision_of(to, client).await?, None),
            (None, None) => {
                return Err(Failure::arguments(
                    "undo needs --to: `cairnctl history` shows revisions and times",
                ));
            }
        };
        let planned_at = match values.number("planned-at") {
            0 => client.read_at(&keys.key, 0).await?.revision,
            ..0 => return Err(Failure::arguments("--planned-at cannot be negative")),
            revision => revision,
        };
        let pager = |revision| PairPager::new(client, RangeRequest { revision, ..keys.clone() });
        let old = old.map_or_else(|| pager(to), |old| PairPager::of_pairs(client, old.into_values()));
        let steps = differences(pager(planned_at), old, values.switch("only-deleted")).await.map_err(
            |failure| match (failure.is(errors::COMPACTED), values.is_set("planned-at")) {
                (true, true) => failure
                    .and_line("the plan cannot be made again: leave out --planned-at, or add --from BACKUP"),
                (true, false) => {
                    failure.and_line(format!("only a backup still has revision {to}: add --from BACKUP"))
                }
                _ => failure,
            },
        )?;
        let mut plan = UndoPlan { to, planned_at, steps, gone_leases: BTreeMap::new() };
        plan.drop_gone_leases(client).await.map(|()| plan)
    }

    async fn drop_gone_leases(&mut self, client: &Client) -> Outcome {
        let leases = self.steps.iter().filter_map(|step| Some(step.wanted.as_ref()?.lease));
        let living =
            source::lease_ttls(client, BTreeSet::from_iter(leases.filter(|lease| *lease != 0))).await?;
        self.steps.retain_mut(|UndoStep { present, wanted, .. }| {
            let Some(wanted) =
                wanted.as_mut().filter(|pair| pair.lease != 0 && !living.contains_key(&pair.lease))
            else {
                return true;
            };
            // A key with the old value and a newer lease belongs to a client that has come back by itself.
            let differs = present.as_ref().is_none_or(|present| present.value != wanted.value);
            if differs {
                *self.gone_leases.entry(std::mem::take(&mut wanted.lease)).or_default() += 1;
            }
            differs
        });
        Ok(())
    }
}

async fn differences(
    mut present: PairPager,
    mut old: PairPager,
    only_deleted: bool,
) -> Outcome<Vec<UndoStep>> {
    let mut steps = Vec::new();
    let mut progress = Progress::new("comparing", ProgressUnit::Things("differences"), 0);
    while let Some([present, wanted]) = present.next_difference(&mut old).await? {
        progress.tick(1);
        if !is_same(present.as_ref(), wanted.as_ref()) && (present.is_none() || !only_deleted) {
            let key = present.as_ref().or(wanted.as_ref()).expect("one of them differs").key.clone();
            steps.push(UndoStep { key, present, wanted });
        }
    }
    Ok(steps)
}

fn contains(RangeRequest { key: first, range_end, .. }: &RangeRequest, key: &[u8]) -> bool {
    match &range_end[..] {
        [] => key == first,
        [0] => key >= first,
        end => (&first[..]..end).contains(&key),
    }
}

async fn read_backup(
    client: &Client,
    values: &FlagValues,
    address: &str,
    keys: &RangeRequest,
    to: Option<Moment>,
) -> Outcome<(i64, Pairs)> {
    if to.is_none() {
        return Err(Failure::arguments("undo needs --to: `cairnctl backup list` shows revisions and times"));
    }
    let mut reader = open_reader(address, values, to, Some(client)).await?;
    // Whoever names a line means its keys, whatever history it has.
    let cluster = if values.is_set("line") { None } else { Some(cluster_history(client).await?) };
    let (revision, pairs) = reader.read_pairs(cluster, |key| contains(keys, key)).await?;
    warn_of_faults(&reader);
    if let Some(time @ Moment::Second(_)) = reader.goal() {
        eprintln!("At {time}, the revision was {revision}.");
    }
    Ok((revision, pairs))
}

fn read_file(
    values: &FlagValues,
    file: &Path,
    keys: &RangeRequest,
    to: Option<Moment>,
) -> Outcome<(i64, Pairs)> {
    let has_backup_flags = values.is_set("line") || values.is_set("identity-file");
    let to = match to {
        None if !has_backup_flags => None,
        Some(Moment::Revision(revision)) if !has_backup_flags => Some(revision),
        _ => {
            return Err(Failure::arguments(format!(
                "{} is a snapshot: it has no times, lines or encryption",
                file.display()
            )));
        }
    };
    Ok(read_pairs(file, to, |key| contains(keys, key))?)
}
