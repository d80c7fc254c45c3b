// SPDX-License-Identifier: Apache-2.0
//! Loads against a small server in this process, which answers as each test needs.

use std::cell::Cell;
use std::time::Instant;

use super::*;
use crate::client::Endpoint;
use crate::driver::LoadMode;
use crate::measurement::FailureCounts;
use crate::request::encode_frame;
use cairn_cli::progress::ProgressLine;
use cairn_proto::etcdserverpb::{PutResponse, ResponseHeader};
use tokio::net::TcpListener;

/// The behaviour of the server. Its requests count from 0.
#[derive(Clone, Copy)]
enum MockBehavior {
    /// Answers every request in two pieces.
    Respond,
    /// Answers every fourth request with an error status in the headers.
    RejectEachFourth,
    /// Closes the connection instead of answering its 100th request.
    CloseAtHundred,
    /// Accepts requests, and responds to none.
    Hang,
}

async fn serve(behavior: MockBehavior, connections: usize) -> LoadTarget {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
    let port = listener.local_addr().expect("it is bound").port();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(connection(socket, behavior));
        }
    });
    LoadTarget {
        endpoints: vec![Endpoint::local(port)],
        pids: vec![std::process::id()],
        warmup: Duration::ZERO,
        connections: Some(connections),
        mode: LoadMode::Supervised(ProgressLine::default()),
        ..LoadTarget::new([], Duration::from_millis(500))
    }
}

async fn connection(socket: tokio::net::TcpStream, behavior: MockBehavior) -> Result<(), h2::Error> {
    let mut connection = h2::server::handshake(socket).await?;
    let mut seen = 0;
    let mut open = Vec::new();
    while let Some(request) = connection.accept().await {
        let (_, mut respond) = request?;
        match behavior {
            MockBehavior::CloseAtHundred if seen == 100 => return Ok(()),
            MockBehavior::RejectEachFourth if seen % 4 == 3 => {
                let head = http::Response::builder()
                    .header("grpc-status", "8")
                    .header("grpc-message", "etcdserver: too many requests");
                respond.send_response(head.body(()).expect("the head is well formed"), true)?;
            }
            MockBehavior::Hang => open.push(respond),
            _ => {
                let mut body = respond.send_response(http::Response::new(()), false)?;
                let header = ResponseHeader { cluster_id: 1, member_id: 2, revision: 3, raft_term: 4 };
                let frame = encode_frame(&PutResponse { header: Some(header), prev_kv: None });
                body.send_data(frame.slice(..7), false)?;
                body.send_data(frame.slice(7..), false)?;
                let mut trailers = http::HeaderMap::new();
                trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
                body.send_trailers(trailers)?;
            }
        }
        seen += 1;
    }
    Ok(())
}

const SHAPE: DataShape = DataShape::new(1000, 32, 256);

async fn put_all_keys(behavior: MockBehavior, connections: usize) -> Measurement {
    put_each_key(&serve(behavior, connections).await, SHAPE, 8).await.expect("the server listens")
}

#[tokio::test]
async fn each_key_is_put_once_and_each_response_is_counted() {
    let measured = put_all_keys(MockBehavior::Respond, 2).await;
    assert_eq!(
        (measured.steps, measured.puts.count(), measured.failures),
        (1000, 1000, FailureCounts::default())
    );
    assert!(measured.puts.quantile(0.5) > Duration::ZERO && measured.usage.server_cpu.is_some());
}

#[tokio::test]
async fn a_rejected_request_is_counted_with_the_servers_text_and_has_no_latency() {
    let measured = put_all_keys(MockBehavior::RejectEachFourth, 1).await;
    assert_eq!(measured.failures.reasons["grpc-status 8: etcdserver: too many requests"], 250);
    assert_eq!((measured.steps, measured.puts.count(), measured.failures.count), (750, 750, 250));
}

#[tokio::test]
async fn without_supervision_the_first_failure_ends_the_load() {
    let target = LoadTarget { mode: LoadMode::FailFast, ..serve(MockBehavior::RejectEachFourth, 1).await };
    let error = put_each_key(&target, SHAPE, 8).await.err().expect("the fourth put fails");
    assert_eq!(error.to_string(), "grpc-status 8: etcdserver: too many requests");
}

#[tokio::test]
async fn a_lost_connection_ends_its_clients_and_each_open_request_is_a_failure() {
    let measured = put_all_keys(MockBehavior::CloseAtHundred, 2).await;
    // Each of the two connections serves a hundred requests. It may lose the responses that it has not written yet.
    assert!((184..=200).contains(&measured.steps), "{} responses", measured.steps);
    assert_eq!(measured.failures.count, 8, "one for each request in flight: {:?}", measured.failures);
}

#[tokio::test]
async fn requests_that_stay_open_after_the_window_are_failures() {
    let target = serve(MockBehavior::Hang, 1).await;
    let is_over = || {
        // The driver asks when the requests are out. From then on the clock may skip its waits.
        tokio::time::pause();
        true
    };
    let measured = repeat(&target, Operation::Put, SHAPE, 3, StopCondition::When(&is_over)).await;
    assert_eq!(measured.expect("the server listens").failures.reasons["no answer 10 s after the end"], 3);
}

#[tokio::test]
async fn a_rate_is_kept_and_a_mix_is_drawn_by_weight() {
    let target = LoadTarget { rate: Some(1000.0), ..serve(MockBehavior::Respond, 1).await };
    let measured = mix(&target, SHAPE, 4, 3).await.expect("the server listens");
    // This server has no pairs, so each get fails.
    let puts = measured.steps;
    let gets = measured.failures.reasons["a get found no pair: load the keys first"];
    let due = (measured.usage.elapsed.as_secs_f64() * 1000.0) as u64 + 1;
    assert!(puts + gets + measured.unsent <= due, "{puts} + {gets} of {due}");
    assert!(0 < puts && puts < gets && gets == measured.failures.count, "{puts} puts, {gets} gets");
    assert_eq!(measured.others.count(), 0, "an invalid response has no latency");
}

#[tokio::test]
async fn a_load_that_ends_on_a_condition_counts_until_then() {
    // The same process twice, which counts like two members.
    let target = LoadTarget { pids: vec![std::process::id(); 2], ..serve(MockBehavior::Respond, 1).await };
    let length = Duration::from_millis(400);
    let first_step = Cell::new(None);
    let is_over = || {
        first_step.update(|first| first.or(Some(Instant::now())));
        first_step.get().is_some_and(|first| first.elapsed() >= length)
    };
    let measured = repeat(&target, Operation::Put, SHAPE, 2, StopCondition::When(&is_over)).await;
    let Measurement { steps, failures, usage, .. } = measured.expect("the server listens");
    assert!(usage.elapsed >= length && steps > 0 && failures.count == 0, "{steps} steps, {failures:?}");
    let server = usage.server_cpu.expect("its processes are known");
    let client = usage.client_cpu;
    assert!(server > client, "{server:?} of two is more than {client:?} of one");
}

#[tokio::test]
async fn memory_is_sampled_while_work_goes_on() {
    let sample = async |pid| with_peak_memory(&[pid], MEMORY_INTERVAL, async { Ok(7) }).await;
    assert!(matches!(sample(std::process::id()).await, Ok((7, 1..))));
    assert!(sample(i32::MAX as u32).await.is_err(), "there is no such process");
}
