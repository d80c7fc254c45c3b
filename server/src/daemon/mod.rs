// SPDX-License-Identifier: Apache-2.0
//! The lifecycle of the process: from the configuration to readiness, and from a signal to the exit.
//!
//! Owns      the limits of the process, and its three phases: start, serve, stop (SD rules).
//! Holds     a daemon that has started also goes through its stop, whatever ends it.

mod audit_log;
pub(crate) mod bootstrap;
#[allow(clippy::disallowed_methods, reason = "no member runs, or it runs on a blocking thread")]
mod data_dir;
mod data_dir_owner;
pub mod failure;
mod keeper;
pub(crate) mod listeners;
mod protections;
mod recovery;
mod replaced;
mod serve;
mod start;
mod stop;
#[allow(clippy::disallowed_methods, reason = "it serves only tests")]
pub(crate) mod test_server;
pub(crate) mod tls;

pub use cairn_host::process::exit::DaemonExit;
pub use serve::watch_log;
pub use stop::STOP_LIMIT;

use crate::{
    api::ApiState,
    config::{
        DaemonOptions,
        raw::{ConfigWarning, RawConfig},
    },
    daemon::failure::{StartAbort, report_bad_config, report_failure, report_start_failure},
    telemetry::metrics,
};
use cairn_engine::io::install_sigbus_handler;
use cairn_host::{
    log::{Log, LogLevel, LogOutput},
    process::{
        exit::ExitStatus,
        protections::{Protection, report},
        rlimits, signals,
    },
};
use cairn_member::Member;
use listeners::ListenerTasks;
use serve::StopCause;
use std::{
    panic::Location,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{runtime::Builder, sync::oneshot, task::JoinSet};

/// A member needs this many file descriptors besides its connections (SD-9).
const DESCRIPTORS_RESERVED: u64 = 150;
/// After a stop, tasks that wait for the disk have this long to end.
const BLOCKING_TASKS_TIMEOUT: Duration = Duration::from_secs(1);
/// The fields of warnings about the configuration that hold numbers.
const NUMERIC_FIELDS: [&str; 3] = ["given-cost", "max-request-bytes", "quota-backend-bytes"];
/// Tells a re-executed process that `--force-new-cluster` was already applied. A member re-executes itself after a
/// repair or a snapshot, with the same arguments. It would then remove the members that were added since, and serve
/// beside them as a second cluster. A start by an operator or a supervisor is not affected.
const HAS_SERVED_VARIABLE: &str = "CAIRN_HAS_SERVED";

/// It is static, because `main` needs it after the daemon is gone.
static HAS_SERVED: AtomicBool = AtomicBool::new(false);

/// The daemon between its start and its stop.
struct RunningDaemon {
    api: Arc<ApiState>,
    member: Member,
    listeners: ListenerTasks,
    /// Background tasks, which the stop ends first.
    tasks: JoinSet<()>,
    /// A listed member handles signals from its start on.
    signalled: Option<oneshot::Receiver<signals::StopSignal>>,
}

/// Validates the flags, opens the log output, and runs a member until it ends.
pub fn launch(raw: &RawConfig) -> DaemonExit {
    #[cfg(feature = "failpoints")]
    if let Err(error) = cairn_host::process::failpoints::init() {
        return report_bad_config(&Log::fallback(), &error.to_string());
    }
    let (options, warnings) = match DaemonOptions::new(raw) {
        Ok(checked) => checked,
        Err(error) => return report_bad_config(&Log::fallback(), &error.to_string()),
    };
    match Log::new(&options.log) {
        Ok(log) => {
            let exit = run(options, &warnings, log.clone());
            log.flush();
            exit
        }
        Err(error) => report_bad_config(&Log::fallback(), &error.to_string()),
    }
}

/// Runs a member until it ends.
fn run(options: DaemonOptions, warnings: &[ConfigWarning], log: Log) -> DaemonExit {
    log.install();
    install_panic_hook(log.clone());
    if let Err(error) = install_sigbus_handler() {
        return report_failure(&log, ExitStatus::Failed, &format!("cannot handle signals: {error}"));
    }
    if let Err(error) = keep_log_files(&options, &log) {
        return report_failure(
            &log,
            ExitStatus::Refused,
            &format!("cannot rotate or reopen --log-outputs: {error}"),
        );
    }
    warnings.iter().for_each(|warning| log_config_warning(&log, warning));
    if let Err(error) = rlimits::disable_core_dumps() {
        report(Protection::CORE_DUMPS, error);
    }
    if let Err(error) = rlimits::raise_open_files() {
        report(Protection::OPEN_FILES, error);
    }
    if options.flags.memory_lock
        && let Err(error) = rlimits::lock_memory()
    {
        let text = format!(
            "--memory-mlock: the process may not keep its pages in memory: {error}: set LimitMEMLOCK=infinity in its \
             unit, or give it CAP_IPC_LOCK"
        );
        return report_failure(&log, ExitStatus::Refused, &text);
    }
    let limit = metrics::descriptor_limit().unwrap_or(u64::MAX);
    if limit <= DESCRIPTORS_RESERVED {
        let text = format!(
            "file descriptor limit of etcd process is too low; please set higher: it is {limit}, and must be above \
             {DESCRIPTORS_RESERVED} (ulimit -n)"
        );
        return report_failure(&log, ExitStatus::Descriptors, &text);
    }
    let connections_max = usize::try_from(limit - DESCRIPTORS_RESERVED).unwrap_or(usize::MAX);
    let runtime = match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            return report_failure(&log, ExitStatus::Descriptors, &format!("cannot start: {error}"));
        }
    };
    let exit = runtime.block_on(run_to_exit(options, log, connections_max));
    // Dropping the runtime would wait without a bound for a thread whose disk hangs.
    runtime.shutdown_timeout(BLOCKING_TASKS_TIMEOUT);
    exit
}

async fn run_to_exit(options: DaemonOptions, log: Log, connections_max: usize) -> DaemonExit {
    let (mut daemon, clients) = match start::start(options, &log, connections_max).await {
        Ok(started) => started,
        Err(StartAbort::Failed(failure)) => return report_start_failure(&log, &failure),
        Err(StartAbort::Exit(exit)) => return exit,
    };
    let cause = serve::serve(&mut daemon, clients).await;
    stop::stop(&mut daemon).await;
    match cause {
        Ok(StopCause::Signal(signal)) => DaemonExit::Signal(signal),
        Ok(StopCause::ClusterReplaced(cause)) => {
            report_failure(&log, ExitStatus::DataForeign, &cause.to_string())
        }
        Ok(StopCause::Member(ended)) => stop::exit_after_member(&daemon.api, daemon.member, &ended).await,
        Err(error) => report_failure(&log, ExitStatus::Failed, &format!("cannot handle signals: {error}")),
    }
}

/// The key of its field is not known to the compiler, so `tracing` cannot carry it.
fn log_config_warning(log: &Log, warning: &ConfigWarning) {
    let level = if warning.warning { LogLevel::Warn } else { LogLevel::Info };
    let value = match warning.value.parse::<u64>() {
        Ok(number) if NUMERIC_FIELDS.contains(&warning.field) => number.into(),
        _ => warning.value.as_str().into(),
    };
    log.write(level, Location::caller(), warning.message, &[(warning.field, value)]);
}

/// Starts log rotation, and lets SIGHUP reopen the files. Without files, SIGHUP ends the process as usual.
fn keep_log_files(options: &DaemonOptions, log: &Log) -> std::io::Result<()> {
    if options.log.outputs.iter().any(|output| matches!(output, LogOutput::File(_))) {
        let log = log.clone();
        signals::on_hangup(move || log.reopen())?;
    }
    options.log_rotation.map_or(Ok(()), |rotation| log.rotate_by(rotation))
}

/// Also logs a panic (LG-5).
fn install_panic_hook(log: Log) {
    std::panic::set_hook(Box::new(move |info| {
        let text = info.payload_as_str().unwrap_or("a panic without a text");
        let location = info.location().unwrap_or_else(|| Location::caller());
        log.write(LogLevel::Panic, location, text, &[]);
    }));
}

/// Notes that the member is ready. A restart before that, as in a takeover, may still need the flag.
fn spend_force() {
    HAS_SERVED.store(true, Relaxed);
}

fn is_force_spent() -> bool {
    std::env::var_os(HAS_SERVED_VARIABLE).is_some()
}

/// Returns the environment variable for the re-executed process, if it must ignore the flag.
pub fn spent_force_variable() -> Option<(&'static str, &'static str)> {
    HAS_SERVED.load(Relaxed).then_some((HAS_SERVED_VARIABLE, "1"))
}
