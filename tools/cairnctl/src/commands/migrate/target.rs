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
use cairn_core::mirror::{PART_BYTES, Standing, Step, StepRequest};
use cairn_proto::methods::MIRROR;
use hyper::http::uri::PathAndQuery;
use tonic::{Code, Request, Status};

/// A step ends with the revision in which it reaches this size. So most steps need no parts.
pub const STEP_BYTES: usize = PART_BYTES * 3 / 4;

pub const NOT_CAIRN: &str = "cairn: this server takes no migration: --to must name Cairn";

pub struct Target {
    pub client: Client,
    pub standing: Standing,
}

impl Target {
    pub async fn new(client: Client) -> Outcome<Target> {
        Ok(Target { standing: call(&client, StepRequest::default()).await?, client })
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
        self.standing.mirror.source = source;
        self.step(Step::Begin(())).await
    }

    pub async fn step(&mut self, step: Step) -> Outcome {
        let request = StepRequest {
            source: self.standing.mirror.source,
            after: self.standing.revision,
            step: Some(step),
        };
        let to = match &request.step {
            Some(Step::Leap(leap)) => leap.to,
            Some(Step::Repeat(repeat)) => {
                repeat.changes.last().map_or(request.after, |last| last.kv.mod_revision)
            }
            _ => request.after,
        };
        for part in request.in_parts() {
            self.standing = call(&self.client, part).await?;
        }
        if self.standing.revision != to && self.standing.mirror.is_active() {
            return Err(Failure::transient("another `migrate live` feeds the target too"));
        }
        Ok(())
    }
}

async fn call(client: &Client, request: StepRequest) -> Outcome<Standing> {
    let answer = async {
        let mut grpc = client.grpc();
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let (path, codec) = (PathAndQuery::from_static(MIRROR.path), tonic_prost::ProstCodec::default());
        grpc.unary(Request::new(request), path, codec).await.map_err(|status| match status.code() {
            Code::Unimplemented => Status::unimplemented(NOT_CAIRN),
            _ => status,
        })
    };
    client.soon(answer).await.map_err(at_target)
}
