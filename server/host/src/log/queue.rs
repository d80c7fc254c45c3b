// SPDX-License-Identifier: Apache-2.0
//! The queue of lines for one log output, which may hang: a pipe that nobody reads, or a file on a stalled disk.
//!
//! Owns      the thread that writes, its queue, and the count of dropped lines.
//! Holds     1. while the output is quick, a caller can wait for its line, so that a crash does not lose it;
//!           2. once the output is slow, no caller waits for it, and at most [`QUEUED_BYTES_MAX`] wait in memory;
//!           3. lines keep their order.
//! Never     formats a line.

use super::{LogLevel, sink::note_lost_line};
use parking_lot::{Condvar, Mutex};
use std::{
    collections::VecDeque,
    io,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

const QUEUED_BYTES_MAX: usize = 1 << 20;
/// An output is slow while one write takes longer, and until a later one does not.
const SLOW_WRITE: Duration = Duration::from_millis(50);
/// The longest wait for the thread of a quick output, which a busy machine may not run at once.
const WAIT_MAX: Duration = Duration::from_secs(1);

pub(super) struct LineQueue(Arc<SharedQueue>);

#[derive(Default)]
struct SharedQueue {
    state: Mutex<QueueState>,
    has_work: Condvar,
    has_written: Condvar,
}

#[derive(Default)]
struct QueueState {
    lines: VecDeque<(LogLevel, String)>,
    bytes: usize,
    pushed: u64,
    written: u64,
    /// Lines dropped because the queue was full since the last report.
    dropped: u64,
    writing_since: Option<Instant>,
    was_slow: bool,
    is_closed: bool,
}

impl QueueState {
    fn is_slow(&self) -> bool {
        self.was_slow || self.writing_since.is_some_and(|since| since.elapsed() >= SLOW_WRITE)
    }
}

impl LineQueue {
    /// Starts the thread that calls `write`. It ends after this queue is dropped.
    pub(super) fn start(write: impl FnMut(LogLevel, &str) + Send + 'static) -> io::Result<LineQueue> {
        let shared = Arc::new(SharedQueue::default());
        let queue = Arc::clone(&shared);
        thread::Builder::new().name("log-output".into()).spawn(move || queue.write_all(write))?;
        Ok(LineQueue(shared))
    }

    /// Queues a line, unless there is no room. After such a gap, `report` first creates a line with the number of
    /// dropped lines.
    pub(super) fn push(&self, level: LogLevel, line: &str, report: impl FnOnce(u64) -> String) {
        let mut state = self.0.state.lock();
        // A gap lasts until half of the room is free, so that it gets one report. The last line of a process must pass.
        let bytes_max = if state.dropped > 0 { QUEUED_BYTES_MAX / 2 } else { QUEUED_BYTES_MAX };
        if state.bytes >= bytes_max && level != LogLevel::Fatal {
            state.dropped += 1;
            note_lost_line(|| "an output takes no lines".to_owned());
            return;
        }
        let dropped = std::mem::take(&mut state.dropped);
        let report = (dropped > 0).then(|| (LogLevel::Warn, report(dropped)));
        for (level, line) in report.into_iter().chain([(level, line.to_owned())]) {
            state.bytes += line.len();
            state.pushed += 1;
            state.lines.push_back((level, line));
        }
        self.0.has_work.notify_one();
    }

    /// Waits until all lines so far are written, unless the output is slow.
    pub(super) fn wait_if_quick(&self) {
        self.wait(QueueState::is_slow);
    }

    /// Gives a slow output some time too.
    pub(super) fn flush(&self) {
        self.wait(|_| false);
    }

    fn wait(&self, gives_up: impl Fn(&QueueState) -> bool) {
        let began = Instant::now();
        let mut state = self.0.state.lock();
        let wanted = state.pushed;
        while state.written < wanted && !gives_up(&state) && began.elapsed() < WAIT_MAX {
            self.0.has_written.wait_for(&mut state, SLOW_WRITE / 2);
        }
    }
}

impl Drop for LineQueue {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = true;
        self.0.has_work.notify_one();
    }
}

impl SharedQueue {
    fn write_all(&self, mut write: impl FnMut(LogLevel, &str)) {
        let mut state = self.state.lock();
        loop {
            let Some((level, line)) = state.lines.pop_front() else {
                if state.is_closed {
                    return;
                }
                self.has_work.wait(&mut state);
                continue;
            };
            let began = Instant::now();
            state.writing_since = Some(began);
            parking_lot::MutexGuard::unlocked(&mut state, || write(level, &line));
            state.writing_since = None;
            // A backlog from a slow write is no reason for a caller to wait either.
            state.was_slow = began.elapsed() >= SLOW_WRITE || (state.was_slow && !state.lines.is_empty());
            state.bytes -= line.len();
            state.written += 1;
            self.has_written.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn an_output_that_hangs_holds_no_caller_and_then_gets_the_first_lines_and_the_number_of_the_others() {
        let (output, reader) = mpsc::sync_channel::<String>(0);
        let queue = LineQueue::start(move |_, line| drop(output.send(line.to_owned()))).expect("a thread");
        let line = |number: usize| format!("{number:1024}");
        let log = |level, line: &str| {
            queue.push(level, line, |dropped| format!("{dropped} dropped"));
            queue.wait_if_quick();
        };
        let kept = QUEUED_BYTES_MAX / 1024;
        (0..kept + 7).for_each(|number| log(LogLevel::Info, &line(number)));
        log(LogLevel::Fatal, "last");

        drop(queue);
        let expected = (0..kept).map(line).chain(["7 dropped".to_owned(), "last".to_owned()]);
        assert!(reader.into_iter().eq(expected));
    }

    #[test]
    fn a_quick_output_has_a_line_when_the_call_returns() {
        let (output, reader) = mpsc::channel();
        let queue = LineQueue::start(move |_, line| drop(output.send(line.to_owned()))).expect("a thread");
        queue.push(LogLevel::Info, "line", |_| unreachable!("nothing is dropped"));
        queue.flush();
        assert_eq!(reader.try_recv().as_deref(), Ok("line"));
    }
}
