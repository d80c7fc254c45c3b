// SPDX-License-Identifier: Apache-2.0
//! `defrag --erase`: removes every trace of compacted values from the files of the members.
//!
//! Owns      the account of which members are erased, and of the copies that are left.
//! Holds     the exit code is 0 only if every member of the cluster has reported an erasure and no copy.
//! Never     compacts, or deletes a copy.

use super::{Invocation, endpoint::selected_endpoints};
use crate::{
    connect::{Client, Connector, Endpoint},
    failure::{Failure, Outcome},
    flags::{FlagSpec, switch},
    print,
    text::duration,
};
use cairn_insight::{EraseRequest, EraseResponse};
use cairn_proto::etcdserverpb as pb;
use std::time::{Duration, Instant};
use tonic::{Code, Response, Status};

const PROBE_EVERY: Duration = Duration::from_secs(5);

pub(crate) const ERASE: FlagSpec =
    switch("erase", "also remove every trace of compacted values from the members' files");

pub(super) async fn erase(call: Invocation) -> Outcome {
    if call.values.is_set("data-dir") {
        return Err(Failure::usage("--erase needs running members: leave out --data-dir"));
    }
    let (connector, endpoints) = selected_endpoints(&call).await?;
    let mut reports = Vec::new();
    for endpoint in &endpoints {
        let since = Instant::now();
        let name = endpoint.name();
        eprintln!("Erasing member[{name}]. This reads its whole store.");
        match erase_member(&call, &connector, endpoint).await {
            Ok(report) => {
                print::line(format!("Finished erasing member[{name}]. took {}", duration(since.elapsed())))?;
                for copy in &report.copies {
                    eprintln!("Not erased: the copy {copy} at member[{name}]. Remove it yourself.");
                }
                reports.push(report);
            }
            Err(failure) => eprintln!("Failed to erase member[{name}]. ({failure})"),
        }
    }
    // The list is read last, so that it has a member that joined meanwhile with a store from before the erasure.
    let client = connector.connect().await?;
    let request = pb::MemberListRequest { linearizable: true };
    let mut members = client.read(async || client.cluster().member_list(request).await).await?.members;
    members.retain(|member| reports.iter().all(|report| report.member_id != member.id));
    for member in &members {
        let name = if member.name.is_empty() { "unstarted" } else { &member.name };
        eprintln!("Not erased: member {:x} ({name}).", member.id);
    }
    if !members.is_empty() && reports.len() < endpoints.len() {
        return Err(Failure::error("the erasure is incomplete: fix the errors above, and run it again"));
    }
    if !members.is_empty() {
        return Err(Failure::error(
            "the erasure is incomplete: run it with --cluster while all members are up",
        ));
    }
    if reports.iter().any(|report| !report.copies.is_empty()) {
        return Err(Failure::error(
            "the erasure is incomplete: the copies named above may still have the values",
        ));
    }
    print_result(&reports)
}

fn print_result(reports: &[EraseResponse]) -> Outcome {
    let compacted = reports.iter().map(|report| report.compact_revision).min().unwrap_or_default();
    let revision = reports.iter().map(|report| report.revision).max().unwrap_or_default();
    if compacted <= 0 {
        return Err(Failure::error(format!(
            "the history still has every value: run `cairnctl compact {revision}`, and then this command again"
        )));
    }
    print::line(format!("Values that were deleted or replaced up to revision {compacted} are erased."))?;
    if revision > compacted {
        print::line(format!("The history up to revision {revision} keeps later ones until a compaction."))?;
    }
    Ok(())
}

async fn erase_member(
    call: &Invocation,
    connector: &Connector,
    endpoint: &Endpoint,
) -> Outcome<EraseResponse> {
    let client = connector.connect_to(endpoint).await?;
    // The time depends on the plain size of the store, which no client knows. The member bounds each of its waits.
    let report = if call.values.is_set("command-timeout") {
        client.soon(request_erasure(&client)).await?
    } else {
        tokio::select! {
            report = request_erasure(&client) => report?.into_inner(),
            failure = until_silent(&client) => return Err(failure),
        }
    };
    report.ok_or_else(|| {
        Failure::error("an erasure needs Cairn 0.4.0 or later, and a member's own endpoint, not a proxy's")
    })
}

/// Returns `None` if the server does not know the call.
async fn request_erasure(client: &Client) -> Result<Response<Option<EraseResponse>>, Status> {
    match client.history().erase(EraseRequest::default()).await {
        Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
        answer => Ok(answer?.map(Some)),
    }
}

/// Returns once the member no longer answers, so that an unresponsive one does not hold up the others.
async fn until_silent(client: &Client) -> Failure {
    loop {
        if let Err(failure) = client.soon(client.maintenance().status(pb::StatusRequest {})).await {
            return failure;
        }
        tokio::time::sleep(PROBE_EVERY).await;
    }
}
