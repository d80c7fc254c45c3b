// SPDX-License-Identifier: Apache-2.0
//! The pages about the cluster: the overview, the members and the load.
//!
//! Holds     they show the same facts and the same diagnosis as `cairnctl status`.

use super::{PageFrame, PageRequest, PageResult, RenderMemory, data_page, plot::Plot, redirect};
use askama::Template;
use cairn_common::{
    syntax::format_size,
    text::{self, percent},
};
use cairn_insight::{
    ClusterFacts, FactsRequest, Load, LoadRow, MemberFacts, Sample, StoreFacts, diagnosis::Diagnosis,
};
use cairn_proto::policy::Rpc;
use tonic::{Code, Status};

#[derive(Template)]
#[template(path = "console/overview.html")]
struct OverviewPage<'a> {
    frame: PageFrame,
    facts: &'a ClusterFacts,
    diagnosis: Diagnosis,
    plots: [Plot; 6],
    /// The time that the plots cover.
    plotted: String,
    store: StoreFacts,
    /// The parts of the quota's bar, each with its label, its start and its width in percent, and its size.
    parts: Vec<(&'static str, f64, f64, String)>,
}

#[derive(Template)]
#[template(path = "console/members.html")]
struct MembersPage<'a> {
    frame: PageFrame,
    facts: &'a ClusterFacts,
}

#[derive(Template)]
#[template(path = "console/load.html")]
struct LoadPage<'a> {
    frame: PageFrame,
    facts: &'a ClusterFacts,
    load: &'a Load,
    tables: [(&'static str, &'a [LoadRow]); 4],
}

async fn fetch(page: &PageRequest) -> Result<ClusterFacts, Status> {
    page.client.unary(Rpc::Facts, FactsRequest::default()).await
}

pub(super) async fn overview(page: &PageRequest) -> PageResult {
    let facts = match fetch(page).await {
        Err(status) if status.code() == Code::PermissionDenied => return Ok(redirect("keys")),
        facts => facts?,
    };
    let memory = RenderMemory::reserve(&page.client).await;
    let member = facts.most_advanced();
    // A member that has restarted remembers less.
    let history = facts.members.iter().map(|member| &member.history[..]).max_by_key(|history| history.len());
    let history = history.unwrap_or_default();
    let store = member.and_then(|member| member.store).unwrap_or_default();
    let series = |value: fn(&Sample) -> f64| Vec::from_iter(history.iter().map(value));
    let plots = [
        Plot::new("Requests per second", &facts.request_rates(), text::rounded),
        Plot::new("Latency, p99", &facts.series(|most, sample| most.max(sample.latency_ms)), text::span),
        Plot::new(
            "Errors per second",
            &facts.series(|sum, sample| sum + sample.errors as f64 / sample.seconds),
            text::rounded,
        ),
        Plot::new(
            "Revisions per second",
            &series(|sample| sample.revisions as f64 / sample.seconds),
            text::rounded,
        ),
        Plot::new("Fsync latency", &series(|sample| sample.sync_ms / sample.syncs.max(1) as f64), text::span),
        Plot::new("Store size", &series(|sample| sample.used_bytes as f64), |bytes| {
            format_size(bytes as u64)
        }),
    ];
    let frame = page.frame.clone();
    let diagnosis = Diagnosis::of(&facts);
    let parts = quota_parts(&store);
    let plotted = text::span(series(|sample| sample.seconds * 1000.0).iter().sum());
    Ok(data_page(memory, &OverviewPage { frame, facts: &facts, diagnosis, plots, plotted, store, parts }))
}

fn quota_parts(store: &StoreFacts) -> Vec<(&'static str, f64, f64, String)> {
    // The quota counts stored bytes. Live keys and history are taken to shrink alike.
    let plain_bytes = store.live_bytes() + store.history_bytes();
    let kept_share = plain_bytes.saturating_sub(store.saved_bytes) as f64 / plain_bytes.max(1) as f64;
    let live = (store.live_bytes() as f64 * kept_share) as u64;
    let history = (store.history_bytes() as f64 * kept_share) as u64;
    let parts = [
        ("Live keys", live),
        ("History", history),
        ("Index and overhead", store.used_bytes.saturating_sub(live + history)),
    ];
    let whole = store.quota_bytes.max(store.used_bytes).max(1) as f64;
    let mut start = 0.0;
    let place = |(label, bytes): (&'static str, u64)| {
        let width = 100.0 * bytes as f64 / whole;
        start += width;
        (label, start - width, width, format_size(bytes))
    };
    parts.map(place).into()
}

pub(super) async fn members(page: &PageRequest) -> PageResult {
    let facts = fetch(page).await?;
    let memory = RenderMemory::reserve(&page.client).await;
    Ok(data_page(memory, &MembersPage { frame: page.frame.clone(), facts: &facts }))
}

pub(super) async fn load(page: &PageRequest) -> PageResult {
    let facts = fetch(page).await?;
    let memory = RenderMemory::reserve(&page.client).await;
    let load = facts.load.clone().unwrap_or_default();
    let prefixes = load.telling_prefixes();
    let tables = [
        ("User", &load.users[..]),
        ("Address", &load.addresses),
        ("Method", &load.methods),
        ("Prefix", &prefixes),
    ];
    Ok(data_page(memory, &LoadPage { frame: page.frame.clone(), facts: &facts, load: &load, tables }))
}

/// Formats values for the templates. Askama passes each argument as a value or as a reference, as it sees fit.
mod show {
    use super::*;
    use cairn_insight::BackupFacts;
    use std::borrow::Borrow;

    pub(super) fn size(bytes: impl Borrow<u64>) -> String {
        format_size(*bytes.borrow())
    }

    pub(super) fn count(count: impl Borrow<u64>) -> String {
        text::grouped(*count.borrow())
    }

    pub(super) fn revision(revision: impl Borrow<i64>) -> String {
        text::grouped(revision.borrow().unsigned_abs())
    }

    pub(super) fn rate(rate: impl Borrow<f64>) -> String {
        text::rounded(*rate.borrow())
    }

    pub(crate) fn byte_rate(bytes: impl Borrow<f64>) -> String {
        format_size(*bytes.borrow() as u64)
    }

    pub(super) fn span(ms: impl Borrow<f64>) -> String {
        text::span(*ms.borrow())
    }

    pub(super) fn ago(age_ms: impl Borrow<i64>) -> String {
        text::ago(*age_ms.borrow())
    }

    pub(super) fn backup(facts: &ClusterFacts) -> String {
        let state = |backup: &BackupFacts, now_ms: i64| match backup.point_ms {
            _ if backup.is_unheard => "has not reported since the members started".to_owned(),
            0 => "no restore point yet".to_owned(),
            point_ms => format!("latest restore point {}", text::ago(now_ms - point_ms)),
        };
        match &facts.backups()[..] {
            [] => "no continuous backup".to_owned(),
            [(backup, now_ms)] => state(backup, *now_ms),
            several => {
                let each = several
                    .iter()
                    .map(|(backup, now_ms)| format!("{}: {}", backup.target, state(backup, *now_ms)));
                Vec::from_iter(each).join("; ")
            }
        }
    }

    pub(crate) fn tls_end(member: &MemberFacts) -> String {
        match member.certificates.iter().map(|end| end.days_left).min() {
            None => "–".to_owned(),
            Some(..0) => "expired".to_owned(),
            Some(days) => text::counted(days.unsigned_abs(), "day"),
        }
    }

    pub(crate) fn quota_percent(store: &StoreFacts) -> u32 {
        percent(store.used_bytes as f64, store.quota_bytes as f64)
    }
}
