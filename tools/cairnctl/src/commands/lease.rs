// SPDX-License-Identifier: Apache-2.0
//! `lease`: keys that live as long as somebody renews them.
//!
//! Owns      what is printed of leases. Their ids have 16 hexadecimal digits.

use super::{Call, Command, Run, kv::beside_header};
use crate::{
    connect::PATIENCE,
    failure::{Code, Failure, Outcome},
    flags::{parse_time_as_seconds, switch},
    json::{Object, bytes, list},
    print::{self, Fields, Format},
    text::quoted,
};
use cairn_client::{renew_lease, wait_for_renewal};
use cairn_proto::{errors, etcdserverpb as pb};

pub const COMMANDS: &[Command] = &[
    Command {
        name: "grant",
        arguments: "<ttl>",
        about: "Creates leases",
        flags: &[],
        run: Run::Leaf(|call| Box::pin(grant(call))),
    },
    Command {
        name: "revoke",
        arguments: "<leaseID>",
        about: "Revokes leases",
        flags: &[],
        run: Run::Leaf(|call| Box::pin(revoke(call))),
    },
    Command {
        name: "timetolive",
        arguments: "<leaseID> [options]",
        about: "Get lease information",
        flags: &[switch("keys", "Get keys attached to this lease")],
        run: Run::Leaf(|call| Box::pin(time_to_live(call))),
    },
    Command {
        name: "list",
        arguments: "",
        about: "List all active leases",
        flags: &[],
        run: Run::Leaf(|call| Box::pin(leases(call))),
    },
    Command {
        name: "keep-alive",
        arguments: "[options] <leaseID>",
        about: "Keeps leases alive (renew)",
        flags: &[switch("once", "renew the lease once and end")],
        run: Run::Leaf(|call| Box::pin(keep_alive(call))),
    },
];

fn lease_id(call: &Call, command: &str) -> Outcome<i64> {
    match call.arguments.as_slice() {
        [id] => i64::from_str_radix(id, 16)
            .or_else(|_| u64::from_str_radix(id, 16).map(|id| id as i64))
            .map_err(|_| {
                let why = format!("strconv.ParseInt: parsing {id:?}: invalid syntax");
                Failure::arguments(format!("bad lease ID arg ({why}), expecting ID in Hex"))
            }),
        _ if command == "revoke" => Err(Failure::arguments("lease revoke command needs 1 argument")),
        _ => Err(Failure::arguments(format!("lease {command} command needs lease ID as argument"))),
    }
}

async fn grant(call: Call) -> Outcome {
    let [ttl] = call.arguments.as_slice() else {
        return Err(Failure::arguments("lease grant command needs TTL argument"));
    };
    let ttl = ttl.parse().ok().or_else(|| parse_time_as_seconds(ttl)).ok_or_else(|| {
        let shown = quoted(ttl.as_bytes());
        Failure::arguments(format!("bad TTL (strconv.ParseInt: parsing {shown}: invalid syntax)"))
    })?;
    // A second grant leaves a lease without keys, which expires.
    let client = call.client().await?.repeating_writes();
    let granted = client.soon(client.lease().lease_grant(pb::LeaseGrantRequest { ttl, id: 0 })).await;
    let answer = granted.map_err(|why| Failure::new(why.code, format!("failed to grant lease ({why})")))?;
    match call.printer.format {
        Format::Simple => print::line(format!("lease {:016x} granted with TTL({}s)", answer.id, answer.ttl)),
        Format::Json => print::line(
            beside_header(answer.header.as_ref())
                .raw("ID", answer.id)
                .raw("TTL", answer.ttl)
                .raw("Error", crate::json::string(&answer.error))
                .end(),
        ),
        Format::Fields => {
            let mut fields = Fields::default();
            fields.header(&call.printer, answer.header.as_ref());
            fields.add("ID", call.printer.lease(answer.id));
            fields.add("TTL", answer.ttl);
            fields.print()
        }
        _ => header_alone(&call, answer.header),
    }
}

async fn revoke(call: Call) -> Outcome {
    let id = lease_id(&call, "revoke")?;
    let client = call.client().await?.repeating_writes();
    let revoked = client.soon(client.lease().lease_revoke(pb::LeaseRevokeRequest { id })).await;
    let answer = revoked.map_err(|why| Failure::new(why.code, format!("failed to revoke lease ({why})")))?;
    match call.printer.format {
        Format::Simple => print::line(format!("lease {id:016x} revoked")),
        Format::Json => print::line(super::kv::only_header(answer.header.as_ref())),
        Format::Fields => {
            let mut fields = Fields::default();
            fields.header(&call.printer, answer.header.as_ref());
            fields.print()
        }
        Format::Protobuf => print::protobuf(&answer),
        Format::Table => Err(call.printer.unsupported()),
    }
}

async fn time_to_live(call: Call) -> Outcome {
    let id = lease_id(&call, "timetolive")?;
    let keys = call.values.switch("keys");
    let client = call.client().await.map_err(bad_connection)?;
    let request = pb::LeaseTimeToLiveRequest { id, keys };
    let answer =
        client.patient().soon(client.lease().lease_time_to_live(request)).await.map_err(bad_connection)?;
    match call.printer.format {
        Format::Simple if answer.granted_ttl == 0 && answer.ttl == -1 => {
            print::line(format!("lease {id:016x} already expired"))
        }
        Format::Simple => {
            let mut text = format!(
                "lease {id:016x} granted with TTL({}s), remaining({}s)",
                answer.granted_ttl, answer.ttl
            );
            if keys {
                let keys: Vec<_> = answer.keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
                text.push_str(&format!(", attached keys([{}])", keys.join(" ")));
            }
            print::line(text)
        }
        Format::Json => {
            let keys = if answer.keys.is_empty() {
                "null".into()
            } else {
                list(answer.keys.iter().map(|key| bytes(key)))
            };
            print::line(
                beside_header(answer.header.as_ref())
                    .raw("id", answer.id)
                    .raw("ttl", answer.ttl)
                    .raw("granted-ttl", answer.granted_ttl)
                    .raw("keys", keys)
                    .end(),
            )
        }
        Format::Fields => {
            let mut fields = Fields::default();
            fields.header(&call.printer, answer.header.as_ref());
            fields.add("ID", call.printer.lease(answer.id));
            fields.add("TTL", answer.ttl);
            fields.add("GrantedTTL", answer.granted_ttl);
            answer.keys.iter().for_each(|key| fields.add("Key", quoted(key)));
            fields.print()
        }
        _ => header_alone(&call, answer.header),
    }
}

async fn leases(call: Call) -> Outcome {
    let client = call.client().await?;
    let answer = client
        .patient()
        .soon(client.lease().lease_leases(pb::LeaseLeasesRequest {}))
        .await
        .map_err(bad_connection)?;
    match call.printer.format {
        Format::Simple => {
            let mut text = format!("found {} leases\n", answer.leases.len());
            answer.leases.iter().for_each(|lease| text.push_str(&format!("{:016x}\n", lease.id)));
            print::write(text.as_bytes())
        }
        Format::Json => print::line(
            beside_header(answer.header.as_ref())
                .raw(
                    "leases",
                    list(answer.leases.iter().map(|lease| Object::new().raw("id", lease.id).end())),
                )
                .end(),
        ),
        Format::Fields => {
            let mut fields = Fields::default();
            fields.header(&call.printer, answer.header.as_ref());
            answer.leases.iter().for_each(|lease| fields.add("ID", call.printer.lease(lease.id)));
            fields.print()
        }
        _ => header_alone(&call, answer.header),
    }
}

async fn keep_alive(call: Call) -> Outcome {
    let id = lease_id(&call, "keep-alive")?;
    let client = call.client().await.map_err(bad_connection)?;
    let (once, mut left) = (call.values.switch("once"), PATIENCE);
    loop {
        let answer = match renew_lease(&client.channel, id, left).await.map_err(Failure::from) {
            // Nobody answered while the lease lived.
            Err(failure) if failure.is(errors::CONTEXT_DEADLINE_EXCEEDED) && !once => {
                pb::LeaseKeepAliveResponse::default()
            }
            answer => answer.map_err(bad_connection)?,
        };
        if answer.ttl <= 0 && once {
            return Err(Failure::new(Code::BadConnection, errors::LEASE_NOT_FOUND.text));
        }
        if answer.ttl <= 0 {
            return match call.printer.format {
                Format::Simple => print::line(format!("lease {id:016x} expired or revoked.")),
                _ => Ok(()),
            };
        }
        match call.printer.format {
            Format::Simple => print::line(format!("lease {id:016x} keepalived with TTL({})", answer.ttl))?,
            Format::Json => print::line(
                beside_header(answer.header.as_ref()).raw("ID", answer.id).raw("TTL", answer.ttl).end(),
            )?,
            Format::Fields => {
                let mut fields = Fields::default();
                fields.header(&call.printer, answer.header.as_ref());
                fields.add("ID", call.printer.lease(answer.id));
                fields.add("TTL", answer.ttl);
                fields.print()?;
            }
            _ => header_alone(&call, answer.header)?,
        }
        if once {
            return Ok(());
        }
        left = wait_for_renewal(answer.ttl).await;
    }
}

fn bad_connection(failure: Failure) -> Failure {
    failure.with_code(Code::BadConnection)
}

/// Prints the formats that have no form for a lease. In protobuf, `etcdctl` prints only the header (OF-5).
fn header_alone(call: &Call, header: Option<pb::ResponseHeader>) -> Outcome {
    if call.printer.format == Format::Protobuf {
        print::protobuf(&header.unwrap_or_default())
    } else {
        Err(call.printer.unsupported())
    }
}
