// SPDX-License-Identifier: Apache-2.0
//! The output of commands that run for long: one line for each event, as a sentence or as JSON.
//!
//! Owns      the status line on a terminal.
//! Holds     events go to standard output. A status replaces itself on a terminal, and is printed seldom elsewhere.
//! Never     prints the failure that ends a command, or lets a closed pipe end it with exit code 0.

use crate::{
    failure::Outcome,
    flags::{FlagSpec, FlagValues, switch},
    json::Object,
    print::{self, COLUMNS, OutputFormat, Printer},
    text::shortened,
};
use std::{
    cell::Cell,
    io::{self, IsTerminal as _},
    time::{Duration, Instant},
};

pub(crate) const JSON: FlagSpec = switch("json", "Print JSON, like --write-out=json");

/// How often a status is printed where it cannot replace the one before.
const STATUS_EVERY: Duration = Duration::from_secs(5);

pub(crate) struct EventReporter {
    pub json: bool,
    /// When the last status was printed, if no event came after it.
    status_at: Cell<Option<Instant>>,
}

impl EventReporter {
    /// # Errors
    /// If the format is neither simple nor JSON.
    pub(crate) fn new(values: &FlagValues) -> Outcome<EventReporter> {
        let printer = Printer::new(values)?;
        if !matches!(printer.format, OutputFormat::Simple | OutputFormat::Json) {
            return Err(printer.unsupported());
        }
        Ok(EventReporter {
            json: printer.format == OutputFormat::Json || values.switch("json"),
            status_at: Cell::new(None),
        })
    }

    /// Prints an event. Its JSON has the `fields`, the `name` and the sentence.
    pub(crate) fn event(&self, name: &str, fields: Object, sentence: &str) -> Outcome {
        self.erase()?;
        let json =
            self.json.then(|| fields.optional("event", name).optional("message", sentence).to_string());
        print::write_or_fail(print::formatted_line(json.as_deref().unwrap_or(sentence)).as_bytes())
    }

    /// Prints a state that the next line outdates.
    pub(crate) fn status(&self, name: &str, fields: Object, sentence: &str) -> Outcome {
        if self.redraws() {
            return self.redraw(sentence);
        }
        if self.status_at.get().is_none_or(|at| at.elapsed() >= STATUS_EVERY) {
            self.event(name, fields, sentence)?;
            self.status_at.set(Some(Instant::now()));
        }
        Ok(())
    }

    /// Shows a state on a terminal, and nowhere else.
    pub(crate) fn redraw(&self, sentence: &str) -> Outcome {
        if self.redraws() {
            // A line that wraps cannot be replaced.
            let line = shortened(&sentence.replace('\n', " "), COLUMNS - 1);
            print::write_or_fail(format!("\r{line}\x1b[K").as_bytes())?;
            self.status_at.set(Some(Instant::now()));
        }
        Ok(())
    }

    fn redraws(&self) -> bool {
        !self.json && io::stdout().is_terminal()
    }

    fn erase(&self) -> Outcome {
        let had_status = self.status_at.take().is_some();
        if had_status && self.redraws() { print::write(b"\r\x1b[K") } else { Ok(()) }
    }
}

impl Drop for EventReporter {
    fn drop(&mut self) {
        // The command has ended, and a closed terminal changes nothing about how.
        self.erase().ok();
    }
}
