// SPDX-License-Identifier: Apache-2.0
//! What a follower says about itself in its response to a heartbeat.
//!
//! Owns      its encoding in the field `index`, which Raft does not use there.
//! Holds     the value 0 claims nothing.

#[derive(Clone, Copy, Default)]
pub(in crate::replica) struct HealthReport {
    /// The follower syncs, applies and gets CPU time without delay.
    pub is_fit: bool,
    /// It has recently transferred leadership, for a fault that a follower may not notice.
    pub is_on_probation: bool,
    /// It hears the leader, but the writes that it forwards do not get through.
    pub is_uplink_blocked: bool,
    /// The other voters that it reaches, if one of them lacks a leader. Otherwise 0.
    pub reached_voters: usize,
    /// The other voters with which it has connections. `None` from a member that reports nothing.
    pub connected_voters: Option<usize>,
    /// How often it has lacked CPU time in the last minutes.
    pub late_ticks: usize,
}

impl HealthReport {
    pub(crate) fn encode(self) -> u64 {
        let byte = |count: usize| u8::try_from(count).unwrap_or(u8::MAX);
        let connected_voters = self.connected_voters.map_or(0, |count| byte(count + 1));
        let flags = u8::from(self.is_fit)
            | u8::from(self.is_on_probation) << 1
            | u8::from(self.is_uplink_blocked) << 2;
        u32::from_le_bytes([flags, byte(self.reached_voters), connected_voters, byte(self.late_ticks)]).into()
    }

    /// Ignores the bits that a later version may use.
    pub(crate) fn decode(index: u64) -> HealthReport {
        let [flags, reached_voters, connected_voters, late_ticks, ..] = index.to_le_bytes();
        HealthReport {
            is_fit: flags & 1 != 0,
            is_on_probation: flags & 2 != 0,
            is_uplink_blocked: flags & 4 != 0,
            reached_voters: reached_voters.into(),
            connected_voters: usize::from(connected_voters).checked_sub(1),
            late_ticks: late_ticks.into(),
        }
    }
}
