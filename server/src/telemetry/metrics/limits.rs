// SPDX-License-Identifier: Apache-2.0
//! The metrics about the limits that an operator has set.
//!
//! Owns      the families with a label for a user or a prefix.
//! Holds     only users and prefixes with a limit are labels, so a cluster without limits shows none of these.
//! Never     counts.

use cairn_common::syntax::MetricsText;
use cairn_core::limits::LimitStatus;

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
