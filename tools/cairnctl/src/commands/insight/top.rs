// SPDX-License-Identifier: Apache-2.0
//! `cairnctl top`: shows the load again and again, until the user quits.
//!
//! Owns      the terminal while it runs, its keys, and the pace of its questions.
//! Holds     1. the terminal is restored at every end, also at a signal;
//!           2. keys work while the cluster does not answer.

use super::{
    Invocation, check_usage, print_json,
    source::{ClusterReport, FactsSource},
    top_screen::{TopScreen, TopView},
};
use crate::{
    failure::{Failure, Outcome, until_signal},
    print,
};
use futures_util::{StreamExt as _, stream};
use ratatui::{
    DefaultTerminal,
    crossterm::event::{self, Event, KeyCode, KeyModifiers},
};
use std::{
    io::{self, IsTerminal as _},
    pin::pin,
    time::Duration,
};
use tokio::{sync::mpsc, time::sleep};

const INTERVAL_MIN: Duration = Duration::from_millis(100);
const EVENTS_WAITING_MAX: usize = 16;

pub(super) async fn run(call: Invocation) -> Outcome {
    let is_json = check_usage(&call, 0)?;
    let interval = call.values.duration("interval");
    if interval < INTERVAL_MIN {
        return Err(Failure::arguments("--interval must be at least 100ms"));
    }
    let prints_once = is_json || call.values.switch("once") || !io::stdout().is_terminal();
    if prints_once && call.values.is_set("interval") {
        return Err(Failure::arguments("--interval needs a terminal, and neither --once nor --json"));
    }
    let source = FactsSource::new(&call.values)?;
    let report = source.report().await?;
    if report.cluster.as_ref().is_none_or(|facts| facts.load.is_none()) {
        let reason = report.note.unwrap_or(&report.diagnosis.verdict);
        return Err(Failure::error(format!("the cluster tells no load: see `cairnctl status`\n{reason}")));
    }
    if is_json {
        return print_json(&report);
    }
    if prints_once {
        return print::write(
            TopScreen { report: &report, view: TopView::All, has_colour: false }.to_text().as_bytes(),
        );
    }
    let mut terminal = ratatui::try_init()?;
    let ended = until_signal(follow(&mut terminal, &source, report, interval)).await;
    drop(terminal);
    ratatui::try_restore()?;
    ended
}

async fn follow(
    terminal: &mut DefaultTerminal,
    source: &FactsSource,
    mut report: ClusterReport,
    interval: Duration,
) -> Outcome {
    let (sender, mut events) = mpsc::channel(EVENTS_WAITING_MAX);
    std::thread::spawn(move || while sender.blocking_send(event::read()).is_ok() {});
    let mut reports = pin!(stream::repeat(()).then(async |()| {
        sleep(interval).await;
        source.report().await
    }));
    let mut view = TopView::All;
    let has_colour = print::has_colour();
    loop {
        terminal.draw(|frame| {
            frame.render_widget(TopScreen { report: &report, view, has_colour }, frame.area())
        })?;
        tokio::select! {
            Some(next) = reports.next() => report = next?,
            Some(event) = events.recv() => {
                // Any other event, such as a new size, only leads to the next drawing.
                let Event::Key(key) = event? else { continue };
                match key.code {
                    KeyCode::Char('q') | KeyCode::Esc => return Ok(()),
                    KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return Ok(()),
                    KeyCode::Char(key) => view = TopView::for_key(key).unwrap_or(view),
                    _ => {}
                }
            }
        }
    }
}
