// SPDX-License-Identifier: Apache-2.0
//! `recover`: makes a new cluster from the members that outlived their quorum.
//!
//! Owns      its flags.
//! Never     touches a file: the tasks of `engine` do.

use super::{
    Call, Command, Run,
    restore::{NEW_MEMBER, TOKEN, json, new_member},
};
use crate::{
    failure::{Failure, Outcome},
    flags::{Flag, Kind, joined, text},
    report::JSON,
};
use cairn_engine_tool::{cli, tasks};
use std::path::PathBuf;

pub const COMMAND: Command = Command {
    name: "recover",
    arguments: "<data dir>... [--data-dir {output dir} [options]]",
    about: "Compares the members that outlived their quorum, and makes a new cluster from the newest",
    flags: &joined::<10>(
        &[
            text("data-dir", "", "Make a member of a new cluster here (default: only compare)"),
            Flag::new(
                "from-wal-dir",
                Kind::List,
                "",
                "The --wal-dir of each old member in order, if they had one",
            ),
            JSON,
            text(TOKEN.name, "", "Part of all ids of the new cluster (default: made from the newest log)"),
        ],
        NEW_MEMBER,
    ),
    run: Run::Leaf(|call| Box::pin(async move { recover(&call) })),
};

fn recover(Call { values, arguments, .. }: &Call) -> Outcome {
    let Some(first) = arguments.first() else {
        return Err(Failure::arguments("recover needs the data directories of the members that are left"));
    };
    let logs = values.list("from-wal-dir");
    if !logs.is_empty() && logs.len() != arguments.len() {
        return Err(Failure::arguments("--from-wal-dir needs one directory for each data directory"));
    }
    let new = values.is_set("data-dir").then(|| new_member(values, first)).transpose()?;
    if let Some(flag) =
        NEW_MEMBER.iter().chain([&TOKEN]).find(|flag| new.is_none() && values.is_set(flag.name))
    {
        return Err(Failure::arguments(format!(
            "--{} describes a new member: give its --data-dir",
            flag.name
        )));
    }
    let place =
        |(n, dir): (usize, &String)| cli::Place { dir: dir.into(), wal_dir: logs.get(n).map(PathBuf::from) };
    let survivors: Vec<_> = arguments.iter().enumerate().map(place).collect();
    tasks::recover(&survivors, new.as_ref(), json(values)?).map_err(Failure::error)
}
