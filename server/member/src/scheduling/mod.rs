// SPDX-License-Identifier: Apache-2.0
//! Decides when work may run: queues, permits and pacing. None of them knows a member.

pub(crate) mod address_limiter;
pub(crate) mod admission;
pub(crate) mod disk_reads;
pub(crate) mod fair_semaphore;
pub(crate) mod hashing;
pub(crate) mod inbox;
pub(crate) mod pacing;
pub(crate) mod scans;
