// SPDX-License-Identifier: Apache-2.0
//! The moments on a command line, and the questions for their revisions.
//!
//! Owns      the flag `--at`, and the calls for the times of a cluster.
//! Holds     "ago" counts from the leader's clock.
//! Never     reads or prints a time itself: `cairn_backup::moment` does.

use crate::{
    connect::Client,
    failure::{Failure, Outcome},
    flags::{FlagSpec, FlagValues, text},
    text::quoted,
};
use cairn_backup::{
    archive::name::ClusterHistory,
    moment::{Moment, local_time, unknown_time},
};
use cairn_insight::{TimeMark, TimesRequest, TimesResponse, times::revision_at};
use tonic::{Code, Response};

pub(crate) const AT: FlagSpec =
    text("at", "", "Use the revision at this time: \"10 min ago\", 14:30 or \"2026-01-31 14:30:05\"").own();

pub(crate) fn parse(text: &str) -> Outcome<Moment> {
    text.parse().map_err(|reason| Failure::arguments(format!("{} {reason}", quoted(text.as_bytes()))))
}

/// Returns the moment of a flag, if the flag was given.
pub(crate) fn of_flag(values: &FlagValues, name: &str) -> Outcome<Option<Moment>> {
    if !values.is_set(name) {
        return Ok(None);
    }
    parse(values.text(name)).map(Some).map_err(|failure| failure.at(format_args!("--{name}")))
}

/// Returns the revision of a moment. For a time, says on standard error which revision and zone that is.
pub(crate) async fn revision_of(moment: Moment, client: &Client) -> Outcome<i64> {
    if let Moment::Revision(revision) = moment {
        return Ok(revision);
    }
    let lacks_times =
        || Failure::error("this server is etcd or an older Cairn, and keeps no times: name a revision");
    let now_ms = leader_time_ms(client).await?.ok_or_else(lacks_times)?;
    let Moment::Second(second) = moment.counted_from(now_ms) else { unreachable!("it is a time") };
    if second > now_ms.div_euclid(1000) {
        let time = local_time(second);
        let now = local_time(now_ms.div_euclid(1000));
        return Err(Failure::arguments(format!("{time} lies in the future: the cluster's clock says {now}")));
    }
    let request = TimesRequest { from_second: Some(second), limit: 2, ..Default::default() };
    let response = times(client, request).await?.ok_or_else(lacks_times)?;
    let revision = revision_at(&response.marks, second, response.revision);
    moment.check_against_steps(&response.clock_steps, now_ms, revision.ok())?;
    let revision = revision.map_err(|unknown| unknown_time(unknown, second))?;
    eprintln!("At {}, the revision was {revision}.", local_time(second));
    Ok(revision)
}

/// Returns `None` from a server that keeps no times.
pub(crate) async fn leader_time_ms(client: &Client) -> Outcome<Option<i64>> {
    let response = times(client, TimesRequest { needs_leader_time: true, ..Default::default() }).await?;
    Ok(response.map(|response| response.time_ms))
}

/// Returns the revision of `--at`, if the command has it.
///
/// # Errors
/// Also if it has `--rev` too.
pub(crate) async fn revision_at_flag(values: &FlagValues, client: &Client) -> Outcome<Option<i64>> {
    match of_flag(values, AT.name)? {
        Some(_) if values.is_set("rev") => {
            Err(Failure::arguments("`--at` and `--rev` cannot be set at the same time, choose one"))
        }
        Some(moment) => revision_of(moment, client).await.map(Some),
        None => Ok(None),
    }
}

/// Returns `None` from a server that keeps no times.
async fn times(client: &Client, request: TimesRequest) -> Outcome<Option<TimesResponse>> {
    let response = async {
        match client.history().times(request).await {
            Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
            response => Ok(response?.map(Some)),
        }
    };
    client.soon(response).await
}

/// Returns the marks for the revisions from `first` to `last`, or `None` from a server that keeps no times.
pub(crate) async fn marks_between(client: &Client, first: i64, last: i64) -> Outcome<Option<Vec<TimeMark>>> {
    let mut marks: Vec<TimeMark> = Vec::new();
    loop {
        let known = marks.last().map(|mark| mark.revision);
        let request = TimesRequest {
            from_revision: known.map_or(first, |known| known + 1),
            limit: u32::MAX,
            ..Default::default()
        };
        let Some(response) = times(client, request).await? else { return Ok(None) };
        marks.extend(response.marks.into_iter().filter(|mark| Some(mark.revision) > known));
        if marks.last().is_none_or(|mark| mark.revision >= last || Some(mark.revision) == known) {
            return Ok(Some(marks));
        }
    }
}

/// Returns the history that a cluster has now.
pub(crate) async fn cluster_history(client: &Client) -> Outcome<ClusterHistory> {
    match times(client, TimesRequest::default()).await? {
        Some(TimesResponse { cluster_id, history_id: Some(id), .. }) => {
            Ok(ClusterHistory { cluster_id, history_id: Some(id) })
        }
        _ => Ok(ClusterHistory { cluster_id: client.now().await?.cluster_id, history_id: None }),
    }
}
