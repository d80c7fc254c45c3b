// SPDX-License-Identifier: Apache-2.0
//! `engine scrub`: reads from the disk everything that the newest checkpoint needs.
//!
//! Owns      the position of the pass, the rate, and the report.
//! Holds     1. each part is read from the checkpoint that is newest at that moment, so a pass of any length keeps up
//!              with a member that writes;
//!           2. if the member writes over a part meanwhile, it is read again, and counted once.
//! Never     reads free pages or the WAL: `check` and `wal verify` read the WAL.

use std::path::Path;
use std::time::{Duration, Instant};

use cairn_engine::Error;
use cairn_engine::inspect::{Findings, Store};
use cairn_mvcc::SCHEMA;
use serde::Serialize;

use super::damage::{self, DamageReport};
use super::{PAGE, vfs};
use crate::cli;
use crate::member_paths::{MemberPaths, STORE_FILE};
use crate::outcome::{Outcome, Soundness};
use crate::output::{FactList, Output, TextStyle};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::text::{counted, grouped, size};

/// Pages of a step.
const STEP_PAGES: u64 = 256;

/// The command fails if the member overtakes one step this often.
const TRIES_MAX: u32 = 20;

#[derive(Serialize)]
struct ScrubReport {
    file: String,
    /// The checkpoint at the start of the pass; `checkpoint` is the one at its end.
    began: u64,
    checkpoint: u64,
    pages: u64,
    seconds: f64,
    /// Extents that were wrong at first, and right when they were read again.
    reread: u64,
    damage: Vec<DamageReport>,
    damages: u64,
    verdict: &'static str,
}

struct ScrubPass<'p> {
    dir: &'p Path,
    rate: Option<u64>,
    start: Instant,
    progress: Progress,
    findings: Findings,
    began: u64,
    newest: u64,
    pages: u64,
    reread: u64,
}

pub(crate) fn run(args: &cli::ScrubArgs, output: &mut Output) -> Outcome {
    let dir = MemberPaths::find_store(&args.store)?;
    let store = Store::open(&vfs(), &dir, SCHEMA)?;
    let total: u64 = store.used_runs()?.map_or(0, |runs| runs.iter().map(|(_, n)| n).sum());
    let began = store.slot().seq;
    let mut pass = ScrubPass {
        dir: &dir,
        rate: args.rate,
        start: Instant::now(),
        progress: Progress::new("scrubbing", ProgressUnit::Bytes, total * PAGE),
        findings: Findings::default(),
        began,
        newest: began,
        pages: 0,
        reread: 0,
    };
    pass.all()?;
    let report = ScrubReport {
        file: dir.join(STORE_FILE).display().to_string(),
        began,
        checkpoint: pass.newest,
        pages: pass.pages,
        seconds: pass.start.elapsed().as_secs_f64(),
        reread: pass.reread,
        damage: damage::list(&pass.findings, SCHEMA),
        damages: pass.findings.count,
        verdict: Soundness::from_damages(pass.findings.count).word(),
    };
    drop(pass);
    if output.json {
        output.json(&report)?;
    } else {
        print(&report, output)?;
    }
    Ok(Soundness::from_damages(report.damages))
}

impl ScrubPass<'_> {
    fn all(&mut self) -> Outcome<()> {
        let pages = self.step(|store, findings, _| store.scrub_head(findings))?;
        self.done(pages);
        for tree in SCHEMA {
            let mut from = Some(Vec::new());
            while let Some(key) = from {
                let scrubbed = self.step(|store, findings, began| {
                    store.scrub_tree(tree, &key, STEP_PAGES, began, findings)
                })?;
                self.reread += scrubbed.reread;
                self.done(scrubbed.pages);
                from = scrubbed.next;
            }
        }
        Ok(())
    }

    /// Runs one step at the newest checkpoint, and repeats it if the member overtakes it.
    fn step<T>(&mut self, step: impl Fn(&Store, &mut Findings, u64) -> Result<T, Error>) -> Outcome<T> {
        let mut tries = 1;
        loop {
            let store = Store::open(&vfs(), self.dir, SCHEMA)?;
            match step(&store, &mut self.findings, self.began) {
                Err(Error::Overtaken { .. }) if tries < TRIES_MAX => tries += 1,
                done => {
                    self.newest = store.slot().seq;
                    return Ok(done?);
                }
            }
        }
    }

    fn done(&mut self, pages: u64) {
        self.pages += pages;
        self.progress.tick(pages * PAGE);
        let Some(rate) = self.rate else { return };
        let due = Duration::from_secs_f64((self.pages * PAGE) as f64 / rate as f64);
        std::thread::sleep(due.saturating_sub(self.start.elapsed()));
    }
}

fn print(report: &ScrubReport, output: &mut Output) -> Outcome<()> {
    let bytes = report.pages * PAGE;
    let mut facts = FactList::default();
    let rate = size((bytes as f64 / report.seconds.max(1e-9)) as u64);
    facts.add("read", format!("{}, {rate}/s", size(bytes)));
    facts.add("read again", format!("{} that came back right", counted(report.reread, "extent")));
    let checkpoints = match report.checkpoint - report.began {
        0 => report.checkpoint.to_string(),
        _ => format!("{} to {}", grouped(report.began), grouped(report.checkpoint)),
    };
    facts.add("checkpoint", checkpoints);
    facts.print(output)?;
    output.line("")?;
    damage::print(output, &report.damage, report.damages)?;
    let verdict = match report.damages {
        0 => output.paint(TextStyle::Good, &format!("sound: {}", report.file)),
        n => output.paint(TextStyle::Bad, &format!("damaged: {} in {}", counted(n, "damage"), report.file)),
    };
    output.line(&verdict)
}
