// SPDX-License-Identifier: Apache-2.0
//! `limit`: sets, shows and removes the limits of prefixes and users.
//!
//! Owns      the calls of `cairnpb.Limits`, and what these commands print.
//! Holds     `set` changes only what its flags name.
//! Never     repeats a change.

use super::{CommandAction, CommandSpec, Invocation};
use crate::{
    connect::{Client, Endpoint},
    failure::{Failure, Outcome},
    flags::{FlagSpec, number, text},
    json::{Array, Base64, Object},
    print::{self, OutputFormat},
    raw,
    report::JSON,
    text::size,
};
use cairn_cli::table::boxed;
use cairn_core::limits::{ChangeRequest, Limit, LimitList, LimitStatus, ListRequest, NO_SUCH_LIMIT, Subject};
use cairn_proto::methods::{CHANGE_LIMIT, LIST_LIMITS, Method};
use futures_util::future::join_all;
use hyper::http::uri::PathAndQuery;
use prost::Message;
use std::time::Duration;
use tonic::{Code, Request, Response, Status};

/// The timeout for a member to report the usage of its users.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(1500);
const SUBJECT: &str = "{prefix <prefix> | user <name>}";

/// The flags for a count and for bytes.
const PREFIX_FLAGS: [FlagSpec; 2] = [
    number("keys", "0", "prefix quota in keys; 0 means unlimited"),
    number("bytes", "0", "prefix quota in bytes; 0 means unlimited").in_bytes(),
];
const USER_FLAGS: [FlagSpec; 2] = [
    number("requests-per-second", "0", "user's request rate limit, per member"),
    number("bytes-per-second", "0", "user's request and response bandwidth limit").in_bytes(),
];
const MODE: FlagSpec = text("mode", "", "enforce (default if new), or report (count only)");

pub(super) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "set",
        arguments: "{prefix <prefix> | user <name>} [options]",
        about: "Creates or changes a prefix quota or a user's rate limit",
        flags: &[PREFIX_FLAGS[0], PREFIX_FLAGS[1], USER_FLAGS[0], USER_FLAGS[1], MODE, JSON],
        run: CommandAction::Leaf(|call| Box::pin(set(call))),
    },
    CommandSpec {
        name: "get",
        arguments: SUBJECT,
        about: "Shows one limit with its usage",
        flags: &[JSON],
        run: CommandAction::Leaf(|call| Box::pin(get(call))),
    },
    CommandSpec {
        name: "list",
        arguments: "",
        about: "Shows all limits with their usage",
        flags: &[JSON],
        run: CommandAction::Leaf(|call| Box::pin(list(call))),
    },
    CommandSpec {
        name: "remove",
        arguments: SUBJECT,
        about: "Removes a limit",
        flags: &[JSON],
        run: CommandAction::Leaf(|call| Box::pin(remove(call))),
    },
];

const NO_SERVICE: &str =
    "cairn: this server has no limits: name a member of Cairn in this version, and not etcd or a gRPC proxy";

async fn set(call: Invocation) -> Outcome {
    let subject = subject(&call)?;
    let format = format(&call)?;
    let request = change_request(&call, subject)?;
    // A new limit answers after it has counted the keys under its prefix.
    let client = call.client().await?.with_long_timeout();
    show(&call, format, &client.soon(send(&client, &CHANGE_LIMIT, request)).await?)
}

async fn get(call: Invocation) -> Outcome {
    let subject = subject(&call)?;
    let format = format(&call)?;
    let mut list = fetch(&call).await?;
    list.limits.retain(|status| status.limit.subject == subject);
    if list.limits.is_empty() {
        return Err(Failure::error(NO_SUCH_LIMIT.text));
    }
    show(&call, format, &list)
}

async fn list(call: Invocation) -> Outcome {
    if !call.arguments.is_empty() {
        return Err(Failure::arguments("limit list takes no arguments: `limit get` shows one limit"));
    }
    show(&call, format(&call)?, &fetch(&call).await?)
}

async fn remove(call: Invocation) -> Outcome {
    let subject = subject(&call)?;
    let format = format(&call)?;
    let client = call.client().await?;
    client.soon(send(&client, &CHANGE_LIMIT, ChangeRequest::removal(subject.clone()))).await?;
    if format == OutputFormat::Json {
        return print::line(Object::new().field("removed", subject_json(&subject)));
    }
    print::line(format!("Limit of {} removed", subject_text(&call, &subject)))
}

fn subject(call: &Invocation) -> Outcome<Subject> {
    match call.arguments.as_slice() {
        [kind, prefix] if kind == "prefix" => Ok(Subject::prefix(raw::bytes(prefix))),
        [kind, name] if kind == "user" => Ok(Subject::user(raw::bytes(name))),
        _ => Err(Failure::arguments("name one limit, as in `prefix /app/` or `user alice`")),
    }
}

fn format(call: &Invocation) -> Outcome<OutputFormat> {
    match call.printer.format {
        OutputFormat::Fields | OutputFormat::Protobuf => Err(call.printer.unsupported()),
        _ if call.values.switch("json") => Ok(OutputFormat::Json),
        format => Ok(format),
    }
}

fn change_request(Invocation { values, .. }: &Invocation, subject: Subject) -> Outcome<ChangeRequest> {
    let ([count, bytes], others) =
        if subject.is_prefix() { (PREFIX_FLAGS, USER_FLAGS) } else { (USER_FLAGS, PREFIX_FLAGS) };
    let offer = format!("a {} takes --{}, --{} and --mode", kind(&subject), count.name, bytes.name);
    if let Some(flag) = others.iter().find(|flag| values.is_set(flag.name)) {
        return Err(Failure::arguments(format!("{offer}, not --{}", flag.name)));
    }
    let bound = |FlagSpec { name, .. }| {
        let value = values.is_set(name).then(|| u64::try_from(values.number(name)));
        value.transpose().map_err(|_| Failure::arguments(format!("--{name} is negative: 0 means no bound")))
    };
    let only_reports = match values.explicit("mode").as_deref() {
        None => None,
        Some("enforce") => Some(false),
        Some("report") => Some(true),
        Some(_) => return Err(Failure::arguments("--mode is `enforce` or `report`")),
    };
    match (bound(count)?, bound(bytes)?, only_reports) {
        (None, None, None) => Err(Failure::arguments(format!("nothing to set: {offer}"))),
        (count, bytes, only_reports) => Ok(ChangeRequest::set(subject, count, bytes, only_reports)),
    }
}

async fn fetch(call: &Invocation) -> Outcome<LimitList> {
    let client = call.client().await?;
    let list = client.read(async || send(&client, &LIST_LIMITS, ListRequest::default()).await).await?;
    let has_users = list.limits.iter().any(|status| !status.limit.subject.is_prefix());
    if has_users && client.channel.endpoints().len() > 1 {
        return Ok(with_all_members(&client, list).await);
    }
    Ok(list)
}

/// Each member throttles by itself. So a user gets its highest rate at any endpoint, and the sums of their counts.
async fn with_all_members(client: &Client, mut list: LimitList) -> LimitList {
    let fetch_usage = async |endpoint: &Endpoint| {
        let member = client.at_endpoint(endpoint).with_idle_timeout(MEMBER_TIMEOUT);
        let response = member.soon(send(&member, &LIST_LIMITS, ListRequest::default())).await;
        response
            .inspect_err(|_| eprintln!("Warning: {endpoint} does not answer, so its users' usage is missing"))
            .ok()
    };
    let responses = join_all(client.channel.endpoints().iter().map(fetch_usage)).await;
    let all = Vec::from_iter(responses.into_iter().flatten().flat_map(|response| response.limits));
    for status in list.limits.iter_mut().filter(|status| !status.limit.subject.is_prefix()) {
        let same = Vec::from_iter(all.iter().filter(|other| other.limit.subject == status.limit.subject));
        status.count = same.iter().map(|other| other.count).max().unwrap_or_default();
        status.bytes = same.iter().map(|other| other.bytes).max().unwrap_or_default();
        status.delayed = same.iter().map(|other| other.delayed).sum();
        status.refused = same.iter().map(|other| other.refused).sum();
        status.reported = same.iter().map(|other| other.reported).sum();
        status.waiting = same.iter().map(|other| other.waiting).sum();
    }
    list
}

async fn send(
    client: &Client,
    method: &Method,
    request: impl Message + 'static,
) -> Result<Response<LimitList>, Status> {
    let mut grpc = client.grpc();
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let path = PathAndQuery::from_static(method.path);
    let codec = tonic_prost::ProstCodec::default();
    grpc.unary(Request::new(request), path, codec).await.map_err(|status| match status.code() {
        Code::Unimplemented => Status::unimplemented(NO_SERVICE),
        _ => status,
    })
}

fn show(call: &Invocation, format: OutputFormat, list: &LimitList) -> Outcome {
    if !list.auth_enabled && list.limits.iter().any(|status| !status.limit.subject.is_prefix()) {
        eprintln!("Warning: the limits of users apply only after `cairnctl auth enable`");
    }
    if format == OutputFormat::Json {
        return print::line(Object::new().field("limits", Array(list.limits.iter().map(to_json))));
    }
    let rows: Vec<_> = list.limits.iter().map(|status| row(call, status)).collect();
    let head = ["limit", "mode", "count", "bytes", "exceeded"];
    match format {
        OutputFormat::Table => print::write(boxed(&head, &rows).as_bytes()),
        _ if rows.is_empty() => print::line("No limits"),
        _ => print::write(print::fitted_table(&head, &rows).as_bytes()),
    }
}

fn row(call: &Invocation, status: &LimitStatus) -> Vec<String> {
    let Limit { subject, count_max, bytes_max, .. } = &status.limit;
    let (count_unit, bytes_unit) = if subject.is_prefix() { (" keys", "") } else { ("/s", "/s") };
    let share = |used: u64, max: u64, format_amount: fn(u64) -> String, unit: &str| match max {
        0 => format!("{}{unit}", format_amount(used)),
        max => format!("{} of {}{unit}", format_amount(used), format_amount(max)),
    };
    vec![
        subject_text(call, subject),
        if status.is_counting { "counting" } else { mode(&status.limit) }.to_owned(),
        share(status.count, *count_max, |count| count.to_string(), count_unit),
        share(status.bytes, *bytes_max, size, bytes_unit),
        (status.delayed + status.refused + status.reported).to_string(),
    ]
}

fn to_json(status: &LimitStatus) -> Object {
    let Limit { subject, count_max, bytes_max, .. } = &status.limit;
    let (count, bytes) =
        if subject.is_prefix() { ("keys", "bytes") } else { ("requests_per_second", "bytes_per_second") };
    let object = subject_json(subject)
        .optional("mode", mode(&status.limit))
        .field("max", Object::new().optional(count, *count_max).optional(bytes, *bytes_max))
        .field("usage", Object::new().field(count, status.count).field(bytes, status.bytes))
        .field("refused", status.refused)
        .field("reported", status.reported);
    if subject.is_prefix() {
        object.field("counting", status.is_counting)
    } else {
        object.field("delayed", status.delayed).field("waiting", status.waiting)
    }
}

/// A prefix is in base64, like every key in JSON.
fn subject_json(subject: &Subject) -> Object {
    if subject.is_prefix() {
        Object::new().field("prefix", Base64(&subject.name))
    } else {
        Object::new().field("user", String::from_utf8_lossy(&subject.name))
    }
}

fn subject_text(call: &Invocation, subject: &Subject) -> String {
    format!("{} {}", kind(subject), call.printer.display(&subject.name))
}

fn kind(subject: &Subject) -> &'static str {
    if subject.is_prefix() { "prefix" } else { "user" }
}

fn mode(limit: &Limit) -> &'static str {
    if limit.only_reports { "report" } else { "enforce" }
}
