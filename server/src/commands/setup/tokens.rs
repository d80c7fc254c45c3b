// SPDX-License-Identifier: Apache-2.0
//! `cairn token`: creates, lists and revokes the join tokens of this member.
//!
//! Holds     a list has no secret.
//! Never     asks the cluster: each member has its own tokens.

use super::{error::SetupError, flags::TokenFlags, machine::Machine, summary};
use cairn_common::text::counted;
use cairn_host::security::pki::token::{JoinToken, TokenStatus};
use serde_json::json;

pub(super) fn run(flags: &TokenFlags) -> Result<(), SetupError> {
    let machine = Machine::find(&flags.machine)?;
    machine.pki.settings_if_any()?.ok_or(SetupError::NotSetUp)?;
    let is_json = flags.machine.json;
    if let Some(named) = &flags.revoke {
        let id = named.parse().map_or(named.clone(), |token: JoinToken| token.id());
        let withdrawn = machine.pki.withdraw_tokens(|token| id == "all" || token.id == id)?;
        if withdrawn.is_empty() && id != "all" {
            return Err(SetupError::NoSuchToken);
        }
        let sentence = format!("Withdrew {}.", counted(withdrawn.len() as u64, "token"));
        println!("{}", if is_json { json!({ "withdrawn": withdrawn }).to_string() } else { sentence });
    } else if flags.list {
        let tokens = machine.pki.tokens()?;
        println!("{}", if is_json { json!({ "tokens": tokens }).to_string() } else { table(&tokens) });
    } else {
        summary::print_token(&machine, &flags.machine)?;
    }
    Ok(())
}

fn table(tokens: &[TokenStatus]) -> String {
    if tokens.is_empty() {
        return "This member has no tokens. Each member has its own.".to_owned();
    }
    let mut lines = vec!["ID        STATE    ENDS".to_owned()];
    for TokenStatus { id, state, expires_s } in tokens {
        let end = jiff::Timestamp::from_second(*expires_s).unwrap_or(jiff::Timestamp::MAX);
        lines.push(format!("{id}  {state:7}  {end}"));
    }
    lines.join("\n")
}
