// SPDX-License-Identifier: Apache-2.0
//! The backup that a command reads.
//!
//! Owns      the flags of all such commands, and what they say about their choice of a file or of objects.
//! Never     decides which kind a backup is: `cairn_backup::files` does.

use crate::{
    connect::Client,
    failure::{Failure, Outcome},
    flags::{FlagSpec, FlagValues, text},
    moment::{cluster_history, leader_time_ms},
};
use cairn_backup::{
    archive::{
        object::ObjectDecoder,
        reader::{BackupReader, ReadOptions},
    },
    files::BackupSource,
    moment::Moment,
    storage::BackupStorage,
};
use std::path::{Path, PathBuf};

pub(crate) const READ_FLAGS: &[FlagSpec] = &[
    text("identity-file", "", "age identity (private key) file for an encrypted backup"),
    text("line", "", "The backup timeline to read, if `backup list` shows several"),
];

/// Returns the file that an address stands for, or `None` if it stands for a continuous backup. In a folder that is
/// the newest snapshot, preferably of the cluster with this id. Standard error names it.
pub(crate) fn file_of(address: &str, cluster_id: Option<u64>) -> Outcome<Option<PathBuf>> {
    let source = BackupSource::detect(Path::new(address), cluster_id)?;
    for note in source.notes() {
        eprintln!("{note}");
    }
    Ok(source.file().map(Path::to_owned))
}

pub(crate) fn read_options(values: &FlagValues, goal: Option<Moment>) -> Outcome<ReadOptions> {
    let decoder = ObjectDecoder::new(values.explicit("identity-file"))?;
    let line = values.explicit("line").map(|line| line.parse()).transpose();
    let line =
        line.map_err(|_| Failure::arguments("--line takes an id as `cairnctl backup list` shows it"))?;
    Ok(ReadOptions { decoder, line, goal, ..ReadOptions::default() })
}

/// Lists a continuous backup. The timelines of the client's cluster come first, and "ago" counts from its clock.
pub(crate) async fn open_reader(
    address: &str,
    values: &FlagValues,
    goal: Option<Moment>,
    client: Option<&Client>,
) -> Outcome<BackupReader> {
    let mut options = read_options(values, goal)?;
    if let Some(client) = client {
        options.cluster = Some(cluster_history(client).await?);
        if matches!(goal, Some(Moment::Ago(_))) {
            options.now_ms = leader_time_ms(client).await?;
        }
    }
    Ok(BackupReader::open(BackupStorage::open(address, false)?, options).await?)
}

pub(crate) fn warn_of_faults(reader: &BackupReader) {
    for warning in reader.warnings() {
        eprintln!("{warning}");
    }
}

/// Refuses the first of these flags that is set, because only a continuous backup has what it names.
pub(crate) fn refuse_flags(values: &FlagValues, file: &Path, names: &[&str]) -> Outcome {
    match names.iter().find(|name| values.is_set(name)) {
        Some(name) => Err(Failure::arguments(format!(
            "{} is one snapshot, and --{name} needs a continuous backup",
            file.display()
        ))),
        None => Ok(()),
    }
}
