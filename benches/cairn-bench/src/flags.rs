// SPDX-License-Identifier: Apache-2.0
//! The flags that several commands share, and the parsers of their values.
//!
//! Owns      their names, bounds and usual defaults.
//! Holds     a value out of bounds is reported before anything starts.
//! Never     runs a command.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Arg, Args};

use crate::error::{BenchError, ErrorContext as _, Result};
use crate::request::{DataShape, KEY_BYTES_MAX, KEY_BYTES_MIN};
use crate::server::{ServerLauncher, ServerSpec};

pub(crate) const IN_FLIGHT: RangeInclusive<usize> = 1..=100_000;
pub(crate) const ROUNDS: RangeInclusive<usize> = 1..=1000;
/// The shortest window, in seconds.
pub(crate) const WINDOW_MIN: f64 = 0.1;

/// The two servers of a comparison.
#[derive(Args)]
pub(crate) struct ServerPairArgs {
    /// The server to compare with
    #[arg(long, value_name = "CMD", default_value = "etcd")]
    left: ServerSpec,
    /// The server under test
    #[arg(long, value_name = "CMD", default_value = "cairn")]
    right: ServerSpec,
}

impl ServerPairArgs {
    /// Returns both servers, with different names.
    pub(crate) fn specs(&self) -> [ServerSpec; 2] {
        let mut left = self.left.clone();
        let mut right = self.right.clone();
        if left.name == right.name {
            left.name += " (left)";
            right.name += " (right)";
        }
        [left, right]
    }

    pub(crate) fn names(&self) -> [String; 2] {
        self.specs().map(|spec| spec.name)
    }
}

/// The data of a load, its connections and its window.
#[derive(Args)]
pub(crate) struct LoadArgs {
    /// Maximum HTTP/2 connections
    #[arg(long, value_name = "N", default_value = "8", value_parser = within(1..=10_000_usize))]
    pub connections: usize,
    /// Number of distinct keys
    #[arg(long, value_name = "N", default_value = "100000", value_parser = within(1..=1_u64 << 40))]
    pub keys: u64,
    /// Key size in bytes
    #[arg(long, value_name = "N", default_value = "32", value_parser = within(KEY_BYTES_MIN..=KEY_BYTES_MAX))]
    pub key_bytes: usize,
    /// Value size in bytes
    #[arg(long, value_name = "N", default_value = "256", value_parser = within(0..=64_usize << 20))]
    pub value_bytes: usize,
    /// Duration of each measurement
    #[arg(long, value_name = "S", default_value = "10", value_parser = seconds_from(WINDOW_MIN))]
    pub seconds: Duration,
}

impl LoadArgs {
    pub(crate) fn shape(&self) -> DataShape {
        DataShape::new(self.keys, self.key_bytes, self.value_bytes)
    }

    pub(crate) fn describe_data(&self) -> String {
        format!("{} keys of {} bytes, values of {} bytes", self.keys, self.key_bytes, self.value_bytes)
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_servers_of_one_name_get_different_names() {
        let [left, right] = ["/a/etcd", "/b/etcd --x"].map(|text| text.parse().expect("a program"));
        assert_eq!(ServerPairArgs { left, right }.names(), ["etcd (left)", "etcd (right)"]);
    }
}
