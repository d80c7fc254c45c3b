// SPDX-License-Identifier: Apache-2.0
//! Encodes metrics in the Prometheus text format, version 0.0.4.
//!
//! Owns      the syntax of families, samples and labels, for the daemon, the proxy and `cairnctl`.
//! Holds     a family is declared before its samples.

use std::fmt::Display;

/// What the encoder needs of a histogram.
pub trait HistogramValues {
    /// Returns each upper bound with the number of values at or below it, and the sum of all values.
    fn values(&self) -> (impl Iterator<Item = (f64, u64)>, f64);
}

/// The text of one page of metrics.
#[derive(Default)]
pub struct MetricsText {
    out: String,
}

impl MetricsText {
    pub fn into_string(self) -> String {
        self.out
    }

    pub fn family(&mut self, name: &str, kind: &str, help: &str) {
        self.out.push_str(&format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
    }

    pub fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        self.out.push_str(name);
        self.labels(labels);
        self.out.push_str(&format!(" {value}\n"));
    }

    /// Adds a gauge with one sample and no labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "gauge", help);
        self.sample(name, &[], value);
    }

    /// Adds a counter with one sample and no labels.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "counter", help);
        self.sample(name, &[], value);
    }

    /// Adds a family with one histogram.
    pub fn histogram(&mut self, name: &str, help: &str, histogram: &impl HistogramValues) {
        self.family(name, "histogram", help);
        self.buckets(name, &[], histogram);
    }

    /// Adds the samples of one histogram to a family.
    pub fn buckets(&mut self, name: &str, labels: &[(&str, &str)], histogram: &impl HistogramValues) {
        let (buckets, sum) = histogram.values();
        let mut total = 0;
        for (bound, count) in buckets {
            let bound = if bound.is_infinite() { "+Inf".into() } else { bound.to_string() };
            let labels: Vec<(&str, &str)> = labels.iter().copied().chain([("le", bound.as_str())]).collect();
            self.sample(&format!("{name}_bucket"), &labels, count);
            total = count;
        }
        self.sample(&format!("{name}_sum"), labels, sum);
        self.sample(&format!("{name}_count"), labels, total);
    }

    fn labels(&mut self, labels: &[(&str, &str)]) {
        for (i, (key, value)) in labels.iter().enumerate() {
            let open = if i == 0 { '{' } else { ',' };
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            self.out.push_str(&format!("{open}{key}=\"{value}\""));
        }
        if !labels.is_empty() {
            self.out.push('}');
        }
    }
}
