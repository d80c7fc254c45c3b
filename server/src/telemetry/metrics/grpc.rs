// SPDX-License-Identifier: Apache-2.0
//! Counts gRPC calls by method: begun, ended by code, messages in and out.
//!
//! Owns      a row of counters for each method of the table.
//! Holds     the labels have the same order as in go-grpc-prometheus.
//! Never     grows with what clients send, except for a bounded number of short client versions.

use super::{Counter, Histogram};
use cairn_common::syntax::MetricsText;
use cairn_proto::methods::{self, Method, MethodKind};
use parking_lot::RwLock;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The names of gRPC's codes, by number.
pub const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// At most this many client versions get a counter, besides those of etcd's API. The limit exists because a client
/// can send any text.
const CLIENT_VERSIONS_MAX: usize = 32;
/// The longest client version that gets a counter.
const CLIENT_VERSION_BYTES_MAX: usize = 32;
const UNKNOWN_VERSION: &str = "unknown";
const HANDLING_SECONDS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

pub struct GrpcMetrics {
    /// In the order of `methods::served`.
    rows: Vec<MethodCounters>,
    /// Unary and streaming calls of clients that send no version.
    unversioned: [Counter; 2],
    versioned: RwLock<BTreeMap<Box<str>, Arc<[Counter; 2]>>>,
}

#[derive(Default)]
struct MethodCounters {
    started: Counter,
    handled: [Counter; CODES.len()],
    received: Counter,
    sent: Counter,
    seconds: Option<Histogram>,
}

impl GrpcMetrics {
    pub fn new(extensive: bool) -> GrpcMetrics {
        let row = |_| MethodCounters {
            seconds: extensive.then(|| Histogram::new(HANDLING_SECONDS)),
            ..MethodCounters::default()
        };
        GrpcMetrics {
            rows: methods::served().map(row).collect(),
            unversioned: Default::default(),
            versioned: RwLock::default(),
        }
    }

    pub fn started(&self, method: usize) {
        self.rows[method].started.add(1);
    }

    pub fn handled(&self, method: usize, code: u32, took: Duration) {
        let row = &self.rows[method];
        row.handled[code as usize].add(1);
        if let Some(seconds) = &row.seconds {
            seconds.observe(took.as_secs_f64());
        }
    }

    pub fn received(&self, method: usize) {
        self.rows[method].received.add(1);
    }

    pub fn sent(&self, method: usize) {
        self.rows[method].sent.add(1);
    }

    /// Counts one call of a client of this version.
    pub(crate) fn client_request(&self, unary: bool, version: Option<&str>) {
        let index = usize::from(!unary);
        let Some(version) = version.filter(|version| is_version(version)) else {
            return self.unversioned[index].add(1);
        };
        if let Some(counters) = self.versioned.read().get(version) {
            return counters[index].add(1);
        }
        let mut versioned = self.versioned.write();
        // Invented versions have their own limit, so they cannot crowd out versions of etcd's API.
        let others = || versioned.keys().filter(|known| !is_api_version(known)).count();
        if !is_api_version(version) && !versioned.contains_key(version) && others() >= CLIENT_VERSIONS_MAX {
            return self.unversioned[index].add(1);
        }
        versioned.entry(version.into()).or_default()[index].add(1);
    }

    pub fn render(&self, text: &mut MetricsText) {
        self.render_clients(text);
        let rows = || methods::served().zip(&self.rows).filter(|(method, row)| is_exported(method, row));
        text.family("grpc_server_started_total", "counter", "Calls begun.");
        for (method, row) in rows() {
            text.sample("grpc_server_started_total", &labels(method), row.started.get());
        }
        text.family("grpc_server_handled_total", "counter", "Calls ended, by code.");
        for (method, row) in rows() {
            for (code, counter) in CODES.iter().zip(&row.handled) {
                let [kind, service, name] = labels(method);
                let labels = [("grpc_code", *code), name, service, kind];
                text.sample("grpc_server_handled_total", &labels, counter.get());
            }
        }
        text.family("grpc_server_msg_received_total", "counter", "Messages received.");
        for (method, row) in rows() {
            text.sample("grpc_server_msg_received_total", &labels(method), row.received.get());
        }
        text.family("grpc_server_msg_sent_total", "counter", "Messages sent.");
        for (method, row) in rows() {
            text.sample("grpc_server_msg_sent_total", &labels(method), row.sent.get());
        }
        if self.rows.iter().any(|row| row.seconds.is_some()) {
            text.family("grpc_server_handling_seconds", "histogram", "Time of calls.");
            for (method, row) in rows() {
                let seconds = row.seconds.as_ref().expect("all rows have one or none has");
                text.buckets("grpc_server_handling_seconds", &labels(method), seconds);
            }
        }
    }

    fn render_clients(&self, text: &mut MetricsText) {
        let versioned = self.versioned.read();
        let known = versioned.iter().map(|(version, counters)| (&**version, &**counters));
        let mut samples = Vec::new();
        for (version, counters) in known.chain([(UNKNOWN_VERSION, &self.unversioned)]) {
            for (kind, counter) in ["unary", "stream"].into_iter().zip(counters) {
                if counter.get() > 0 {
                    samples.push((kind, version, counter.get()));
                }
            }
        }
        if samples.is_empty() {
            return;
        }
        text.family("etcd_server_client_requests_total", "counter", "Calls by the client's version.");
        for (kind, version, count) in samples {
            let labels = [("type", kind), ("client_api_version", version)];
            text.sample("etcd_server_client_requests_total", &labels, count);
        }
    }
}

/// Returns true if the text can be a version: short, and only digits, letters and dots.
fn is_version(text: &str) -> bool {
    (1..=CLIENT_VERSION_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.')
}

/// Returns true for a version that etcd's clients send: `3.` and a number of one or two digits. A hundred such
/// versions exist.
fn is_api_version(text: &str) -> bool {
    let minor = text.strip_prefix("3.").unwrap_or_default();
    matches!(minor.as_bytes(), [b'0'..=b'9'] | [b'1'..=b'9', b'0'..=b'9'])
}

/// Lock, Election and Cairn's own services only appear once they are used.
fn is_exported(method: &Method, row: &MethodCounters) -> bool {
    !matches!(
        method.service(),
        "v3lockpb.Lock" | "v3electionpb.Election" | "cairnpb.Mirror" | "cairnpb.Limits" | "cairnpb.Insight"
    ) || row.started.get() > 0
}

fn labels(method: &Method) -> [(&'static str, &'static str); 3] {
    let kind = match method.kind {
        MethodKind::Unary => "unary",
        MethodKind::ServerStream => "server_stream",
        MethodKind::BidiStream => "bidi_stream",
    };
    [("grpc_type", kind), ("grpc_service", method.service()), ("grpc_method", method.name())]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(metrics: &GrpcMetrics) -> String {
        let mut text = MetricsText::default();
        metrics.render_clients(&mut text);
        text.into_string()
    }

    #[test]
    fn client_versions_are_short_and_few_and_real_ones_are_never_crowded_out() {
        let mut lengths = Vec::new();
        for made_up in [1_000, 10_000] {
            let metrics = GrpcMetrics::new(false);
            for n in 0..made_up {
                for version in [format!("{n}"), format!("v{n:031}"), format!("3.{n}x"), "9".repeat(n)] {
                    metrics.client_request(true, Some(&version));
                }
            }
            for version in ["3.4", "3.7", "3.10"] {
                metrics.client_request(true, Some(version));
            }
            for odd in ["", "3.7 ", "3\u{202e}7", "3.7\n"] {
                metrics.client_request(false, Some(odd));
            }
            let page = page(&metrics);
            for (kind, version, count) in
                [("unary", "3.4", 1), ("unary", "3.10", 1), ("stream", "unknown", 4)]
            {
                let labels = format!("{{type=\"{kind}\",client_api_version=\"{version}\"}} {count}\n");
                assert!(page.contains(&labels), "{labels}\n{page}");
            }
            lengths.push(page.lines().count());
        }
        assert_eq!(lengths, [2 + CLIENT_VERSIONS_MAX + 3 + 2; 2]);
    }
}
