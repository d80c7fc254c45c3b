// SPDX-License-Identifier: Apache-2.0
//! The Cairn cluster that a live migration feeds.
//!
//! Owns      the calls of `cairnpb.Mirror/Step`, and the last status that the cluster reported.
//! Holds     a command that only follows cannot keep a cut-over from its steps.
//! Never     retries a step that the cluster may have taken: the migration reads the status, and continues from there.

use super::sides::at_target;
use crate::{
    connect::Client,
    failure::{Failure, Outcome},
};
use cairn_core::mirror::{MirrorStatus, MirrorStep, OUT_OF_TURN, PART_BYTES, StepRequest};
use cairn_proto::methods::MIRROR;
use hyper::http::uri::PathAndQuery;
use std::time::{Duration, Instant};
use tonic::{Code, Request, Status};

/// A step ends with the revision in which it reaches this size. So most steps need no parts.
pub(super) const STEP_BYTES: usize = PART_BYTES * 3 / 4;

/// How often a cut-over tries a step that another command has overtaken.
const OVERTAKEN_STEPS_MAX: usize = 50;

pub(crate) const NOT_CAIRN: &str = "cairn: this server takes no migration: --to must name Cairn";

pub(super) struct TargetCluster {
    pub client: Client,
    pub mirror_status: MirrorStatus,
    /// The shortest time that a step has taken.
    pub latency: Option<Duration>,
    /// This command continues from wherever another one has brought the cluster.
    pub is_cutting_over: bool,
}

impl TargetCluster {
    pub(super) async fn new(client: Client) -> Outcome<TargetCluster> {
        Ok(TargetCluster {
            mirror_status: call(&client, StepRequest::default()).await?,
            client,
            latency: None,
            is_cutting_over: false,
        })
    }

    pub(super) async fn cluster_id(&self) -> Outcome<u64> {
        Ok(self.client.now().await.map_err(at_target)?.cluster_id)
    }

    /// Fails if another command has opened the cluster meanwhile.
    pub(crate) async fn check_closed(&self) -> Outcome {
        let closed = call(&self.client, StepRequest::default()).await?.mirror.is_active();
        if closed { Ok(()) } else { Err(Failure::transient("another command has opened Cairn")) }
    }

    /// Makes the empty cluster a mirror of the cluster with the id `source`.
    pub(super) async fn begin(&mut self, source: u64) -> Outcome {
        self.mirror_status.mirror.source = source;
        self.step(MirrorStep::Begin(())).await
    }

    pub(super) async fn step(&mut self, mut step: MirrorStep) -> Outcome {
        let needs_its_revision = matches!(step, MirrorStep::Leap(_) | MirrorStep::Open(()));
        if !self.is_cutting_over || needs_its_revision {
            return self.send(step).await;
        }
        for _ in 1..OVERTAKEN_STEPS_MAX {
            match self.send(step.clone()).await {
                Err(failure) if failure.is(OUT_OF_TURN) => {}
                sent => return sent,
            }
            self.mirror_status = call(&self.client, StepRequest::default()).await?;
            // The other command has copied some of these changes meanwhile.
            if let MirrorStep::Repeat(repeat) = &mut step {
                repeat.changes.retain(|change| change.kv.mod_revision > self.mirror_status.revision);
                if repeat.changes.is_empty() {
                    return Ok(());
                }
            }
        }
        self.send(step).await
    }

    async fn send(&mut self, step: MirrorStep) -> Outcome {
        let request = StepRequest {
            source: self.mirror_status.mirror.source,
            after: self.mirror_status.revision,
            step: Some(step),
        };
        let to = match &request.step {
            Some(MirrorStep::Leap(leap)) => leap.to,
            Some(MirrorStep::Repeat(repeat)) => {
                repeat.changes.last().map_or(request.after, |last| last.kv.mod_revision)
            }
            _ => request.after,
        };
        for part in request.in_parts() {
            let began = Instant::now();
            self.mirror_status = call(&self.client, part).await?;
            self.latency = Some(began.elapsed().min(self.latency.unwrap_or(Duration::MAX)));
        }
        let is_overtaken = self.is_cutting_over && self.mirror_status.revision > to;
        if self.mirror_status.revision != to && !is_overtaken && self.mirror_status.mirror.is_active() {
            return Err(Failure::transient("another `migrate live` feeds the target too"));
        }
        Ok(())
    }
}

async fn call(client: &Client, request: StepRequest) -> Outcome<MirrorStatus> {
    let response = async {
        let mut grpc = client.grpc();
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let path = PathAndQuery::from_static(MIRROR.path);
        let codec = tonic_prost::ProstCodec::default();
        grpc.unary(Request::new(request), path, codec).await.map_err(|status| match status.code() {
            Code::Unimplemented => Status::unimplemented(NOT_CAIRN),
            _ => status,
        })
    };
    client.soon(response).await.map_err(at_target)
}
