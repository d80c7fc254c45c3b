// SPDX-License-Identifier: Apache-2.0
//! `cairn takeover rehearse` and `cairn takeover undo`. Both take the flags of a member.
//!
//! Never     opens a member, or writes to the member's log outputs.

use crate::{
    api::{ApiState, ListenerRole, listen::bind_listeners},
    config::{
        DaemonOptions,
        raw::{Invocation, RawConfig, RawConfigError},
    },
    daemon::{listeners::ListenerTasks, tls::open_tls},
    takeover::{
        check_flags,
        rehearsal::{Check, Rehearsal, RehearsalReport},
        undo::Undo,
    },
    telemetry::metrics::Metrics,
};
use cairn_common::syntax::format_size;
use cairn_host::{log::Log, process::exit::ExitStatus};
use cairn_takeover::{TakeoverError, UndoState, resolve_dirs};
use clap::Parser;
use std::{error::Error, io::Write as _, path::PathBuf, sync::Arc, time::Duration};
use tokio::signal::unix::{SignalKind, signal};

const COLUMNS: usize = 80;
const CONNECTIONS_MAX: usize = 256;
const OTHER_WAYS: &str = "To go back with Cairn's writes, start Cairn again, and run `cairnctl migrate to-etcd`. If it \
                          cannot serve, restore your snapshot of etcd into new directories. Then erase the directory of \
                          each member that you do not restore, because its ids stay valid.";
const STAYS_ABORTED: &str = "This member has aborted, so neither Cairn nor etcd starts here. Run the command again on \
                             all members. If the others serve, replace this member instead.";

type CommandResult = Result<ExitStatus, Box<dyn Error>>;

/// Rehearse or undo the takeover of an etcd cluster
#[derive(Parser)]
#[command(bin_name = "cairn takeover", next_line_help = true)]
enum TakeoverCommand {
    /// Check a running etcd member, and convert a copy of its data
    #[command(after_help = "It only reads etcd's files. The copy takes up to three times the size of the\n\
                            database in $TMPDIR. The exit code is 0 for go, and 1 for no-go.")]
    Rehearse {
        /// A fresh snapshot of this member, if etcd requires authentication
        #[arg(long, value_name = "FILE")]
        snapshot: Option<PathBuf>,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        member: MemberFlags,
    },
    /// Roll the data directory back to etcd, if Cairn accepted no write
    #[command(after_help = "Stop Cairn on all members. Then run this at the same time on each member\n\
                            that does not run etcd. The exit code is 0 once etcd can start here.")]
    Undo {
        /// How long to wait for the other members
        #[arg(long, value_name = "SECONDS", default_value = "300")]
        timeout: u64,
        #[command(flatten)]
        member: MemberFlags,
    },
}

#[derive(clap::Args)]
struct MemberFlags {
    /// The member's etcd flags, after the options; ETCD_* is also read
    #[arg(value_name = "ETCD_FLAGS", trailing_var_arg = true, allow_hyphen_values = true)]
    flags: Vec<String>,
}

/// `arguments` begin with the word `takeover`.
pub fn run(arguments: &[String]) -> ExitStatus {
    let command = match TakeoverCommand::try_parse_from(arguments) {
        Ok(command) => command,
        Err(error) => {
            // Nobody hears of a closed output.
            drop(error.print());
            return if error.use_stderr() { ExitStatus::Usage } else { ExitStatus::Done };
        }
    };
    execute(command).unwrap_or_else(|error| {
        eprintln!("{}", wrapped("Error: ", &error.to_string()));
        ExitStatus::Refused
    })
}

fn execute(command: TakeoverCommand) -> CommandResult {
    let (TakeoverCommand::Rehearse { member, .. } | TakeoverCommand::Undo { member, .. }) = &command;
    let environment = std::env::vars_os()
        .map(|(name, value)| [name, value].map(|text| text.to_string_lossy().into_owned()).into());
    let raw = match RawConfig::read(&member.flags, environment) {
        Ok(Invocation::Serve(raw)) => raw,
        Err(RawConfigError::Refused(text)) => return Err(text.into()),
        other => {
            let cause = other.err().map(|error| format!("{error}\n")).unwrap_or_default();
            eprintln!(
                "{cause}Give the command's own options before the member's flags.\nRemove any flag of etcd that `cairn --help` does not list."
            );
            return Ok(ExitStatus::Usage);
        }
    };
    let (mut options, _) = DaemonOptions::new(&raw)?;
    resolve_dirs(&mut options.member.data_dir, &mut options.member.wal_dir)?;
    check_flags(&options)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match command {
        TakeoverCommand::Rehearse { snapshot, json, .. } => {
            runtime.block_on(rehearse(&options, snapshot, json))
        }
        TakeoverCommand::Undo { timeout, .. } => {
            runtime.block_on(undo(options, Duration::from_secs(timeout)))
        }
    }
}

async fn rehearse(options: &DaemonOptions, snapshot: Option<PathBuf>, is_json: bool) -> CommandResult {
    let (_, dialer) = open_tls(options)?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut termination = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let scratch = tempfile::Builder::new().prefix("cairn-rehearsal.").permissions(private).tempdir();
    let scratch = scratch.map_err(|error| format!("{error}: set TMPDIR to a writable directory"))?;
    let on_check = |check: &Check| {
        if !is_json {
            print(
                &format!("{:6} {:8} ", if check.passed { "ok" } else { "NO-GO" }, check.name),
                &check.detail,
            );
        }
    };
    eprintln!("Rehearsing on a copy in {}", scratch.path().display());
    let report = RehearsalReport::default();
    let rehearsal = Rehearsal {
        options,
        dialer: &dialer,
        scratch: scratch.path(),
        snapshot,
        on_check: &on_check,
        report,
    };
    // The copy has all secrets of the cluster, so a signal must not leave it behind.
    let report = tokio::select! {
        report = Box::pin(rehearsal.run()) => report,
        _ = interrupt.recv() => return Err("interrupted".into()),
        _ = hangup.recv() => return Err("interrupted".into()),
        _ = termination.recv() => return Err("interrupted".into()),
    };
    if is_json {
        writeln!(std::io::stdout(), "{}", serde_json::to_string(&report)?)?;
    } else {
        print_verdict(&report);
    }
    Ok(if report.go { ExitStatus::Done } else { ExitStatus::Refused })
}

fn print_verdict(report: &RehearsalReport) {
    print("", "");
    let Some(estimate) = report.estimate.as_ref().filter(|_| report.go) else {
        return print("NO-GO. ", "Nothing was changed. Fix the obstacles above, and rehearse again.");
    };
    let text = format!(
        "The store takes {}, and etcd's database {}. The conversion takes {:.1} s. Writes pause for about {:.0} s, \
         plus the restart of a member. Rehearse on each voter, and then swap in this order:",
        format_size(estimate.store_bytes),
        format_size(estimate.etcd_bytes),
        estimate.conversion_s,
        estimate.write_pause_s,
    );
    print("GO. ", &text);
    print("", "");
    for (number, swap) in (1..).zip(&report.swaps) {
        print(&format!("{number:2}. "), &format!("{}: {}", swap.member, swap.effect));
    }
    for reminder in &report.reminders {
        print("", "");
        print("Warning: ", reminder);
    }
}

async fn undo(options: DaemonOptions, timeout: Duration) -> CommandResult {
    let explain = |error: TakeoverError, state: UndoState| match (state, &error) {
        (UndoState::Aborted, _) => format!("{error}. {STAYS_ABORTED}"),
        (_, TakeoverError::CannotUndo(_)) => format!("{error}. Nothing was changed here. {OTHER_WAYS}"),
        _ => error.to_string(),
    };
    let mut bound = bind_listeners(&options)
        .map_err(|error| format!("stop Cairn or etcd on this member first: {error}"))?;
    bound.retain(|listener| listener.role == ListenerRole::Peer);
    let (tls, dialer) = open_tls(&options)?;
    let undo = Arc::new(Undo::open(&options, dialer).map_err(|error| explain(error, UndoState::Clean))?);
    let api = ApiState::new(options, Log::fallback(), Arc::new(Metrics::new(false)));
    let mut listeners =
        ListenerTasks::new(Arc::new(api.with_tls(tls).with_undo(undo.clone())), CONNECTIONS_MAX);
    listeners.start(bound);
    undo.run(timeout, |text| print("", text)).await.map_err(|error| explain(error, undo.state()))?;
    print("", "This directory is etcd's, and is not sealed. Start etcd on it.");
    Ok(ExitStatus::Done)
}

/// A closed output must not end an undo halfway.
fn print(label: &str, text: &str) {
    drop(writeln!(std::io::stdout(), "{}", wrapped(label, text)));
}

/// Breaks a text into lines. The first begins with `label`, and the others are indented as far.
fn wrapped(label: &str, text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if label.len() + line.len() + word.len() < COLUMNS => *line += &format!(" {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    label.to_owned() + &lines.join(&format!("\n{:1$}", "", label.len()))
}
