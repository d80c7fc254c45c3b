// SPDX-License-Identifier: Apache-2.0
//! Sends random changes of users, roles, grants and logins, and requests of each user, to two servers.
//!
//! Owns      the run: ask both, compare the two answers, keep both in the same state.
//! Holds     1. the same seed gives the same requests, as long as the reference answers alike;
//!           2. an answer only differs by a listed rule. If the reference accepted a request and the other server
//!              refused it, root repeats it on the other server, and the result must then be equal.
//! Never     compares tokens: each server has its own, in the same slots.

mod differences;
mod generate;
mod request;

use std::collections::BTreeMap;
use std::fmt;

pub use differences::{Differences, LISTED};
use generate::AuthGenerator;
pub use request::{Answer, AuthRequest, Caller};

use crate::answers::Failure;
use crate::client::Client;

/// Root's password. No request changes it.
pub const ROOT_PASSWORD: &str = "root password";

/// One of the two servers, with the tokens that it issued.
pub struct Side {
    client: Client,
    tokens: Vec<String>,
}

impl Side {
    pub fn new(client: Client) -> Side {
        Side { client, tokens: vec![String::new(); generate::SLOTS] }
    }

    async fn ask(&mut self, ask: &AuthRequest, by: Caller) -> Answer {
        let token = match by {
            Caller::Nobody => None,
            Caller::Garbage => Some("garbage.1"),
            Caller::Slot(slot) => Some(&*self.tokens[slot]).filter(|token| !token.is_empty()),
        };
        let (answer, token) = ask.send(&self.client, token).await;
        if let (AuthRequest::Login { slot, .. }, Some(token)) = (ask, token) {
            self.tokens[*slot] = token;
        }
        answer
    }

    /// Sends a request as root, and logs in first.
    async fn ask_as_root(&mut self, ask: &AuthRequest) -> Answer {
        let login = AuthRequest::Login {
            user: "root".into(),
            password: ROOT_PASSWORD.into(),
            slot: generate::SPARE_SLOT,
        };
        let answer = self.ask(&login, Caller::Nobody).await;
        assert!(answer.is_ok(), "root cannot log in: {answer:?}");
        self.ask(ask, Caller::Slot(generate::SPARE_SLOT)).await
    }
}

/// The first request that the two servers answered differently.
#[derive(Debug, thiserror::Error)]
#[error("CAIRN_SEED={seed} request {index}: the answers differ\n{transcript}")]
pub struct AuthMismatch {
    seed: u64,
    index: usize,
    /// The requests before it, the request itself, and both answers.
    transcript: String,
}

/// The counts of a run.
#[derive(Default, Debug)]
pub struct Summary {
    pub requests: usize,
    pub answered: usize,
    pub refusals: BTreeMap<Failure, usize>,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} requests, {} answered", self.requests, self.answered)?;
        for (failure, times) in &self.refusals {
            writeln!(f, "  {times:>7} times code {} {}", failure.code, failure.text)?;
        }
        Ok(())
    }
}

/// Sends `count` requests to both servers.
///
/// # Errors
/// The first two answers that differ, and the requests before them.
pub async fn run(
    seed: u64,
    count: usize,
    reference: &mut Side,
    subject: &mut Side,
    differences: &mut Differences,
    summary: &mut Summary,
) -> Result<(), AuthMismatch> {
    const BEFORE: usize = 15;
    let mut generator = AuthGenerator::new(seed);
    let mut before: Vec<String> = Vec::new();
    for index in 0..count {
        let (ask, by) = generator.next();
        let theirs = reference.ask(&ask, by).await;
        let mut ours = subject.ask(&ask, by).await;
        let mut listed = None;
        if ours != theirs {
            listed = differences.rule(&ask, &theirs, &ours);
            if listed.is_some() && theirs.is_ok() && ours.is_err() {
                ours = subject.ask_as_root(&ask).await;
            }
        }
        // Two different answers are fine if the list allows it, and either the reference refused the request too, or
        // the request changes nothing.
        let settled = ours == theirs || listed.is_some_and(|listed| theirs.is_err() || !listed.acts);
        if !settled {
            let before = before.join("\n");
            let transcript = format!(
                "{before}\n{ask:?} by {by:?}\n\
                 listed    {listed:?}\nreference {theirs:?}\nsubject   {ours:?}"
            );
            return Err(AuthMismatch { seed, index, transcript });
        }
        summary.requests += 1;
        match &theirs {
            Ok(_) => summary.answered += 1,
            Err(failure) => *summary.refusals.entry(failure.clone()).or_default() += 1,
        }
        generator.observe(&ask, theirs.is_ok());
        before.push(format!("{ask:?} by {by:?} -> {}", if theirs.is_ok() { "ok" } else { "refused" }));
        if before.len() > BEFORE {
            before.remove(0);
        }
    }
    Ok(())
}
