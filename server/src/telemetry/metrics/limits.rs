// SPDX-License-Identifier: Apache-2.0
//! The metrics of the limits on clients: those that an operator has set, the memory budget, and admission.
//!
//! Only users and prefixes with a limit are labels, so clients cannot increase the number of series.

use cairn_common::syntax::MetricsText;
use cairn_core::limits::LimitStatus;
use cairn_host::memory::{MemoryBudget, MemoryPool, PoolStats};
use cairn_member::AdmissionMetrics;

/// The second label of a sample, if it has one, and its value for one limit.
type Sample = (&'static [(&'static str, &'static str)], fn(&LimitStatus) -> f64);

struct LimitFamily {
    name: &'static str,
    kind: &'static str,
    help: &'static str,
    samples: &'static [Sample],
}

const REFUSED: Sample = (&[("outcome", "refused")], |status| status.refused as f64);
const REPORTED: Sample = (&[("outcome", "reported")], |status| status.reported as f64);

const OF_PREFIXES: &[LimitFamily] = &[
    LimitFamily {
        name: "cairn_prefix_limit",
        kind: "gauge",
        help: "The most keys or bytes under a prefix. +Inf means no bound.",
        samples: &[
            (&[("resource", "keys")], |status| bound(status.limit.count_max)),
            (&[("resource", "bytes")], |status| bound(status.limit.bytes_max)),
        ],
    },
    LimitFamily {
        name: "cairn_prefix_usage",
        kind: "gauge",
        help: "The keys or bytes under a prefix with a limit.",
        samples: &[
            (&[("resource", "keys")], |status| status.count as f64),
            (&[("resource", "bytes")], |status| status.bytes as f64),
        ],
    },
    LimitFamily {
        name: "cairn_prefix_limit_exceeded_total",
        kind: "counter",
        help: "Writes beyond the limit of a prefix.",
        samples: &[REFUSED, REPORTED],
    },
];

const OF_USERS: &[LimitFamily] = &[
    LimitFamily {
        name: "cairn_user_limit",
        kind: "gauge",
        help: "The most requests or bytes of a user in a second. +Inf means no bound.",
        samples: &[
            (&[("resource", "requests")], |status| bound(status.limit.count_max)),
            (&[("resource", "bytes")], |status| bound(status.limit.bytes_max)),
        ],
    },
    LimitFamily {
        name: "cairn_user_limit_exceeded_total",
        kind: "counter",
        help: "Requests and messages of streams beyond the rate of a user.",
        samples: &[(&[("outcome", "delayed")], |status| status.delayed as f64), REFUSED, REPORTED],
    },
    LimitFamily {
        name: "cairn_user_limit_wait_seconds_total",
        kind: "counter",
        help: "Time that the requests and streams of a user waited for its rate.",
        samples: &[(&[], |status| status.waited_ns as f64 / 1e9)],
    },
    LimitFamily {
        name: "cairn_user_limit_waiting",
        kind: "gauge",
        help: "Requests and streams of a user that wait for its rate now.",
        samples: &[(&[], |status| status.waiting as f64)],
    },
];

fn bound(max: u64) -> f64 {
    if max == 0 { f64::INFINITY } else { max as f64 }
}

/// Returns the part of `/metrics` about these limits.
pub(crate) fn render_limits(limits: &[LimitStatus]) -> String {
    let mut text = MetricsText::default();
    for (label, families, is_prefix) in [("prefix", OF_PREFIXES, true), ("user", OF_USERS, false)] {
        let limits = limits.iter().filter(|status| status.limit.subject.is_prefix() == is_prefix);
        // A prefix need not be UTF-8.
        let named: Vec<_> =
            limits.map(|status| (status.limit.subject.name.escape_ascii().to_string(), status)).collect();
        if named.is_empty() {
            continue;
        }
        for family in families {
            text.family(family.name, family.kind, family.help);
            for (name, status) in &named {
                for (more, value) in family.samples {
                    let value = value(status);
                    let value = if value.is_infinite() { "+Inf".to_owned() } else { value.to_string() };
                    text.sample(family.name, &[&[(label, name.as_str())], *more].concat(), value);
                }
            }
        }
    }
    text.into_string()
}

type PoolFamily = (&'static str, &'static str, &'static str, fn(&PoolStats) -> u64);

#[rustfmt::skip]
const POOL_FAMILIES: [PoolFamily; 5] = [
    ("cairn_memory_pool_bytes", "gauge", "Size of each pool of the memory budget.", |pool| pool.size_bytes as u64),
    ("cairn_memory_reserved_bytes", "gauge", "Bytes that clients hold of each pool.", |pool| pool.used_bytes as u64),
    ("cairn_memory_waiting", "gauge", "Requests and responses that wait for memory.", |pool| pool.waiting as u64),
    ("cairn_memory_waits_total", "counter", "Requests and responses that had to wait for memory.", |pool| pool.waits),
    ("cairn_memory_refusals_total", "counter", "Streams and watchers refused for lack of memory.", |pool| pool.rejections),
];

/// Returns the text of these metrics. A proxy has no admission.
pub(crate) fn render_clients(budget: &MemoryBudget, admission: Option<AdmissionMetrics>) -> String {
    let mut text = MetricsText::default();
    text.gauge("cairn_memory_budget_bytes", "The memory for all clients together.", budget.bytes());
    for (name, kind, help, value) in POOL_FAMILIES {
        text.family(name, kind, help);
        for pool in MemoryPool::ALL {
            text.sample(name, &[("pool", pool.name())], value(&budget.stats(pool)));
        }
    }
    if let Some(AdmissionMetrics { stats, waits, waited_seconds }) = admission {
        text.gauge("cairn_admission_waiting", "Writes that wait for their turn.", stats.queued_writes);
        text.counter("cairn_admission_waits_total", "Writes that had to wait for their turn.", waits);
        text.counter(
            "cairn_admission_wait_seconds_total",
            "Time that writes spent waiting in the admission queue.",
            waited_seconds,
        );
        text.gauge(
            "cairn_admission_window_bytes",
            "Limit on the bytes of writes that are admitted but not yet applied.",
            stats.window_bytes,
        );
        text.gauge(
            "cairn_admission_paced",
            "1 while checkpoints slow heavy writers down.",
            u8::from(stats.is_paced),
        );
    }
    text.into_string()
}
