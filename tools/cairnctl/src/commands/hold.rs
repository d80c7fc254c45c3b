// SPDX-License-Identifier: Apache-2.0
//! `lock` and `elect`: what only one can have at a time.
//!
//! Owns      what is printed of a holder, and the command that runs meanwhile.
//! Holds     1. what is held is given back on a signal and at the end of the command;
//!           2. the command does not outlive the lock, except under the name `etcdctl`.

use super::{Invocation, kv};
use crate::{
    child::{self, ChildEnd},
    connect::Client,
    failure::{Failure, FailureCode, Outcome},
    flags::{FlagSpec, number, switch},
    program::stands_in,
    raw,
};
use bytes::Bytes;
use cairn_cli::signals::StopSignals;
use cairn_client::{
    ElectionObserver, LeaseSession, SessionEnd,
    queue::{self, QueueHead},
};
use cairn_proto::etcdserverpb as pb;
use rustix::process::Pid;

pub(super) const LOCK: &[FlagSpec] = &[number("ttl", "10", "timeout for session").in_seconds()];
pub(crate) const ELECT: &[FlagSpec] = &[switch("listen", "observation mode").short('l')];
/// The time to live of a candidate's session, and of a lock's if `--ttl` is not positive.
const DEFAULT_TTL_S: i64 = 60;
/// The exit code of `lock` when a signal has killed its command.
const KILLED_STATUS: i32 = 255;

/// Catches signals from now on. The result waits until somebody wants the command to end.
pub(super) fn interrupted() -> Outcome<impl Future<Output = ()> + Unpin> {
    let mut signals = StopSignals::catch()?;
    Ok(Box::pin(async move {
        signals.recv().await;
    }))
}

/// Prints the pair of a key as `get` does.
async fn show(call: &Invocation, client: &Client, key: Bytes) -> Outcome {
    let request = pb::RangeRequest { key, ..pb::RangeRequest::default() };
    let response = client.soon(client.kv().range(request)).await?;
    if response.kvs.is_empty() {
        return Err(Failure::new(FailureCode::Error, "lock lost on init"));
    }
    kv::print_range(&call.printer, &response)
}

/// Begins a session, and waits for its turn. A wait that fails or is interrupted gives up its place.
async fn acquire(
    client: &Client,
    ttl_s: i64,
    (name, value): (&str, &str),
    mut stop: impl Future<Output = ()> + Unpin,
) -> Outcome<(LeaseSession, QueueHead)> {
    let canceled = || Failure::error("context canceled");
    let mut session = tokio::select! {
        session = LeaseSession::begin(&client.channel, ttl_s) => session?,
        () = &mut stop => return Err(canceled()),
    };
    let name = raw::bytes(name);
    let ownership = tokio::select! {
        ownership = queue::wait_until_first(&mut session, &name, raw::bytes(value).into()) => ownership.map_err(Failure::from),
        () = stop => Err(canceled()),
    };
    match ownership {
        Ok(ownership) => Ok((session, ownership)),
        Err(failure) => {
            // The lease expires by itself, and the cause of the failure is what the user needs.
            release(session).await.ok();
            Err(failure)
        }
    }
}

/// Ends a session. While no member answers that takes long, so another signal gives up.
async fn release(session: LeaseSession) -> Outcome<SessionEnd> {
    tokio::select! {
        ended = session.end() => Ok(ended?),
        () = interrupted()? => Err(Failure::error("context canceled: the key stays until its lease expires")),
    }
}

/// Prints the session's key, and holds it until a signal arrives.
async fn hold(
    call: &Invocation,
    client: &Client,
    (mut session, ownership): (LeaseSession, QueueHead),
    stop: impl Future<Output = ()>,
    expired: &str,
) -> Outcome {
    let printing = async {
        show(call, &client.with_long_timeout(), ownership.key).await?;
        std::future::pending().await
    };
    let held = tokio::select! {
        failed = printing => failed,
        () = stop => Ok(()),
        () = session.lost() => return Err(Failure::error(expired)),
    };
    let released = release(session).await;
    held.and(released.map(drop))
}

fn lost_lock(program: &str, survivors: &[Pid]) -> Failure {
    if survivors.is_empty() {
        let advice = "if the cluster was unreachable, raise --ttl";
        return Failure::error(format!("the lock was lost, so {program} was terminated: {advice}"));
    }
    let pids = Vec::from_iter(survivors.iter().map(|pid| pid.as_raw_nonzero().to_string())).join(", ");
    Failure::error(format!("the lock was lost, but a part of {program} still runs: end the processes {pids}"))
}

pub(super) async fn lock(call: Invocation) -> Outcome {
    let Some((name, command)) = call.arguments.split_first() else {
        return Err(Failure::arguments("lock takes a lock name argument and an optional command to execute"));
    };
    let client = call.client().await?;
    let mut stop = interrupted()?;
    let ttl_s = Some(call.values.number("ttl")).filter(|ttl_s| *ttl_s > 0).unwrap_or(DEFAULT_TTL_S);
    let (mut session, ownership) = acquire(&client, ttl_s, (name, ""), &mut stop).await?;
    let Some(program) = command.first() else {
        return hold(&call, &client, (session, ownership), stop, "session expired").await;
    };
    let key = String::from_utf8_lossy(&ownership.key).into_owned();
    let environment = [("ETCD_LOCK_KEY", key), ("ETCD_LOCK_REV", ownership.revision.to_string())];
    let lost = async {
        // etcdctl lets the command run on.
        if stands_in() {
            std::future::pending::<()>().await;
        }
        session.wait_until_lost(&ownership).await;
    };
    let ran = match child::run_until(command, environment, lost).await {
        Ok(ChildEnd::Exited(status)) => Ok(status),
        // The cluster may be out of reach, so what is left of the lease expires by itself.
        Ok(ChildEnd::Terminated { survivors }) => return Err(lost_lock(program, &survivors)),
        Err(error) => Err(error),
    };
    let released = release(session).await;
    let status = ran.map_err(|error| Failure::new(FailureCode::Error, format!("{program}: {error}")))?;
    if !status.success() {
        // The status of the command is that of the lock, so that scripts see it.
        eprintln!("Error: {}", child::describe(status));
        std::process::exit(status.code().unwrap_or(KILLED_STATUS));
    }
    match released? {
        // etcdctl does not notice this.
        SessionEnd::Lost if !stands_in() => Err(Failure::error(
            "the lease ended while the command ran, so another may have had the lock: raise --ttl",
        )),
        _ => Ok(()),
    }
}

pub(super) async fn elect(call: Invocation) -> Outcome {
    let listen = call.values.switch("listen");
    let client = call.client().await?;
    let mut stop = interrupted()?;
    match call.arguments.as_slice() {
        [name] if listen => tokio::select! {
            lost = observe(&call, &client, name) => lost,
            () = stop => Ok(()),
        },
        [name, proposal] if !listen => {
            let held = acquire(&client, DEFAULT_TTL_S, (name, proposal), &mut stop).await?;
            hold(&call, &client, held, stop, "elect: session expired").await
        }
        [_] => Err(Failure::arguments("no proposal argument but -l not set")),
        [_, _] => Err(Failure::arguments("proposal given but -l is set")),
        _ => Err(Failure::arguments(
            "elect takes one election name argument and an optional proposal argument",
        )),
    }
}

async fn observe(call: &Invocation, client: &Client, name: &str) -> Outcome {
    let mut observer = ElectionObserver::new(&client.channel, &raw::bytes(name));
    loop {
        let leader = observer.next().await?;
        let kvs = leader.kv.into_iter().collect();
        kv::print_range(
            &call.printer,
            &pb::RangeResponse { header: leader.header, kvs, ..Default::default() },
        )?;
    }
}
