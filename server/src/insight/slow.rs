// SPDX-License-Identifier: Apache-2.0
//! The newest slow requests.
//!
//! Never     decides what is slow: `--warning-unary-request-duration` does.

use super::unix_ms;
use crate::telemetry::origin::CallOrigin;
use cairn_insight::{SlowRequest, StageTime};
use cairn_member::{printable, stages::StageTimes};
use parking_lot::Mutex;
use std::{collections::VecDeque, time::Duration};

const REQUESTS_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct SlowRequests(Mutex<VecDeque<SlowRequest>>);

impl SlowRequests {
    pub(crate) fn record(&self, origin: &CallOrigin, key: &[u8], spent: StageTimes) {
        let ms = |time: Duration| time.as_secs_f64() * 1000.0;
        let stages =
            spent.iter().map(|(stage, time)| StageTime { name: stage.name().into(), took_ms: ms(time) });
        let request = SlowRequest {
            time_ms: unix_ms(),
            user: printable(origin.user_name()),
            address: printable(&*origin.address),
            method: origin.method_name().into(),
            key: printable(key),
            took_ms: ms(spent.total()),
            stages: stages.collect(),
        };
        let mut requests = self.0.lock();
        requests.push_back(request);
        if requests.len() > REQUESTS_MAX {
            requests.pop_front();
        }
    }

    pub(super) fn list(&self) -> Vec<SlowRequest> {
        self.0.lock().iter().cloned().collect()
    }
}
