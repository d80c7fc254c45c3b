// SPDX-License-Identifier: Apache-2.0
//! Reaches a peer that this member cannot dial: the peer opens the TCP connection instead.
//!
//! A member sends a token over a connection that the peer has dialled. The peer opens another one, and writes a preface
//! and that token. Then the ends swap roles: the member is the client of TLS and HTTP, and the peer the server.
//!
//! Owns      the tokens, the preface, and the URLs that are reached in this way.
//! Holds     a callback replaces only TCP's handshake, so both ends check certificates and ids as on any connection.
//! Never     decides that a peer needs callbacks, or dials an address that a request names.

use super::wire::raw_frame;
use bytes::Bytes;
use parking_lot::Mutex;
use std::{collections::BTreeMap, io, net, sync::Arc};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::{mpsc, oneshot},
};

/// Neither TLS nor HTTP begins with its first byte.
pub const CALLBACK_PREFACE: &[u8; 16] = b"\xcacairn-callback1";
/// The maximum number of callbacks that wait at each step. Further ones wait for their turn.
pub(crate) const CALLBACKS_MAX: usize = 16;

pub(crate) type CallbackToken = [u8; 16];

/// The callbacks of a dialer and of its clones.
#[derive(Default)]
pub(super) struct CallbackTables {
    /// The URLs that are reached by callbacks. A [`CallbackRoute`] removes its entry, which refers back to the tables.
    routes: Mutex<BTreeMap<String, CallbackRequester>>,
    expected: Mutex<BTreeMap<CallbackToken, oneshot::Sender<net::TcpStream>>>,
}

/// Requests callbacks of one peer, over the newest connection on which it has offered them.
#[derive(Clone)]
pub(crate) struct CallbackRequester {
    tables: Arc<CallbackTables>,
    offer: Arc<Mutex<Option<mpsc::Sender<Bytes>>>>,
}

/// While this lives, new connections to its URL are callbacks, if the peer offers them.
pub(crate) struct CallbackRoute {
    tables: Arc<CallbackTables>,
    url: String,
}

/// Passes the connections that this member has opened for its peers to its own peer port.
#[derive(Clone, Debug)]
pub struct CallbackQueue(mpsc::Sender<net::TcpStream>);

struct ExpectedCallback<'a> {
    tables: &'a CallbackTables,
    token: CallbackToken,
}

impl CallbackTables {
    pub(super) fn new_requester(self: &Arc<Self>) -> CallbackRequester {
        CallbackRequester { tables: self.clone(), offer: Arc::default() }
    }

    pub(super) fn requester_for(&self, url: &str) -> Option<CallbackRequester> {
        self.routes.lock().get(url).cloned().filter(CallbackRequester::is_offered)
    }

    pub(super) async fn accept(&self, mut socket: TcpStream) -> io::Result<()> {
        let unexpected = || io::Error::other("nobody waits for this callback");
        let mut received = [CallbackToken::default(); 2];
        socket.read_exact(received.as_flattened_mut()).await?;
        let [preface, token] = received;
        if preface != *CALLBACK_PREFACE {
            return Err(unexpected());
        }
        let dialer = self.expected.lock().remove(&token).ok_or_else(unexpected)?;
        dialer.send(socket.into_std()?).map_err(|_| unexpected())
    }
}

impl CallbackRequester {
    /// Returns the frames to send to the peer. Its offer ends when the receiver is dropped.
    pub(crate) fn accept_offer(&self) -> mpsc::Receiver<Bytes> {
        let (sender, requests) = mpsc::channel(CALLBACKS_MAX);
        *self.offer.lock() = Some(sender);
        requests
    }

    pub(crate) fn is_offered(&self) -> bool {
        self.offer.lock().as_ref().is_some_and(|sender| !sender.is_closed())
    }

    pub(crate) fn route(&self, url: &str) -> CallbackRoute {
        self.tables.routes.lock().insert(url.to_owned(), self.clone());
        CallbackRoute { tables: self.tables.clone(), url: url.to_owned() }
    }

    /// Waits for a new connection from the peer. The caller limits the time.
    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        let ended = || io::Error::new(io::ErrorKind::NotConnected, "the peer's own connection has ended");
        let requests = self.offer.lock().clone().ok_or_else(ended)?;
        let mut token = CallbackToken::default();
        getrandom::fill(&mut token).map_err(|error| io::Error::other(error.to_string()))?;
        let (sender, socket) = oneshot::channel();
        self.tables.expected.lock().insert(token, sender);
        let _expected = ExpectedCallback { tables: &self.tables, token };
        requests.send(raw_frame(&token)).await.map_err(|_| ended())?;
        tokio::select! {
            Ok(socket) = socket => TcpStream::from_std(socket),
            () = requests.closed() => Err(ended()),
        }
    }
}

impl Drop for CallbackRoute {
    fn drop(&mut self) {
        self.tables.routes.lock().remove(&self.url);
    }
}

impl Drop for ExpectedCallback<'_> {
    fn drop(&mut self) {
        self.tables.expected.lock().remove(&self.token);
    }
}

impl CallbackQueue {
    pub fn channel() -> (CallbackQueue, mpsc::Receiver<net::TcpStream>) {
        let (sender, sockets) = mpsc::channel(CALLBACKS_MAX);
        (CallbackQueue(sender), sockets)
    }

    /// Answers a request with this new connection to its sender.
    pub(crate) async fn call_back(&self, mut socket: TcpStream, token: CallbackToken) -> io::Result<()> {
        socket.write_all(&[*CALLBACK_PREFACE, token].concat()).await?;
        self.0.send(socket.into_std()?).await.map_err(|_| io::Error::other("the peer port is closed"))
    }
}

impl PartialEq for CallbackQueue {
    fn eq(&self, other: &CallbackQueue) -> bool {
        self.0.same_channel(&other.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use tokio::net::TcpListener;

    async fn is_accepted(tables: &CallbackTables, token: CallbackToken) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let socket =
            TcpStream::connect(listener.local_addr().expect("it is bound")).await.expect("it listens");
        let (queue, _sockets) = CallbackQueue::channel();
        queue.call_back(socket, token).await.expect("the queue has room");
        tables.accept(listener.accept().await.expect("a connection").0).await.is_ok()
    }

    #[tokio::test]
    async fn a_token_works_once_and_only_while_its_dialer_waits() {
        let tables = Arc::<CallbackTables>::default();
        let requester = tables.new_requester();
        let mut requests = requester.accept_offer();
        let mut next_token = || *requests.try_recv().expect("a request").last_chunk().expect("a token");

        let mut waiting = Box::pin(requester.connect());
        assert!(waiting.as_mut().now_or_never().is_none());
        let token = next_token();
        assert!(!is_accepted(&tables, CallbackToken::default()).await);
        assert!(is_accepted(&tables, token).await);
        assert!(!is_accepted(&tables, token).await);
        waiting.await.expect("the connection");

        assert!(requester.connect().now_or_never().is_none());
        assert!(!is_accepted(&tables, next_token()).await);
    }

    #[tokio::test]
    async fn a_url_is_dialled_again_once_the_offer_has_ended() {
        let tables = Arc::<CallbackTables>::default();
        let requester = tables.new_requester();
        let requests = requester.accept_offer();
        let _route = requester.route("http://moved:2380");
        assert!(tables.requester_for("http://moved:2380").is_some());
        drop(requests);
        assert!(tables.requester_for("http://moved:2380").is_none());
        assert!(requester.connect().await.is_err());
    }
}
