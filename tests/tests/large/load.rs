// SPDX-License-Identifier: Apache-2.0
//! The load during one step: that of Kubernetes, the ledger's writers, and compactions.
//!
//! Owns      their start and end, and the figures that every step has.
//! Holds     a step fails if the load's own check finds that a write or an event is lost.
//! Never     fails a step because requests have failed: some steps must make them fail.

use std::time::Duration;

use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::large::fixture::Fixture;
use crate::large::report::{figure, progress, seconds};
use crate::large::requests;
use crate::large::tool::ToolProcess;

pub(super) struct RunningLoad {
    step: &'static str,
    bench: ToolProcess,
    tasks: JoinSet<()>,
    begin: Instant,
    term: u64,
    compactions: u64,
}

/// The figures of a step that may have a goal.
pub(super) struct LoadResult {
    pub p99_ms: f64,
    pub failed_requests: f64,
    /// By how much the term has risen.
    pub elections: f64,
}

impl RunningLoad {
    /// Returns when the load runs, and has had its first writes acknowledged.
    pub(super) async fn start(
        step: &'static str,
        fixture: &mut Fixture,
        compact_every: Duration,
    ) -> RunningLoad {
        fixture.start_members().await;
        RunningLoad::start_on(step, fixture, fixture.members.len(), compact_every).await
    }

    /// Does the same on the first members only, which must run.
    pub(super) async fn start_on(
        step: &'static str,
        fixture: &Fixture,
        members: usize,
        compact_every: Duration,
    ) -> RunningLoad {
        let pids: Vec<String> =
            fixture.members[..members].iter().map(|m| m.pid().as_raw_nonzero().to_string()).collect();
        let mut command = fixture.kubernetes_command(members);
        command.arg(format!("--seconds={}", fixture.settings.longest_step().as_secs()));
        command.arg(format!("--pid={}", pids.join(","))).args(["--verify", "--warmup=0", "--interval=60s"]);
        let mut bench = ToolProcess::spawn(&mut command);
        bench.wait_for_load().await;
        let clients = fixture.clients[..members].to_vec();
        let compactor = fixture.compactor.clone();
        let term = requests::status(&clients).await.raft_term;
        let compactions = compactor.count();
        let begin = Instant::now();
        let mut tasks = fixture.ledger.start_writers(&clients);
        tasks.spawn(async move { compactor.keep_compacting(&clients, compact_every).await });
        fixture.ledger.wait_for_writes().await;
        RunningLoad { step, bench, tasks, begin, term, compactions }
    }

    /// Returns how many compactions have finished beside this load.
    pub(super) fn compactions(&self, fixture: &Fixture) -> u64 {
        fixture.compactor.count() - self.compactions
    }

    /// Ends the load without its checks. Prints the p99 of the ledger's writes.
    pub(super) fn abandon(self, fixture: &Fixture) {
        let p99 = fixture.ledger.summary(self.begin).p99;
        figure(&format!("{}.p99-of-own-writes", self.step), format_args!("{p99:.1?}"));
    }

    /// Ends the load once the members take writes, and prints its figures.
    pub(super) async fn finish(mut self, fixture: &Fixture) -> LoadResult {
        let step = self.step;
        fixture.ledger.wait_for_writes().await;
        seconds(&format!("{step}.longest-pause-of-writes"), fixture.ledger.summary(self.begin).longest_gap);
        figure(&format!("{step}.compactions"), self.compactions(fixture));
        assert!(self.tasks.try_join_next().is_none(), "a writer or the compactor has failed");
        self.tasks.shutdown().await;
        self.bench.end_load();
        let (status, report) = self.bench.wait().await;
        let load = &report["load"];
        assert!(load.is_object(), "the load has no report: {status}");
        progress(format_args!("{step}: {load}"));
        let number = |value: &Value| value.as_f64().unwrap_or(f64::NAN);
        let result = LoadResult {
            p99_ms: number(&load["p99_ms"]),
            failed_requests: number(&load["failed"]),
            elections: (requests::status(&fixture.clients).await.raft_term - self.term) as f64,
        };
        let rate = number(&load["per_second"]);
        let longest = number(&load["max_ms"]);
        let cores = number(&load["server"]["cpu_cores"]);
        let anonymous = number(&load["server"]["anonymous_mib"]);
        let LoadResult { p99_ms, failed_requests, elections } = result;
        figure(
            &format!("{step}.load"),
            format_args!(
                "{rate:.0} requests/s, {failed_requests} failed, p99 {p99_ms:.1} ms, longest {longest:.0} ms, \
                 {cores:.2} cores, {anonymous:.0} MiB anonymous, {elections} elections"
            ),
        );
        assert_eq!(load["verify"]["ok"], true, "the load's check: {} {}", load["verify"], load["watch"]);
        result
    }
}
