// SPDX-License-Identifier: Apache-2.0
//! `defrag --erase`: removes every trace of compacted values from the files of the members.
//!
//! Owns      the account of which members are erased, and of the copies that are left.
//! Holds     1. the exit code is 0 only if every member of the cluster has reported an erasure and no copy;
//!           2. no member is erased while the history has an old value that the operator expects to be gone.
//! Never     compacts, or deletes a copy.

use super::{Invocation, endpoint::selected_endpoints};
use crate::{
    connect::{Client, Connector, Endpoint},
    failure::{Failure, Outcome},
    flags::{FlagSpec, number, switch},
    pairs::everything,
    print,
    source::{ChangeWatcher, compaction_between},
    text::duration,
};
use cairn_insight::{EraseRequest, EraseResponse};
use cairn_proto::etcdserverpb as pb;
use std::time::{Duration, Instant};
use tonic::{Code, Response, Status};

const PROBE_EVERY: Duration = Duration::from_secs(5);
/// How many bytes of the history are read at a time.
const CHANGES_BYTES: usize = 1 << 20;

pub(crate) const ERASE: FlagSpec =
    switch("erase", "also remove every trace of compacted values from the members' files");
pub(crate) const THROUGH: FlagSpec = number(
    "through",
    "0",
    "with --erase, the last revision whose deleted or replaced values must go; 0 is the current one",
);

pub(super) async fn erase(call: Invocation) -> Outcome {
    if !call.values.switch(ERASE.name) {
        return Err(Failure::usage("--through needs --erase"));
    }
    if call.values.is_set("data-dir") {
        return Err(Failure::usage("--erase needs running members: leave out --data-dir"));
    }
    let (connector, endpoints) = selected_endpoints(&call).await?;
    let client = connector.connect().await?;
    let history = check_history(&client, call.values.number(THROUGH.name)).await?;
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
    print_result(history)
}

/// How far the history is free of deleted and replaced values.
#[derive(Clone, Copy)]
struct CheckedHistory {
    clean_through: i64,
    revision: i64,
}

/// Refuses if a value that was deleted or replaced up to revision `through` can still be read at an old revision.
async fn check_history(client: &Client, through: i64) -> Outcome<CheckedHistory> {
    let key = everything(0).key;
    let revision = client.read_at(&key, 0).await?.revision;
    if !(0..=revision).contains(&through) {
        return Err(Failure::error(format!("--through needs a revision up to the current one, {revision}")));
    }
    let through = if through == 0 { revision } else { through };
    let compacted = compaction_between(client, &key, 1, revision).await?.unwrap_or(1);
    if let Some(first) = find_superseding_change(client, compacted, through).await? {
        return Err(Failure::error(format!(
            "the history still has deleted or replaced values, the first from revision {first}, so nothing was \
             erased. Run:\n  \
             cairnctl compact {through}\n  \
             cairnctl defrag --erase --cluster --through={through}\n\
             To keep the later history, give both commands the revision of your delete instead."
        )));
    }
    Ok(CheckedHistory { clean_through: through.max(compacted), revision })
}

/// Returns the first revision after `compacted`, and up to `through`, that has deleted or replaced a value.
async fn find_superseding_change(client: &Client, compacted: i64, through: i64) -> Outcome<Option<i64>> {
    if through <= compacted {
        return Ok(None);
    }
    let mut watcher = ChangeWatcher::after(client, everything(compacted)).await?;
    let mut reached = compacted;
    while reached < through {
        for change in watcher.next(CHANGES_BYTES).await? {
            reached = change.kv.mod_revision;
            let supersedes = change.delete || change.kv.version > 1;
            if supersedes && reached <= through {
                return Ok(Some(reached));
            }
        }
    }
    Ok(None)
}

fn print_result(CheckedHistory { clean_through, revision }: CheckedHistory) -> Outcome {
    print::line(format!("Values that were deleted or replaced up to revision {clean_through} are erased."))?;
    if revision > clean_through {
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
