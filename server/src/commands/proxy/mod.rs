// SPDX-License-Identifier: Apache-2.0
//! The commands `cairn gateway start` and `cairn grpc-proxy start` (SD-12).
//!
//! Owns      their process: logging, sockets, the limit on connections, signals, exit codes.
//! Holds     a proxy says that it is ready only after its endpoints were checked.
//! Never     looks at a call: `cairn-proxy` does.

mod endpoints;
mod flags;
mod grpc;
mod metered;

use crate::{api::listen, daemon::failure::report_failure, telemetry::metrics};
use cairn_host::{
    dns::resolve,
    log::{Log, LogLevel, json},
    process::{
        exit::{DaemonExit, ExitStatus},
        rlimits, signals, systemd,
    },
};
use cairn_member::peer::transport::dialer::PeerDialer;
use cairn_proxy::tcp::TcpGateway;
use flags::ProxyCommand;
use std::{io, net::SocketAddr, sync::Arc};
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::Builder,
    sync::Semaphore,
};
use tracing::{info, warn};

/// Open files that are not for clients. Each client may take two of the others.
const DESCRIPTORS_RESERVED: u64 = 64;

/// Why a proxy does not start.
struct ProxyStartError(ExitStatus, String);

fn refused(error: impl ToString) -> ProxyStartError {
    ProxyStartError(ExitStatus::Refused, error.to_string())
}

/// Runs the command that the first argument names.
pub fn run(arguments: &[String]) -> DaemonExit {
    let command = match flags::read(arguments) {
        Ok(command) => command,
        Err(error) => {
            // The reader may have closed the output.
            drop(error.print());
            return DaemonExit::Status(if error.use_stderr() { ExitStatus::Usage } else { ExitStatus::Done });
        }
    };
    let log = Log::fallback();
    log.install();
    if let Err(error) = rlimits::disable_core_dumps().and(rlimits::raise_open_files()) {
        warn!(%error, "cannot set the limits of core dumps and open files");
    }
    if matches!(&command, ProxyCommand::GrpcProxy(flags) if flags.debug) {
        log.set_level(LogLevel::Debug);
    }
    run_until_signal(command)
        .unwrap_or_else(|ProxyStartError(status, text)| report_failure(&log, status, &text))
}

fn run_until_signal(command: ProxyCommand) -> Result<DaemonExit, ProxyStartError> {
    let broken = |error: io::Error| ProxyStartError(ExitStatus::Failed, format!("cannot start: {error}"));
    let runtime = Builder::new_multi_thread().enable_all().build().map_err(broken)?;
    match command {
        ProxyCommand::Gateway(flags) => runtime.block_on(start_gateway(&flags))?,
        ProxyCommand::GrpcProxy(flags) => runtime.block_on(grpc::start(&flags))?,
    }
    let signalled = signals::install().map_err(broken)?;
    systemd::notify_ready();
    let signal = signalled.blocking_recv().expect("the thread for signals runs as long as the process");
    info!(signal = signal.name(), "received signal; shutting down");
    runtime.shutdown_background();
    Ok(DaemonExit::Signal(signal))
}

async fn start_gateway(flags: &flags::GatewayFlags) -> Result<(), ProxyStartError> {
    let (listener, address) = bind(&flags.common.listen_addr).await?;
    let tls = flags.trusted_ca_file.as_deref().map(endpoints::trust_file);
    let tls = tls.map(|trust| endpoints::dial(trust, None)).transpose()?;
    let mut targets = endpoints::find(&flags.common, address, tls.as_ref(), "--trusted-ca-file").await?;
    if let (Some(tls), None) = (&tls, &flags.common.discovery_srv) {
        targets = endpoints::retain_verified(targets, tls, None).await?;
    }
    let urls: Vec<String> = targets.iter().map(|target| target.url.clone()).collect();
    // The client makes the handshake, so the gateway itself dials without TLS.
    targets.iter_mut().for_each(|target| target.url = endpoints::without_tls(&target.url));
    let gateway = Arc::new(TcpGateway::new(targets, flags.retry_delay, Arc::new(PeerDialer::default())));
    tokio::spawn(accept(listener, move |client, _| {
        let gateway = gateway.clone();
        async move { gateway.serve(client).await }
    }));
    info!(%address, endpoints = json(urls), "ready to proxy client requests");
    Ok(())
}

#[allow(clippy::disallowed_methods, reason = "it binds resolved addresses")]
async fn bind(address: &str) -> Result<(TcpListener, SocketAddr), ProxyStartError> {
    let whole = if address.starts_with(':') { format!("0.0.0.0{address}") } else { address.to_owned() };
    let listener = async { TcpListener::bind(resolve(&whole).await?.as_slice()).await }.await;
    let bound = listener.and_then(|listener| listener.local_addr().map(|at| (listener, at)));
    bound.map_err(|error| {
        ProxyStartError(
            ExitStatus::Listen,
            format!("listen tcp {address}: {error}: give a free HOST:PORT of this machine"),
        )
    })
}

async fn accept<F>(listener: TcpListener, serve: impl Fn(TcpStream, SocketAddr) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let spare = metrics::descriptor_limit().unwrap_or(u64::MAX).saturating_sub(DESCRIPTORS_RESERVED);
    let permits = Arc::new(Semaphore::new((spare as usize / 2).clamp(1, Semaphore::MAX_PERMITS)));
    while let Ok(permit) = permits.clone().acquire_owned().await {
        match listener.accept().await.and_then(|accepted| listen::prepare_tcp(&accepted.0).map(|()| accepted))
        {
            Ok((stream, remote)) => {
                let served = serve(stream, remote);
                tokio::spawn(async move {
                    served.await;
                    drop(permit);
                });
            }
            Err(error) => {
                warn!(%error, "cannot accept a connection");
                tokio::time::sleep(listen::ACCEPT_RETRY).await;
            }
        }
    }
}
