// SPDX-License-Identifier: Apache-2.0
//! The Cairn cluster that a live migration feeds.
//!
//! Owns      the calls of `cairnpb.Mirror/Step`, and the last standing that the cluster reported.
//! Never     repeats a step: after a failure the migration asks for the standing, and continues from there.

use super::sides::at_target;
use crate::{
    connect::Client,
    failure::{Failure, Outcome},
};
use cairn_core::mirror::{MirrorStatus, MirrorStep, PART_BYTES, StepRequest};
use cairn_proto::methods::MIRROR;
use hyper::http::uri::PathAndQuery;
use std::time::{Duration, Instant};
use tonic::{Code, Request, Status};

/// A step ends with the revision in which it reaches this size. So most steps need no parts.
pub const STEP_BYTES: usize = PART_BYTES * 3 / 4;

pub const NOT_CAIRN: &str = "cairn: this server takes no migration: --to must name Cairn";

pub struct TargetCluster {
    pub client: Client,
    pub mirror_status: MirrorStatus,
    /// The shortest time that a step has taken.
    pub latency: Option<Duration>,
}

impl TargetCluster {
    pub async fn new(client: Client) -> Outcome<TargetCluster> {
        Ok(TargetCluster {
            mirror_status: call(&client, StepRequest::default()).await?,
            client,
            latency: None,
        })
    }

    pub async fn cluster_id(&self) -> Outcome<u64> {
        Ok(self.client.now().await.map_err(at_target)?.cluster_id)
    }

    /// Fails if another command has opened the cluster meanwhile.
    pub async fn check_closed(&self) -> Outcome {
        let closed = call(&self.client, StepRequest::default()).await?.mirror.is_active();
        if closed { Ok(()) } else { Err(Failure::transient("another command has opened Cairn")) }
    }

    /// Makes the empty cluster a mirror of the cluster with the id `source`.
    pub async fn begin(&mut self, source: u64) -> Outcome {
        self.mirror_status.mirror.source = source;
        self.step(MirrorStep::Begin(())).await
    }

    pub async fn step(&mut self, step: MirrorStep) -> Outcome {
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
        if self.mirror_status.revision != to && self.mirror_status.mirror.is_active() {
            return Err(Failure::transient("another `migrate live` feeds the target too"));
        }
        Ok(())
    }
}

async fn call(client: &Client, request: StepRequest) -> Outcome<MirrorStatus> {
    let response = async {
        let mut grpc = client.grpc();
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let (path, codec) = (PathAndQuery::from_static(MIRROR.path), tonic_prost::ProstCodec::default());
        grpc.unary(Request::new(request), path, codec).await.map_err(|status| match status.code() {
            Code::Unimplemented => Status::unimplemented(NOT_CAIRN),
            _ => status,
        })
    };
    client.soon(response).await.map_err(at_target)
}
