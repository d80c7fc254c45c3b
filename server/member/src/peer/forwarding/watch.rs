// SPDX-License-Identifier: Apache-2.0
//! A client's Watch stream, whose watchers move to a peer while this member forwards, and back afterwards.
//!
//! Ending the stream would be simpler. But not every client resumes it, and one that does starts at its last event, which
//! may be compacted by then.
//!
//! Owns      where the watchers are.
//! Holds     all responses of one place reach the client before the first of the next.
//! Never     hides the loss of the peer: the stream then ends as it does when a member stops.

use super::{
    caller,
    remote_watch::{RemoteEvent, RemoteWatch},
};
use crate::{
    peer::transport::forwarding::{DetachedWatchers, ForwardedWatch, WatchInput},
    service::watch::WatchStream,
    state::shared::SharedState,
    types::ClientContext,
};
use cairn_core::RpcError;
use cairn_host::net::dormant::Dormant;
use cairn_proto::{errors, serve::WatchResponse};
use futures_util::future::{BoxFuture, OptionFuture};
use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::sleep;

/// A stream that no peer has taken stays here for at least this long.
const RETRY: Duration = Duration::from_secs(1);

/// What has happened on a [`MovableWatch`].
pub enum WatchEvent {
    /// The watchers have accepted the input.
    Taken,
    Response(WatchResponse),
    Ended(RpcError),
}

enum Place {
    /// The future says when to leave.
    Here(WatchStream, Dormant<BoxFuture<'static, ()>>),
    /// The outbox still has responses.
    Leaving(WatchStream, DetachedWatchers),
    Moving(BoxFuture<'static, Place>),
    Away(Box<RemoteWatch>),
    Ended,
}

#[derive(Clone)]
pub(crate) struct WatchOwner {
    pub shared: Arc<SharedState>,
    pub client: ClientContext,
    pub address: Arc<str>,
}

pub struct MovableWatch {
    owner: WatchOwner,
    place: Place,
    is_forwarded: Arc<AtomicBool>,
}

impl MovableWatch {
    /// `is_forwarded` will say whether the stream does without this member's progress.
    pub(crate) fn open(owner: WatchOwner, is_forwarded: Arc<AtomicBool>) -> MovableWatch {
        let mut watch = MovableWatch { owner, place: Place::Ended, is_forwarded };
        if watch.owner.shared.cluster.routing.is_local() {
            watch.is_forwarded.store(false, Relaxed);
            watch.place = watch.owner.stay(watch.owner.open_stream());
        } else {
            // A watcher that starts now must not start at this member's old revision.
            watch.begin_move(DetachedWatchers::default());
        }
        watch
    }

    /// Returns the next response, if there is one already.
    #[inline]
    pub fn ready(&self) -> Option<WatchResponse> {
        let Place::Here(stream, _) = &self.place else { return None };
        stream.ready()
    }

    /// The caller may drop this future. The watchers then have not seen `input`.
    pub async fn next(&mut self, input: Option<&WatchInput>) -> WatchEvent {
        loop {
            match &mut self.place {
                Place::Here(stream, departure) => {
                    let taking = input.map(|input| stream.take(&self.owner.client, input));
                    tokio::select! {
                        response = stream.next() => {
                            return response.map_or_else(|| WatchEvent::Ended(stream.end_reason()), WatchEvent::Response);
                        }
                        Some(()) = OptionFuture::from(taking) => return WatchEvent::Taken,
                        () = departure => {}
                    }
                    self.leave();
                }
                Place::Leaving(stream, watchers) => {
                    if let Some(response) = stream.ready() {
                        return WatchEvent::Response(response);
                    }
                    let watchers = mem::take(watchers);
                    self.begin_move(watchers);
                }
                Place::Moving(arrival) => self.place = arrival.await,
                Place::Away(remote) => match Box::pin(remote.next(input)).await {
                    RemoteEvent::Taken => return WatchEvent::Taken,
                    RemoteEvent::Response(response) => return WatchEvent::Response(response),
                    RemoteEvent::Returned(watchers) => self.begin_move(watchers),
                    RemoteEvent::Broken => self.place = Place::Ended,
                },
                Place::Ended => return WatchEvent::Ended(errors::STOPPED),
            }
        }
    }

    fn leave(&mut self) {
        let Place::Here(stream, _) = mem::replace(&mut self.place, Place::Ended) else {
            unreachable!("only watchers that are here can leave");
        };
        self.place = match stream.detach() {
            Some(watchers) => Place::Leaving(stream, watchers),
            None => self.owner.stay(stream),
        };
    }

    fn begin_move(&mut self, watchers: DetachedWatchers) {
        self.is_forwarded.store(true, Relaxed);
        self.place =
            Place::Moving(Box::pin(self.owner.clone().find_place(watchers, self.is_forwarded.clone())));
    }
}

impl WatchOwner {
    pub(crate) fn open_stream(&self) -> WatchStream {
        let stream = WatchStream::open(self.shared.clone(), self.client.clone());
        stream.set_address(self.address.clone());
        stream
    }

    fn stay(&self, stream: WatchStream) -> Place {
        let routing = &self.shared.cluster.routing;
        let pause = routing.upstream().map(|_| sleep(RETRY));
        let upstream = routing.wait_for_upstream();
        let departure = async {
            OptionFuture::from(pause).await;
            upstream.await;
        };
        Place::Here(stream, Dormant::new(Box::pin(departure)))
    }

    /// Waits until a peer takes the watchers, or this member has come as far as they have.
    async fn find_place(self, watchers: DetachedWatchers, is_forwarded: Arc<AtomicBool>) -> Place {
        let caller = caller::describe(&self.shared.auth, &self.client.caller, &self.address);
        let watch = ForwardedWatch { caller, watchers };
        while !self.shared.life.is_ended() {
            let remote = RemoteWatch::open(&self.shared, &watch).await;
            is_forwarded.store(remote.is_some(), Relaxed);
            if let Some(remote) = remote {
                return Place::Away(Box::new(remote));
            }
            let stream = self.open_stream();
            if stream.attach(&watch.watchers).await {
                return self.stay(stream);
            }
        }
        Place::Ended
    }
}
