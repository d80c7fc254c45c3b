// SPDX-License-Identifier: Apache-2.0
//! The checks of `/livez` and `/readyz`.

/// One check of `/livez` or `/readyz`.
#[derive(Clone, Copy)]
pub struct HealthCheck {
    /// `livez` or `readyz`.
    pub kind: &'static str,
    pub name: &'static str,
    pub(crate) probe: HealthProbe,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum HealthProbe {
    Corruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
    DiskSpace,
}

/// The last check is Cairn's own. It is only shown if it fails, so that the page otherwise equals etcd's.
pub(crate) const CHECKS: [HealthCheck; 6] = [
    HealthCheck { kind: "livez", name: "serializable_read", probe: HealthProbe::SerializableRead },
    HealthCheck { kind: "readyz", name: "data_corruption", probe: HealthProbe::Corruption },
    HealthCheck { kind: "readyz", name: "serializable_read", probe: HealthProbe::SerializableRead },
    HealthCheck { kind: "readyz", name: "linearizable_read", probe: HealthProbe::LinearizableRead },
    HealthCheck { kind: "readyz", name: "non_learner", probe: HealthProbe::NonLearner },
    HealthCheck { kind: "readyz", name: "disk_space", probe: HealthProbe::DiskSpace },
];
