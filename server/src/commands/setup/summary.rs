// SPDX-License-Identifier: Apache-2.0
//! What `cairn init`, `join` and `token` leave for the operator.
//!
//! Owns      the context of `cairnctl`, the summary of the cluster, and the join command for the next machine.
//! Holds     1. a token goes to the standard output, and nowhere else;
//!           2. once the cluster survives a failure, only `cairn token` creates one.
//! Never     writes the file of contexts itself: `cairnctl` does.

use super::{
    address::PEER_PORT,
    cluster::voter_urls,
    error::SetupError,
    flags::MachineFlags,
    machine::Machine,
    service::{MemberService, output},
    source::cairnctl,
};
use cairn_common::text::{counted, shell_word, span};
use cairn_host::security::pki::{PkiDir, host_and_port};
use cairn_proto::etcdserverpb as pb;
use serde_json::{Value, json};
use std::{io, time::Duration};

/// A token that lasts longer gets a warning.
const TOKEN_TTL_ADVISED: Duration = Duration::from_secs(24 * 3600);
/// The number of voters from which a cluster survives a failure.
const VOTERS_ADVISED: usize = 3;

/// Returns the join instructions for the next machine, and the same as JSON.
fn invitation(machine: &Machine, flags: &MachineFlags) -> Result<(String, Value), SetupError> {
    let member = machine.pki.settings_if_any()?.ok_or(SetupError::NotSetUp)?.member;
    let token = machine.pki.create_token(flags.token_ttl)?;
    let id = token.id();
    let token = token.reveal();
    if flags.token_ttl > TOKEN_TTL_ADVISED {
        eprintln!("Warning: anybody with this token becomes root. `cairn token --revoke {id}` withdraws it.");
    }
    let address = if member.peer_port == PEER_PORT {
        member.host
    } else {
        host_and_port(&member.host, member.peer_port)
    };
    let sudo = sudo_prefix(machine);
    let ttl = span(flags.token_ttl.as_secs_f64() * 1000.0);
    let words = format!(
        "To add a machine, run this there within {ttl}. It works once:\n\n  {sudo}cairn join {address} --token {token}"
    );
    Ok((words, json!({"address": address, "token": token, "id": id, "ttl_s": flags.token_ttl.as_secs()})))
}

fn sudo_prefix(machine: &Machine) -> &'static str {
    if matches!(machine.service, MemberService::Systemd) { "sudo " } else { "" }
}

pub(crate) fn print_token(machine: &Machine, flags: &MachineFlags) -> Result<(), SetupError> {
    let (words, fields) = invitation(machine, flags)?;
    println!("{}", if flags.json { fields.to_string() } else { words });
    Ok(())
}

pub(super) fn print(
    machine: &Machine,
    list: &pb::MemberListResponse,
    flags: &MachineFlags,
) -> Result<(), SetupError> {
    let settings = machine.pki.settings()?;
    let member = &settings.member;
    let endpoints = voter_urls(&list.members).join(",");
    let command =
        if settings.endpoints.is_empty() { "`cairn init` with this --dir" } else { "this command again" };
    let voters = list.members.iter().filter(|member| !member.is_learner).count();
    let is_learner =
        list.members.iter().any(|other| other.is_learner && other.peer_urls.contains(&member.peer_url()));
    let context = format!("cairn-{:08x}", list.header.unwrap_or_default().cluster_id >> 32);
    let context = leave_context(&context, &endpoints, &machine.pki).map(|()| context);
    let context =
        context.inspect_err(|error| eprintln!("Warning: cannot leave a context for cairnctl: {error}")).ok();
    // A token gives access to the CA's key, and a script's log would keep one that nobody uses.
    let (words, join) = if voters < VOTERS_ADVISED {
        invitation(machine, flags)?
    } else {
        let dir = flags.dir.as_ref().map(|dir| format!(" --dir={}", shell_word(&dir.to_string_lossy())));
        let command = format!("{}cairn token{}", sudo_prefix(machine), dir.unwrap_or_default());
        (format!("To add another machine, get its join command with `{command}`."), Value::Null)
    };
    if flags.json {
        let name = &member.name;
        let url = member.client_url();
        println!(
            "{}",
            json!({"name": name, "url": url, "is_learner": is_learner, "voters": voters, "endpoints": endpoints, "context": context, "join": join})
        );
        return Ok(());
    }
    println!(
        "\n{} is a {} at {}, with TLS and authentication.",
        member.name,
        if is_learner { "learner" } else { "voter" },
        member.client_url()
    );
    println!("{}\n{}", machine.service.describe(command), describe_voters(voters));
    if let Some(context) = context {
        println!("`cairnctl status` reaches it as root, through the context {context}.");
    }
    println!("\n{words}");
    Ok(())
}

fn describe_voters(voters: usize) -> String {
    match voters {
        ..=1 => "The cluster has one voter, so it outlives no failure. Three voters outlive one.".into(),
        2 => "The cluster has two voters. Two outlive no failure: it stops if either fails.\nAdd a third one now.".into(),
        _ => format!("The cluster has {voters} voters, and outlives {}.", counted((voters as u64 - 1) / 2, "failure")),
    }
}

/// Returns the flags with which `cairnctl` is root.
pub(crate) fn root_flags(pki: &PkiDir) -> [String; 3] {
    let files = [("cacert", "ca.pem"), ("cert", "root.pem"), ("key", "root.key")];
    files.map(|(flag, file)| format!("--{flag}={}", pki.file(file).display()))
}

fn leave_context(name: &str, endpoints: &str, pki: &PkiDir) -> io::Result<()> {
    output(
        cairnctl().args(["ctx", "set", name]).arg(format!("--endpoints={endpoints}")).args(root_flags(pki)),
    )?;
    output(cairnctl().args(["ctx", "use", name])).map(drop)
}
