// SPDX-License-Identifier: Apache-2.0
//! The metrics about messages on their way: stages of requests, streams of clients, round trips and snapshots.
//!
//! Holds     each peer has its series from the first scrape on, so an alert sees their first change.

use super::{Counter, Gauge, Histogram};
use cairn_common::syntax::MetricsText;
use cairn_member::{
    MemberStatus, PeerTime,
    stages::{RequestStage, StageTimes},
};
use parking_lot::Mutex;
use std::collections::BTreeMap;

const STAGE_SECONDS: (f64, usize) = (0.000_025, 20);
const SEND_SECONDS: (f64, usize) = (0.001, 14);
const IMAGE_SECONDS: (f64, usize) = (0.01, 17);
/// By [`PeerTime`]: buckets; and name, label and help.
const PEER_SECONDS: [(f64, usize); 3] = [(0.0001, 16), (0.1, 10), (0.1, 10)];
const OF_PEERS: [(&str, &str, &str); 3] = [
    ("etcd_network_peer_round_trip_time_seconds", "To", "Round trips on the connection for heartbeats."),
    ("etcd_network_snapshot_send_total_duration_seconds", "To", "Time to send a snapshot."),
    ("etcd_network_snapshot_receive_total_duration_seconds", "From", "Time to receive a snapshot."),
];

/// The streams whose failures are counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StreamApi {
    Watch,
    KeepAlive,
}

/// What a response of a watch stream carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WatchSent {
    Control,
    Progress,
    Events(usize),
}

pub struct TrafficMetrics {
    stage_seconds: [Histogram; RequestStage::ALL.len()],
    control_seconds: Histogram,
    progress_seconds: Histogram,
    events_seconds: Histogram,
    event_seconds: Histogram,
    /// By [`StreamApi`].
    pub receive_failures: [Counter; 2],
    pub send_failures: [Counter; 2],
    pub image_seconds: Histogram,
    pub late_heartbeats: Counter,
    pub installing: Gauge,
    peers: Mutex<BTreeMap<u64, PeerHistograms>>,
}

struct PeerHistograms([Histogram; OF_PEERS.len()]);

impl Default for PeerHistograms {
    fn default() -> PeerHistograms {
        PeerHistograms(PEER_SECONDS.map(Histogram::doubling))
    }
}

impl Default for TrafficMetrics {
    fn default() -> TrafficMetrics {
        TrafficMetrics {
            stage_seconds: RequestStage::ALL.map(|_| Histogram::doubling(STAGE_SECONDS)),
            control_seconds: Histogram::doubling(SEND_SECONDS),
            progress_seconds: Histogram::doubling(SEND_SECONDS),
            events_seconds: Histogram::doubling(SEND_SECONDS),
            event_seconds: Histogram::doubling(SEND_SECONDS),
            receive_failures: Default::default(),
            send_failures: Default::default(),
            image_seconds: Histogram::doubling(IMAGE_SECONDS),
            late_heartbeats: Counter::default(),
            installing: Gauge::default(),
            peers: Mutex::default(),
        }
    }
}

impl TrafficMetrics {
    pub(crate) fn request_ended(&self, spent: StageTimes) {
        spent.iter().for_each(|(stage, time)| self.stage_seconds[stage as usize].observe(time.as_secs_f64()));
    }

    pub(crate) fn watch_sent(&self, sent: WatchSent, seconds: f64) {
        match sent {
            WatchSent::Control => self.control_seconds.observe(seconds),
            WatchSent::Progress => self.progress_seconds.observe(seconds),
            WatchSent::Events(count) => {
                self.events_seconds.observe(seconds);
                self.event_seconds.observe(seconds / count as f64);
            }
        }
    }

    pub fn peer_timed(&self, peer: u64, what: PeerTime, seconds: f64) {
        self.peers.lock().entry(peer).or_default().0[what as usize].observe(seconds);
    }

    pub(super) fn render(&self, text: &mut MetricsText, status: Option<&MemberStatus>) {
        let name = "cairn_request_stage_seconds";
        text.family(name, "histogram", "Time that requests of the KV service spent in each stage.");
        for (stage, histogram) in RequestStage::ALL.iter().zip(&self.stage_seconds) {
            text.buckets(name, &[("stage", stage.name())], histogram);
        }
        self.render_streams(text);
        text.histogram(
            "etcd_disk_backend_snapshot_duration_seconds",
            "Time that a client took for a snapshot.",
            &self.image_seconds,
        );
        text.counter(
            "etcd_server_heartbeat_send_failures_total",
            "Heartbeats that this leader sent a whole interval late.",
            self.late_heartbeats.get(),
        );
        text.gauge(
            "etcd_server_snapshot_apply_in_progress_total",
            "1 while a received snapshot is verified and installed.",
            self.installing.get(),
        );
        let Some(status) = status.filter(|status| !status.peers.is_empty()) else { return };
        let mut peers = self.peers.lock();
        for (index, (name, label, help)) in OF_PEERS.into_iter().enumerate() {
            text.family(name, "histogram", help);
            for peer in &status.peers {
                text.buckets(
                    name,
                    &[(label, &format!("{:x}", peer.id))],
                    &peers.entry(peer.id).or_default().0[index],
                );
            }
        }
    }

    fn render_streams(&self, text: &mut MetricsText) {
        for (part, help, histogram) in [
            (
                "control_stream_duration",
                "Time to hand over a creation or a cancellation.",
                &self.control_seconds,
            ),
            ("progress_duration", "Time to hand over a progress response.", &self.progress_seconds),
            ("watch_stream_duration", "Time to hand over a response with events.", &self.events_seconds),
            ("watch_stream_duration_per_event", "That time, divided by the events.", &self.event_seconds),
        ] {
            text.histogram(&format!("etcd_debugging_server_watch_send_loop_{part}_seconds"), help, histogram);
        }
        let name = "etcd_network_server_stream_failures_total";
        text.family(
            name,
            "counter",
            "Streams that brought an unreadable request, or ended with a response unsent.",
        );
        for (way, counters) in [("receive", &self.receive_failures), ("send", &self.send_failures)] {
            for (api, counter) in ["watch", "lease-keepalive"].into_iter().zip(counters) {
                text.sample(name, &[("Type", way), ("API", api)], counter.get());
            }
        }
    }
}
