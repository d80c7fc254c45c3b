// SPDX-License-Identifier: Apache-2.0
//! Measures how a compaction affects writers: the same puts with a compaction and without one, in turn.
//!
//! Owns      the order of these measurements, their ratios and goals.
//! Holds     1. in each round a window without a compaction is followed by one of equal length with a compaction;
//!           2. each compaction makes the same number of revisions unreadable, and starts once all of them exist;
//!           3. if a compaction does not finish within its window, a warning says so, and the round still counts.
//! Never     compares servers: both sides are the same one.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::client::{CallError, Connection};
use crate::histogram::LatencyHistogram;
use crate::load::{self, FailureCounts, Load, LoadResult, Span};
use crate::presets::compare::{cpus, warning};
use crate::presets::report::Head;
use crate::presets::single::{Others, print_failures};
use crate::progress::ProgressLine;
use crate::request::{COMPACT_PATH, DataShape, Operation, RequestTemplate, compaction};
use crate::response;
use crate::server::{Place, Server, ServerSpec};
use crate::table::{Goal, GoalBound, RoundSummary, TextTable, as_millis, format_short, format_whole};

/// Largest ratio to the figure without a compaction.
const TARGET: GoalBound = GoalBound::AtMost(1.5);

pub struct Plan {
    pub server: ServerSpec,
    pub shape: DataShape,
    /// Number of revisions that later puts have superseded when the compaction starts.
    pub revisions: u64,
    pub in_flight: usize,
    pub connections: usize,
    pub rounds: usize,
    pub warmup: Duration,
    pub length: Duration,
    pub pinned: bool,
    pub dir: PathBuf,
    pub json: bool,
}

/// The windows of one kind, over all rounds.
#[derive(Default)]
struct Side {
    puts: LatencyHistogram,
    per_second: Vec<f64>,
}

impl Side {
    fn add(&mut self, measured: &LoadResult) {
        measured.series.values().for_each(|series| self.puts.merge(series));
        self.per_second.push(measured.per_second());
    }

    fn per_second(&self) -> f64 {
        RoundSummary::new(&self.per_second).map_or(f64::NAN, |median| median.median)
    }
}

/// A figure to show for each side. It is also judged if it has a goal name.
struct Row {
    name: &'static str,
    figure: fn(&Side) -> f64,
    goal: Option<&'static str>,
}

const ROWS: [Row; 5] = [
    Row { name: "puts/s", figure: Side::per_second, goal: None },
    Row { name: "p50 ms", figure: |side| as_millis(side.puts.quantile(0.5)), goal: None },
    Row { name: "p99 ms", figure: |side| as_millis(side.puts.quantile(0.99)), goal: Some("compaction.p99") },
    Row { name: "p99.9 ms", figure: |side| as_millis(side.puts.quantile(0.999)), goal: None },
    Row { name: "longest ms", figure: |side| as_millis(side.puts.max()), goal: Some("compaction.longest") },
];

/// Measures and prints. Returns true if all requests were answered, each compaction finished in its window, and each
/// goal has a figure.
///
/// # Errors
/// If the server cannot be started, reached or stopped, if it stalls, or if it refuses to compact.
pub async fn run(plan: &Plan) -> Result<bool, String> {
    let cpus = cpus(plan.pinned)?;
    let mut progress = ProgressLine::new();
    let mut failures = FailureCounts::default();
    let mut others = Others::default();
    let place = Place::new(&plan.dir)?;
    progress.stage("start");
    let mut server = Server::start(&plan.server, &place, cpus)?;
    server.ready().await?;
    let window = Load {
        endpoints: vec![place.endpoint()],
        connections: plan.connections,
        in_flight: plan.in_flight,
        mix: vec![(Operation::Put, 1)],
        shape: plan.shape,
        span: Span::Window { warmup: plan.warmup, length: plan.length },
        rate: None,
        pids: vec![server.pid()],
    };
    let mut sides = [Side::default(), Side::default()];
    let mut took = Vec::new();
    for round in 1..=plan.rounds {
        let stage = format!("round {round} of {}", plan.rounds);
        fill(plan, &window, &stage, &mut progress, &mut failures).await?;
        progress.stage(format!("{stage}, without: "));
        let without = load::run(&window, &mut progress).await?;
        progress.stage(format!("{stage}, with: "));
        let compaction = compact(plan, &place);
        let (with, compacted) = tokio::join!(load::run(&window, &mut progress), compaction);
        took.push(compacted?);
        for (side, measured) in sides.iter_mut().zip([without, with?]) {
            failures.merge(&measured.failures);
            others.note(&measured);
            side.add(&measured);
        }
    }
    progress.stage("stop");
    server.stop().await?;
    progress.clear();
    let goals = goals(&sides);
    let in_time = took.iter().all(|took| *took <= plan.length);
    if plan.json {
        println!("{:#}", json(plan, &sides, &took, &goals, &failures, others));
    } else {
        println!(
            "{} revisions superseded, {} puts in flight, {} keys, values of {} bytes, {} rounds of two windows of {} s{}",
            format_whole(plan.revisions as f64),
            plan.in_flight,
            format_whole(plan.shape.keys as f64),
            plan.shape.value_bytes,
            plan.rounds,
            plan.length.as_secs_f64(),
            warning(&plan.dir)
        );
        let longest = took.iter().max().copied().unwrap_or_default();
        println!("compaction: purged after {:.1} s at most", longest.as_secs_f64());
        if !in_time {
            println!("WARNING: a compaction went on after its window: give more --seconds");
        }
        print!("{others}{}", table(&sides));
        print_failures(&failures);
        goals.iter().for_each(|goal| println!("{goal}"));
    }
    Ok(failures.count == 0 && in_time && goals.iter().all(|goal| goal.met().is_some()))
}

/// Puts each key until the revisions of a round are superseded.
async fn fill(
    plan: &Plan,
    window: &Load,
    stage: &str,
    progress: &mut ProgressLine,
    failures: &mut FailureCounts,
) -> Result<(), String> {
    let passes = plan.revisions.div_ceil(plan.shape.keys) + 1;
    for pass in 1..=passes {
        progress.stage(format!("{stage}, fill {pass} of {passes}: "));
        let each = Load { span: Span::EachKeyOnce, ..window.clone() };
        failures.merge(&load::run(&each, progress).await?.failures);
    }
    Ok(())
}

/// Asks for a compaction at the current revision once the window has begun. Returns how long the server took to purge
/// the revisions that the compaction made unreadable.
async fn compact(plan: &Plan, place: &Place) -> Result<Duration, String> {
    tokio::time::sleep(plan.warmup).await;
    let connection = Connection::open(&place.endpoint()).await?;
    let said = |error: CallError| format!("compaction: {error}");
    let invalid = |invalid: response::InvalidResponse| format!("compaction: {}", invalid.0);
    let count = RequestTemplate::new(Operation::Count, &plan.shape).frame(0);
    let body = connection.caller(Operation::Count.path()).call(count).await.map_err(said)?;
    let revision = response::read_range(&body).map_err(invalid)?.revision;
    let begin = Instant::now();
    let body = connection.caller(COMPACT_PATH).call(compaction(revision)).await.map_err(said)?;
    // The answer has only a header, like the answer to a put without a previous pair.
    response::check(Operation::Put, &body).map_err(invalid)?;
    Ok(begin.elapsed())
}

fn ratio(row: &Row, sides: &[Side; 2]) -> Option<f64> {
    let ratio = (row.figure)(&sides[1]) / (row.figure)(&sides[0]);
    ratio.is_finite().then_some(ratio)
}

fn goals(sides: &[Side; 2]) -> Vec<Goal> {
    let goal = |row: &Row| {
        let name = row.goal?.to_owned();
        Some(Goal { name, value: ratio(row, sides), target: TARGET })
    };
    ROWS.iter().filter_map(goal).collect()
}

fn table(sides: &[Side; 2]) -> String {
    let mut table = TextTable::new(1, &["figure", "without", "with", "ratio"]);
    for row in &ROWS {
        let cell = |side: &Side| format_short((row.figure)(side));
        let ratio = ratio(row, sides).map_or_else(|| "-".to_owned(), format_short);
        table.row(vec![row.name.to_owned(), cell(&sides[0]), cell(&sides[1]), ratio]);
    }
    table.to_string()
}

fn json(
    plan: &Plan,
    sides: &[Side; 2],
    took: &[Duration],
    goals: &[Goal],
    failures: &FailureCounts,
    others: Others,
) -> Value {
    let side = |side: &Side| {
        json!({
            "puts_per_second": side.per_second(),
            "p50_ms": as_millis(side.puts.quantile(0.5)),
            "p99_ms": as_millis(side.puts.quantile(0.99)),
            "p999_ms": as_millis(side.puts.quantile(0.999)),
            "longest_ms": as_millis(side.puts.max()),
            "puts": side.puts.count(),
        })
    };
    Head { shape: &plan.shape, pinned: plan.pinned, goals, others, failures }.with(json!({
        "server": plan.server.name,
        "revisions": plan.revisions,
        "in_flight": plan.in_flight,
        "rounds": plan.rounds,
        "seconds": plan.length.as_secs_f64(),
        "compaction_ms": took.iter().map(|took| as_millis(*took)).collect::<Vec<_>>(),
        "without": side(&sides[0]),
        "with": side(&sides[1]),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn side(puts_ms: &[u64]) -> Side {
        let mut side = Side { per_second: vec![puts_ms.len() as f64], ..Side::default() };
        puts_ms.iter().for_each(|as_millis| side.puts.record(Duration::from_millis(*as_millis)));
        side
    }

    #[test]
    fn what_a_compaction_adds_is_judged_by_p99_and_the_longest() {
        let without: Vec<u64> = (1..=1000).map(|n| n / 100).collect();
        let with: Vec<u64> = (1..=1000).map(|n| if n == 1000 { 40 } else { n / 80 }).collect();
        let sides = [side(&without), side(&with)];
        let lines: Vec<String> = goals(&sides).iter().map(ToString::to_string).collect();
        expect![[r#"
            compaction.p99 1.33 <=1.5 ok
            compaction.longest 4.00 <=1.5 miss"#]]
        .assert_eq(&lines.join("\n"));
        expect![[r#"
            figure      without   with  ratio
            puts/s        1,000  1,000   1.00
            p50 ms         5.05   6.03   1.19
            p99 ms         9.04   12.1   1.33
            p99.9 ms       9.04   12.1   1.33
            longest ms     10.0   40.0   4.00
        "#]]
        .assert_eq(&table(&sides));
        let none = [Side::default(), Side::default()];
        assert!(goals(&none).iter().all(|goal| goal.met().is_none()));
    }
}
