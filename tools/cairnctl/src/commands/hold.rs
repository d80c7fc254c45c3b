// SPDX-License-Identifier: Apache-2.0
//! `lock` and `elect`: what only one can have at a time.
//!
//! Owns      what is printed of a holder, and the command that runs meanwhile.
//! Holds     what is held is given back on a signal and at the end of the command.

use super::{Call, kv};
use crate::{
    child,
    connect::Client,
    failure::{Code, Failure, Outcome},
    flags::{Flag, number, switch},
    raw,
    session::Session,
};
use bytes::Bytes;
use cairn_proto::{etcdserverpb as pb, mvccpb::KeyValue, v3electionpb as election, v3lockpb as lock};
use tokio::signal::unix::{SignalKind, signal};

pub const LOCK: &[Flag] = &[number("ttl", "10", "timeout for session")];
pub const ELECT: &[Flag] = &[switch("listen", "observation mode").short('l')];
/// The time to live of a candidate's session.
const ELECT_TTL_S: i64 = 60;

/// Catches signals from now on. The result waits until somebody wants the command to end.
pub fn interrupted() -> Outcome<impl Future<Output = ()> + Unpin> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    Ok(Box::pin(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }))
}

/// Prints the pair of a key as `get` does.
async fn show(call: &Call, client: &Client, key: Bytes) -> Outcome {
    let request = pb::RangeRequest { key, ..pb::RangeRequest::default() };
    let answer = client.soon(client.kv().range(request)).await?;
    if answer.kvs.is_empty() {
        return Err(Failure::new(Code::Error, "lock lost on init"));
    }
    kv::print_range(&call.printer, &answer)
}

pub async fn lock(call: Call) -> Outcome {
    let Some((name, command)) = call.arguments.split_first() else {
        return Err(Failure::arguments("lock takes a lock name argument and an optional command to execute"));
    };
    let client = call.client().await?;
    let mut stop = interrupted()?;
    let mut session = Session::begin(&client, call.values.number("ttl")).await?;
    let request = lock::LockRequest { name: raw::bytes(name).into(), lease: session.lease };
    let mut locks = client.lock();
    let held = tokio::select! {
        held = locks.lock(request) => held?.into_inner(),
        () = &mut stop => {
            session.end().await?;
            return Err(Failure::new(Code::Error, "context canceled"));
        }
    };
    if let Some(program) = command.first() {
        let revision = held.header.map_or(0, |header| header.revision).to_string();
        let key = String::from_utf8_lossy(&held.key).into_owned();
        let run = child::run(command, [("ETCD_LOCK_KEY", key), ("ETCD_LOCK_REV", revision)]).await;
        session.end().await?;
        let status = run.map_err(|error| Failure::new(Code::Error, format!("{program}: {error}")))?;
        return match status.code() {
            Some(0) => Ok(()),
            // The status of the command is that of the lock, so that scripts see it.
            Some(code) => {
                eprintln!("Error: exit status {code}");
                std::process::exit(code)
            }
            None => Err(Failure::new(Code::Error, status.to_string())),
        };
    }
    show(&call, &client, held.key).await?;
    tokio::select! {
        () = stop => {}
        () = session.lost() => return Err(Failure::new(Code::Error, "session expired")),
    }
    session.end().await
}

pub async fn elect(call: Call) -> Outcome {
    let listen = call.values.switch("listen");
    let client = call.client().await?;
    let (name, proposal) = match call.arguments.as_slice() {
        [name] if listen => {
            let stop = interrupted()?;
            return tokio::select! {
                lost = observe(&call, &client, name) => lost,
                () = stop => Ok(()),
            };
        }
        [name, proposal] if !listen => (raw::bytes(name), raw::bytes(proposal)),
        [_] => return Err(Failure::arguments("no proposal argument but -l not set")),
        [_, _] => return Err(Failure::arguments("proposal given but -l is set")),
        _ => {
            return Err(Failure::arguments(
                "elect takes one election name argument and an optional proposal argument",
            ));
        }
    };
    let mut stop = interrupted()?;
    let mut session = Session::begin(&client, ELECT_TTL_S).await?;
    let request =
        election::CampaignRequest { name: name.into(), lease: session.lease, value: proposal.into() };
    let mut elections = client.election();
    let leader = tokio::select! {
        won = elections.campaign(request) => won?.into_inner().leader.unwrap_or_default(),
        () = &mut stop => {
            session.end().await?;
            return Err(Failure::error("context canceled"));
        }
    };
    show(&call, &client, leader.key).await?;
    tokio::select! {
        () = stop => {}
        () = session.lost() => return Err(Failure::new(Code::Error, "elect: session expired")),
    }
    session.end().await
}

async fn observe(call: &Call, client: &Client, name: &str) -> Outcome {
    let request = election::LeaderRequest { name: raw::bytes(name).into() };
    let mut leaders = client.election().observe(request).await?.into_inner();
    while let Some(answer) = leaders.message().await? {
        let kvs: Vec<KeyValue> = answer.kv.into_iter().collect();
        kv::print_range(
            &call.printer,
            &pb::RangeResponse { header: answer.header, kvs, ..Default::default() },
        )?;
    }
    Err(Failure::new(Code::Error, "elect: observer lost"))
}
