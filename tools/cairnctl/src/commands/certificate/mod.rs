// SPDX-License-Identifier: Apache-2.0
//! `certificate`: the certificates that the CA of `cairn init` has signed.
//!
//! Owns      the flags of these commands, the list, and the revocation.
//! Holds     a revocation names exactly one key. The member also revokes those that it has replaced.
//! Never     sees a private key.

mod abort;
mod rotate;
pub(super) mod user;

use super::{
    CommandAction, CommandSpec, Invocation, explained,
    insight::{check_usage, print_json},
};
use crate::{
    connect::Client,
    failure::{Failure, Outcome},
    flags::{duration, switch},
    print,
    report::JSON,
};
use cairn_insight::{CertificateList, CertificateListRequest, CertifiedKey, RevokeRequest};
use jiff::Timestamp;

pub(super) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "list",
        arguments: "",
        about: "Lists the certificates of users and members, and when they expire",
        flags: &[JSON],
        run: CommandAction::Leaf(|call| Box::pin(list(call))),
    },
    CommandSpec {
        name: "revoke",
        arguments: "<id>",
        about: "Revokes a certificate, and closes its open connections",
        flags: &[JSON],
        run: CommandAction::Leaf(|call| Box::pin(revoke(call))),
    },
    CommandSpec {
        // The released name `rotate` works as an abbreviation, so no other name may begin with it.
        name: "rotate-ca",
        arguments: "",
        about: "Rotates the CA, and lists the clients that still use the old one",
        flags: &[
            switch("abort", "Abort an unfinished rotation: keep the old CA, and drop the new one"),
            switch("force", "Drop the old CA, or with --abort the new one, even if clients may still use it"),
            duration("wait-for", "2m", "Timeout for the members; run the same command again to resume"),
            JSON,
        ],
        run: CommandAction::Leaf(|call| Box::pin(rotate_ca(call))),
    },
];

/// The list shows this much of an id, and `revoke` needs as much.
const SHORT_ID_DIGITS: usize = 8;

async fn fetch(client: &Client) -> Outcome<CertificateList> {
    let request = CertificateListRequest::default();
    client.read(async || client.certificates().list_certificates(request).await.map_err(explained)).await
}

fn short_id(key: &CertifiedKey) -> &str {
    key.id.get(..SHORT_ID_DIGITS).unwrap_or(&key.id)
}

fn has_ended(key: &CertifiedKey) -> bool {
    key.machine.is_empty() && key.not_after_s < Timestamp::now().as_second()
}

fn holder(key: &CertifiedKey) -> String {
    match key.machine.as_str() {
        "" => format!("user {}", key.name),
        machine if key.name == "root" => format!("root on {machine}"),
        machine => format!("member {machine}"),
    }
}

fn row(key: &CertifiedKey, list: &CertificateList) -> Vec<String> {
    let authority = list.authority.clone().unwrap_or_default();
    let end = match Timestamp::from_second(key.not_after_s) {
        Ok(end) if key.machine.is_empty() => format!("{:.10}", end.to_string()),
        _ => "renews itself".to_owned(),
    };
    let state = match &key.authority_id {
        _ if !key.revocation.is_empty() => key.revocation.as_str(),
        _ if has_ended(key) => "ended",
        id if *id == authority.next_id && authority.is_aborting => "aborted authority",
        id if *id == authority.next_id => "valid",
        id if authority.aborted_ids.contains(id) => "aborted authority",
        id if *id != authority.id => "authority dropped",
        _ if !key.successor_id.is_empty() => "replaced",
        _ if authority.next_id.is_empty() || authority.is_aborting => "valid",
        _ => "old authority",
    };
    vec![short_id(key).to_owned(), holder(key), end, state.to_owned()]
}

async fn list(call: Invocation) -> Outcome {
    let is_json = check_usage(&call, 0)?;
    let mut list = fetch(&call.client().await?).await?;
    list.keys.sort_by_key(|key| (!key.revocation.is_empty(), key.machine.clone(), key.name.clone()));
    if is_json {
        return print_json(&list);
    }
    let rows = Vec::from_iter(list.keys.iter().map(|key| row(key, &list)));
    print::write(print::fitted_table(&["id", "holder", "ends", "state"], &rows).as_bytes())?;
    let authority = list.authority.unwrap_or_default();
    if authority.is_aborting {
        print::line(
            "\nA CA rotation is being aborted: `cairnctl certificate rotate-ca --abort` finishes that.",
        )?;
    } else if !authority.next_id.is_empty() {
        print::line("\nA change of the authority is under way: `cairnctl certificate rotate-ca` ends it.")?;
    } else if authority.admits_unrecorded {
        print::line(
            "\nOlder certificates are not in this list. `cairnctl certificate rotate-ca` ends them.",
        )?;
    }
    Ok(())
}

async fn rotate_ca(call: Invocation) -> Outcome {
    if call.values.switch("abort") { abort::run(call).await } else { rotate::run(call).await }
}

async fn revoke(call: Invocation) -> Outcome {
    let is_json = check_usage(&call, 1)?;
    let Some(start) = call.arguments.first().filter(|start| start.len() >= SHORT_ID_DIGITS) else {
        return Err(Failure::arguments(
            "give the id of a certificate, as `cairnctl certificate list` shows it",
        ));
    };
    let client = call.client().await?.repeating_writes();
    let list = fetch(&client).await?;
    let key = match Vec::from_iter(list.keys.iter().filter(|key| key.id.starts_with(start)))[..] {
        [key] => key,
        [] => return Err(Failure::error(cairn_core::registry::NO_SUCH_KEY.text)),
        _ => {
            return Err(Failure::arguments(
                "several ids begin like this: `certificate list --json` has them whole",
            ));
        }
    };
    let revoked = client.soon(client.certificates().revoke(RevokeRequest { id: key.id.clone() })).await?;
    if is_json {
        return print_json(&revoked);
    }
    let line = |key| print::line(format!("Certificate {} of {} revoked", short_id(key), holder(key)));
    revoked.keys.iter().try_for_each(line)
}
