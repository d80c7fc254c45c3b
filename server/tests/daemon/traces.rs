// SPDX-License-Identifier: Apache-2.0
//! Tests that spans reach a collector.
//!
//! Owns      a collector that refuses its first batch, and counts the spans of puts in the others.
//! Never     decodes a span: `tests/tests/http.rs` does, with OpenTelemetry's own package.

use crate::support::{quiet_end, run, start_daemon, until};
use bytes::Bytes;
use cairn_tests::request::put;
use http_body_util::{BodyExt as _, Full, combinators::UnsyncBoxBody};
use hyper::{Request, Response, body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
};
use tokio::net::TcpListener;
use tonic::Status;

const PUT: &[u8] = b"etcdserverpb.KV/Put";

#[derive(Default)]
struct Collector {
    has_refused: AtomicBool,
    puts: AtomicUsize,
}

impl Collector {
    async fn serve(self: Arc<Self>, listener: TcpListener) {
        while let Ok((socket, _)) = listener.accept().await {
            let collector = self.clone();
            let service = service_fn(move |request| collector.clone().export(request));
            tokio::spawn(
                http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(socket), service),
            );
        }
    }

    async fn export(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> hyper::Result<Response<UnsyncBoxBody<Bytes, Infallible>>> {
        let batch = request.into_body().collect().await?.to_bytes();
        let status = if self.has_refused.swap(true, SeqCst) {
            self.puts.fetch_add(batch.windows(PUT.len()).filter(|at| *at == PUT).count(), SeqCst);
            Status::ok("")
        } else {
            Status::unavailable("not yet")
        };
        let mut trailers = http::HeaderMap::new();
        status.add_header(&mut trailers).expect("a status");
        // One empty message.
        let body = Full::from(vec![0; 5]).with_trailers(std::future::ready(Some(Ok(trailers))));
        let response = Response::builder().header("content-type", "application/grpc");
        Ok(response.body(body.boxed_unsync()).expect("a response"))
    }
}

#[test]
fn no_span_is_lost_by_a_refused_batch_or_by_the_stop() {
    run(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = format!("--distributed-tracing-address={}", listener.local_addr().expect("bound"));
        let collector = Arc::new(Collector::default());
        tokio::spawn(collector.clone().serve(listener));
        let mut daemon = start_daemon(&[
            "--enable-distributed-tracing",
            "--distributed-tracing-sampling-rate=1000000",
            &address,
        ])
        .await;
        let mut kv = daemon.client().await.kv;
        kv.put(put("k", "v")).await.expect("put");
        until(|| async { (collector.puts.load(SeqCst) == 1).then_some(()) }).await;
        // These spans wait in the queue, because the member pauses after a batch.
        for _ in 0..3 {
            kv.put(put("k", "v")).await.expect("put");
        }
        quiet_end(&mut daemon).await;
        assert_eq!(collector.puts.load(SeqCst), 4);
    });
}
