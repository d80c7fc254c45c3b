// SPDX-License-Identifier: Apache-2.0
//! `lease`: keys that live as long as somebody renews them.
//!
//! Owns      what is printed of leases. Their ids have 16 hexadecimal digits.

use super::{CommandAction, CommandSpec, Invocation};
use crate::{
    connect::LONG_CALL_TIMEOUT,
    failure::{Failure, FailureCode, Outcome},
    flags::{parse_time_as_seconds, switch},
    json::{Array, Base64, Object, array_or_null},
    print::{self, FieldLines, OutputFormat, header, with_header},
    text::quoted,
};
use cairn_client::{renew_lease, wait_for_renewal};
use cairn_proto::{errors, etcdserverpb as pb};

pub(super) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "grant",
        arguments: "<ttl>",
        about: "Creates leases",
        flags: &[],
        run: CommandAction::Leaf(|call| Box::pin(grant(call))),
    },
    CommandSpec {
        name: "revoke",
        arguments: "<leaseID>",
        about: "Revokes leases",
        flags: &[],
        run: CommandAction::Leaf(|call| Box::pin(revoke(call))),
    },
    CommandSpec {
        name: "timetolive",
        arguments: "<leaseID> [options]",
        about: "Get lease information",
        flags: &[switch("keys", "Get keys attached to this lease")],
        run: CommandAction::Leaf(|call| Box::pin(time_to_live(call))),
    },
    CommandSpec {
        name: "list",
        arguments: "",
        about: "List all active leases",
        flags: &[],
        run: CommandAction::Leaf(|call| Box::pin(leases(call))),
    },
    CommandSpec {
        name: "keep-alive",
        arguments: "[options] <leaseID>",
        about: "Keeps leases alive (renew)",
        flags: &[switch("once", "renew the lease once and exit")],
        run: CommandAction::Leaf(|call| Box::pin(keep_alive(call))),
    },
];

fn lease_id(call: &Invocation, command: &str) -> Outcome<i64> {
    match call.arguments.as_slice() {
        [id] => i64::from_str_radix(id, 16)
            .or_else(|_| u64::from_str_radix(id, 16).map(|id| id as i64))
            .map_err(|_| {
                let reason = format!("strconv.ParseInt: parsing {id:?}: invalid syntax");
                Failure::arguments(format!("bad lease ID arg ({reason}), expecting ID in Hex"))
            }),
        _ if command == "revoke" => Err(Failure::arguments("lease revoke command needs 1 argument")),
        _ => Err(Failure::arguments(format!("lease {command} command needs lease ID as argument"))),
    }
}

async fn grant(call: Invocation) -> Outcome {
    let [ttl] = call.arguments.as_slice() else {
        return Err(Failure::arguments("lease grant command needs TTL argument"));
    };
    let ttl = ttl.parse().ok().or_else(|| parse_time_as_seconds(ttl)).ok_or_else(|| {
        let literal = quoted(ttl.as_bytes());
        Failure::arguments(format!("bad TTL (strconv.ParseInt: parsing {literal}: invalid syntax)"))
    })?;
    // A second grant leaves a lease without keys, which expires.
    let client = call.client().await?.repeating_writes();
    let granted = client.soon(client.lease().lease_grant(pb::LeaseGrantRequest { ttl, id: 0 })).await;
    let response =
        granted.map_err(|error| Failure::new(error.code, format!("failed to grant lease ({error})")))?;
    match call.printer.format {
        OutputFormat::Simple => {
            print::line(format!("lease {:016x} granted with TTL({}s)", response.id, response.ttl))
        }
        OutputFormat::Json => print::line(
            header(response.header.as_ref())
                .field("ID", response.id)
                .field("TTL", response.ttl)
                .field("Error", &response.error),
        ),
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            fields.header(&call.printer, response.header.as_ref());
            fields.add("ID", call.printer.lease(response.id));
            fields.add("TTL", response.ttl);
            fields.print()
        }
        _ => header_alone(&call, response.header),
    }
}

async fn revoke(call: Invocation) -> Outcome {
    let id = lease_id(&call, "revoke")?;
    let client = call.client().await?.repeating_writes();
    let revoked = client.soon(client.lease().lease_revoke(pb::LeaseRevokeRequest { id })).await;
    let response =
        revoked.map_err(|error| Failure::new(error.code, format!("failed to revoke lease ({error})")))?;
    match call.printer.format {
        OutputFormat::Simple => print::line(format!("lease {id:016x} revoked")),
        OutputFormat::Json => print::line(with_header(response.header.as_ref())),
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            fields.header(&call.printer, response.header.as_ref());
            fields.print()
        }
        OutputFormat::Protobuf => print::protobuf(&response),
        OutputFormat::Table => Err(call.printer.unsupported()),
    }
}

async fn time_to_live(call: Invocation) -> Outcome {
    let id = lease_id(&call, "timetolive")?;
    let keys = call.values.switch("keys");
    let client = call.client().await.map_err(bad_connection)?;
    let request = pb::LeaseTimeToLiveRequest { id, keys };
    let response = client
        .with_long_timeout()
        .soon(client.lease().lease_time_to_live(request))
        .await
        .map_err(bad_connection)?;
    match call.printer.format {
        OutputFormat::Simple if response.granted_ttl == 0 && response.ttl == -1 => {
            print::line(format!("lease {id:016x} already expired"))
        }
        OutputFormat::Simple => {
            let mut text = format!(
                "lease {id:016x} granted with TTL({}s), remaining({}s)",
                response.granted_ttl, response.ttl
            );
            if keys {
                let keys: Vec<_> = response.keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
                text.push_str(&format!(", attached keys([{}])", keys.join(" ")));
            }
            print::line(text)
        }
        OutputFormat::Json => {
            let keys = array_or_null(response.keys.iter().map(|key| Base64(key)));
            print::line(
                header(response.header.as_ref())
                    .field("id", response.id)
                    .field("ttl", response.ttl)
                    .field("granted-ttl", response.granted_ttl)
                    .field("keys", keys),
            )
        }
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            fields.header(&call.printer, response.header.as_ref());
            fields.add("ID", call.printer.lease(response.id));
            fields.add("TTL", response.ttl);
            fields.add("GrantedTTL", response.granted_ttl);
            response.keys.iter().for_each(|key| fields.add("Key", quoted(key)));
            fields.print()
        }
        _ => header_alone(&call, response.header),
    }
}

async fn leases(call: Invocation) -> Outcome {
    let client = call.client().await?;
    let response = client
        .with_long_timeout()
        .soon(client.lease().lease_leases(pb::LeaseLeasesRequest {}))
        .await
        .map_err(bad_connection)?;
    match call.printer.format {
        OutputFormat::Simple => {
            let mut text = format!("found {} leases\n", response.leases.len());
            response.leases.iter().for_each(|lease| text.push_str(&format!("{:016x}\n", lease.id)));
            print::write(text.as_bytes())
        }
        OutputFormat::Json => {
            print::line(header(response.header.as_ref()).field(
                "leases",
                Array(response.leases.iter().map(|lease| Object::new().field("id", lease.id))),
            ))
        }
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            fields.header(&call.printer, response.header.as_ref());
            response.leases.iter().for_each(|lease| fields.add("ID", call.printer.lease(lease.id)));
            fields.print()
        }
        _ => header_alone(&call, response.header),
    }
}

async fn keep_alive(call: Invocation) -> Outcome {
    let id = lease_id(&call, "keep-alive")?;
    let client = call.client().await.map_err(bad_connection)?;
    let once = call.values.switch("once");
    let mut left = LONG_CALL_TIMEOUT;
    loop {
        let response = match renew_lease(&client.channel, id, left).await.map_err(Failure::from) {
            // Nobody answered while the lease lived.
            Err(failure) if failure.is(errors::CONTEXT_DEADLINE_EXCEEDED) && !once => {
                pb::LeaseKeepAliveResponse::default()
            }
            response => response.map_err(bad_connection)?,
        };
        if response.ttl <= 0 && once {
            return Err(Failure::new(FailureCode::BadConnection, errors::LEASE_NOT_FOUND.text));
        }
        if response.ttl <= 0 {
            return match call.printer.format {
                OutputFormat::Simple => print::line(format!("lease {id:016x} expired or revoked.")),
                _ => Ok(()),
            };
        }
        match call.printer.format {
            OutputFormat::Simple => {
                print::line(format!("lease {id:016x} keepalived with TTL({})", response.ttl))?
            }
            OutputFormat::Json => print::line(
                header(response.header.as_ref()).field("ID", response.id).field("TTL", response.ttl),
            )?,
            OutputFormat::Fields => {
                let mut fields = FieldLines::default();
                fields.header(&call.printer, response.header.as_ref());
                fields.add("ID", call.printer.lease(response.id));
                fields.add("TTL", response.ttl);
                fields.print()?;
            }
            _ => header_alone(&call, response.header)?,
        }
        if once {
            return Ok(());
        }
        left = wait_for_renewal(response.ttl).await;
    }
}

fn bad_connection(failure: Failure) -> Failure {
    failure.with_code(FailureCode::BadConnection)
}

/// Prints the formats that have no form for a lease. In protobuf, `etcdctl` prints only the header (OF-5).
fn header_alone(call: &Invocation, header: Option<pb::ResponseHeader>) -> Outcome {
    if call.printer.format == OutputFormat::Protobuf {
        print::protobuf(&header.unwrap_or_default())
    } else {
        Err(call.printer.unsupported())
    }
}
