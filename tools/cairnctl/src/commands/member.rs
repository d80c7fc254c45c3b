// SPDX-License-Identifier: Apache-2.0
//! `member`: the members of the cluster.
//!
//! Owns      what is printed of members (section 8 of the rules of the command line).

use super::{Call, Command, Run, hex_id};
use crate::{
    connect::{Client, Connector},
    failure::{Failure, Outcome},
    flags::{Flag, Kind, switch, text},
    json::{Object, string},
    print::{self, Fields, Format, Printer, header},
    program::stands_in,
    table,
    text::quoted,
};
use cairn_proto::etcdserverpb as pb;

const PEER_URLS: Flag = Flag::new("peer-urls", Kind::List, "", "comma separated peer URLs for the member");

pub const COMMANDS: &[Command] = &[
    Command {
        name: "add",
        arguments: "<memberName> [options]",
        about: "Adds a member into the cluster",
        flags: &[PEER_URLS, switch("learner", "indicates if the new member is raft learner")],
        run: Run::Leaf(|call| Box::pin(add(call))),
    },
    Command {
        name: "remove",
        arguments: "<memberID>",
        about: "Removes a member from the cluster",
        flags: &[],
        run: Run::Leaf(|call| Box::pin(remove(call))),
    },
    Command {
        name: "update",
        arguments: "<memberID> [options]",
        about: "Updates a member in the cluster",
        flags: &[PEER_URLS],
        run: Run::Leaf(|call| Box::pin(update(call))),
    },
    Command {
        name: "promote",
        arguments: "<memberID>",
        about: "Promotes a non-voting member in the cluster",
        flags: &[],
        run: Run::Leaf(|call| Box::pin(promote(call))),
    },
    super::replace::COMMAND,
    Command {
        name: "list",
        arguments: "",
        about: "Lists all members in the cluster",
        flags: &[text("consistency", "l", "Linearizable(l) or Serializable(s)")],
        run: Run::Leaf(|call| Box::pin(members(call))),
    },
];

/// The digits of an id that has no leading zero.
const ID_DIGITS: usize = 16;

/// Connects, and finds the member that the one argument names.
async fn named_member(call: &Call) -> Outcome<(Client, u64)> {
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
pub async fn resolve(client: &Client, name: &str) -> Outcome<u64> {
    let id = u64::from_str_radix(name, 16).ok();
    if let Some(id) = id.filter(|_| name.len() >= ID_DIGITS) {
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

fn json_member(printer: &Printer, member: &pb::Member) -> String {
    let urls = |urls: &[String]| urls.iter().map(|url| string(url)).collect::<Vec<_>>();
    let id = if printer.hex { string(&format!("{:x}", member.id)) } else { member.id.to_string() };
    Object::new()
        .raw("ID", id)
        .text("name", &member.name)
        .list("peerURLs", urls(&member.peer_urls))
        .list("clientURLs", urls(&member.client_urls))
        .switch("isLearner", member.is_learner)
        .end()
}

/// A header whose ids are texts with `--hex` (OF-8).
fn json_header(printer: &Printer, head: Option<&pb::ResponseHeader>) -> Object {
    let Some(head) = head.filter(|_| printer.hex) else { return Object::new().raw("header", header(head)) };
    let head = Object::new()
        .raw("cluster_id", string(&format!("{:x}", head.cluster_id)))
        .raw("member_id", string(&format!("{:x}", head.member_id)))
        .number("revision", head.revision)
        .number("raft_term", head.raft_term);
    Object::new().raw("header", head.end())
}

fn json(printer: &Printer, head: Option<&pb::ResponseHeader>, members: &[pb::Member]) -> Object {
    json_header(printer, head).list("members", members.iter().map(|member| json_member(printer, member)))
}

async fn add(call: Call) -> Outcome {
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
    let answer = client.soon(client.cluster().member_add(request)).await?;
    let member = answer.member.clone().unwrap_or_default();
    match call.printer.format {
        Format::Simple => {
            let role = if is_learner { "added as learner to" } else { "added to" };
            let cluster = answer.header.map_or(0, |header| header.cluster_id);
            print::line(format!("Member {:16x} {role} cluster {cluster:16x}\n", member.id))?;
            let named = |other: &pb::Member| {
                let name = if other.id == member.id { name } else { &other.name };
                other.peer_urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>()
            };
            let all: Vec<String> = answer.members.iter().flat_map(named).collect();
            print::line(format!(
                "ETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
                 ETCD_INITIAL_CLUSTER_STATE=\"existing\"",
                quoted(name.as_bytes()),
                quoted(all.join(",").as_bytes()),
                quoted(member.peer_urls.join(",").as_bytes()),
            ))
        }
        Format::Json => {
            let head = json_header(&call.printer, answer.header.as_ref())
                .raw("member", json_member(&call.printer, &member));
            print::line(
                head.list("members", answer.members.iter().map(|m| json_member(&call.printer, m))).end(),
            )
        }
        Format::Protobuf => print::protobuf(&answer),
        _ => Err(call.printer.unsupported()),
    }
}

/// The sentence of a change, or the members after it.
fn changed(
    call: &Call,
    id: u64,
    what: &str,
    head: Option<&pb::ResponseHeader>,
    members: &[pb::Member],
    message: &impl prost::Message,
) -> Outcome {
    match call.printer.format {
        Format::Simple => {
            let cluster = head.map_or(0, |header| header.cluster_id);
            print::line(format!("Member {id:16x} {what} cluster {cluster:16x}"))
        }
        Format::Json => print::line(json(&call.printer, head, members).end()),
        Format::Protobuf => print::protobuf(message),
        _ => Err(call.printer.unsupported()),
    }
}

async fn remove(call: Call) -> Outcome {
    let (client, id) = named_member(&call).await?;
    let answer = client.soon(client.cluster().member_remove(pb::MemberRemoveRequest { id })).await?;
    changed(&call, id, "removed from", answer.header.as_ref(), &answer.members, &answer)
}

async fn update(call: Call) -> Outcome {
    let peer_urls = call.values.list("peer-urls");
    if let ([name], true) = (call.arguments.as_slice(), peer_urls.is_empty()) {
        // etcdctl complains about the id first.
        if stands_in() {
            hex_id(name, "member ID arg")?;
        }
        return Err(Failure::arguments("member peer urls not provided"));
    }
    let (client, id) = named_member(&call).await?;
    let answer =
        client.soon(client.cluster().member_update(pb::MemberUpdateRequest { id, peer_urls })).await?;
    changed(&call, id, "updated in", answer.header.as_ref(), &answer.members, &answer)
}

async fn promote(call: Call) -> Outcome {
    let (client, id) = named_member(&call).await?;
    let answer = client.soon(client.cluster().member_promote(pb::MemberPromoteRequest { id })).await?;
    changed(&call, id, "promoted in", answer.header.as_ref(), &answer.members, &answer)
}

async fn members(call: Call) -> Outcome {
    let linearizable = !super::kv::is_serializable(&call.values)?;
    let client = call.client().await?;
    let answer = client.soon(client.cluster().member_list(pb::MemberListRequest { linearizable })).await?;
    let rows: Vec<Vec<String>> = answer.members.iter().map(row).collect();
    match call.printer.format {
        Format::Simple => {
            let lines: String = rows.iter().map(|row| row.join(", ") + "\n").collect();
            print::write(lines.as_bytes())
        }
        Format::Table if print::is_for_a_person(&call.values) => {
            let rows: Vec<_> = answer.members.iter().map(short_row).collect();
            print::write(table::fit(&["name", "id", "role", "peer URLs", "client URLs"], &rows).as_bytes())
        }
        Format::Table => {
            let head = ["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"];
            print::write(table::draw(&head, &rows).as_bytes())
        }
        Format::Json => print::line(json(&call.printer, answer.header.as_ref(), &answer.members).end()),
        Format::Fields => {
            let mut fields = Fields::default();
            fields.header(&call.printer, answer.header.as_ref());
            for member in &answer.members {
                fields.add("ID", call.printer.id(member.id));
                fields.add("Name", quoted(member.name.as_bytes()));
                member.peer_urls.iter().for_each(|url| fields.add("PeerURL", quoted(url.as_bytes())));
                member.client_urls.iter().for_each(|url| fields.add("ClientURL", quoted(url.as_bytes())));
                fields.add("IsLearner", member.is_learner);
                fields.0.push('\n');
            }
            fields.print()
        }
        Format::Protobuf => print::protobuf(&answer),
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
/// If no endpoint tells them.
pub async fn all_endpoints(connector: &Connector) -> Outcome<Vec<String>> {
    let failed = |why: Failure| {
        Failure::error(format!("failed to fetch endpoints from etcd cluster member list: {why}"))
    };
    let client = connector.connect().await.map_err(failed)?;
    let request = pb::MemberListRequest { linearizable: true };
    let answer = client.soon(client.cluster().member_list(request)).await.map_err(failed)?;
    Ok(answer.members.iter().flat_map(|member| member.client_urls.clone()).collect())
}
