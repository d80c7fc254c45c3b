// SPDX-License-Identifier: Apache-2.0
//! The member id of the alarm CORRUPT by which a cluster stops for reverted disks.

/// The upper half of that id. The lower half is that of the intact member's id.
const REVERT_MARK: u64 = 0x4e7e_47ed;

/// Returns the id of the alarm that stops the cluster for this intact member.
pub fn revert_alarm_id(intact_id: u64) -> u64 {
    (REVERT_MARK << 32) | (intact_id & u64::from(u32::MAX))
}

/// Returns whether an alarm CORRUPT with this member id is a stop for an intact member.
pub fn is_revert_alarm_id(id: u64) -> bool {
    id >> 32 == REVERT_MARK
}
