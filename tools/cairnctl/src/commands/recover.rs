// SPDX-License-Identifier: Apache-2.0
//! `recover`: makes a new cluster from the members that outlived their quorum.
//!
//! Owns      its flags, and the question for root's new password.
//! Never     touches a file: the tasks of `engine` do.

use super::{
    CommandAction, CommandSpec, Invocation, recover_in_place,
    restore::{
        ACCEPT_LOSS, DRY_RUN, FROM_WAL_DIR, NEW_MEMBER, TOKEN, json, member_dirs, new_member, request,
        run_and_print,
    },
};
use crate::{
    failure::{Failure, Outcome},
    flags::{FlagSpec, joined, switch, text},
    print,
    report::JSON,
};
use cairn_engine_tool::tasks::{RestoreRequest, SourceAddress};
use std::{
    io::{self, BufRead as _, IsTerminal as _, Read as _},
    path::Path,
};

const RESET_ROOT_PASSWORD: FlagSpec =
    switch("reset-root-password", "Set a new root password, read from a prompt or a line of standard input");

const FORCE: FlagSpec = switch("force", "In place: give up the data of members that do not respond");
const YES: FlagSpec = switch("yes", "In place: do not ask for confirmation").short('y');

/// Standard input is read up to this length. A valid password is far shorter.
const LINE_BYTES_MAX: u64 = 1024;

pub(super) const COMMAND: CommandSpec = CommandSpec {
    name: "recover",
    arguments: "<data dir>... [--data-dir {output dir} [options] | --in-place]",
    about: "Recovers from quorum loss: creates a new cluster from the most recent survivor",
    flags: &joined::<16>(
        &[
            text("data-dir", "", "Output data directory (default: only compare the survivors)"),
            FROM_WAL_DIR,
            JSON,
            switch("in-place", "Recover the running --members-file member of this directory"),
            FORCE,
            YES,
            RESET_ROOT_PASSWORD,
            TOKEN,
            ACCEPT_LOSS,
            DRY_RUN,
        ],
        NEW_MEMBER,
    ),
    run: CommandAction::Leaf(|call| Box::pin(async move { recover(&call) })),
};

fn recover(Invocation { values, arguments, .. }: &Invocation) -> Outcome {
    let Some(first) = arguments.first() else {
        return Err(Failure::arguments("recover needs the data directories of the members that are left"));
    };
    if values.switch("in-place") {
        let others = NEW_MEMBER.iter().chain([&TOKEN, &RESET_ROOT_PASSWORD]).map(|flag| flag.name);
        if let Some(other) =
            others.chain(["data-dir", "from-wal-dir", DRY_RUN.name]).find(|name| values.is_set(name))
        {
            return Err(Failure::arguments(format!("--in-place cannot be combined with --{other}")));
        }
        if arguments.len() > 1 {
            return Err(Failure::arguments(
                "--in-place takes only the data directory of this machine's member",
            ));
        }
        return recover_in_place::run(Path::new(first), values);
    }
    if let Some(flag) = [FORCE, YES].iter().find(|flag| values.is_set(flag.name)) {
        return Err(Failure::arguments(format!("--{} needs --in-place", flag.name)));
    }
    let dirs = member_dirs(values, arguments)?;
    let has_target = values.is_set("data-dir");
    let member_flag =
        NEW_MEMBER.iter().chain([&TOKEN, &RESET_ROOT_PASSWORD]).find(|flag| values.is_set(flag.name));
    if !has_target && let Some(flag) = member_flag {
        return Err(Failure::arguments(format!(
            "--{} describes a new member: give its --data-dir",
            flag.name
        )));
    }
    let mut member = new_member(values, first)?;
    if !has_target {
        // A comparison may need room for a rebuilt store.
        member.dir = std::env::temp_dir();
    }
    let json = json(values)?;
    let is_dry_run = !has_target || values.switch(DRY_RUN.name);
    let resets_password = !is_dry_run && values.switch(RESET_ROOT_PASSWORD.name);
    let root_password = if resets_password { Some(new_password()?) } else { None };
    let source = SourceAddress::Dirs { dirs, root_password, release: None };
    run_and_print(RestoreRequest { source, is_dry_run, ..request(values, member)? }, json)
}

/// Asks twice at a terminal. Otherwise reads one line.
fn new_password() -> Outcome<String> {
    if io::stdin().is_terminal() {
        let password = print::ask_password("New password of root: ")?;
        if password != print::ask_password("Type it again: ")? {
            return Err(Failure::error(
                "the passwords differ, and nothing was made: run the same command again",
            ));
        }
        return Ok(password);
    }
    let mut line = String::new();
    io::stdin().lock().take(LINE_BYTES_MAX).read_line(&mut line)?;
    Ok(line.lines().next().unwrap_or_default().to_owned())
}
