// SPDX-License-Identifier: Apache-2.0
//! Shows the progress of long work in one line of standard error, if that is a terminal, and erases it at the end.

use std::fmt::Write;
use std::time::Duration;

use cairn_common::text::{grouped, size};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressState, ProgressStyle};

const QUIET: Duration = Duration::from_secs(1);
const REDRAWS_PER_SECOND: u8 = 10;
/// The clock is read once in this many ticks, and at every tick of at least `MUCH` units.
const TICKS: u32 = 64;
const MUCH: u64 = 256 << 10;

/// What the progress counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProgressUnit {
    Bytes,
    Things(&'static str),
}

impl ProgressUnit {
    fn show(self, n: u64) -> String {
        match self {
            ProgressUnit::Bytes => size(n),
            ProgressUnit::Things(noun) => format!("{} {noun}", grouped(n)),
        }
    }
}

/// A bar with rate and time left. It appears after the first second, and reads the clock only once in many ticks.
pub struct Progress {
    bar: ProgressBar,
    done: u64,
    ticks: u32,
    is_quiet: bool,
}

impl Progress {
    /// Begins work of `total` units; 0 if the total is unknown.
    pub fn new(what: &'static str, unit: ProgressUnit, total: u64) -> Progress {
        let bar = ProgressBar::with_draw_target((total > 0).then_some(total), ProgressDrawTarget::hidden());
        Progress {
            bar: bar.with_style(style(unit, total)).with_message(what),
            done: 0,
            ticks: 0,
            is_quiet: true,
        }
    }

    /// Begins a wait for work that reports no progress. It shows the time, as long as the caller ticks.
    pub fn waiting(what: &'static str) -> Progress {
        let progress = Progress::new(what, ProgressUnit::Bytes, 0);
        progress
            .bar
            .set_style(ProgressStyle::with_template("{msg}: {elapsed}").expect("the template is valid"));
        progress
    }

    pub fn tick(&mut self, units: u64) {
        self.ticks = self.ticks.wrapping_add(1);
        if units < MUCH && !self.ticks.is_multiple_of(TICKS) {
            self.done += units;
        } else {
            self.tick_and_draw(units);
        }
    }

    /// Ticks and always reads the clock, for work of which a few units can take long, such as objects over a slow link.
    pub fn tick_and_draw(&mut self, units: u64) {
        self.done += units;
        if self.is_quiet && self.bar.elapsed() >= QUIET {
            self.is_quiet = false;
            // This target draws nothing unless standard error is a terminal.
            self.bar.set_draw_target(ProgressDrawTarget::stderr_with_hz(REDRAWS_PER_SECOND));
        }
        self.bar.set_position(self.done);
    }
}

fn style(unit: ProgressUnit, total: u64) -> ProgressStyle {
    let template = match total {
        0 => "{msg}: {done}, {rate}/s",
        _ => "{msg} [{wide_bar}] {percent:>3} % of {total}, {rate}/s, {eta} left",
    };
    let amount = |read: fn(&ProgressState) -> u64| {
        move |state: &ProgressState, line: &mut dyn Write| {
            line.write_str(&unit.show(read(state))).expect("a string takes all");
        }
    };
    ProgressStyle::with_template(template)
        .expect("both templates are valid")
        .progress_chars("#-")
        .with_key("done", amount(ProgressState::pos))
        .with_key("total", amount(|state| state.len().unwrap_or_default()))
        .with_key("rate", amount(|state| state.per_sec() as u64))
}

/// Names the current step of a run. The line is erased by [`ProgressLine::clear`], or when the last clone is dropped.
#[derive(Clone)]
pub struct ProgressLine(ProgressBar);

impl Default for ProgressLine {
    fn default() -> ProgressLine {
        let style = ProgressStyle::with_template("{prefix}{msg}").expect("the template is well formed");
        ProgressLine(ProgressBar::no_length().with_style(style))
    }
}

impl ProgressLine {
    /// Sets the text before each following note.
    pub fn stage(&self, prefix: impl Into<String>) {
        self.0.set_prefix(prefix.into());
        self.note("");
    }

    pub fn note(&self, text: &str) {
        self.0.set_message(text.to_owned());
        // The bar skips updates that follow each other closely, and this one may stand for minutes.
        self.0.force_draw();
    }

    pub fn clear(&self) {
        self.0.finish_and_clear();
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use std::io;
    use std::sync::Arc;

    use super::*;

    /// A terminal of one line.
    #[derive(Clone, Default, Debug)]
    struct Terminal(Arc<Mutex<String>>);

    #[rustfmt::skip]
    impl indicatif::TermLike for Terminal {
        fn width(&self) -> u16 { 120 }
        fn move_cursor_up(&self, _: usize) -> io::Result<()> { Ok(()) }
        fn move_cursor_down(&self, _: usize) -> io::Result<()> { Ok(()) }
        fn move_cursor_right(&self, _: usize) -> io::Result<()> { Ok(()) }
        fn move_cursor_left(&self, _: usize) -> io::Result<()> { Ok(()) }
        fn write_line(&self, _: &str) -> io::Result<()> { panic!("a second line") }
        fn write_str(&self, text: &str) -> io::Result<()> { self.0.lock().push_str(text); Ok(()) }
        fn clear_line(&self) -> io::Result<()> { self.0.lock().clear(); Ok(()) }
        fn flush(&self) -> io::Result<()> { Ok(()) }
    }

    /// Returns the line on a terminal, which must be erased at the end.
    fn line(what: &'static str, unit: ProgressUnit, done: u64, total: u64) -> String {
        let terminal = Terminal::default();
        let progress = Progress::new(what, unit, total);
        let contents = || terminal.0.lock().trim_end().to_owned();
        progress.bar.set_draw_target(ProgressDrawTarget::term_like(Box::new(terminal.clone())));
        progress.bar.set_position(done);
        let line = contents();
        drop(progress);
        assert_eq!(contents(), "");
        line
    }

    #[test]
    fn a_line_says_share_rate_and_time_left() {
        let bar = line("checking", ProgressUnit::Bytes, 1 << 30, 4 << 30);
        assert!(bar.starts_with("checking [####") && bar.contains("----]  25 % of 4.0 GiB, "), "{bar}");
        assert!(bar.contains("B/s, ") && bar.ends_with("s left"), "{bar}");
        let count = line("dumping", ProgressUnit::Things("keys"), 5000, 0);
        assert!(count.starts_with("dumping: 5,000 keys, ") && count.ends_with(" keys/s"), "{count}");
    }
}
