// SPDX-License-Identifier: Apache-2.0
//! The flags that several commands share, and the parsers of their values.
//!
//! Holds     a value out of bounds is reported before anything starts.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Arg, Args};

use crate::error::{BenchError, ErrorContext as _, Result};
use crate::server::ServerLauncher;

pub(crate) const ROUNDS: RangeInclusive<usize> = 1..=1000;
/// The shortest window, in seconds.
pub(crate) const WINDOW_MIN: f64 = 0.1;

#[derive(Args)]
pub(crate) struct WarmupArgs {
    /// Warm-up before each measurement
    #[arg(long = "warmup", id = "warmup", value_name = "S", default_value = "1", value_parser = seconds_from(0.0))]
    pub length: Duration,
}

/// The flags of every command that starts servers.
#[derive(Args)]
pub(crate) struct RunArgs {
    /// Run the server on one CPU and the client on another
    #[arg(long)]
    pub pinned: bool,
    /// Where servers keep their data (default: $TMPDIR)
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

impl RunArgs {
    pub(crate) fn launcher(&self) -> Result<ServerLauncher> {
        ServerLauncher::new(self.dir.clone().unwrap_or_else(std::env::temp_dir), self.pinned)
    }
}

/// Gives a shared flag another default.
pub(crate) fn default_to(value: &'static str) -> impl FnOnce(Arg) -> Arg {
    move |arg| arg.default_value(value)
}

/// Returns a parser of numbers within bounds.
pub(crate) fn within<T>(bounds: RangeInclusive<T>) -> impl Fn(&str) -> Result<T> + Clone
where
    T: FromStr<Err: std::error::Error + Send + Sync + 'static> + PartialOrd + Display + Clone,
{
    move |text| match text.trim().parse().context("not a number")? {
        number if bounds.contains(&number) => Ok(number),
        _ => Err(BenchError::OutOfRange { min: bounds.start().to_string(), max: bounds.end().to_string() }),
    }
}

/// Returns a parser of seconds, which may have a fraction. The longest time is one day.
pub(crate) fn seconds_from(min: f64) -> impl Fn(&str) -> Result<Duration> + Clone {
    move |text| within(min..=24.0 * 3600.0)(text).map(Duration::from_secs_f64)
}
