// SPDX-License-Identifier: Apache-2.0
//! `certificate rotate-ca --abort`: ends an unfinished CA rotation on the old CA.
//!
//! Owns      the order of the steps, and the warning about the CA that stays.
//! Holds     1. all progress is in the cluster, so the same command continues on any machine;
//!           2. no member loses its access, and without `--force` no client that the cluster knows of;
//!           3. exit code 0 means that the cluster has the old CA, and refuses the new one.
//! Never     begins a rotation, or undoes a finished one.

use super::{
    Invocation,
    rotate::{POLL_PAUSE, Rotation},
};
use crate::{
    failure::{Failure, FailureCode, Outcome, until_signal},
    json::Object,
};
use cairn_common::text::listed;
use cairn_core::registry::{ABORT_UNSUPPORTED, NOTHING_TO_ABORT};
use cairn_insight::{AuthorityFacts, Presence, RotationStep};
use std::time::{Duration, Instant};
use tokio::time::sleep;

const UNFINISHED: &str = "The cluster may still trust both CAs: run the same command again to go on.";
const EXPOSED: &str = "Warning: a machine that has left the cluster had the key of the CA that stays. Whoever has\n\
                       its disk can impersonate a member to your clients. To end that, run\n  \
                       cairnctl certificate rotate-ca";
const UNRECORDED: &str = "Warning: the CA that stays has signed certificates that the cluster cannot list or revoke,\n\
                          such as those of removed members. To end them, run\n  \
                          cairnctl certificate rotate-ca";

pub(super) async fn run(call: Invocation) -> Outcome {
    let rotation = Rotation::connect(&call).await?;
    let mut authority = rotation.step(RotationStep::None, "").await?;
    if authority.next_id.is_empty() && authority.aborted_ids.is_empty() {
        return Err(Failure::error(NOTHING_TO_ABORT.text));
    }
    if !authority.next_id.is_empty() {
        authority = take_step(&rotation, RotationStep::BeginAbort, &authority.next_id).await?;
    }
    if authority.is_aborting {
        let timeout = call.values.duration("wait-for");
        let finished =
            until_signal(finish(&rotation, &authority.next_id, timeout, call.values.switch("force")));
        authority = finished.await.map_err(|failure| match failure.code {
            FailureCode::Warning => failure,
            _ => failure.and_line(UNFINISHED),
        })?;
    }
    report_end(&rotation, &authority)
}

/// Returns the facts after a step of the abort of the rotation to `next_id`.
async fn take_step(rotation: &Rotation, step: RotationStep, next_id: &str) -> Outcome<AuthorityFacts> {
    let authority = match rotation.step(step, next_id).await {
        Err(failure) if failure.is(ABORT_UNSUPPORTED) => return Err(unsupported(rotation).await),
        result => result?,
    };
    let has_begun = step == RotationStep::BeginAbort && authority.is_aborting;
    let has_ended = authority.aborted_ids.iter().any(|id| id == next_id);
    // A member of version 0.3.0 ignores the step, and reports success.
    if has_begun || has_ended { Ok(authority) } else { Err(unsupported(rotation).await) }
}

/// Returns the refusal, with a line for each member that may be its cause.
async fn unsupported(rotation: &Rotation) -> Failure {
    let mut failure = Failure::error(ABORT_UNSUPPORTED.text);
    // The refusal is still the result if the members cannot be listed.
    let members = rotation.client.facts().await.map(|facts| facts.members).unwrap_or_default();
    for member in members {
        let cause = match member.presence() {
            Presence::Up if member.version == env!("CARGO_PKG_VERSION") => continue,
            Presence::Up => format!("runs {}", member.version),
            Presence::Older => "runs an older version".to_owned(),
            _ => "does not respond".to_owned(),
        };
        failure = failure.and_line(format!("  {} {cause}", member.name));
    }
    failure
}

async fn finish(
    rotation: &Rotation,
    next_id: &str,
    timeout: Duration,
    is_forced: bool,
) -> Outcome<AuthorityFacts> {
    let authority = wait_for_members(rotation, next_id, timeout).await?;
    // Another run may have finished the abort.
    if authority.next_id == next_id {
        rotation.check_clients(&authority, is_forced).await?;
    }
    take_step(rotation, RotationStep::FinishAbort, next_id).await
}

/// `--force` does not end this wait. A member whose peer certificate is from a dropped CA could never catch up.
async fn wait_for_members(rotation: &Rotation, next_id: &str, timeout: Duration) -> Outcome<AuthorityFacts> {
    let began = Instant::now();
    loop {
        let authority = rotation.step(RotationStep::None, "").await?;
        if authority.next_id == next_id && !authority.is_aborting {
            // This member has forgotten the abort, so its list of clients would be that of the rotation.
            return Err(unsupported(rotation).await);
        }
        if authority.next_id != next_id || authority.waiting_for.is_empty() {
            let fields = Object::new().optional("authority", &authority.id);
            rotation.report.event("members", fields, "All members have returned to the old CA.")?;
            return Ok(authority);
        }
        let names = listed(&Vec::from_iter(authority.waiting_for.iter().map(String::as_str)));
        if began.elapsed() >= timeout {
            return Err(Failure::error(format!(
                "{names} did not return to the old CA, and would be locked out: start or remove each member that \
                 is down, and see `cairnctl doctor`"
            )));
        }
        let fields = Object::new().field("members", &authority.waiting_for);
        rotation.report.status("waiting", fields, &format!("Waiting for {names}."))?;
        sleep(POLL_PAUSE).await;
    }
}

fn report_end(rotation: &Rotation, authority: &AuthorityFacts) -> Outcome {
    let dropped_id = authority.aborted_ids.first().map_or("", String::as_str);
    let mut text = format!(
        "The rotation is aborted. The cluster keeps the CA {}.\nIt refuses every certificate from the new CA {dropped_id}.",
        authority.id
    );
    if authority.admits_unrecorded {
        text += &format!("\n\n{UNRECORDED}");
    }
    if authority.is_exposed {
        text += &format!("\n\n{EXPOSED}");
    }
    let fields = Object::new()
        .optional("authority", &authority.id)
        .optional("dropped", dropped_id)
        .field("is_exposed", authority.is_exposed)
        .field("admits_unrecorded", authority.admits_unrecorded);
    rotation.report.event("aborted", fields, &text)
}
