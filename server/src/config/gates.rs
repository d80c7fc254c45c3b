// SPDX-License-Identifier: Apache-2.0
//! Feature gates: `--feature-gates=A=true,B=false` (FL-5).

use super::{ConfigError, raw::ConfigWarning};
use cairn_common::syntax::{parse_bool, parse_list};
use cairn_member::{
    AtStart, CompareConfig,
    settings::flags::{DEFAULT_LEASE_CHECKPOINTS, FlagSupport, GATES},
};
use std::collections::BTreeMap;

/// The gates that have an effect here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FeatureGates {
    /// The health service reports NOT_SERVING during a defragmentation.
    pub stop_grpc_on_defrag: bool,
    /// The remaining TTLs of leases are checkpointed to the Raft log. On by default, unlike in etcd.
    pub lease_checkpoint: bool,
    /// Members compare the hashes that their compactions stored. On by default, unlike in etcd.
    pub compare_compactions: bool,
    /// A starting member compares its store with the others. On by default, unlike in etcd. By default only a
    /// difference from the majority stops the start.
    pub compare_at_start: AtStart,
}

impl FeatureGates {
    /// Reads the flag. Returns a warning for each gate without effect.
    pub fn new(text: &str) -> Result<(FeatureGates, Vec<ConfigWarning>), ConfigError> {
        let values = parse(text)?;
        let stage_of = |stage: &str| if stage == "alpha" { "AllAlpha" } else { "AllBeta" };
        let value = |name: &str| {
            let gate = GATES.iter().find(|gate| gate.name == name).expect("a gate of the table");
            values.get(name).or_else(|| values.get(stage_of(gate.stage))).copied()
        };
        let wants_persist = value("LeaseCheckpointPersist").unwrap_or(false);
        if wants_persist && value("LeaseCheckpoint") == Some(false) {
            return Err(ConfigError(
                "--feature-gates: LeaseCheckpointPersist=true needs LeaseCheckpoint=true".into(),
            ));
        }
        let compare = CompareConfig::default();
        let gates = FeatureGates {
            stop_grpc_on_defrag: value("StopGRPCServiceOnDefrag").unwrap_or(false),
            lease_checkpoint: value("LeaseCheckpoint").unwrap_or(DEFAULT_LEASE_CHECKPOINTS),
            compare_compactions: value("CompactHashCheck").unwrap_or(compare.compactions_every.is_some()),
            compare_at_start: match value("InitialCorruptCheck") {
                None => compare.at_start,
                Some(true) => AtStart::Anyone,
                Some(false) => AtStart::Never,
            },
        };
        let warnings =
            GATES.iter().filter(|gate| values.contains_key(gate.name)).filter_map(|gate| match gate.class {
                FlagSupport::NoEffect(reason) => Some(ConfigWarning {
                    warning: true,
                    message: "feature gate has no effect",
                    field: "feature-gate",
                    value: format!("{}: {reason}", gate.name),
                }),
                _ => None,
            });
        Ok((gates, warnings.collect()))
    }
}

fn parse(text: &str) -> Result<BTreeMap<&'static str, bool>, ConfigError> {
    let mut values = BTreeMap::new();
    for entry in parse_list(text).iter().filter(|entry| !entry.is_empty()) {
        let (name, value) = entry.split_once('=').unwrap_or((entry, ""));
        let name = name.trim();
        let Some(gate) = GATES.iter().find(|gate| gate.name == name) else {
            return Err(ConfigError(format!("--feature-gates: unrecognized feature gate: {name}")));
        };
        let value = parse_bool(value.trim()).ok_or_else(|| {
            ConfigError(format!("--feature-gates: invalid value of {name}: {entry}, it takes true or false"))
        })?;
        values.insert(gate.name, value);
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: FL-5
    #[test]
    fn gates_are_named_one_by_one_or_by_stage() {
        let gates = |text: &str| FeatureGates::new(text).map(|(gates, warnings)| (gates, warnings.len()));
        let default = FeatureGates {
            stop_grpc_on_defrag: false,
            lease_checkpoint: true,
            compare_compactions: true,
            compare_at_start: AtStart::Majority,
        };
        assert_eq!(gates(""), Ok((default, 0)));
        assert_eq!(
            gates("LeaseCheckpoint=false, CompactHashCheck=false,PriorityRequest=true"),
            Ok((FeatureGates { lease_checkpoint: false, compare_compactions: false, ..default }, 1))
        );
        assert_eq!(
            gates("AllAlpha=true,LeaseCheckpoint=false,LeaseCheckpointPersist=false"),
            Ok((
                FeatureGates {
                    stop_grpc_on_defrag: true,
                    lease_checkpoint: false,
                    compare_at_start: AtStart::Anyone,
                    ..default
                },
                1
            ))
        );
        for (text, reason) in [
            ("Frob=true", "--feature-gates: unrecognized feature gate: Frob"),
            ("AllAlpha", "--feature-gates: invalid value of AllAlpha: AllAlpha, it takes true or false"),
            (
                "LeaseCheckpoint=false,LeaseCheckpointPersist=true",
                "--feature-gates: LeaseCheckpointPersist=true needs LeaseCheckpoint=true",
            ),
        ] {
            assert_eq!(gates(text), Err(ConfigError(reason.into())));
        }
    }
}
