// SPDX-License-Identifier: Apache-2.0
//! The metrics of `backup`, in the text format of Prometheus: over HTTP, or in a file for the node exporter.
//!
//! Owns      their names for snapshots, the file and the listener.
//! Holds     the age comes from the files, so it is right after a restart and while backups fail.
//! Never     puts the age into the file, where it would stand still. The file has the time.

use crate::failure::{Failure, Outcome};
use cairn_backup::files::folder::BackupFile;
use cairn_common::syntax::MetricsText;
use cairn_engine::io::{FileAccess, ReplaceOptions, TempName, replace_file};
use hyper::{Response, StatusCode, header::CONTENT_TYPE, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use std::{
    io,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    net::TcpListener,
    sync::{Semaphore, watch},
};

const CONNECTIONS_MAX: usize = 16;
/// How long a connection may take for its one request.
const CONNECTION_LIFE: Duration = Duration::from_secs(10);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The state of a backup, as metrics.
pub(super) trait MetricsSource: Send + Sync + 'static {
    fn text(&self) -> MetricsText;
    /// Adds the metrics that change with the time alone.
    fn add_ages(&self, text: &mut MetricsText);
}

#[derive(Clone, Default)]
pub(crate) struct BackupMetrics {
    /// The newest comes first.
    pub backups: Vec<BackupFile>,
    pub failures: u64,
    pub last_failed: bool,
}

impl BackupMetrics {
    fn newest_created_at(&self) -> SystemTime {
        self.backups.first().map_or(UNIX_EPOCH, |newest| newest.created_at)
    }
}

impl MetricsSource for BackupMetrics {
    fn text(&self) -> MetricsText {
        let made_s = self.newest_created_at().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let bytes = self.backups.first().map_or(0, |newest| newest.bytes);
        let held = self.backups.iter().filter(|backup| backup.held).count();
        let failed = u8::from(self.last_failed);
        let mut text = MetricsText::default();
        text.gauge("cairn_backup_last_success_timestamp_seconds", "When the newest backup was made.", made_s);
        text.gauge("cairn_backup_last_size_bytes", "The size of the newest backup.", bytes);
        text.gauge("cairn_backup_files", "The backups in the directory.", self.backups.len());
        text.gauge(
            "cairn_backup_held_files",
            "The backups that are held because later ones lost data.",
            held,
        );
        text.gauge("cairn_backup_last_attempt_failed", "1 if the last attempt failed.", failed);
        text.counter("cairn_backup_failures_total", "The failed attempts of this process.", self.failures);
        text
    }

    fn add_ages(&self, text: &mut MetricsText) {
        let age_s = self.newest_created_at().elapsed().unwrap_or_default().as_secs();
        text.gauge("cairn_backup_age_seconds", "The age of the newest backup.", age_s);
    }
}

/// Replaces the file in one step.
pub(super) fn write(metrics: &impl MetricsSource, file: &str) -> io::Result<()> {
    let options = ReplaceOptions {
        access: FileAccess::Shared,
        temp_name: TempName::Extension("part"),
        skip_sync: true,
    };
    replace_file(Path::new(file), metrics.text().into_string().as_bytes(), options)
}

fn response(metrics: &impl MetricsSource, path: &str) -> hyper::http::Result<Response<String>> {
    if path != "/metrics" {
        return Response::builder().status(StatusCode::NOT_FOUND).body("see /metrics\n".into());
    }
    let mut text = metrics.text();
    metrics.add_ages(&mut text);
    Response::builder().header(CONTENT_TYPE, "text/plain; version=0.0.4").body(text.into_string())
}

/// Serves `/metrics` until the process ends.
pub(super) async fn serve(address: &str, metrics: watch::Receiver<impl MetricsSource>) -> Outcome {
    let listener = TcpListener::bind(address).await;
    let listener =
        listener.map_err(|error| Failure::from(error).at(format_args!("--listen-metrics {address}")))?;
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    tokio::spawn(async move {
        while let Ok(permit) = permits.clone().acquire_owned().await {
            let Ok((socket, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let metrics = metrics.clone();
            let service = service_fn(move |request| {
                std::future::ready(response(&*metrics.borrow(), request.uri().path()))
            });
            let connection = http1::Builder::new()
                .keep_alive(false)
                .half_close(true)
                .serve_connection(TokioIo::new(socket), service);
            // A scraper notices its own broken connection.
            tokio::spawn(
                async move { drop((tokio::time::timeout(CONNECTION_LIFE, connection).await, permit)) },
            );
        }
    });
    Ok(())
}
