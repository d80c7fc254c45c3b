// SPDX-License-Identifier: Apache-2.0
//! The suite's tables, goals and chart.
//!
//! Holds     1. the output fits 80 columns;
//!           2. a goal has a verdict only if all its stores have enough samples.

use std::fs;
use std::path::Path;

use super::Settings;
use super::contest::{Sample, Samples};
use super::stores::{SQLITE, StoreBinary};
use super::values::DataSet;
use super::worker::MEMORY_TO_CACHE;
use super::workload::Workload;
use crate::entrants::{BBOLT, CAIRN, LMDB};
use crate::report::markdown::{self, ReadmeSection};
use crate::report::table::TextTable;
use crate::report::{bytes, rate, ratio};
use crate::samples::median;
use crate::store::BenchResult;

const COLUMNS_MAX: usize = 80;
const SAMPLES_MIN: usize = 5;
const CHART: &str = "keys.svg";
const B_TREES: &[&str] = &[LMDB, "redb", BBOLT, SQLITE];
const RIVALS: &[&str] = &[LMDB, "redb", BBOLT, SQLITE, "fjall", "rocksdb"];

/// A limit for Cairn's ratio to the best of some rivals.
#[derive(Clone, Copy)]
enum Goal {
    Throughput { min: f64 },
    Time { max: f64 },
    Space { max: f64 },
}

const GOALS: [(Workload, &str, &[&str], Goal); 10] = [
    (Workload::Load, "throughput, best rival", RIVALS, Goal::Throughput { min: 1.0 }),
    (Workload::Load, "throughput, best B-tree", B_TREES, Goal::Throughput { min: 1.5 }),
    (Workload::Commit, "throughput, best rival", RIVALS, Goal::Throughput { min: 1.0 }),
    (Workload::Commit, "throughput, best B-tree", B_TREES, Goal::Throughput { min: 1.5 }),
    (Workload::Commit16, "throughput, best rival", RIVALS, Goal::Throughput { min: 1.0 }),
    (Workload::Commit16, "throughput, best B-tree", B_TREES, Goal::Throughput { min: 1.5 }),
    (Workload::Read, "time", &[LMDB], Goal::Time { max: 1.2 }),
    (Workload::Scan, "time", &[LMDB], Goal::Time { max: 1.2 }),
    (Workload::JsonLoad, "data files, best rival", RIVALS, Goal::Space { max: 1.0 }),
    (Workload::ObjectsLoad, "data files, best rival", RIVALS, Goal::Space { max: 1.0 }),
];

pub(super) struct Report<'a> {
    pub settings: &'a Settings,
    pub stores: &'a [StoreBinary],
    pub samples: &'a Samples,
    pub notes: &'a [String],
}

impl Report<'_> {
    pub(super) fn write(&self, out: &Path) -> BenchResult<()> {
        let mut workloads: Vec<Workload> = self.samples.keys().map(|&(workload, _)| workload).collect();
        workloads.dedup();
        let mut tables = vec![("Goals".to_owned(), self.goals())];
        for &workload in &workloads {
            tables.push((format!("{}: {}", workload.name(), workload.title()), self.speeds(workload)));
            if matches!(workload, Workload::Load | Workload::JsonLoad | Workload::ObjectsLoad) {
                tables.push((format!("Space after {}", workload.name()), self.space(workload)));
            }
        }
        let mut text: String = self.about().iter().map(|line| list_item(line)).collect();
        println!("\n{text}");
        text += &format!("\n![Throughput of each store in each workload]({CHART})\n");
        for (title, table) in &tables {
            println!("{title}\n{}", table.aligned());
            text += &format!("\n**{title}**\n\n{}", table.markdown());
        }
        let chart = self.chart(&workloads);
        fs::write(out.join(CHART), &chart)?;
        fs::write(out.join("keys.md"), &text)?;
        println!("chart: {}", out.join(CHART).display());
        if self.settings.readme {
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../README.md");
            let section = ReadmeSection::new("keys", text);
            fs::write(&path, markdown::replace(&fs::read_to_string(&path)?, &section)?)?;
            fs::write(path.with_file_name(CHART), chart)?;
        }
        Ok(())
    }

    fn about(&self) -> Vec<String> {
        let Settings {
            records,
            json_records,
            value_bytes,
            batch,
            clients,
            sample_ms,
            cache_mib,
            memory_mib,
            ..
        } = self.settings;
        let mut lines = self.notes.to_vec();
        lines.push(format!(
            "{records} random values or {json_records} generated JSON objects of {value_bytes} bytes, \
             loaded {batch} at a time; {clients} clients; samples of at most {sample_ms} ms."
        ));
        if self.settings.objects.is_some() {
            let count = DataSet::Objects.records(self.settings);
            let mean = DataSet::Objects.record_bytes(self.settings);
            lines.push(format!("{count} real objects, with a mean size of {mean} bytes."));
        }
        let small_cache = bytes((memory_mib << 20) / MEMORY_TO_CACHE);
        lines.push(format!(
            "A rival's cache has {cache_mib} MiB, or {small_cache} when large (memory limit {memory_mib} MiB)."
        ));
        lines.push(
            "Every commit is synced. The rivals keep no history; Cairn keeps every revision.".to_owned(),
        );
        lines.extend(self.stores.iter().map(|store| format!("{}: {}.", store.name, store.description)));
        lines
    }

    fn cell(&self, workload: Workload, store: &'static str) -> &[Sample] {
        self.samples.get(&(workload, store)).map_or(&[], Vec::as_slice)
    }

    fn median(&self, workload: Workload, store: &'static str, field: fn(&Sample) -> f64) -> Option<f64> {
        median(self.cell(workload, store).iter().map(field).collect())
    }

    /// Returns the lowest, the median and the highest throughput.
    fn rates(&self, workload: Workload, store: &'static str) -> Option<[f64; 3]> {
        let rates = self.cell(workload, store).iter().map(|sample| sample.per_second);
        Some([rates.clone().reduce(f64::min)?, median(rates.clone().collect())?, rates.reduce(f64::max)?])
    }

    fn goals(&self) -> TextTable {
        let mut table = TextTable::new(&["goal", "against", "wanted", "found", "verdict"]);
        for (workload, what, rivals, goal) in GOALS {
            let cost = |store| match goal {
                Goal::Space { .. } => self.median(workload, store, |sample| sample.size.data as f64),
                _ => self.median(workload, store, |sample| sample.per_second).map(f64::recip),
            };
            let costs = rivals.iter().filter_map(|&rival| Some((rival, cost(rival)?)));
            let what = format!("{}: {what}", workload.name());
            let (Some(own), Some((rival, best))) = (cost(CAIRN), costs.min_by(|a, b| a.1.total_cmp(&b.1)))
            else {
                table.row(&[&what, "-", "-", "-", "not run"]);
                continue;
            };
            let (wanted, found, is_met) = match goal {
                Goal::Throughput { min } => (format!(">= {min:.1}"), best / own, best / own >= min),
                Goal::Time { max } | Goal::Space { max } => {
                    (format!("<= {max:.1}"), own / best, own / best <= max)
                }
            };
            let is_complete = rivals.iter().all(|rival| self.cell(workload, rival).len() >= SAMPLES_MIN);
            let verdict = match (is_complete, is_met) {
                (false, _) => "partial",
                (true, true) => "ok",
                (true, false) => "miss",
            };
            table.row(&[&what, rival, &wanted, &ratio(found), verdict]);
        }
        table
    }

    fn speeds(&self, workload: Workload) -> TextTable {
        let mut table = TextTable::new(&["store", "ops/s", "spread", "x cairn", "p99 us", "n"]);
        // A row drops the cells that have no column.
        if self.cell(workload, CAIRN).iter().any(|sample| sample.writes_per_second > 0.0) {
            table.columns(&["written", "dirtied"]);
            if workload == Workload::Readers {
                table.columns(&["puts/s"]);
            }
        }
        for &StoreBinary { name, .. } in self.stores {
            let Some([low, middle, high]) = self.rates(workload, name) else {
                table.row(&[name, "-", "-", "-", "-", "0"]);
                continue;
            };
            let median = |field| self.median(workload, name, field).unwrap_or_default();
            table.row(&[
                name.to_owned(),
                rate(middle),
                format!("±{:.0} %", (high - low) / 2.0 / middle * 100.0),
                self.rates(workload, CAIRN).map_or("-".to_owned(), |[_, own, _]| ratio(middle / own)),
                format!("{:.1}", median(|sample| sample.p99_us)),
                self.cell(workload, name).len().to_string(),
                format!("{:.1}", median(|sample| sample.amplification[0])),
                format!("{:.1}", median(|sample| sample.amplification[1])),
                rate(median(|sample| sample.writes_per_second)),
            ]);
        }
        table
    }

    fn space(&self, load: Workload) -> TextTable {
        let data_set = load.data_set();
        let live = (data_set.records(self.settings) * data_set.record_bytes(self.settings)) as f64;
        let mut table = TextTable::new(&["store", "data files", "x live", "WAL", "both, x live"]);
        for &StoreBinary { name, .. } in self.stores {
            let data = self.median(load, name, |sample| sample.size.data as f64).unwrap_or_default();
            let wal = self.median(load, name, |sample| sample.size.log as f64).unwrap_or_default();
            table.row(&[
                name,
                &bytes(data as u64),
                &ratio(data / live),
                &bytes(wal as u64),
                &ratio((data + wal) / live),
            ]);
        }
        table
    }

    /// Draws one panel of bars for each workload.
    fn chart(&self, workloads: &[Workload]) -> String {
        const PANELS_ACROSS: usize = 4;
        const PANEL_PX: usize = 230;
        const ROW_PX: usize = 16;
        const BAR_PX: f64 = 110.0;
        let top_of = |panel_row: usize| (3 + panel_row * (self.stores.len() + 2)) * ROW_PX;
        let width = PANELS_ACROSS * PANEL_PX;
        let height = top_of(workloads.len().div_ceil(PANELS_ACROSS));
        let mut svg = format!(
            "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' font-family='sans-serif' \
             font-size='11'>\n<rect width='100%' height='100%' fill='white'/>\n<text x='10' y='20'>Operations per \
             second, every commit synced: the median, and a line from the slowest to the fastest sample. \
             Each panel has its own scale.</text>\n"
        );
        for (index, &workload) in workloads.iter().enumerate() {
            let x = index % PANELS_ACROSS * PANEL_PX + 60;
            let mut y = top_of(index / PANELS_ACROSS);
            svg += &format!("<text x='{x}' y='{y}' font-weight='bold'>{}</text>\n", workload.name());
            let bars =
                self.stores.iter().filter_map(|store| Some((store.name, self.rates(workload, store.name)?)));
            let highest = bars.clone().map(|(_, [.., high])| high).fold(0.0, f64::max);
            for (name, rates) in bars {
                y += ROW_PX;
                let [low, middle, high] = rates.map(|rate| rate / highest * BAR_PX);
                let color = if name == CAIRN { "#d9622b" } else { "#9fb1c1" };
                svg += &format!(
                    "<g transform='translate({x} {y})'><text x='-5' text-anchor='end'>{name}</text>\
                     <rect y='-10' width='{middle:.1}' height='12' fill='{color}'/>\
                     <path d='M{low:.1} -4H{high:.1}' stroke='black'/><text x='{high:.1}' dx='4'>{}</text></g>\n",
                    rate(rates[1])
                );
            }
        }
        svg + "</svg>\n"
    }
}

/// Returns an item of a Markdown list, wrapped.
fn list_item(text: &str) -> String {
    let mut item = "-".to_owned();
    let mut line_start = 0;
    for word in text.split(' ') {
        if item.len() - line_start + word.len() >= COLUMNS_MAX {
            line_start = item.len() + 1;
            item += "\n ";
        }
        item += " ";
        item += word;
    }
    item + "\n"
}
