// SPDX-License-Identifier: Apache-2.0
//! `endpoint`, `alarm`, `defrag` and `move-leader`: how members are, and what keeps them so.
//!
//! Owns      the questions that are put to each endpoint for itself.
//! Holds     one endpoint that fails does not keep the others from being asked.

use super::{CommandAction, CommandSpec, Invocation, member};
use crate::{
    connect::{Client, Connector, Endpoint},
    failure::{Failure, FailureCode, Outcome},
    flags::{FlagSpec, number, switch},
    json::{self, Array, Object, array_or_null},
    print::{self, FieldLines, OutputFormat, header, with_header},
    program::stands_in,
    text::{duration, quoted, size},
};
use cairn_cli::table::boxed;
use cairn_client::race;
use cairn_proto::etcdserverpb as pb;
use pb::alarm_request::AlarmAction;
use std::{cell::OnceCell, time::Instant};

pub(super) const CLUSTER: &[FlagSpec] =
    &[switch("cluster", "use all endpoints from the cluster member list")];

pub(super) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "health",
        arguments: "",
        about: "Checks the healthiness of endpoints specified in `--endpoints` flag",
        flags: CLUSTER,
        run: CommandAction::Leaf(|call| Box::pin(health(call))),
    },
    CommandSpec {
        name: "status",
        arguments: "",
        about: "Prints out the status of endpoints specified in `--endpoints` flag",
        flags: CLUSTER,
        run: CommandAction::Leaf(|call| Box::pin(status(call))),
    },
    CommandSpec {
        name: "hashkv",
        arguments: "",
        about: "Prints the KV history hash for each endpoint in --endpoints",
        flags: &[CLUSTER[0], number("rev", "0", "maximum revision to hash (default: latest revision)")],
        run: CommandAction::Leaf(|call| Box::pin(hash_kv(call))),
    },
];

pub(super) const ALARM: &[CommandSpec] = &[
    CommandSpec {
        name: "list",
        arguments: "",
        about: "Lists all alarms",
        flags: &[],
        run: CommandAction::Leaf(|call| Box::pin(alarm(call, AlarmAction::Get))),
    },
    CommandSpec {
        name: "disarm",
        arguments: "",
        about: "Disarms all alarms",
        flags: &[],
        run: CommandAction::Leaf(|call| Box::pin(alarm(call, AlarmAction::Deactivate))),
    },
];

/// The endpoints that are asked: those of `--endpoints`, or of all members.
pub(super) async fn selected_endpoints(call: &Invocation) -> Outcome<(Connector, Vec<Endpoint>)> {
    let connector = Connector::new(&call.values)?;
    let endpoints = if call.values.switch("cluster") {
        member::all_endpoints(&connector).await?.iter().map(|name| Endpoint::new(name)).collect()
    } else {
        connector.endpoints.clone()
    };
    Ok((connector, endpoints))
}

async fn health(call: Invocation) -> Outcome {
    let (connector, endpoints) = selected_endpoints(&call).await?;
    let rows = futures_util::future::join_all(endpoints.iter().map(async |endpoint| {
        let since = Instant::now();
        let error = commit(&connector, endpoint).await.err().map(|failure| failure.text).unwrap_or_default();
        (endpoint.name().to_owned(), error.is_empty(), duration(since.elapsed()), error)
    }))
    .await;
    match call.printer.format {
        OutputFormat::Simple => {
            for (name, healthy, took, error) in &rows {
                if *healthy {
                    print::line(format!(
                        "{name} is healthy: successfully committed proposal: took = {took}"
                    ))?;
                } else {
                    eprintln!("{name} is unhealthy: failed to commit proposal: {error}");
                }
            }
        }
        OutputFormat::Json => {
            print::line(json::to_string(&Array(rows.iter().map(|(name, healthy, took, error)| {
                let object =
                    Object::new().field("endpoint", name).field("health", healthy).field("took", took);
                object.optional("error", error)
            }))))?
        }
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            for (name, healthy, took, error) in &rows {
                fields.add("Endpoint", quoted(name.as_bytes()));
                fields.add("Health", healthy);
                fields.add("Took", took);
                fields.add("Error", error);
                fields.0.push('\n');
            }
            fields.print()?;
        }
        OutputFormat::Table => {
            let cells = |(name, healthy, took, error): &(String, bool, String, String)| {
                vec![name.clone(), healthy.to_string(), took.clone(), error.clone()]
            };
            let rows: Vec<_> = rows.iter().map(cells).collect();
            print::write(boxed(&["endpoint", "health", "took", "error"], &rows).as_bytes())?;
        }
        OutputFormat::Protobuf => return Err(call.printer.unsupported()),
    }
    if rows.iter().all(|(_, healthy, ..)| *healthy) {
        return Ok(());
    }
    Err(Failure::new(FailureCode::Error, "unhealthy cluster"))
}

/// A linearizable read, and no alarm. "Permission denied" still shows that the member responds.
async fn commit(connector: &Connector, endpoint: &Endpoint) -> Outcome {
    let client = connector.connect_to(endpoint).await?;
    let request = pb::RangeRequest { key: "health".into(), ..pb::RangeRequest::default() };
    match client.read(async || client.kv().range(request.clone()).await).await {
        Err(failure) if failure.text == "etcdserver: permission denied" => {}
        response => drop(response?),
    }
    let alarms = client
        .soon(client.maintenance().alarm(pb::AlarmRequest::default()))
        .await
        .map_err(|failure| Failure::new(failure.code, "Unable to fetch the alarm list"))?;
    if alarms.alarms.is_empty() {
        return Ok(());
    }
    let names: String =
        alarms.alarms.iter().map(|alarm| format!("{} ", alarm.alarm().as_str_name())).collect();
    Err(Failure::new(FailureCode::Error, format!("Active Alarm(s): {names}")))
}

/// Asks each endpoint one thing, and says on standard error which of them did not answer.
async fn query_each<T>(
    call: &Invocation,
    what: &str,
    query: impl AsyncFn(&Client) -> Outcome<T>,
) -> Outcome<(Vec<(String, T)>, Option<Failure>)> {
    let (connector, endpoints) = selected_endpoints(call).await?;
    let mut responses = Vec::new();
    let mut failed = None;
    for endpoint in &endpoints {
        let response = match connector.connect_to(endpoint).await {
            Ok(client) => query(&client).await,
            Err(failure) => Err(failure),
        };
        match response {
            Ok(response) => responses.push((endpoint.name().to_owned(), response)),
            Err(failure) => {
                eprintln!("Failed to get the {what} of endpoint {} ({failure})", endpoint.name());
                failed = Some(failure);
            }
        }
    }
    Ok((responses, failed))
}

/// An endpoint that failed was named on standard error.
fn ended(failed: bool) -> Outcome {
    if failed { Err(Failure::new(FailureCode::Error, "")) } else { Ok(()) }
}

const STATUS_HEAD: [&str; 16] = [
    "endpoint",
    "ID",
    "version",
    "storage version",
    "db size",
    "in use",
    "percentage not in use",
    "quota",
    "is leader",
    "is learner",
    "raft term",
    "raft index",
    "raft applied index",
    "errors",
    "downgrade target version",
    "downgrade enabled",
];

fn status_row(name: &str, status: &pb::StatusResponse) -> Vec<String> {
    let id = status.header.map_or(0, |header| header.member_id);
    let unused = 100 - status.db_size_in_use * 100 / status.db_size.max(1);
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    vec![
        name.to_owned(),
        format!("{id:x}"),
        status.version.clone(),
        status.storage_version.clone(),
        size(status.db_size as u64),
        size(status.db_size_in_use as u64),
        format!("{unused}%"),
        size(status.db_size_quota as u64),
        (status.leader == id).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

fn json_status(status: &pb::StatusResponse) -> Object {
    let downgrade = status.downgrade_info.as_ref().map(|info| {
        Object::new().optional("enabled", info.enabled).optional("targetVersion", &info.target_version)
    });
    with_header(status.header.as_ref())
        .optional("version", &status.version)
        .optional("dbSize", status.db_size)
        .optional("leader", status.leader)
        .optional("raftIndex", status.raft_index)
        .optional("raftTerm", status.raft_term)
        .optional("raftAppliedIndex", status.raft_applied_index)
        .optional("errors", &status.errors)
        .optional("dbSizeInUse", status.db_size_in_use)
        .optional("isLearner", status.is_learner)
        .optional("storageVersion", &status.storage_version)
        .optional("dbSizeQuota", status.db_size_quota)
        .optional("downgradeInfo", downgrade)
}

/// The columns that an operator reads first, and then the errors. `--write-out=table` has all columns.
fn short_status(responses: &[(String, pb::StatusResponse)], members: &[pb::Member]) -> String {
    let mut rows = Vec::new();
    let mut errors = String::new();
    for (endpoint, status) in responses {
        let id = status.header.map_or(0, |header| header.member_id);
        let member = members.iter().find(|member| member.id == id && !member.name.is_empty());
        let name = member.map_or_else(|| format!("{id:x}"), |member| member.name.clone());
        let role = match status.leader {
            _ if status.is_learner => "learner",
            0 => "no leader",
            leader if leader == id => "leader",
            _ => "follower",
        };
        status.errors.iter().for_each(|error| errors += &format!("{name}: {}\n", error.trim()));
        let [bytes, in_use, quota] =
            [status.db_size, status.db_size_in_use, status.db_size_quota].map(|bytes| size(bytes as u64));
        let applied = status.raft_applied_index.to_string();
        rows.push(vec![name, endpoint.clone(), role.to_owned(), bytes, in_use, quota, applied]);
    }
    print::fitted_table(&["name", "endpoint", "role", "size", "in use", "quota", "applied"], &rows) + &errors
}

async fn status(call: Invocation) -> Outcome {
    let short = print::is_for_a_person(&call.values);
    let members = OnceCell::new();
    let query = async |client: &Client| {
        let status = client.soon(client.maintenance().status(pb::StatusRequest {})).await?;
        // The names are a comfort: where no endpoint lists them, the ids stand in.
        if short
            && members.get().is_none()
            && let Ok(listed) =
                client.soon(client.cluster().member_list(pb::MemberListRequest::default())).await
        {
            members.get_or_init(|| listed.members);
        }
        Ok(status)
    };
    let (responses, failed) = query_each(&call, "status", query).await?;
    let rows: Vec<Vec<String>> = responses.iter().map(|(name, status)| status_row(name, status)).collect();
    match call.printer.format {
        OutputFormat::Simple => {
            let lines: String = rows.iter().map(|row| row.join(", ") + "\n").collect();
            print::write(lines.as_bytes())?;
        }
        OutputFormat::Table if short => {
            print::write(short_status(&responses, members.get_or_init(Vec::new)).as_bytes())?
        }
        OutputFormat::Table => print::write(boxed(&STATUS_HEAD, &rows).as_bytes())?,
        OutputFormat::Json => {
            print::line(json::to_string(&array_or_null(responses.iter().map(|(name, status)| {
                Object::new().field("Endpoint", name).field("Status", json_status(status))
            }))))?
        }
        OutputFormat::Fields => print_status_fields(&call, &responses)?,
        OutputFormat::Protobuf => return Err(call.printer.unsupported()),
    }
    ended(failed.is_some())
}

fn print_status_fields(call: &Invocation, responses: &[(String, pb::StatusResponse)]) -> Outcome {
    let mut fields = FieldLines::default();
    for (name, status) in responses {
        fields.header(&call.printer, status.header.as_ref());
        fields.add("Version", quoted(status.version.as_bytes()));
        fields.add("StorageVersion", quoted(status.storage_version.as_bytes()));
        fields.add("DBSize", status.db_size);
        fields.add("DBSizeInUse", status.db_size_in_use);
        fields.add("DBSizeQuota", status.db_size_quota);
        fields.add("Leader", status.leader);
        fields.add("IsLearner", status.is_learner);
        fields.add("RaftIndex", status.raft_index);
        fields.add("RaftAppliedIndex", status.raft_applied_index);
        fields.add("Errors", format_args!("[{}]", status.errors.join(" ")));
        fields.add("Endpoint", quoted(name.as_bytes()));
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        fields.add("DowngradeTargetVersion", quoted(downgrade.target_version.as_bytes()));
        fields.add("DowngradeEnabled", downgrade.enabled);
        fields.0.push('\n');
    }
    fields.print()
}

/// Waits for a call whose time grows with the store. A `--command-timeout` that the user has set does not grow.
async fn whole_store<T>(
    call: &Invocation,
    client: &Client,
    response: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Outcome<T> {
    if call.values.is_set("command-timeout") {
        client.soon(response).await
    } else {
        client.after_whole_store(response).await
    }
}

async fn hash_kv(call: Invocation) -> Outcome {
    let revision = call.values.number("rev");
    let query = async |client: &Client| {
        whole_store(&call, client, client.maintenance().hash_kv(pb::HashKvRequest { revision })).await
    };
    let (responses, failed) = query_each(&call, "hash", query).await?;
    let row = |(name, hash): &(String, pb::HashKvResponse)| {
        vec![name.clone(), hash.hash.to_string(), hash.hash_revision.to_string()]
    };
    let rows: Vec<Vec<String>> = responses.iter().map(row).collect();
    match call.printer.format {
        OutputFormat::Simple => {
            let lines: String = rows.iter().map(|row| row.join(", ") + "\n").collect();
            print::write(lines.as_bytes())?;
        }
        OutputFormat::Table => {
            print::write(boxed(&["endpoint", "hash", "hash_revision"], &rows).as_bytes())?;
        }
        OutputFormat::Json => {
            print::line(json::to_string(&array_or_null(responses.iter().map(|(name, hash)| {
                let response = Object::new()
                    .field("header", header(hash.header.as_ref()))
                    .optional("hash", hash.hash)
                    .optional("compact_revision", hash.compact_revision)
                    .optional("hash_revision", hash.hash_revision);
                Object::new().field("Endpoint", name).field("HashKV", response)
            }))))?
        }
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            for (name, hash) in &responses {
                fields.header(&call.printer, hash.header.as_ref());
                fields.add("Endpoint", quoted(name.as_bytes()));
                fields.add("Hash", hash.hash);
                fields.add("HashRevision", hash.hash_revision);
                fields.0.push('\n');
            }
            fields.print()?;
        }
        OutputFormat::Protobuf => return Err(call.printer.unsupported()),
    }
    failed.map_or(Ok(()), Err)
}

async fn alarm(call: Invocation, action: AlarmAction) -> Outcome {
    if !call.arguments.is_empty() {
        let name = if action == AlarmAction::Get { "list" } else { "disarm" };
        return Err(Failure::arguments(format!("alarm {name} command accepts no arguments")));
    }
    let client = call.client().await?.repeating_writes();
    let query = async |action: AlarmAction, member_id: u64, alarm: i32| {
        let request = pb::AlarmRequest { action: action as i32, member_id, alarm };
        client.soon(client.maintenance().alarm(request)).await
    };
    let mut response = query(AlarmAction::Get, 0, 0).await?;
    if action == AlarmAction::Deactivate {
        for alarm in std::mem::take(&mut response).alarms {
            response.alarms.extend(query(action, alarm.member_id, alarm.alarm).await?.alarms);
        }
    }
    match call.printer.format {
        OutputFormat::Simple => {
            let line = |alarm: &pb::AlarmMember| {
                format!("memberID:{} alarm:{}\n", alarm.member_id, alarm.alarm().as_str_name())
            };
            print::write(response.alarms.iter().map(line).collect::<String>().as_bytes())
        }
        OutputFormat::Json => {
            let object = |alarm: &pb::AlarmMember| {
                Object::new().optional("memberID", alarm.member_id).optional("alarm", alarm.alarm)
            };
            print::line(
                with_header(response.header.as_ref())
                    .optional("alarms", Array(response.alarms.iter().map(object))),
            )
        }
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            fields.header(&call.printer, response.header.as_ref());
            for alarm in &response.alarms {
                fields.add("MemberID", call.printer.id(alarm.member_id));
                fields.add("AlarmType", alarm.alarm().as_str_name());
                fields.0.push('\n');
            }
            fields.print()
        }
        OutputFormat::Protobuf => print::protobuf(&response),
        OutputFormat::Table => Err(call.printer.unsupported()),
    }
}

pub(super) async fn defrag(call: Invocation) -> Outcome {
    let (connector, endpoints) = selected_endpoints(&call).await?;
    let mut failed = false;
    for endpoint in &endpoints {
        let since = Instant::now();
        let done = match connector.connect_to(endpoint).await {
            Ok(client) => {
                whole_store(&call, &client, client.maintenance().defragment(pb::DefragmentRequest {}))
                    .await
                    .map(drop)
            }
            Err(failure) => Err(failure),
        };
        let name = endpoint.name();
        let took = duration(since.elapsed());
        match done {
            Ok(()) => print::line(format!("Finished defragmenting etcd member[{name}]. took {took}"))?,
            Err(failure) => {
                failed = true;
                eprintln!("Failed to defragment etcd member[{name}]. took {took}. ({failure})");
            }
        }
    }
    ended(failed)
}

pub(super) async fn move_leader(call: Invocation) -> Outcome {
    let [id] = call.arguments.as_slice() else {
        return Err(Failure::arguments("move-leader command needs 1 argument"));
    };
    let parsed = u64::from_str_radix(id, 16).ok();
    if stands_in() && parsed.is_none() {
        return Err(Failure::arguments(format!("strconv.ParseUint: parsing {id:?}: invalid syntax")));
    }
    let connector = Connector::new(&call.values)?;
    let query_leader = async |endpoint| {
        let client = connector.connect_to(endpoint).await.map_err(|_| None)?;
        let status = client.soon(client.maintenance().status(pb::StatusRequest {})).await.map_err(Some)?;
        let own = status.header.map_or(0, |header| header.member_id);
        if status.leader == own { Ok((client, own)) } else { Err(None) }
    };
    let no_leader = |failures: Vec<Option<Failure>>| {
        let names: Vec<&str> = connector.endpoints.iter().map(Endpoint::name).collect();
        let none = || Failure::arguments(format!("no leader endpoint given at [{}]", names.join(" ")));
        failures.into_iter().flatten().next().unwrap_or_else(none)
    };
    let (client, own) =
        race::first_ok(connector.endpoints.iter().map(query_leader)).await.map_err(no_leader)?;
    let target_id = match parsed {
        Some(id) if stands_in() => id,
        _ => member::resolve(&client, id).await?,
    };
    let moved = client.soon(client.maintenance().move_leader(pb::MoveLeaderRequest { target_id })).await?;
    match call.printer.format {
        OutputFormat::Simple => print::line(format!("Leadership transferred from {own:x} to {target_id:x}")),
        OutputFormat::Json => print::line(with_header(moved.header.as_ref())),
        OutputFormat::Protobuf => print::protobuf(&moved),
        _ => Err(call.printer.unsupported()),
    }
}

/// `downgrade`: see the rules of versions.
pub(super) async fn downgrade(call: Invocation, action: pb::downgrade_request::DowngradeAction) -> Outcome {
    use pb::downgrade_request::DowngradeAction;
    let version = match (action, call.arguments.as_slice()) {
        (DowngradeAction::Cancel, _) => String::new(),
        (_, [version]) => version.clone(),
        (_, []) => return Err(Failure::arguments("TARGET_VERSION not provided")),
        _ => return Err(Failure::arguments("too many arguments")),
    };
    let client = call.client().await?;
    let request = pb::DowngradeRequest { action: action as i32, version };
    let response = client.soon(client.maintenance().downgrade(request)).await?;
    let name = match action {
        DowngradeAction::Validate => "validate",
        DowngradeAction::Enable => "enable",
        DowngradeAction::Cancel => "cancel",
    };
    match call.printer.format {
        OutputFormat::Simple => {
            print::line(format!("Downgrade {name} success, cluster version {}", response.version))
        }
        OutputFormat::Json => {
            print::line(with_header(response.header.as_ref()).optional("version", &response.version))
        }
        OutputFormat::Protobuf => print::protobuf(&response),
        _ => Err(call.printer.unsupported()),
    }
}
