// SPDX-License-Identifier: Apache-2.0
//! Answers the other members during a takeover: Cairn's steps, and the calls of an etcd that is left.
//!
//! Owns      the acceptor's side of the agreement.
//! Holds     1. only the source serves data, and only from the decision until every member has a store;
//!           2. no answer makes an etcd exit. It would advise the deletion of its data, and may have a quorum again.
//! Never     takes in a message of etcd's Raft.

use super::{
    Takeover, in_thread,
    wire::{CopyPosition, HashResponse, PeerRequest, Report, Step, TAKEOVER_PATH},
};
use crate::ETCD_VERSION;
use cairn_host::net::transport::{body::ResponseBody, upload::IncomingBody};
use cairn_member::peer::transport::http::reply;
use cairn_takeover::Result;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use prost::Message as _;

const REQUEST_BYTES_MAX: usize = 1 << 20;
const OLD_CALLER: &str =
    "this member takes no part in a takeover with Cairn 0.3.0 or older: upgrade through 0.4.0\n";
/// etcd asks each peer for a stream at this path ten times per second.
const ETCD_STREAM_PATH: &str = "/raft/stream/";

pub(crate) fn is_peer_path(path: &str) -> bool {
    path == TAKEOVER_PATH || path.starts_with(ETCD_STREAM_PATH)
}

impl Takeover {
    pub(crate) async fn serve_peer(&self, request: Request<IncomingBody>) -> Response<ResponseBody> {
        if request.uri().path() != TAKEOVER_PATH {
            return refuse_etcd();
        }
        let body = Limited::new(request.into_body(), REQUEST_BYTES_MAX).collect().await;
        let Some(request) = body.ok().and_then(|body| PeerRequest::decode(body.to_bytes()).ok()) else {
            return reply(StatusCode::BAD_REQUEST, "error unmarshalling request\n");
        };
        if request.cluster_id != self.cluster_id {
            return reply(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch\n");
        }
        let attempt_id = self.attempt.lock().id;
        // Releases before 0.4.0 know no attempts, and would seal this member without a comparison.
        if request.attempt_id == 0 && attempt_id != 0 {
            return reply(StatusCode::PRECONDITION_FAILED, OLD_CALLER);
        }
        if let Some(id) = request.waiting_attempt_id {
            self.note_waiting_caller(id);
        }
        let encoded = match request.step {
            Some(Step::Fetch(position)) => return self.serve_page(position).await,
            Some(Step::Hash(scope)) => self
                .hash_files(scope)
                .await
                .map(|hashes| HashResponse { hash: hashes.map(|hashes| hashes.of_store) }.encode_to_vec()),
            _ if request.attempt_id != attempt_id => Ok(self.report().encode_to_vec()),
            step => self.take_step(step).await.map(|report| report.encode_to_vec()),
        };
        respond(encoded)
    }

    /// This member may be the only one that has compared the caller, so it must not wait for its next survey.
    fn note_waiting_caller(&self, attempt_id: u64) {
        let is_known = |(_, report): (_, &Report)| report.attempt_id == attempt_id && report.log.is_some();
        if !self.survey.borrow().reports().any(is_known) {
            self.survey_wanted.notify_one();
        }
    }

    async fn serve_page(&self, position: CopyPosition) -> Response<ResponseBody> {
        let is_source = self.origin().is_some_and(|origin| origin.source.member_id == self.member_id);
        let files = if is_source { self.files() } else { None };
        let Some(files) = files else {
            return reply(
                StatusCode::SERVICE_UNAVAILABLE,
                "this member does not have the newest log of etcd\n",
            );
        };
        let page = in_thread(move || files.page(position.revision, position.entry_count as usize)).await;
        respond(page.map(|page| page.encode_to_vec()))
    }

    /// Takes a step of this member or another one.
    pub(super) async fn take_step(&self, step: Option<Step>) -> Result<Report> {
        let is_granted = match step {
            _ if self.origin().is_some() => false,
            None | Some(Step::Fetch(_) | Step::Hash(_)) => false,
            Some(Step::Prepare(_) | Step::Accept(_)) if !self.may_promise() => false,
            Some(Step::Prepare(ballot)) => self.update(|record| record.acceptor.prepare(ballot)).await?,
            Some(Step::Accept(proposal)) => self.update(|record| record.acceptor.accept(&proposal)).await?,
            Some(Step::Decide(origin)) => self.decide(&origin).await.is_ok(),
        };
        Ok(Report { is_granted, ..self.report() })
    }

    /// A Raft log from another history must not become the origin, however long it is. A removed member has no vote.
    fn may_promise(&self) -> bool {
        let is_sealed = self.is_sealed();
        let survey = self.survey.borrow();
        let is_outsider = survey.is_ahead_of_etcd || survey.removal_obstacle(self.member_id).is_some();
        let may_seal = !is_outsider && survey.transport_obstacle.is_none();
        self.is_log_checked() && (is_sealed || may_seal)
    }

    pub(super) fn report(&self) -> Report {
        let record = self.record.borrow().clone().unwrap_or_default();
        let attempt = self.attempt.lock().clone();
        let is_comparing = record.origin.is_none() && !self.survey.borrow().has_compared_all();
        let early_hashes = self.early_hashes.lock().values().copied().collect();
        let accepted_ids = self.survey.borrow().accepted_ids();
        let skipping_ids = self.survey.borrow().skipping_ids();
        Report {
            skipping_ids,
            accepted_ids,
            auth: self.auth_digest,
            early_hashes,
            attempt_id: attempt.id,
            release: attempt.release,
            position: self.files().map(|files| files.position()),
            committed_bound: self.files().map(|files| files.committed_bound()),
            is_comparing,
            obstacle: self.obstacle().unwrap_or_default(),
            member_id: self.member_id,
            stage: self.stage().into(),
            log: self.files().filter(|_| self.may_promise()).map(|files| files.summary.clone()),
            acceptor: record.acceptor,
            origin: record.origin,
            arrived_ids: record.arrived_ids,
            is_granted: false,
            client_urls: self.options.advertise_client.clone(),
        }
    }
}

fn refuse_etcd() -> Response<ResponseBody> {
    let mut response = reply(StatusCode::SERVICE_UNAVAILABLE, "this member runs Cairn\n");
    // etcd looks at no status of a peer that seems older.
    response.headers_mut().insert("x-server-version", HeaderValue::from_static(ETCD_VERSION));
    response
}

fn respond(encoded: Result<Vec<u8>>) -> Response<ResponseBody> {
    match encoded {
        Ok(encoded) => Response::new(ResponseBody::plain(encoded)),
        Err(error) => reply(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}
