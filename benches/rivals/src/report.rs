// SPDX-License-Identifier: Apache-2.0
//! The suite's tables, goals and chart.
//!
//! Holds     1. the output fits 80 columns;
//!           2. a goal has a verdict only if all its stores have enough samples.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::settings::Settings;
use crate::store::BenchResult;
use crate::stores::{BBOLT, CAIRN, ROCKSDB, SQLITE, StoreBinary};
use crate::table::{TextTable, rate, ratio};
use crate::values::DataSet;
use crate::worker::MEMORY_TO_CACHE;
use crate::workload::Workload;

const COLUMNS_MAX: usize = 80;
const SAMPLES_MIN: usize = 5;
const CHART: &str = "keys.svg";
/// `--readme` replaces the text between these marks.
const README_MARKS: [&str; 2] = ["<!-- rivals: begin -->\n", "<!-- rivals: end -->"];
const LMDB: &[&str] = &["lmdb"];
const LSM_TREES: &[&str] = &["fjall", ROCKSDB];
const RIVALS: &[&str] = &["lmdb", "redb", BBOLT, SQLITE, "fjall", ROCKSDB, "surrealkv"];

#[derive(Clone, Copy)]
enum Cost {
    Cpu,
    Time,
    Space,
}

/// Each is a limit for Cairn's cost, as a multiple of that of the best of some rivals.
const GOALS: [(Workload, Cost, &[&str], f64); 22] = [
    (Workload::EmptyRead, Cost::Cpu, LMDB, 0.7),
    (Workload::SmallRead, Cost::Cpu, LMDB, 0.7),
    (Workload::Read, Cost::Cpu, LMDB, 0.9),
    (Workload::EmptyScan, Cost::Cpu, LMDB, 0.7),
    (Workload::SmallScan, Cost::Cpu, LMDB, 0.7),
    (Workload::Scan, Cost::Cpu, LMDB, 0.7),
    (Workload::SmallIterate, Cost::Cpu, LMDB, 3.0),
    (Workload::Iterate, Cost::Cpu, LMDB, 3.0),
    (Workload::SmallSeek, Cost::Cpu, LMDB, 1.5),
    (Workload::Seek, Cost::Cpu, LMDB, 1.5),
    (Workload::QueueNext, Cost::Cpu, LMDB, 1.5),
    (Workload::JsonRead, Cost::Cpu, &["redb"], 1.5),
    (Workload::JsonRead, Cost::Cpu, LSM_TREES, 1.0),
    (Workload::JsonScan, Cost::Cpu, &["redb"], 1.5),
    (Workload::JsonScan, Cost::Cpu, LSM_TREES, 1.0),
    (Workload::LargeRead, Cost::Cpu, LMDB, 1.0),
    (Workload::Load, Cost::Time, RIVALS, 1.0),
    (Workload::Commit, Cost::Time, RIVALS, 1.0),
    (Workload::Commit16, Cost::Time, RIVALS, 1.0),
    (Workload::Churn, Cost::Time, RIVALS, 1.0),
    (Workload::JsonLoad, Cost::Space, RIVALS, 1.0),
    (Workload::ObjectsLoad, Cost::Space, RIVALS, 1.0),
];

impl Cost {
    fn name(self) -> &'static str {
        match self {
            Cost::Cpu => "CPU time",
            Cost::Time => "time",
            Cost::Space => "data files",
        }
    }

    fn field(self) -> fn(&Sample) -> f64 {
        match self {
            Cost::Cpu => |sample| sample.cpu_ns,
            Cost::Time => |sample| sample.per_second.recip(),
            Cost::Space => |sample| sample.size.data as f64,
        }
    }
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Sample {
    pub per_second: f64,
    /// Of the whole process, for each operation.
    pub cpu_ns: f64,
    pub p99_us: f64,
    pub writes_per_second: f64,
    /// The counters of [`Worker::bytes_written`], for each byte of keys and values that was put.
    pub amplification: [f64; 2],
    /// Only a load and the churn measure it.
    pub size: Size,
    /// The inserts minus the deletions.
    pub growth: i64,
}

/// Bytes on the disk, not counting holes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Size {
    pub data: u64,
    pub wal: u64,
}

pub(crate) type Samples = BTreeMap<(Workload, &'static str), Vec<Sample>>;

pub(crate) struct Report<'a> {
    pub settings: &'a Settings,
    pub stores: &'a [StoreBinary],
    pub samples: &'a Samples,
    pub notes: &'a [String],
}

impl Report<'_> {
    pub(crate) fn write(&self, out: &Path) -> BenchResult<()> {
        let mut workloads: Vec<Workload> = self.samples.keys().map(|&(workload, _)| workload).collect();
        workloads.dedup();
        let about: String = self.about().iter().map(|line| list_item(line)).collect();
        let mut details = format!("{about}\n");
        for &workload in &workloads {
            details +=
                &format!("{}: {}\n{}\n", workload.name(), workload.title(), self.speeds(workload).aligned());
        }
        details += &format!("Goals\n{}", self.goals().aligned());
        println!("\n{details}");

        let mut summary = format!("{about}\n![Throughput of each store in each workload]({CHART})\n");
        for (title, table) in [
            ("Goals, as multiples of the rival's cost", self.goals()),
            ("Operations per second", self.overview(&workloads)),
            ("Data files and WAL, as multiples of the keys and values", self.space(&workloads)),
        ] {
            summary += &format!("\n**{title}**\n\n{}", table.markdown());
        }
        let chart = self.chart(&workloads);
        fs::write(out.join(CHART), &chart)?;
        fs::write(out.join("details.txt"), &details)?;
        fs::write(out.join("summary.md"), &summary)?;
        println!("chart and tables: {}", out.display());
        if self.settings.readme {
            write_readme(&summary, &chart)?;
        }
        Ok(())
    }

    fn about(&self) -> Vec<String> {
        let Settings {
            records,
            json_records,
            small_records,
            small_value_bytes,
            jobs,
            updates,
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
        lines.push(format!(
            "{small_records} values of {small_value_bytes} bytes, or empty ones; {jobs} finished jobs; \
             {updates} updates in churn."
        ));
        if self.settings.objects.is_some() {
            let count = DataSet::Objects.records(self.settings);
            let mean = DataSet::Objects.record_bytes(self.settings);
            lines.push(format!("{count} real objects, with a mean size of {mean} bytes."));
        }
        let small_cache_mib = memory_mib / MEMORY_TO_CACHE;
        lines.push(format!(
            "A rival's cache has {cache_mib} MiB, or {small_cache_mib} MiB when large (memory limit {memory_mib} MiB)."
        ));
        lines.push("Every commit is synced. Only Cairn and surrealkv keep their history.".to_owned());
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
        let mut table = TextTable::new(&["goal", "against", "at most", "found", "verdict"]);
        for (workload, kind, rivals, max) in GOALS {
            let cost = |store| self.median(workload, store, kind.field());
            let costs = rivals.iter().filter_map(|&rival| Some((rival, cost(rival)?)));
            let what = format!("{}: {}", workload.name(), kind.name());
            let (Some(own), Some((rival, best))) = (cost(CAIRN), costs.min_by(|a, b| a.1.total_cmp(&b.1)))
            else {
                continue;
            };
            let is_complete = rivals.iter().all(|rival| self.cell(workload, rival).len() >= SAMPLES_MIN);
            let verdict = match (is_complete, own / best <= max) {
                (false, _) => "partial",
                (true, true) => "ok",
                (true, false) => "miss",
            };
            table.row(&[&what, rival, &format!("{max:.1}"), &ratio(own / best), verdict]);
        }
        table
    }

    fn speeds(&self, workload: Workload) -> TextTable {
        let mut table = TextTable::new(&["store", "ops/s", "spread", "CPU ns", "p99 us", "n"]);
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
                if workload == Workload::Reopen {
                    "-".to_owned()
                } else {
                    format!("{:.0}", median(|sample| sample.cpu_ns))
                },
                format!("{:.1}", median(|sample| sample.p99_us)),
                self.cell(workload, name).len().to_string(),
                format!("{:.1}", median(|sample| sample.amplification[0])),
                format!("{:.1}", median(|sample| sample.amplification[1])),
                rate(median(|sample| sample.writes_per_second)),
            ]);
        }
        table
    }

    /// Returns a table with a row for each workload, and a column for each store.
    fn matrix(
        &self,
        workloads: &[Workload],
        cell: impl Fn(Workload, &'static str) -> Option<String>,
    ) -> TextTable {
        let mut table = TextTable::new(&["workload"]);
        table.columns(&Vec::from_iter(self.stores.iter().map(|store| store.name)));
        for &workload in workloads {
            let mut row = vec![workload.name()];
            row.extend(self.stores.iter().map(|store| cell(workload, store.name).unwrap_or("-".to_owned())));
            table.row(&row);
        }
        table
    }

    fn overview(&self, workloads: &[Workload]) -> TextTable {
        self.matrix(workloads, |workload, store| {
            self.median(workload, store, |sample| sample.per_second).map(rate)
        })
    }

    fn space(&self, workloads: &[Workload]) -> TextTable {
        let mut measured = workloads.to_vec();
        measured.retain(|&workload| self.cell(workload, CAIRN).iter().any(|sample| sample.size.data > 0));
        self.matrix(&measured, |workload, store| {
            let data_set = workload.data_set();
            let live = (data_set.records(self.settings) * data_set.record_bytes(self.settings)) as f64;
            let data = self.median(workload, store, |sample| sample.size.data as f64)?;
            let wal = self.median(workload, store, |sample| sample.size.wal as f64)?;
            Some(format!("{:.2} + {:.2}", data / live, wal / live))
        })
    }

    /// Draws one panel of bars for each workload.
    fn chart(&self, workloads: &[Workload]) -> String {
        const PANELS_ACROSS: usize = 4;
        const PANEL_PX: usize = 230;
        const ROW_PX: usize = 16;
        const BAR_PX: f64 = 110.0;
        let top_of = |panel_row: usize| (3 + panel_row * (self.stores.len() + 2)) * ROW_PX;
        let width = PANELS_ACROSS * PANEL_PX + 10;
        let height = top_of(workloads.len().div_ceil(PANELS_ACROSS));
        let mut svg = format!(
            "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' font-family='sans-serif' \
             font-size='11'>\n<rect width='100%' height='100%' fill='white'/>\n<text x='10' y='20'>Operations per \
             second, every commit synced: the median, and a line from the slowest to the fastest sample. \
             Each panel has its own scale.</text>\n"
        );
        for (index, &workload) in workloads.iter().enumerate() {
            let x = index % PANELS_ACROSS * PANEL_PX + 70;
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

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    let high = *values.get(middle)?;
    Some(if values.len() % 2 == 1 { high } else { values[middle - 1].midpoint(high) })
}

fn write_readme(summary: &str, chart: &str) -> BenchResult<()> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../README.md");
    let readme = fs::read_to_string(&path)?;
    let [begin, end] = README_MARKS;
    let (Some((before, _)), Some((_, after))) = (readme.split_once(begin), readme.split_once(end)) else {
        return Err(format!("benches/README.md lacks one of the marks {README_MARKS:?}").into());
    };
    fs::write(&path, [before, begin, summary, end, after].concat())?;
    Ok(fs::write(path.with_file_name(CHART), chart)?)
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
