// SPDX-License-Identifier: Apache-2.0
//! Scripted members, in memory and in virtual time.
//!
//! Owns      their responses, their slow links, and the record of the calls that they have received.
//! Never     stores a key, or opens a socket.

use bytes::Bytes;
use cairn_client::{Channel, ConnectionOptions, Credentials, Dialer, Endpoint, Io};
use cairn_proto::{
    errors::{self, WireError},
    etcdserverpb::{self as pb, kv_client::KvClient, watch_client::WatchClient},
    mvccpb::{Event, KeyValue},
};
use futures_util::{StreamExt as _, future::BoxFuture, stream};
use h2::{RecvStream, server::SendResponse};
use http::{HeaderMap, Request, Response};
use prost::Message as _;
use std::{
    future::pending,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf},
    sync::{mpsc, watch},
    time::{Instant, sleep, sleep_until},
};
use tonic::{Code, Status};

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum MemberHealth {
    Well,
    Down,
    /// Accepts connections, and sends nothing.
    Frozen,
    /// Refuses the calls that ask for a leader, and lets the others wait.
    Leaderless,
    /// Answers each call with this error.
    Failing(WireError),
    /// Begins each response, and ends it with this error, as etcd does on a TLS port.
    FailingLate(WireError),
    /// Resets each stream unread.
    Refusing,
    /// Answers each call after this time.
    Slow(Duration),
    /// The same for watches alone.
    SlowWatches(Duration),
    /// Reports a progress that its watch has not made, as etcd 3.5.1 does, and ends the watch.
    AheadOfItsWatches,
    /// Sends the events of the revisions 1 to 3 twice to each watch, as etcd 3.5.1 can after a snapshot.
    Replaying,
    /// Never answers a call with an older token, as etcd does after a restore.
    Restored,
    /// Reports the first revision to a new watch, and the second to a read.
    AtRevision {
        applied: i64,
        committed: i64,
    },
}

/// 2 Mbit/s.
const SLOW_LINK_BYTES_PER_S: f64 = 250_000.0;
/// The buffers before a slow link take this much at once, and the member's windows allow it.
const BUFFER_BYTES: u32 = 8 << 20;

pub(crate) struct FakeMember {
    pub health: watch::Sender<MemberHealth>,
    streams_max: u32,
    /// The methods of all calls that have arrived, except probes.
    calls: Mutex<Vec<String>>,
    pub connections: Mutex<usize>,
    /// What only new connections meet, if that is `Down` or `Frozen`.
    pub listener: Mutex<MemberHealth>,
    /// The only token that is good. `None` if the member asks for none.
    pub token: Mutex<Option<String>>,
    /// The round trip of a slow link to the member. `None` for no link.
    round_trip: Mutex<Option<Duration>>,
    /// The size of the value in each response to a read.
    pub value_bytes: Mutex<usize>,
    pub watched_from: Mutex<Vec<i64>>,
}

pub(crate) struct FakeCluster(pub Vec<Arc<FakeMember>>);

impl FakeCluster {
    pub(crate) fn start(healths: &[MemberHealth], streams_max: u32) -> (Arc<FakeCluster>, Channel) {
        let member = |health: &MemberHealth| {
            let (calls, connections, token) = Default::default();
            Arc::new(FakeMember {
                health: watch::Sender::new(*health),
                streams_max,
                calls,
                connections,
                token,
                listener: Mutex::new(MemberHealth::Well),
                round_trip: Mutex::default(),
                value_bytes: Mutex::default(),
                watched_from: Mutex::default(),
            })
        };
        let cluster = Arc::new(FakeCluster(healths.iter().map(member).collect()));
        let endpoints = (0..healths.len()).map(|number| Endpoint::new(&format!("unix:{number}"))).collect();
        (cluster.clone(), Channel::new(endpoints, cluster, ConnectionOptions::default()))
    }

    /// Starts well members behind slow links.
    pub(crate) fn distant(size: usize, round_trip: Duration) -> (Arc<FakeCluster>, Channel) {
        let (cluster, channel) = FakeCluster::start(&vec![MemberHealth::Well; size], 100);
        cluster.0.iter().for_each(|member| *lock(&member.round_trip) = Some(round_trip));
        (cluster, channel)
    }

    /// Starts well members, and waits until each has served a call.
    pub(crate) async fn connected(size: usize) -> (Arc<FakeCluster>, Channel) {
        let (cluster, channel) = FakeCluster::start(&vec![MemberHealth::Well; size], 100);
        while cluster.count("Range").contains(&0) {
            get(&channel).await.expect("all are well");
        }
        cluster.0.iter().for_each(|member| lock(&member.calls).clear());
        (cluster, channel)
    }

    /// Starts two well members behind one endpoint, and connects to the first. The next dial reaches the second.
    pub(crate) async fn balanced() -> (Arc<FakeCluster>, Channel) {
        let (cluster, _) = FakeCluster::start(&[MemberHealth::Well; 2], 100);
        let channel = cluster.through_balancer();
        channel.connect().await.expect("it is well");
        (cluster, channel.with_retry_timeout(Duration::from_secs(10)))
    }

    /// Returns a channel whose only endpoint leads to the member with the fewest connections so far.
    pub(crate) fn through_balancer(self: &Arc<Self>) -> Channel {
        let options = ConnectionOptions::default().with_balanced_endpoints();
        Channel::new(vec![Endpoint::new("unix:balancer")], self.clone(), options)
    }

    pub(crate) fn count(&self, method: &str) -> Vec<usize> {
        self.0
            .iter()
            .map(|member| lock(&member.calls).iter().filter(|call| *call == method).count())
            .collect()
    }

    pub(crate) fn set(&self, member: usize, health: MemberHealth) {
        self.0[member].health.send_replace(health);
    }
}

impl Dialer for FakeCluster {
    fn dial<'a>(
        &'a self,
        to: &'a Endpoint,
        _: Option<SocketAddr>,
        _: &'a str,
    ) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        let member = match &to.name()["unix:".len()..] {
            "balancer" => {
                self.0.iter().min_by_key(|member| *lock(&member.connections)).expect("a member").clone()
            }
            number => self.0[number.parse::<usize>().expect("a number")].clone(),
        };
        Box::pin(async move {
            let listener = *lock(&member.listener);
            if listener == MemberHealth::Frozen {
                return pending().await;
            }
            if *member.health.borrow() == MemberHealth::Down || listener == MemberHealth::Down {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            *lock(&member.connections) += 1;
            let round_trip = *lock(&member.round_trip);
            let (client, server) =
                tokio::io::duplex(if round_trip.is_some() { BUFFER_BYTES as usize } else { 1 << 16 });
            tokio::spawn(member.run(server));
            let Some(round_trip) = round_trip else { return Ok(Box::new(client) as Box<dyn Io>) };
            sleep(round_trip).await;
            let (client_end, link_end) = tokio::io::duplex(BUFFER_BYTES as usize);
            let (from_client, to_client) = tokio::io::split(link_end);
            let (from_member, to_member) = tokio::io::split(client);
            tokio::spawn(carry(from_client, to_member, round_trip / 2));
            tokio::spawn(async move {
                // The member accepts the connection when the last packet of the handshake has arrived.
                sleep(round_trip / 2).await;
                carry(from_member, to_client, round_trip / 2).await
            });
            Ok(Box::new(client_end) as Box<dyn Io>)
        })
    }
}

/// One direction of a slow link.
async fn carry(
    mut from: ReadHalf<DuplexStream>,
    mut to: WriteHalf<DuplexStream>,
    delay: Duration,
) -> Option<()> {
    let (departures, mut arrivals) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    tokio::spawn(async move {
        while let Some((arrives_at, part)) = arrivals.recv().await {
            sleep_until(arrives_at).await;
            to.write_all(&part).await.ok()?;
        }
        to.shutdown().await.ok()
    });
    let mut buffer = [0; 4096];
    while let len @ 1.. = from.read(&mut buffer).await.ok()? {
        sleep(Duration::from_secs_f64(len as f64 / SLOW_LINK_BYTES_PER_S)).await;
        departures.send((Instant::now() + delay, buffer[..len].to_vec())).ok()?;
    }
    Some(())
}

impl FakeMember {
    pub(crate) async fn run(self: Arc<Self>, io: DuplexStream) {
        let mut health = self.health.subscribe();
        let mut serving = Box::pin(self.clone().serve(io));
        let stop = async {
            *health
                .wait_for(|now| [MemberHealth::Down, MemberHealth::Frozen].contains(now))
                .await
                .expect("it lives")
        };
        tokio::select! {
            biased;
            stopped = stop => if stopped == MemberHealth::Frozen { pending::<()>().await },
            _ = &mut serving => {}
        }
    }

    async fn serve(self: Arc<Self>, io: DuplexStream) -> Result<(), h2::Error> {
        let mut builder = h2::server::Builder::new();
        builder.initial_window_size(BUFFER_BYTES).initial_connection_window_size(BUFFER_BYTES);
        let mut connection = builder.max_concurrent_streams(self.streams_max).handshake(io).await?;
        while let Some((request, respond)) = connection.accept().await.transpose()? {
            tokio::spawn(self.clone().respond(request, respond));
        }
        Ok(())
    }

    async fn respond(
        self: Arc<Self>,
        mut request: Request<RecvStream>,
        mut respond: SendResponse<Bytes>,
    ) -> Result<(), h2::Error> {
        let method = request.uri().path().rsplit('/').next().expect("a method").to_owned();
        if method != "Check" {
            lock(&self.calls).push(method.clone());
        }
        if request.headers().contains_key("host") {
            respond.send_reset(h2::Reason::PROTOCOL_ERROR);
            return Ok(());
        }
        while method == "Put" && request.body_mut().data().await.transpose()?.is_some() {}
        let (health, token) = (*self.health.borrow(), lock(&self.token).clone());
        let sent_token = request.headers().get("token").map(|token| token.to_str().expect("text"));
        let mut message = Vec::new();
        let error = match health {
            _ if method == "Check" => None,
            MemberHealth::Refusing => {
                respond.send_reset(h2::Reason::REFUSED_STREAM);
                return Ok(());
            }
            MemberHealth::Leaderless if request.headers().contains_key("hasleader") => {
                Some(errors::NO_LEADER)
            }
            MemberHealth::Leaderless => pending().await,
            MemberHealth::Restored if sent_token.is_some() && sent_token != token.as_deref() => {
                pending().await
            }
            MemberHealth::Failing(error) | MemberHealth::FailingLate(error) => Some(error),
            MemberHealth::Slow(time) => {
                sleep(time).await;
                None
            }
            MemberHealth::SlowWatches(time) if method == "Watch" => {
                sleep(time).await;
                None
            }
            MemberHealth::AheadOfItsWatches => {
                let frame = request.body_mut().data().await.expect("a request")?;
                let first = pb::WatchRequest::decode(&frame[5..]).expect("a whole one").request_union;
                let Some(pb::watch_request::RequestUnion::CreateRequest(create)) = first else {
                    panic!("{first:?}")
                };
                lock(&self.watched_from).push(create.start_revision);
                let header = Some(pb::ResponseHeader { revision: 100, ..Default::default() });
                message = pb::WatchResponse { header, watch_id: -1, ..Default::default() }.encode_to_vec();
                None
            }
            MemberHealth::Replaying => {
                let pairs = (1..=3).map(|mod_revision| KeyValue { mod_revision, ..Default::default() });
                let events = pairs.map(|pair| Event { kv: Some(pair), ..Default::default() }).collect();
                message = pb::WatchResponse { events, ..Default::default() }.encode_to_vec();
                None
            }
            MemberHealth::AtRevision { applied, committed } => {
                let header = |revision| Some(pb::ResponseHeader { revision, ..Default::default() });
                message = if method == "Watch" {
                    pb::WatchResponse { header: header(applied), created: true, ..Default::default() }
                        .encode_to_vec()
                } else {
                    pb::RangeResponse { header: header(committed), ..Default::default() }.encode_to_vec()
                };
                None
            }
            _ if method == "Range" => {
                let pair = KeyValue { value: vec![0; *lock(&self.value_bytes)].into(), ..Default::default() };
                message = pb::RangeResponse { kvs: vec![pair], ..Default::default() }.encode_to_vec();
                None
            }
            _ if method == "Authenticate" => {
                message =
                    pb::AuthenticateResponse { header: None, token: token.expect("a token") }.encode_to_vec();
                None
            }
            // This is how etcd 3.5.1 refuses an expired token.
            _ if method == "Watch" && token.as_deref() != sent_token => {
                let cancel_reason = errors::CANCEL_PERMISSION_DENIED.text.to_owned();
                message =
                    pb::WatchResponse { canceled: true, cancel_reason, ..Default::default() }.encode_to_vec();
                None
            }
            _ => (token.is_some() && token.as_deref() != sent_token).then_some(errors::INVALID_AUTH_TOKEN),
        };
        let mut trailers = HeaderMap::new();
        error
            .map_or(Status::ok(""), |error| Status::new(Code::from(error.code as i32), error.text))
            .add_header(&mut trailers)
            .expect("a status");
        if error.is_some() && matches!(health, MemberHealth::FailingLate(_)) {
            return respond.send_response(Response::new(()), false)?.send_trailers(trailers);
        }
        if error.is_some() {
            let mut response = Response::new(());
            *response.headers_mut() = trailers;
            return respond.send_response(response, true).map(drop);
        }
        let mut body = respond.send_response(Response::new(()), false)?;
        let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        body.send_data(frame.repeat(if health == MemberHealth::Replaying { 2 } else { 1 }).into(), false)?;
        if method == "Watch" && health != MemberHealth::AheadOfItsWatches {
            return std::future::poll_fn(|cx| body.poll_reset(cx)).await.map(drop);
        }
        body.send_trailers(trailers)
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics under this lock")
}

pub(crate) async fn get(channel: &Channel) -> Result<(), Status> {
    KvClient::new(channel.clone()).range(pb::RangeRequest::default()).await.map(drop)
}

pub(crate) async fn put(channel: &Channel) -> Result<(), Status> {
    KvClient::new(channel.clone()).put(pb::PutRequest::default()).await.map(drop)
}

pub(crate) async fn watch(channel: &Channel) -> tonic::Streaming<pb::WatchResponse> {
    let requests = stream::iter([pb::WatchRequest::default()]).chain(stream::pending());
    let mut responses =
        WatchClient::new(channel.clone()).watch(requests).await.expect("a stream").into_inner();
    responses.message().await.expect("its first response");
    responses
}

pub(crate) fn with_password(channel: &Channel) -> Channel {
    channel.with_credentials(Credentials::Password { user: "u".into(), password: "p".into() })
}
