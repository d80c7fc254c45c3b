// SPDX-License-Identifier: Apache-2.0
//! The metrics of a member's health, and of the clients that it forwards.
//!
//! Owns      their names.
//! Never     decides whether the member is healthy.

use super::{Metrics, MetricsText};
use cairn_core::replica::Health;
use cairn_member::{Forwarder, Member};

impl Metrics {
    pub(crate) fn render_health(&self, member: &Member) -> String {
        let mut text = MetricsText::default();
        let current = member.health();
        text.family("cairn_member_health", "gauge", "1 for the member's current state of health.");
        for (health, name) in Health::NAMES {
            text.sample("cairn_member_health", &[("state", name)], u64::from(health == current));
        }
        text.counter(
            "cairn_forwarded_calls_total",
            "Calls that a peer has served for this member.",
            self.forwarded_calls.get(),
        );
        text.gauge(
            "cairn_forwarded_watch_streams",
            "Watch streams that a peer serves for this member.",
            Forwarder(member).forwarded_watches(),
        );
        text.into_string()
    }
}
