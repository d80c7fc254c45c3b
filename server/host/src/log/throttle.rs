// SPDX-License-Identifier: Apache-2.0
//! Rate-limits a repeated log line: writes it once at first, and again after a period.
//!
//! Never     reads a clock.

use std::time::Duration;
use tokio::time::Instant;

/// Decides when a line is due that may be written once in a period.
#[derive(Debug)]
pub struct LogThrottle {
    period: Duration,
    last: Option<Instant>,
}

impl LogThrottle {
    pub fn new(period: Duration) -> LogThrottle {
        LogThrottle { period, last: None }
    }

    /// Returns true if the line is due now. If so, a new period begins.
    pub fn is_due(&mut self, now: Instant) -> bool {
        let due = self.last.is_none_or(|last| now.duration_since(last) >= self.period);
        if due {
            self.last = Some(now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_due_at_once_and_then_once_in_a_period() {
        let (begin, minute) = (Instant::now(), Duration::from_secs(60));
        let mut full = LogThrottle::new(minute);
        let due: Vec<u32> = (0..=180).filter(|s| full.is_due(begin + minute * *s / 60)).collect();
        assert_eq!(due, [0, 60, 120, 180]);
    }
}
