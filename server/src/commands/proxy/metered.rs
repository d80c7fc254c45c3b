// SPDX-License-Identifier: Apache-2.0
//! Charges each call of the gRPC proxy to its client's share of the memory budget.
//!
//! Owns      the reservations of requests, of what a member may send ahead, and of responses that are not read yet.
//! Holds     1. a request is received only after its announced length is reserved, and must not stall;
//!           2. a call that ends by itself waits for its memory. One that may last for ever is refused without it;
//!           3. a call reserves for its request first and for its response second, and never waits in the other order.
//! Never     decodes a message.

use bytes::Bytes;
use cairn_host::{
    memory::{Account, MemoryPool, Reservation},
    net::transport::{
        body::{ResponseBody, WhenUnread},
        response_memory::FREE_BYTES,
        stall::StallTimer,
        upload::IncomingBody,
    },
};
use cairn_json::HEAD_BYTES;
use cairn_proto::{
    methods::MethodKind,
    policy::{Rpc, Stop},
};
use cairn_proxy::{MemoryGuard, MemoryShare, Proxy, STREAM_WINDOW_BYTES};
use futures_util::{future::BoxFuture, stream};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody};
use parking_lot::Mutex;
use std::{future::poll_fn, sync::Arc};
use tonic::Status;

/// A request is received, then decoded or rewritten, and then framed for the member.
const REQUEST_COPIES: usize = 3;
/// A request up to this size is part of its stream's memory.
const FREE_REQUEST_BYTES: usize = 1 << 10;
/// A client that holds more than this has a backlog.
const BACKLOG_BYTES: usize = 4 * STREAM_WINDOW_BYTES;

/// A client's share, as the crate `cairn-proxy` sees it.
pub(crate) struct ClientMemory {
    account: Account,
    /// What a member may send of a call's responses before the proxy asks for them.
    window: Mutex<Option<Reservation>>,
}

impl ClientMemory {
    pub(super) fn new(account: Account, window: Option<Reservation>) -> Arc<ClientMemory> {
        Arc::new(ClientMemory { account, window: Mutex::new(window) })
    }
}

impl MemoryShare for ClientMemory {
    fn reserve_response(&self, bytes: usize) -> BoxFuture<'_, MemoryGuard> {
        // The call must not wait for a pool of which it holds a part. So its window moves to another one.
        if let Some(window) = &mut *self.window.lock() {
            *window = self.account.charge(MemoryPool::Windows, window.bytes());
        }
        Box::pin(
            async move { Box::new(self.account.reserve(MemoryPool::Responses, bytes).await) as MemoryGuard },
        )
    }

    fn try_reserve_response(&self, bytes: usize) -> Option<MemoryGuard> {
        Some(Box::new(self.account.try_reserve(MemoryPool::Responses, bytes)?))
    }

    fn has_backlog(&self) -> bool {
        self.account.used(MemoryPool::Responses) > BACKLOG_BYTES
    }

    fn try_reserve_watcher(&self, bytes: usize) -> Option<MemoryGuard> {
        Some(Box::new(reserve_for_stream(&self.account, bytes).ok()?))
    }
}

fn reserve_for_stream(account: &Account, bytes: usize) -> Result<Reservation, Status> {
    account.try_reserve(MemoryPool::Streams, bytes).ok_or_else(|| refuse_stream(account))
}

fn refuse_stream(account: &Account) -> Status {
    account.count_rejection(MemoryPool::Streams);
    Status::resource_exhausted(
        "this client has used up its share of the proxy's memory budget: close streams, or raise the proxy's \
         --memory-budget-bytes",
    )
}

/// Passes on a call. `bytes_max` is the size of the largest request.
pub(super) async fn call(
    proxy: &Proxy,
    account: Account,
    rpc: Rpc,
    bytes_max: usize,
    request: Request<IncomingBody>,
) -> Result<Response<ResponseBody>, Status> {
    let (head, upload) = request.into_parts();
    let mut reader = RequestReader { upload, account: account.clone(), bytes_max, reservation: None };
    let (requests, _request_memory) = if rpc.method().kind == MethodKind::BidiStream {
        (reader.into_stream(), None)
    } else {
        let frame = reader.next(Some(StallTimer::start())).await?;
        (tonic::body::Body::new(Full::new(frame)), reader.reservation.take())
    };
    let mut window = None;
    let mut stream_window = None;
    let mut when_unread = WhenUnread::End;
    // A call that a stop has to end may last for ever.
    let is_endless = matches!(rpc.policy().stop, Stop::Ends | Stop::Redirects);
    match rpc {
        // Each watcher reserves for itself.
        Rpc::Watch => when_unread = WhenUnread::Wait,
        // The response is about as large as the request.
        Rpc::Lock | Rpc::Campaign => {}
        _ if is_endless && rpc.method().kind != MethodKind::Unary => {
            stream_window = Some(reserve_for_stream(&account, STREAM_WINDOW_BYTES)?);
            when_unread = WhenUnread::Wait;
        }
        _ => window = Some(account.reserve(MemoryPool::Responses, STREAM_WINDOW_BYTES).await),
    }
    let memory = ClientMemory::new(account.clone(), window);
    let response = proxy.serve_within(Request::from_parts(head, requests), memory.clone()).await;
    Ok(counted(account, response, (memory, stream_window), when_unread))
}

/// Passes on the metrics of a member.
pub(crate) async fn member_page(proxy: &Proxy, account: Account, path: &str) -> Response<ResponseBody> {
    // As on a member, a connection that holds nothing gets a page at once.
    let window = match account.used(MemoryPool::Responses) {
        0 => account.charge(MemoryPool::Responses, STREAM_WINDOW_BYTES),
        _ => account.reserve(MemoryPool::Responses, STREAM_WINDOW_BYTES).await,
    };
    counted(account, proxy.page(path).await, window, WhenUnread::Wait)
}

/// Counts each large piece of a response until it is sent, and keeps `held` until the response ends.
fn counted(
    account: Account,
    response: Response<tonic::body::Body>,
    held: impl Send + 'static,
    when_unread: WhenUnread,
) -> Response<ResponseBody> {
    if http_body::Body::is_end_stream(response.body()) {
        return response.map(ResponseBody::from);
    }
    let count = move |frame: Frame<Bytes>| {
        let _lives_with_the_body = &held;
        frame.map_data(|piece| match piece.len() {
            ..=FREE_BYTES => piece,
            len => account.charge(MemoryPool::Responses, len).attach(piece),
        })
    };
    response.map(|body| {
        ResponseBody::from(tonic::body::Body::new(body.map_frame(count))).when_unread(when_unread)
    })
}

struct RequestReader {
    upload: IncomingBody,
    account: Account,
    bytes_max: usize,
    /// The memory of the last message.
    reservation: Option<Reservation>,
}

impl RequestReader {
    /// Returns the next message with its header, or as much as shows what is wrong with it. Returns nothing after
    /// the last one. Without `stall` the client may be silent until the message begins.
    async fn next(&mut self, mut stall: Option<StallTimer>) -> Result<Bytes, Status> {
        self.reservation = None;
        let mut frame = Vec::new();
        self.fill(&mut frame, HEAD_BYTES, &mut stall).await?;
        let Some(&[flag, a, b, c, d]) = frame.first_chunk() else { return Ok(frame.into()) };
        let len = u32::from_be_bytes([a, b, c, d]) as usize;
        if len <= self.bytes_max {
            let plain_len = if flag == 0 { len } else { self.bytes_max };
            if plain_len > FREE_REQUEST_BYTES {
                self.reservation =
                    Some(self.account.reserve(MemoryPool::Requests, REQUEST_COPIES * plain_len).await);
                stall = None;
            }
            frame.reserve_exact(len);
            self.fill(&mut frame, HEAD_BYTES + len, &mut stall).await?;
        }
        Ok(frame.into())
    }

    async fn fill(
        &mut self,
        frame: &mut Vec<u8>,
        len: usize,
        stall: &mut Option<StallTimer>,
    ) -> Result<bool, Status> {
        poll_fn(|context| {
            let polled = self.upload.poll_fill(context, frame, len);
            let may_be_silent = frame.is_empty() && stall.is_none();
            if polled.is_ready() || may_be_silent {
                return polled;
            }
            let stall = stall.get_or_insert_with(StallTimer::start);
            stall.poll_expired(context, frame.len(), self.reservation.as_ref()).map(Err)
        })
        .await
    }

    /// Returns the messages of a stream. tonic keeps a buffer for the largest one, so the stream pays for that too.
    fn into_stream(self) -> tonic::body::Body {
        let buffer = self.account.charge(MemoryPool::Streams, 0);
        let frames = stream::try_unfold((self, buffer), |(mut reader, mut buffer)| async move {
            let frame = reader.next(None).await?;
            let bytes = reader.reservation.take().map_or(0, |reservation| reservation.bytes());
            if !buffer.try_resize(bytes.max(buffer.bytes())) {
                return Err(refuse_stream(&reader.account));
            }
            Ok((!frame.is_empty()).then(|| (Frame::data(frame), (reader, buffer))))
        });
        tonic::body::Body::new(StreamBody::new(frames))
    }
}
