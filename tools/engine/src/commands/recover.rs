// SPDX-License-Identifier: Apache-2.0
//! `cairnctl recover`: compares the members that outlived their quorum, and makes a new cluster from the newest.
//!
//! Owns      the order of logs, and the statement of what may be lost.
//! Holds     1. the newest log is the one that Raft would elect: the highest last term, then the highest index;
//!           2. it says that nothing is lost only if every quorum contains a member that it has read;
//!           3. the new cluster has another id, so a lost member that returns cannot join it.
//! Never     changes the directories that it compares.

use std::collections::BTreeSet;

use cairn_core::Command;
use cairn_core::founders::name_of;
use cairn_core::replay::replay;
use cairn_engine::Options;
use cairn_engine::inspect::Store;
use cairn_engine::snapshot::{RestoreTo, read_head, restore};
use cairn_mvcc::{InspectedStore, SCHEMA};
use serde::Serialize;

use super::backup::{self, Shown};
use super::follow::log_behind;
use super::restore::{Founding, NewCluster, REQUEST, found};
use super::vfs;
use crate::cli;
use crate::copy::AtRest;
use crate::outcome::{Failure, Outcome, Verdict};
use crate::output::{Column, Facts, Output, Table, left, right};
use crate::place::Place;
use crate::target::{self, Target};

const COLUMNS: &[Column] = &[
    left("DIRECTORY"),
    left("NAME"),
    left("MEMBER"),
    right("TERM"),
    right("INDEX"),
    right("REVISION"),
    left("STATE"),
];

/// A member as its files show it, with its whole log applied.
#[derive(Serialize)]
struct Survivor {
    dir: String,
    name: String,
    member_id: String,
    cluster_id: String,
    /// The term and index of the last entry.
    term: u64,
    index: u64,
    revision: i64,
    /// The ids of the voters at the commit index, and at the end of the log.
    #[serde(skip)]
    voters: [Vec<u64>; 2],
    #[serde(skip)]
    place: Place,
}

#[derive(Serialize)]
struct Damaged {
    dir: String,
    damage: String,
}

#[derive(Serialize)]
struct Report {
    /// The newest comes first.
    survivors: Vec<Survivor>,
    damaged: Vec<Damaged>,
    /// The ids of the voters whose directories were not read.
    missing_voters: BTreeSet<String>,
    /// Whether the missing voters are a quorum.
    may_have_lost_writes: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    new_cluster: Option<NewCluster>,
}

pub fn run(dirs: &[cli::Place], new: Option<&cli::Restore>, output: &mut Output) -> Outcome {
    let (mut survivors, mut damaged, mut locks) = (Vec::new(), Vec::new(), Vec::new());
    for given in dirs {
        let (place, dir) = (Place::find(given)?, given.dir.display().to_string());
        locks.push(AtRest::of(&place.store)?);
        match Survivor::read(place, dir.clone()) {
            Ok(survivor) => survivors.push(survivor),
            Err(Failure::Damage(damage)) => damaged.push(Damaged { dir, damage }),
            Err(other) => return Err(other),
        }
    }
    let mut report = Report::of(survivors, damaged)?;
    report.new_cluster = new.map(|args| report.survivors[0].refound(args)).transpose()?;
    if output.json {
        output.json(&report)?
    } else {
        report.print(new, output)?
    }
    Ok(Verdict::Sound)
}

impl Survivor {
    fn read(place: Place, dir: String) -> Outcome<Survivor> {
        if place.log.is_none() {
            return Err(Failure::Unable(format!(
                "there is no log in {dir}: say where it is with --from-wal-dir"
            )));
        }
        let store = Store::open(&place.vfs, &place.store, SCHEMA)?;
        let mut part = log_behind(&place, &store)?;
        let db = store.in_memory()?;
        let committed = part.entries.partition_point(|entry| entry.index <= part.hard_state.commit);
        let undecided = part.entries.split_off(committed);
        let (voters, _) = replay(&db, part.entries, |_| Ok(()))?.cluster().members.voters_and_learners();
        let state = replay(&db, undecided, |_| Ok(()))?;
        let (cluster, last) = (state.cluster(), state.last_applied());
        Ok(Survivor {
            dir,
            name: cluster.members.get(part.member_id).map_or("", name_of).to_owned(),
            member_id: format!("{:x}", part.member_id),
            cluster_id: cluster.cluster_id.map(|id| id.to_string()).unwrap_or_default(),
            term: last.term.0,
            index: last.index.0,
            revision: InspectedStore::new(db.view())?.revision(),
            voters: [voters, cluster.members.voters_and_learners().0],
            place,
        })
    }

    /// Makes a member of a new cluster. It goes through a backup, because that checks every page.
    fn refound(&self, args: &cli::Restore) -> Outcome<NewCluster> {
        // Members that were made from different states get different cluster ids, and so refuse each other.
        let token = format!("recovered-{}-{}-{}", self.cluster_id, self.term, self.index);
        let founding = Founding::with_default_token(args, &token)?;
        let target = Target::begin(&args.dir)?.with_log_in(args.wal_dir.as_deref())?;
        let file = target.store().join("survivor.backup");
        backup::copy(&self.place, &file)?;
        let head = read_head(&*vfs(), &file)?;
        let mut part = head.log.expect("the backup was made with its log");
        let (dir, install) = (target.store().to_path_buf(), target::install()?);
        let to = RestoreTo { dir, schema: SCHEMA, options: Options::default(), install, log: None };
        let mut shown = Shown::new("restoring", head.checkpoint.pages);
        restore(&file, &to, &mut |step| shown.step(step))?;
        drop(shown);
        std::fs::remove_file(&file).map_err(|e| Failure::io("remove", &file, &e))?;
        if let Some(by) = args.bump_revision {
            part.append(REQUEST, Command::Skip { by: by.get() }.encode(0));
        }
        let new = found(&target, part, &founding, install)?;
        if new.cluster_id == self.cluster_id {
            let text = "the new cluster would have the id of the old one: leave out --initial-cluster-token";
            return Err(Failure::Usage(text.into()));
        }
        target.finish()?;
        Ok(new)
    }
}

impl Report {
    fn of(mut survivors: Vec<Survivor>, damaged: Vec<Damaged>) -> Outcome<Report> {
        survivors.sort_by_key(|survivor| std::cmp::Reverse((survivor.term, survivor.index)));
        let Some(newest) = survivors.first() else {
            let all: Vec<&str> = damaged.iter().map(|damaged| damaged.damage.as_str()).collect();
            return Err(Failure::Damage(format!(
                "every directory is damaged: {}; restore a backup, or see engine surgery --help",
                all.join("; ")
            )));
        };
        if let Some(other) =
            survivors.iter().find(|other| other.index > 0 && other.cluster_id != newest.cluster_id)
        {
            return Err(Failure::Unable(format!(
                "{} is of cluster {} and {} of cluster {}: name the members of one cluster",
                newest.dir, newest.cluster_id, other.dir, other.cluster_id
            )));
        }
        let missing = |voters: &Vec<u64>| -> Vec<String> {
            let ids = voters.iter().map(|id| format!("{id:x}"));
            ids.filter(|id| survivors.iter().all(|survivor| survivor.member_id != *id)).collect()
        };
        let may_have_lost_writes =
            newest.voters.iter().any(|voters| missing(voters).len() > voters.len() / 2);
        let missing_voters = newest.voters.iter().flat_map(missing).collect();
        Ok(Report { survivors, damaged, missing_voters, may_have_lost_writes, new_cluster: None })
    }

    fn print(&self, new: Option<&cli::Restore>, output: &mut Output) -> Outcome<()> {
        let newest = &self.survivors[0];
        let mut table = Table::new(COLUMNS);
        for Survivor { dir, name, member_id, term, index, revision, .. } in &self.survivors {
            let state = if (*term, *index) == (newest.term, newest.index) { "newest" } else { "behind" };
            let cells: [&dyn ToString; 7] = [dir, name, member_id, term, index, revision, &state];
            table.row(output, cells.iter().map(|cell| cell.to_string()).collect())?;
        }
        table.end(output)?;
        output.line("")?;
        self.facts().print(output)?;
        output.line("")?;
        output.line(&match new {
            Some(new) => format!("recovered to {}: start the member on it", new.dir.display()),
            None => {
                "nothing was written: add --data-dir to make a member of a new cluster from the newest".into()
            }
        })
    }

    fn facts(&self) -> Facts {
        let (newest, mut facts) = (&self.survivors[0], Facts::default());
        facts.add("newest", &newest.dir);
        for Damaged { dir, damage } in &self.damaged {
            facts.add("damaged", format!("{dir}: {damage}"));
        }
        if !self.missing_voters.is_empty() {
            facts.add("missing voters", Vec::from_iter(self.missing_voters.iter().cloned()).join(", "));
        }
        if self.may_have_lost_writes {
            facts.add(
                "may be lost",
                format!("writes after revision {}: the missing voters were a quorum", newest.revision),
            );
            facts.add("  advice", "with --bump-revision and --mark-compacted no revision is given out twice");
        } else {
            facts.add("may be lost", "nothing: every acknowledged write reached one of these members");
        }
        if let Some(new) = &self.new_cluster {
            new.facts(&mut facts);
        }
        facts
    }
}
