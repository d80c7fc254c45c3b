// SPDX-License-Identifier: Apache-2.0
//! One server's turn in a group of workloads.
//!
//! Owns      the start of the server, and the figures and failures of its workloads.
//! Holds     1. a workload runs only if the plan has it, and for a bounded time;
//!           2. a workload gives all its figures for a round, or a failure.
//! Never     compares servers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{FutureExt as _, LocalBoxFuture};

use super::catalog::Metric;
use super::drive::{Done, Figures, Target};
use super::plan::Plan;
use crate::catch_up::beside;
use crate::client::Endpoint;
use crate::members::status;
use crate::process;
use crate::progress::Progress;
use crate::server::{Cpus, Place, Server, Spec};

/// Room for the largest workloads.
pub const QUOTA: &str = "--quota-backend-bytes=68719476736";
/// A server has stalled if a workload or a load takes this much more than two windows.
const WORK_MAX: Duration = Duration::from_secs(1800);

/// All that was measured of one server.
#[derive(Default)]
pub struct Results {
    /// `None` until the server has answered.
    pub version: Option<String>,
    /// The rounds of each figure of each workload.
    pub rounds: BTreeMap<(&'static str, Metric), Vec<f64>>,
    pub failures: BTreeSet<String>,
    /// The causes of failed requests that a workload counts as a figure.
    pub notes: BTreeSet<String>,
}

impl Results {
    pub fn fail(&mut self, what: &str, why: &str) {
        self.failures.insert(format!("{what}: {why}"));
    }
}

pub struct Turn<'a> {
    pub plan: &'a Plan,
    pub spec: &'a Spec,
    pub cpus: Cpus,
    pub results: &'a mut Results,
    pub progress: &'a mut Progress,
}

/// A single member. Dropping this ends it and removes its directory.
pub struct Single {
    pub server: Server,
    pub place: Place,
    pub target: Target,
}

impl Turn<'_> {
    pub fn wants(&self, names: &[&str]) -> bool {
        self.plan.workloads.iter().any(|workload| names.contains(&workload.name))
    }

    pub fn place(&self) -> Done<Place> {
        let mut place = Place::new(&self.plan.dir)?;
        place.give([QUOTA.to_owned()]);
        Ok(place)
    }

    /// Starts the server in an empty directory.
    pub async fn start(&mut self) -> Done<Single> {
        Ok(self.start_in(self.place()?).await?.0)
    }

    /// Starts the server. Also returns the time until its first answer.
    pub async fn start_in(&mut self, place: Place) -> Done<(Single, Duration)> {
        self.progress.note("start");
        let mut server = Server::start(self.spec, &place, self.cpus)?;
        let took = server.ready().boxed_local().await?;
        let target = self.target(vec![place.endpoint()], vec![server.pid()]).await;
        Ok((Single { server, place, target }, took))
    }

    pub async fn target(&mut self, endpoints: Vec<Endpoint>, pids: Vec<u32>) -> Target {
        if self.results.version.is_none() {
            self.results.version =
                Some(status(&endpoints[0]).boxed_local().await.unwrap_or_default().version);
        }
        Target { endpoints, pids, length: self.plan.length, connections: None }
    }

    /// Does work that later workloads need.
    pub async fn prepare<T>(&mut self, work: impl Future<Output = Done<T>>) -> Done<T> {
        self.bounded("load", work.boxed_local()).await
    }

    /// Runs a workload if the plan has it.
    pub async fn measure(&mut self, name: &'static str, work: impl Future<Output = Done<Figures>>) {
        if self.wants(&[name]) {
            match self.bounded(name, work.boxed_local()).await {
                Ok(figures) => self.record(name, &figures),
                Err(why) => self.results.fail(name, &why),
            }
        }
    }

    pub fn record(&mut self, name: &'static str, figures: &[(Metric, f64)]) {
        for (metric, value) in figures {
            self.results.rounds.entry((name, *metric)).or_default().push(*value);
        }
    }

    async fn bounded<T>(&mut self, name: &str, work: LocalBoxFuture<'_, Done<T>>) -> Done<T> {
        self.progress.note(name);
        let limit = WORK_MAX + 2 * self.plan.length;
        tokio::time::timeout(limit, work).await.map_err(|_| format!("no end after {} s", limit.as_secs()))?
    }
}

pub fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Adds to the figures of some work how far the first member's anonymous memory rose meanwhile.
pub async fn with_growth(target: &Target, work: impl Future<Output = Done<Figures>>) -> Done<Figures> {
    let before = process::memory(target.pids[0])?.anonymous;
    let (figures, most) = beside(target.pids[0], work.boxed_local()).await?;
    Ok([figures?, vec![(Metric::Growth, mib(most.saturating_sub(before)))]].concat())
}
