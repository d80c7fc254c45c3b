// SPDX-License-Identifier: Apache-2.0
//! Turns the arguments of a command into the plan of a run.
//!
//! Owns      the bounds of every flag's value.
//! Holds     every plan can be run: a value out of bounds is reported before anything starts.
//! Never     knows a default: the flags hold them.

use std::path::PathBuf;
use std::time::Duration;

use crate::args::{Args, Usage};
use crate::client::Endpoint;
use crate::matrix;
use crate::presets::{catch_up, cluster, compaction, compare, guards, scale, single};
use crate::request::{DataShape, KEY_BYTES_MAX, KEY_BYTES_MIN, Operation};
use crate::server::ServerSpec;

const CONNECTIONS_MAX: usize = 10_000;
const IN_FLIGHT_MAX: usize = 100_000;
const SECONDS_MAX: f64 = 24.0 * 3600.0;
const SECONDS_MIN: f64 = 0.1;

fn shape(args: &Args, limit: i64) -> Result<DataShape, Usage> {
    Ok(DataShape {
        keys: args.number("keys", 1..=1 << 40)?,
        key_bytes: args.number("key-bytes", KEY_BYTES_MIN..=KEY_BYTES_MAX)?,
        value_bytes: args.number("value-bytes", 0..=64 << 20)?,
        limit,
    })
}

pub fn single(name: &str, args: &Args) -> Result<single::Plan, Usage> {
    let mix = match name {
        "put" => vec![(Operation::Put, 1)],
        "get" => vec![(Operation::Get, 1)],
        "get-serializable" => vec![(Operation::GetSerializable, 1)],
        "txn" => vec![(Operation::Txn, 1)],
        "range" => vec![(Operation::Range, 1)],
        "mixed" => {
            vec![(Operation::Get, args.number("reads-per-write", 1..=1_000_000)?), (Operation::Put, 1)]
        }
        _ => unreachable!("{name} is a command, and each has its plan"),
    };
    let limit = if name == "range" { args.number("limit", 1..=1_000_000)? } else { 0 };
    let endpoints = args.required("endpoint")?.trim_end_matches(',').split(',').map(str::parse::<Endpoint>);
    let rate = args.parsed("rate")?;
    if let Some(rate) = rate
        && !(0.01..=10_000_000.0).contains(&rate)
    {
        return Err(Usage(format!("--rate is {rate}, and must be 0.01 to 10000000")));
    }
    Ok(single::Plan {
        name: name.to_owned(),
        endpoints: endpoints.collect::<Result<_, _>>().map_err(Usage)?,
        connections: args.number("connections", 1..=CONNECTIONS_MAX)?,
        in_flight: args.number("in-flight", 1..=IN_FLIGHT_MAX)?,
        mix,
        shape: shape(args, limit)?,
        warmup: args.seconds("warmup", 0.0..=SECONDS_MAX)?,
        length: args.seconds("seconds", SECONDS_MIN..=SECONDS_MAX)?,
        rate,
        load: args.is_given("load"),
        pid: args.parsed("pid")?,
        json: args.is_given("json"),
    })
}

fn spec(args: &Args, name: &str) -> Result<ServerSpec, Usage> {
    ServerSpec::parse(args.required(name)?).map_err(|e| Usage(format!("--{name}: {e}")))
}

/// Returns both servers, with different names.
pub fn sides(args: &Args) -> Result<[ServerSpec; 2], Usage> {
    let (mut left, mut right) = (spec(args, "left")?, spec(args, "right")?);
    if left.name == right.name {
        left.name += " (left)";
        right.name += " (right)";
    }
    Ok([left, right])
}

fn dir(args: &Args) -> PathBuf {
    args.text("dir").map_or_else(std::env::temp_dir, PathBuf::from)
}

pub fn compare(args: &Args) -> Result<compare::Plan, Usage> {
    Ok(compare::Plan {
        sides: sides(args)?,
        rounds: args.number("rounds", 1..=1000)?,
        in_flight: args.numbers("in-flight", 1..=IN_FLIGHT_MAX)?,
        connections: args.number("connections", 1..=CONNECTIONS_MAX)?,
        shape: shape(args, 0)?,
        warmup: args.seconds("warmup", 0.0..=SECONDS_MAX)?,
        length: args.seconds("seconds", SECONDS_MIN..=SECONDS_MAX)?,
        pinned: args.is_given("pinned"),
        dir: dir(args),
        json: args.is_given("json"),
    })
}

pub fn scale(args: &Args) -> Result<scale::Plan, Usage> {
    Ok(scale::Plan {
        sides: sides(args)?,
        shape: shape(args, scale::PAGE_PAIRS)?,
        idle: args.seconds("idle", 0.0..=SECONDS_MAX)?,
        restarts: args.number("restarts", 1..=100)?,
        length: args.seconds("seconds", SECONDS_MIN..=SECONDS_MAX)?,
        connections: args.number("connections", 1..=CONNECTIONS_MAX)?,
        pinned: args.is_given("pinned"),
        dir: dir(args),
        json: args.is_given("json"),
    })
}

pub fn compaction(args: &Args) -> Result<compaction::Plan, Usage> {
    Ok(compaction::Plan {
        server: spec(args, "server")?,
        shape: shape(args, 0)?,
        revisions: args.number("revisions", 1..=1 << 40)?,
        in_flight: args.number("in-flight", 1..=IN_FLIGHT_MAX)?,
        connections: args.number("connections", 1..=CONNECTIONS_MAX)?,
        rounds: args.number("rounds", 1..=1000)?,
        warmup: args.seconds("warmup", 0.0..=SECONDS_MAX)?,
        length: args.seconds("seconds", SECONDS_MIN..=SECONDS_MAX)?,
        pinned: args.is_given("pinned"),
        dir: dir(args),
        json: args.is_given("json"),
    })
}

pub fn guards(args: &Args) -> Result<guards::Plan, Usage> {
    Ok(guards::Plan {
        sides: sides(args)?,
        rounds: args.number("rounds", 1..=1000)?,
        in_flight: args.number("in-flight", 1..=IN_FLIGHT_MAX)?,
        connections: args.number("connections", 1..=CONNECTIONS_MAX)?,
        shape: shape(args, 0)?,
        pairs: args.number("pairs", 1..=1_000_000)?,
        warmup: args.seconds("warmup", 0.0..=SECONDS_MAX)?,
        length: args.seconds("seconds", SECONDS_MIN..=SECONDS_MAX)?,
        pinned: args.is_given("pinned"),
        dir: dir(args),
        json: args.is_given("json"),
    })
}

pub fn cluster(args: &Args) -> Result<cluster::Plan, Usage> {
    Ok(cluster::Plan {
        sides: sides(args)?,
        rounds: args.number("rounds", 1..=1000)?,
        strikes: args.number("strikes", 1..=1000)?,
        clients: args.number("clients", 1..=IN_FLIGHT_MAX)?,
        connections: args.number("connections", 1..=CONNECTIONS_MAX)?,
        shape: shape(args, 0)?,
        warmup: args.seconds("warmup", 0.0..=SECONDS_MAX)?,
        length: args.seconds("seconds", SECONDS_MIN..=SECONDS_MAX)?,
        after: args.seconds("after", SECONDS_MIN..=SECONDS_MAX)?,
        pinned: args.is_given("pinned"),
        dir: dir(args),
        json: args.is_given("json"),
    })
}

pub fn catch_up(args: &Args) -> Result<catch_up::Plan, Usage> {
    Ok(catch_up::Plan {
        server: spec(args, "server")?,
        missed_bytes: args.number("mib", 1..=1_u64 << 20)? << 20,
        shape: shape(args, 0)?,
        in_flight: args.number("in-flight", 1..=IN_FLIGHT_MAX)?,
        connections: args.number("connections", 1..=CONNECTIONS_MAX)?,
        warmup: args.seconds("warmup", 0.0..=SECONDS_MAX)?,
        length: args.seconds("seconds", SECONDS_MIN..=SECONDS_MAX)?,
        pinned: args.is_given("pinned"),
        dir: dir(args),
        json: args.is_given("json"),
    })
}

pub fn matrix(args: &Args) -> Result<matrix::MatrixPlan, Usage> {
    use matrix::{FloodPlan, OutputFormat, RunSize};
    let size = one_of(args, [("quick", RunSize::Quick), ("full", RunSize::Full)])?.unwrap_or(RunSize::Usual);
    let server = spec(args, "server")?;
    let mut other = args.is_given("vs").then(|| spec(args, "vs")).transpose()?;
    if let Some(other) = other.as_mut().filter(|other| other.name == server.name) {
        other.name += " (vs)";
    }
    let seconds = args.number_or("seconds", SECONDS_MIN..=SECONDS_MAX, size.pick(SECONDS_MIN, 0.25, 10.0))?;
    let flood_seconds =
        args.number_or("flood-seconds", SECONDS_MIN..=SECONDS_MAX, size.pick(0.2, 10.0, 10.0))?;
    let floods = FloodPlan {
        rounds: args.number_or("rounds", 1..=1000, 1)?,
        length: Duration::from_secs_f64(flood_seconds),
        store_mib: args.number_or("flood-mib", 1..=32 << 10, size.pick(4, 256, 4096))?,
    };
    Ok(matrix::MatrixPlan {
        sides: other.into_iter().chain([server]).collect(),
        workloads: matrix::select(args.text("only")).map_err(Usage)?,
        size,
        rounds: args.number_or("rounds", 1..=1000, size.pick(1, 5, 5))?,
        length: Duration::from_secs_f64(seconds),
        keys: args.number_or("keys", 1000..=1 << 32, size.pick(2000, 100_000, 1_000_000))?,
        floods,
        pinned: args.is_given("pinned"),
        dir: dir(args),
        format: one_of(args, [("json", OutputFormat::Json), ("markdown", OutputFormat::Markdown)])?
            .unwrap_or(OutputFormat::Text),
        html: args.text("html").map(PathBuf::from),
    })
}

/// Returns the meaning of the given one of two switches that exclude each other.
fn one_of<T>(args: &Args, switches: [(&str, T); 2]) -> Result<Option<T>, Usage> {
    if switches.iter().all(|(name, _)| args.is_given(name)) {
        return Err(Usage(format!("give --{} or --{}, not both", switches[0].0, switches[1].0)));
    }
    Ok(switches.into_iter().find(|(name, _)| args.is_given(name)).map(|(_, meaning)| meaning))
}
