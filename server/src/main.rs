// SPDX-License-Identifier: Apache-2.0
//! The `cairn` binary.

use cairn::{
    commands::{cert, proxy, setup, takeover},
    config::{
        help,
        raw::{Invocation, RawConfig, RawConfigError},
    },
    daemon::{DaemonExit, failure::report_failure, launch, spent_force_variable},
    telemetry::metrics,
};
use cairn_host::{
    log::Log,
    process::{exit::ExitStatus, signals},
};
use std::{io::Write as _, os::unix::process::CommandExt as _, path::PathBuf, process::Command};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    cairn_client::race::set_resolver(|authority| Box::pin(cairn_host::dns::resolve(authority)));
    let arguments: Vec<String> =
        std::env::args_os().skip(1).map(|a| a.to_string_lossy().into_owned()).collect();
    let end = match arguments.first().map_or("", String::as_str) {
        "cert" => DaemonExit::Status(certificates(&arguments[1..])),
        "takeover" => DaemonExit::Status(takeover::run(&arguments)),
        word if setup::is_command(word) => DaemonExit::Status(setup::run(&arguments)),
        "gateway" | "grpc-proxy" => run_server(proxy::run, &arguments),
        _ => run_server(member, &arguments),
    };
    match end {
        DaemonExit::Status(status) => std::process::exit(status as i32),
        DaemonExit::Signal(signal) => signal.end_process(),
        DaemonExit::Again => reexec(),
    }
}

/// Runs a server, which a signal ends at once until it has installed its own handler.
fn run_server(server: fn(&[String]) -> DaemonExit, arguments: &[String]) -> DaemonExit {
    if let Err(error) = signals::end_while_starting() {
        eprintln!("cannot handle signals: {error}");
        return DaemonExit::Status(ExitStatus::Failed);
    }
    server(arguments)
}

fn member(arguments: &[String]) -> DaemonExit {
    let environment = std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()));
    match RawConfig::read(arguments, environment) {
        Ok(Invocation::Help) => print(&help::help()),
        Ok(Invocation::Version) if is_called_etcd() => print(&help::version_as_etcd()),
        Ok(Invocation::Version) => print(&help::version()),
        Ok(Invocation::Serve(raw)) => launch(&raw),
        Err(RawConfigError::Syntax(text)) => {
            eprintln!("{text}\nUsage: cairn [flags]; cairn --help lists them");
            DaemonExit::Status(ExitStatus::Usage)
        }
        Err(RawConfigError::Refused(text)) => report_failure(&Log::fallback(), ExitStatus::Refused, &text),
    }
}

fn is_called_etcd() -> bool {
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    program.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"etcd"))
}

/// Re-executes the binary with the same arguments, in the same process. Only the corruption count carries over, the fact
/// that `--force-new-cluster` was already applied, and the signal of a member that may still have to leave its cluster.
fn reexec() -> ! {
    let pending_signal = cairn_host::process::signals::end_if_signalled();
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let arguments: Vec<_> = arguments.collect();
    let start = |program: PathBuf| {
        Command::new(program)
            .arg0(&name)
            .args(&arguments)
            .envs([metrics::reexec_variable()])
            .envs(spent_force_variable())
            .envs(pending_signal.clone())
            .exec()
    };
    // If the program file was replaced meanwhile, its old name no longer works. Then /proc/self/exe still leads to
    // the running program.
    drop(std::env::current_exe().map(start));
    let error = start("/proc/self/exe".into());
    eprintln!("cannot restart: {error}: start the member again");
    std::process::exit(ExitStatus::Failed as i32)
}

fn certificates(arguments: &[String]) -> ExitStatus {
    match cert::run(arguments) {
        cert::CertOutcome::Done(text) => {
            print(&text);
            ExitStatus::Done
        }
        cert::CertOutcome::Failed(text) => {
            eprintln!("{text}");
            ExitStatus::Refused
        }
        cert::CertOutcome::Usage(text) => {
            eprint!("{text}");
            ExitStatus::Usage
        }
    }
}

/// Prints text. Ignores an error, because the reader may have closed the output.
fn print(text: &str) -> DaemonExit {
    let mut out = std::io::stdout().lock();
    drop(out.write_all(text.as_bytes()).and_then(|()| out.flush()));
    DaemonExit::Status(ExitStatus::Done)
}
