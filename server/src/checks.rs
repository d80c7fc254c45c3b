// SPDX-License-Identifier: Apache-2.0
//! The checks of `/livez` and `/readyz`.
//!
//! Owns      their names and their order, for the pages and for the metrics.
//! Never     runs a check: `front::web::health` does.

/// One check of `/livez` or `/readyz`.
#[derive(Clone, Copy)]
pub struct Check {
    /// `livez` or `readyz`.
    pub kind: &'static str,
    pub name: &'static str,
    pub(crate) probe: Probe,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Probe {
    Corruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
    Room,
}

/// The last check is Cairn's own. It is only shown if it fails, so that the page otherwise equals etcd's.
pub const CHECKS: [Check; 6] = [
    Check { kind: "livez", name: "serializable_read", probe: Probe::SerializableRead },
    Check { kind: "readyz", name: "data_corruption", probe: Probe::Corruption },
    Check { kind: "readyz", name: "serializable_read", probe: Probe::SerializableRead },
    Check { kind: "readyz", name: "linearizable_read", probe: Probe::LinearizableRead },
    Check { kind: "readyz", name: "non_learner", probe: Probe::NonLearner },
    Check { kind: "readyz", name: "disk_space", probe: Probe::Room },
];
