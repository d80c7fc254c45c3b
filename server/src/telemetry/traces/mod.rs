// SPDX-License-Identifier: Apache-2.0
//! Traces: one span for each sampled call, sent to a collector over OTLP.
//!
//! Owns      the choice of calls, the attributes of a span, and the queue to the collector.
//! Holds     a call never waits for the collector. If the queue is full, its span is lost. So is a batch that the
//!           collector has not taken after [`ATTEMPTS_MAX`] attempts.
//! Never     puts a key, a value or a token into a span.

mod otlp;

use crate::config::traces::{RATE_MAX, TracingConfig};
use cairn_client::race;
use cairn_member::stages::StageTimes;
use cairn_proto::methods::Method;
use http::{Uri, uri::PathAndQuery};
use hyper_util::rt::TokioIo;
use otlp::{Attribute, Value};
use std::{
    io,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    net::TcpStream,
    sync::{mpsc, watch},
    time::{sleep, timeout},
};
use tonic::{
    Code, Status,
    client::Grpc,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;
use tracing::{debug, info, warn};

const QUEUED_MAX: usize = 4096;
const BATCH_MAX: usize = 512;
const ATTEMPTS_MAX: u32 = 5;
/// The pause after a batch that was not full, or that failed. It doubles with each attempt at one batch.
const PAUSE: Duration = Duration::from_millis(200);
const EXPORT_LIMIT: Duration = Duration::from_secs(10);

pub(crate) struct Tracer {
    rate: u64,
    queue: mpsc::Sender<otlp::Span>,
    /// Signals the task to send the rest. The task holds the receiver until it ends.
    stopping: watch::Sender<()>,
}

/// The span of a call under way.
#[derive(Clone)]
pub(crate) struct CallSpan {
    span: otlp::Span,
    queue: mpsc::Sender<otlp::Span>,
}

impl Tracer {
    /// Starts the task that sends spans, on the current runtime.
    pub(crate) fn start(settings: &TracingConfig) -> Tracer {
        let (queue, queued) = mpsc::channel(QUEUED_MAX);
        let (stopping, stop) = watch::channel(());
        tokio::spawn(export(settings.clone(), queued, stop));
        Tracer { rate: settings.rate, queue, stopping }
    }

    /// Takes no more spans, and waits until those in the queue are sent.
    pub(crate) async fn flush(&self) {
        self.stopping.send_replace(());
        self.stopping.closed().await;
    }

    /// Begins a span if the call is sampled. A caller that sends `traceparent` decides that itself.
    pub(crate) fn begin(
        &self,
        method: &Method,
        traceparent: Option<&[u8]>,
        remote: &str,
    ) -> Option<Box<CallSpan>> {
        let random = || getrandom::u64().ok();
        let (trace_id, parent_span_id) = match parent_in(traceparent) {
            Some((trace, parent, true)) => (trace.to_be_bytes().to_vec(), parent.to_be_bytes().to_vec()),
            None if self.rate > 0 && random()? % RATE_MAX < self.rate => {
                ([random()?.to_be_bytes(), random()?.to_be_bytes()].concat(), Vec::new())
            }
            _ => return None,
        };
        let attributes = [
            ("rpc.system", "grpc"),
            ("rpc.service", method.service()),
            ("rpc.method", method.name()),
            ("client.address", remote),
        ];
        let span = otlp::Span {
            trace_id,
            span_id: random()?.to_be_bytes().to_vec(),
            parent_span_id,
            name: method.path[1..].to_owned(),
            kind: otlp::SERVER,
            start_ns: now_ns(),
            attributes: attributes.map(Attribute::text).into(),
            ..Default::default()
        };
        Some(Box::new(CallSpan { span, queue: self.queue.clone() }))
    }
}

impl CallSpan {
    pub(crate) fn add_stages(&mut self, spent: StageTimes) {
        for (stage, time) in spent.iter() {
            let key = format!("cairn.stage.{}_seconds", stage.name());
            self.span.attributes.push(Attribute::new(&key, Value::Float(time.as_secs_f64())));
        }
    }

    pub(crate) fn end(mut self, code: u32) {
        use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
        self.span.end_ns = now_ns();
        self.span.attributes.push(Attribute::new("rpc.grpc.status_code", Value::Whole(code.into())));
        // The other codes are mistakes of the client, which OpenTelemetry does not count against a server.
        if matches!(
            Code::from(code as i32),
            Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss
        ) {
            self.span.status = Some(otlp::SpanStatus { code: otlp::ERROR });
        }
        if let Err(error) = self.queue.try_send(self.span) {
            debug!(%error, "a span is lost");
        }
    }
}

/// Reads W3C's `traceparent`: the trace, the caller's span, and whether it is sampled.
fn parent_in(traceparent: Option<&[u8]>) -> Option<(u128, u64, bool)> {
    let mut parts = str::from_utf8(traceparent?).ok()?.split('-');
    let mut hex = |digits| u128::from_str_radix(parts.next().filter(|part| part.len() == digits)?, 16).ok();
    let version = hex(2)?;
    let trace = hex(32)?;
    let parent = hex(16)?;
    let flags = hex(2)?;
    (version != 0xff && trace != 0 && parent != 0).then_some((trace, parent as u64, flags & 1 == 1))
}

fn now_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64
}

async fn connect(url: Uri) -> io::Result<TokioIo<TcpStream>> {
    let host = url.host().unwrap_or_default();
    let port = url.port_u16().unwrap_or_default();
    let stream = race::connect(&format!("{host}:{port}")).await?;
    stream.set_nodelay(true)?;
    Ok(TokioIo::new(stream))
}

async fn export(
    settings: TracingConfig,
    mut queued: mpsc::Receiver<otlp::Span>,
    mut stop: watch::Receiver<()>,
) {
    let endpoint = Endpoint::from(settings.url.clone()).connect_timeout(EXPORT_LIMIT);
    let mut collector = Grpc::new(endpoint.connect_with_connector_lazy(tower::service_fn(connect)));
    let about = [("service.name", settings.service.as_str()), ("service.instance.id", &settings.instance)];
    let about: Vec<_> = about.into_iter().filter(|(_, text)| !text.is_empty()).map(Attribute::text).collect();
    let mut spans = Vec::new();
    let mut is_failing = false;
    loop {
        let count = tokio::select! {
            biased;
            _ = stop.changed(), if !queued.is_closed() => {
                queued.close();
                continue;
            }
            count = queued.recv_many(&mut spans, BATCH_MAX) => count,
        };
        if count == 0 {
            return;
        }
        let batch = otlp::ExportRequest::new(about.clone(), std::mem::take(&mut spans));
        let sent = send_with_retries(&mut collector, &batch).await;
        let address = &settings.url;
        match (&sent, is_failing) {
            (Err(status), false) => {
                warn!(%address, error = status.message(), "cannot send traces: spans are lost")
            }
            (Ok(()), true) => info!(%address, "traces are sent again"),
            _ => {}
        }
        is_failing = sent.is_err();
        if !queued.is_closed() && (is_failing || count < BATCH_MAX) {
            sleep(PAUSE).await;
        }
    }
}

/// Retries a batch after transient failures.
async fn send_with_retries(collector: &mut Grpc<Channel>, batch: &otlp::ExportRequest) -> Result<(), Status> {
    use Code::{Aborted, Cancelled, DeadlineExceeded, Unavailable, Unknown};
    let mut attempts = 0;
    loop {
        let sent = timeout(EXPORT_LIMIT, send(collector, batch.clone())).await;
        let sent = sent.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")));
        attempts += 1;
        // tonic reports a broken connection as `Unknown`.
        let can_pass = |status: &Status| {
            matches!(status.code(), Aborted | Cancelled | DeadlineExceeded | Unavailable | Unknown)
        };
        if attempts == ATTEMPTS_MAX || !sent.as_ref().is_err_and(can_pass) {
            return sent;
        }
        sleep(PAUSE * (1 << (attempts - 1))).await;
    }
}

async fn send(collector: &mut Grpc<Channel>, batch: otlp::ExportRequest) -> Result<(), Status> {
    collector.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let sent = collector.unary(
        tonic::Request::new(batch),
        PathAndQuery::from_static(otlp::EXPORT),
        ProstCodec::default(),
    );
    sent.await.map(tonic::Response::into_inner)
}
