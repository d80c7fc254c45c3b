// SPDX-License-Identifier: Apache-2.0
//! `member`: the members of the cluster.
//!
//! Owns      what is printed of members (section 8 of the rules of the command line).

use super::{CommandAction, CommandSpec, Invocation, hex_id};
use crate::{
    connect::{Client, Connector},
    failure::{Failure, Outcome},
    flags::{FlagKind, FlagSpec, switch, text},
    json::{Array, Object},
    print::{self, FieldLines, OutputFormat, Printer, header},
    program::stands_in,
    text::quoted,
};
use cairn_cli::table::boxed;
use cairn_proto::etcdserverpb as pb;
use futures_util::future::select_ok;

const PEER_URLS: FlagSpec =
    FlagSpec::new("peer-urls", FlagKind::List, "", "comma separated peer URLs for the member");

pub(super) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "add",
        arguments: "<memberName> [options]",
        about: "Adds a member into the cluster",
        flags: &[PEER_URLS, switch("learner", "indicates if the new member is raft learner")],
        run: CommandAction::Leaf(|call| Box::pin(add(call))),
    },
    CommandSpec {
        name: "remove",
        arguments: "<memberID>",
        about: "Removes a member from the cluster",
        flags: &[],
        run: CommandAction::Leaf(|call| Box::pin(remove(call))),
    },
    CommandSpec {
        name: "update",
        arguments: "<memberID> [options]",
        about: "Updates a member in the cluster",
        flags: &[PEER_URLS],
        run: CommandAction::Leaf(|call| Box::pin(update(call))),
    },
    CommandSpec {
        name: "promote",
        arguments: "<memberID>",
        about: "Promotes a non-voting member in the cluster",
        flags: &[],
        run: CommandAction::Leaf(|call| Box::pin(promote(call))),
    },
    super::replace::COMMAND,
    CommandSpec {
        name: "list",
        arguments: "",
        about: "Lists all members in the cluster",
        flags: &[text("consistency", "l", "Linearizable(l) or Serializable(s)")],
        run: CommandAction::Leaf(|call| Box::pin(members(call))),
    },
];

/// The digits of an id that has no leading zero.
const ID_DIGITS: usize = 16;

/// Connects, and finds the member that the one argument names.
async fn named_member(call: &Invocation) -> Outcome<(Client, u64)> {
    let [name] = call.arguments.as_slice() else {
        return Err(Failure::arguments("member ID is not provided"));
    };
    if stands_in() {
        let id = hex_id(name, "member ID arg")?;
        return Ok((call.client().await?, id));
    }
    let client = call.client().await?;
    let id = resolve(&client, name).await?;
    Ok((client, id))
}

/// Returns the id of the member with this id or name. An id comes first, because a name may look like one.
///
/// # Errors
/// If it is no id, and not the name of exactly one member.
pub(super) async fn resolve(client: &Client, name: &str) -> Outcome<u64> {
    let id = u64::from_str_radix(name, 16).ok();
    if name.len() >= ID_DIGITS
        && let Some(id) = id
    {
        return Ok(id);
    }
    let request = pb::MemberListRequest { linearizable: true };
    let members = client.soon(client.cluster().member_list(request)).await?.members;
    let started = || members.iter().filter(|member| !member.name.is_empty());
    let named: Vec<u64> = started().filter(|member| member.name == name).map(|member| member.id).collect();
    match (id, &named[..]) {
        (Some(id), _) if named.is_empty() || members.iter().any(|member| member.id == id) => Ok(id),
        (_, [id]) => Ok(*id),
        (_, []) => {
            let names = started().map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ");
            Err(Failure::arguments(format!("no member has the name or ID {name:?}: there are {names}")))
        }
        _ => Err(Failure::arguments(format!("several members are called {name}: give the ID"))),
    }
}

fn json_member(printer: &Printer, member: &pb::Member) -> Object {
    let object = match printer.hex {
        true => Object::new().field("ID", format!("{:x}", member.id)),
        false => Object::new().field("ID", member.id),
    };
    object
        .optional("name", &member.name)
        .optional("peerURLs", &member.peer_urls)
        .optional("clientURLs", &member.client_urls)
        .optional("isLearner", member.is_learner)
}

/// A header whose ids are texts with `--hex` (OF-8).
fn json_header(printer: &Printer, head: Option<&pb::ResponseHeader>) -> Object {
    let head = match head {
        Some(head) if printer.hex => head,
        _ => return Object::new().field("header", header(head)),
    };
    let head = Object::new()
        .field("cluster_id", format!("{:x}", head.cluster_id))
        .field("member_id", format!("{:x}", head.member_id))
        .optional("revision", head.revision)
        .optional("raft_term", head.raft_term);
    Object::new().field("header", head)
}

fn json(printer: &Printer, head: Option<&pb::ResponseHeader>, members: &[pb::Member]) -> Object {
    json_header(printer, head)
        .optional("members", Array(members.iter().map(|member| json_member(printer, member))))
}

async fn add(call: Invocation) -> Outcome {
    let name = match call.arguments.as_slice() {
        [] => return Err(Failure::arguments("member name not provided")),
        [name] => name,
        [_, second, ..] if second.starts_with("http") => {
            return Err(Failure::arguments(format!("too many arguments, did you mean --peer-urls={second}")));
        }
        _ => return Err(Failure::arguments("too many arguments")),
    };
    let peer_urls = call.values.list("peer-urls");
    if peer_urls.is_empty() {
        return Err(Failure::arguments("member peer urls not provided"));
    }
    let is_learner = call.values.switch("learner");
    let client = call.client().await?;
    let request = pb::MemberAddRequest { peer_urls, is_learner };
    let response = client.soon(client.cluster().member_add(request)).await?;
    let member = response.member.clone().unwrap_or_default();
    match call.printer.format {
        OutputFormat::Simple => {
            let role = if is_learner { "added as learner to" } else { "added to" };
            let cluster = response.header.map_or(0, |header| header.cluster_id);
            print::line(format!("Member {:16x} {role} cluster {cluster:16x}\n", member.id))?;
            let named = |other: &pb::Member| {
                let name = if other.id == member.id { name } else { &other.name };
                other.peer_urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>()
            };
            let all: Vec<String> = response.members.iter().flat_map(named).collect();
            print::line(format!(
                "ETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
                 ETCD_INITIAL_CLUSTER_STATE=\"existing\"",
                quoted(name.as_bytes()),
                quoted(all.join(",").as_bytes()),
                quoted(member.peer_urls.join(",").as_bytes()),
            ))
        }
        OutputFormat::Json => {
            let head = json_header(&call.printer, response.header.as_ref())
                .field("member", json_member(&call.printer, &member));
            print::line(
                head.optional(
                    "members",
                    Array(response.members.iter().map(|m| json_member(&call.printer, m))),
                ),
            )
        }
        OutputFormat::Protobuf => print::protobuf(&response),
        _ => Err(call.printer.unsupported()),
    }
}

/// The sentence of a change, or the members after it.
fn changed(
    call: &Invocation,
    id: u64,
    what: &str,
    head: Option<&pb::ResponseHeader>,
    members: &[pb::Member],
    message: &impl prost::Message,
) -> Outcome {
    match call.printer.format {
        OutputFormat::Simple => {
            let cluster = head.map_or(0, |header| header.cluster_id);
            print::line(format!("Member {id:16x} {what} cluster {cluster:16x}"))
        }
        OutputFormat::Json => print::line(json(&call.printer, head, members)),
        OutputFormat::Protobuf => print::protobuf(message),
        _ => Err(call.printer.unsupported()),
    }
}

/// Returns a client of an endpoint that is not this member. A member may stop before it has confirmed its own removal.
async fn another_member(client: &Client, id: u64) -> Option<Client> {
    let probe = async |endpoint| {
        let other = client.redirected_to(endpoint).await?;
        let list =
            other.soon(other.cluster().member_list(pb::MemberListRequest { linearizable: true })).await?;
        match list.header.unwrap_or_default().member_id == id {
            true => Err(Failure::error("it is the member that leaves")),
            false => Ok(other),
        }
    };
    let endpoints = client.channel.endpoints().to_vec();
    select_ok(endpoints.iter().map(|endpoint| Box::pin(probe(endpoint)))).await.ok().map(|(other, _)| other)
}

async fn remove(call: Invocation) -> Outcome {
    let (mut client, id) = named_member(&call).await?;
    if !stands_in() && client.channel.endpoints().len() > 1 {
        client = another_member(&client, id).await.unwrap_or(client);
    }
    let response = client.soon(client.cluster().member_remove(pb::MemberRemoveRequest { id })).await?;
    changed(&call, id, "removed from", response.header.as_ref(), &response.members, &response)
}

async fn update(call: Invocation) -> Outcome {
    let peer_urls = call.values.list("peer-urls");
    if peer_urls.is_empty()
        && let [name] = call.arguments.as_slice()
    {
        // etcdctl complains about the id first.
        if stands_in() {
            hex_id(name, "member ID arg")?;
        }
        return Err(Failure::arguments("member peer urls not provided"));
    }
    let (client, id) = named_member(&call).await?;
    let response =
        client.soon(client.cluster().member_update(pb::MemberUpdateRequest { id, peer_urls })).await?;
    changed(&call, id, "updated in", response.header.as_ref(), &response.members, &response)
}

async fn promote(call: Invocation) -> Outcome {
    let (client, id) = named_member(&call).await?;
    let response = client.soon(client.cluster().member_promote(pb::MemberPromoteRequest { id })).await?;
    changed(&call, id, "promoted in", response.header.as_ref(), &response.members, &response)
}

async fn members(call: Invocation) -> Outcome {
    let linearizable = !super::kv::is_serializable(&call.values)?;
    let client = call.client().await?;
    let response = client.soon(client.cluster().member_list(pb::MemberListRequest { linearizable })).await?;
    let rows: Vec<Vec<String>> = response.members.iter().map(row).collect();
    match call.printer.format {
        OutputFormat::Simple => {
            let lines: String = rows.iter().map(|row| row.join(", ") + "\n").collect();
            print::write(lines.as_bytes())
        }
        OutputFormat::Table if print::is_for_a_person(&call.values) => {
            let rows: Vec<_> = response.members.iter().map(short_row).collect();
            print::write(
                print::fitted_table(&["name", "id", "role", "peer URLs", "client URLs"], &rows).as_bytes(),
            )
        }
        OutputFormat::Table => {
            let head = ["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"];
            print::write(boxed(&head, &rows).as_bytes())
        }
        OutputFormat::Json => print::line(json(&call.printer, response.header.as_ref(), &response.members)),
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            fields.header(&call.printer, response.header.as_ref());
            for member in &response.members {
                fields.add("ID", call.printer.id(member.id));
                fields.add("Name", quoted(member.name.as_bytes()));
                member.peer_urls.iter().for_each(|url| fields.add("PeerURL", quoted(url.as_bytes())));
                member.client_urls.iter().for_each(|url| fields.add("ClientURL", quoted(url.as_bytes())));
                fields.add("IsLearner", member.is_learner);
                fields.0.push('\n');
            }
            fields.print()
        }
        OutputFormat::Protobuf => print::protobuf(&response),
    }
}

/// A member that has not published its name has not started.
fn row(member: &pb::Member) -> Vec<String> {
    vec![
        format!("{:x}", member.id),
        if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
        member.name.clone(),
        member.peer_urls.join(","),
        member.client_urls.join(","),
        member.is_learner.to_string(),
    ]
}

fn short_row(member: &pb::Member) -> Vec<String> {
    let started = !member.name.is_empty();
    vec![
        if started { &member.name } else { "-" }.to_owned(),
        format!("{:x}", member.id),
        if member.is_learner { "learner" } else { "voter" }.to_owned(),
        member.peer_urls.join(","),
        if started { member.client_urls.join(",") } else { "(not started)".to_owned() },
    ]
}

/// The client URLs of all members.
///
/// # Errors
/// If no endpoint returns them.
pub(crate) async fn all_endpoints(connector: &Connector) -> Outcome<Vec<String>> {
    let failed = |error: Failure| {
        Failure::error(format!("failed to fetch endpoints from etcd cluster member list: {error}"))
    };
    let client = connector.connect().await.map_err(failed)?;
    let request = pb::MemberListRequest { linearizable: true };
    let response = client.soon(client.cluster().member_list(request)).await.map_err(failed)?;
    Ok(response.members.iter().flat_map(|member| member.client_urls.clone()).collect())
}
