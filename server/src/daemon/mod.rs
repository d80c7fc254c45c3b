// SPDX-License-Identifier: Apache-2.0
//! The life of the process: from the configuration to ready, and from a signal to the end.
//!
//! Owns      the limits of the process, and its three phases: start, serve, stop (SD rules).
//! Holds     a daemon that has started also goes through its stop, whatever ends it.
//! Never     serves a request itself.

mod adopt;
mod listeners;
mod serve;
mod start;
mod stop;
mod tls;

pub use crate::exit::End;
pub use serve::{watch_log, watch_room};
pub use stop::STOP_LIMIT;

use crate::{
    config::{Config, ExtraConfig, given::Remark},
    exit::ExitStatus,
    failed::failed,
    front::Front,
    limits,
    log::{Log, LogOutput, Value},
    member::Member,
    metrics, signals,
};
use cairn_engine::io::install_sigbus_handler;
use listeners::Listeners;
use serve::Cause;
use std::{panic::Location, sync::Arc};
use tokio::{runtime::Builder, task::JoinSet};

/// A member needs this many files besides its connections (SD-9).
const DESCRIPTORS_RESERVED: u64 = 150;

/// The daemon between its start and its stop.
struct Running {
    front: Arc<Front>,
    member: Member,
    listeners: Listeners,
    /// Background tasks, which the stop ends first.
    tasks: JoinSet<()>,
}

/// Runs a member until it ends, with the defaults of [`ExtraConfig`].
pub fn run(config: Config, remarks: &[Remark], log: Log) -> End {
    run_with(config, &ExtraConfig::default(), remarks, log)
}

/// Runs a member until it ends.
pub fn run_with(config: Config, extra: &ExtraConfig, remarks: &[Remark], log: Log) -> End {
    install_panic_hook(log.clone());
    if let Err(error) = install_sigbus_handler() {
        return failed(&log, ExitStatus::Failed, &format!("cannot handle signals: {error}"));
    }
    if let Err(error) = keep_log_files(&config, &log) {
        return failed(&log, ExitStatus::Refused, &format!("cannot rotate or reopen --log-outputs: {error}"));
    }
    for remark in remarks {
        let fields = [(remark.field, Value::from(remark.value.as_str()))];
        if remark.warning { log.warn(remark.message, &fields) } else { log.info(remark.message, &fields) }
    }
    if let Err(error) = limits::forbid_images() {
        let fields = [("error", Value::from(error.to_string()))];
        log.warn("a crash may leave an image of the memory, with keys and tokens", &fields);
    }
    if let Err(error) = limits::raise_open_files() {
        log.warn("cannot raise the limit of open files", &[("error", error.to_string().into())]);
    }
    if config.memory_lock
        && let Err(error) = limits::lock_memory()
    {
        let text = format!(
            "--memory-mlock: the process may not keep its pages in memory: {error}: set LimitMEMLOCK=infinity in its \
             unit, or give it CAP_IPC_LOCK"
        );
        return failed(&log, ExitStatus::Refused, &text);
    }
    let limit = metrics::descriptor_limit().unwrap_or(u64::MAX);
    if limit <= DESCRIPTORS_RESERVED {
        let text = format!(
            "file descriptor limit of etcd process is too low; please set higher: it is {limit}, and must be above \
             {DESCRIPTORS_RESERVED} (ulimit -n)"
        );
        return failed(&log, ExitStatus::Descriptors, &text);
    }
    let connections_max = usize::try_from(limit - DESCRIPTORS_RESERVED).unwrap_or(usize::MAX);
    let runtime = match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&log, ExitStatus::Descriptors, &format!("cannot start: {error}")),
    };
    runtime.block_on(live(config, extra, log, connections_max))
}

async fn live(config: Config, extra: &ExtraConfig, log: Log, connections_max: usize) -> End {
    let (mut running, clients) = match start::start(config, extra, &log, connections_max).await {
        Ok(started) => started,
        Err(end) => return end,
    };
    running.member.set_watch_gathering(extra.gather_revisions);
    running.member.set_event_bytes_max(running.front.budget().event_bytes());
    let cause = serve::serve(&mut running, clients).await;
    stop::stop(&mut running).await;
    match cause {
        Ok(Cause::Signal(signal)) => End::Signal(signal),
        Ok(Cause::Member(ended)) => stop::ended_by_itself(&log, running.member, &ended).await,
        Err(error) => failed(&log, ExitStatus::Failed, &format!("cannot handle signals: {error}")),
    }
}

/// Starts the rotation, and lets SIGHUP reopen the files. Without files, SIGHUP ends the process as usual.
fn keep_log_files(config: &Config, log: &Log) -> std::io::Result<()> {
    if config.log.outputs.iter().any(|output| matches!(output, LogOutput::File(_))) {
        let log = log.clone();
        signals::on_hangup(move || log.reopen())?;
    }
    config.log_rotation.map_or(Ok(()), |rotation| log.rotate_by(rotation))
}

/// Writes a panic to the log too (LG-5).
fn install_panic_hook(log: Log) {
    std::panic::set_hook(Box::new(move |info| {
        let text = info.payload_as_str().unwrap_or("a panic without a text");
        let place = info.location().unwrap_or_else(|| Location::caller());
        log.write(crate::log::Level::Panic, place, text, &[]);
    }));
}
