// SPDX-License-Identifier: Apache-2.0
//! `snapshot`: a member's data in a file, and what is in it.

use super::{CommandAction, CommandSpec, Invocation, kv::is_serializable, restore};
use crate::{
    connect::{Client, Connector, Endpoint},
    failure::{Failure, FailureCode, Outcome},
    flags::{FlagSpec, joined, text},
    image::{self, PartialFile, SnapshotStatus, inspect},
    json::Object,
    log,
    print::{self, FieldLines, OutputFormat},
    program::stands_in,
    text::size as si_size,
};
use cairn_cli::table::boxed;
use cairn_core::{Version, quota::exceeded_quota};
use cairn_engine_tool::tasks::SnapshotFile;
use cairn_etcd::OLDEST;
use cairn_proto::etcdserverpb::StatusRequest;
use futures_util::future::select_ok;
use std::{
    fs::File,
    io::{self, IsTerminal as _},
    os::fd::AsFd as _,
    path::Path,
};

pub(super) const STORAGE_VERSION: &[FlagSpec] =
    &[text("storage-version", "", "Write the snapshot for an older etcd: 3.4, 3.5 or 3.6").own()];

const CONSISTENCY: FlagSpec =
    text("consistency", "l", "l: refuse a snapshot that may lack writes; s: save it, as without quorum")
        .own();

pub(super) const STATUS: CommandSpec = CommandSpec {
    name: "status",
    arguments: "<filename>",
    about: "Gets backend snapshot status of a given file",
    flags: &[],
    run: CommandAction::Leaf(|call| Box::pin(async move { status(&call) })),
};

pub(super) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "save",
        arguments: "<filename, or - for standard output>",
        about: "Stores an etcd node backend snapshot to a given file",
        flags: &joined::<2>(&[CONSISTENCY], STORAGE_VERSION),
        run: CommandAction::Leaf(|call| Box::pin(save(call))),
    },
    STATUS,
    restore::SNAPSHOT,
    CommandSpec {
        name: "convert",
        arguments: "<filename> <new filename> --storage-version {version}",
        about: "Converts a snapshot to a new file that an older etcd can restore",
        flags: STORAGE_VERSION,
        run: CommandAction::Leaf(|call| Box::pin(convert(call))),
    },
];

pub(super) fn storage_version(call: &Invocation) -> Outcome<Option<Version>> {
    let Some(text) = call.values.explicit("storage-version") else { return Ok(None) };
    let oldest = OLDEST.short();
    let own = Version::OWN.short();
    match Version::parse(&text).filter(|version| (OLDEST..=Version::OWN).contains(version)) {
        None => Err(Failure::arguments(format!(
            "--storage-version is {text}: give a version from {oldest} to {own}"
        ))),
        known => Ok(known),
    }
}

async fn save(call: Invocation) -> Outcome {
    let [to] = call.arguments.as_slice() else {
        return Err(Failure::arguments("snapshot save expects one argument <filename>"));
    };
    let older = storage_version(&call)?;
    // etcdctl takes `-` for the name of a file.
    let is_streamed = to == "/dev/stdout" || to == "-" && !stands_in();
    if is_streamed && io::stdout().is_terminal() {
        return Err(Failure::arguments(
            "a snapshot is binary: redirect the output, and give `kubectl exec` no -t",
        ));
    }
    if is_streamed && older.is_some() {
        return Err(Failure::arguments("--storage-version needs a file: run `snapshot convert` afterwards"));
    }
    let interrupted = |error: Failure| Failure { code: FailureCode::Interrupted, ..error };
    let mut connector = Connector::new(&call.values)?;
    // etcd's recovery saves the snapshot of a member without a quorum.
    let must_be_current = !stands_in() && !is_serializable(&call.values)?;
    let has_context = connector.endpoints.len() > 1 && call.values.typed("endpoints").is_none();
    if must_be_current && has_context {
        let current = current_member(&connector).await.map_err(image::offer_stale_snapshot);
        connector.endpoints = vec![current.map_err(interrupted)?];
    }
    let [endpoint] = connector.endpoints.as_slice() else {
        let names: Vec<&str> = connector.endpoints.iter().map(|endpoint| endpoint.name()).collect();
        return Err(Failure::new(
            FailureCode::Interrupted,
            format!("snapshot must be requested to one selected node, not multiple [{}]", names.join(" ")),
        ));
    };
    let fetch = async |client: Client| -> Outcome<String> {
        if must_be_current {
            image::catch_up(&client).await.map_err(image::offer_stale_snapshot).map_err(interrupted)?;
        }
        if is_streamed {
            let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
            return image::fetch(&client, &stdout).await.map_err(interrupted);
        }
        let part = PartialFile::begin(Path::new(to))?;
        let fetched = if older.is_some() {
            tempfile::tempfile_in(image::dir_of(&part.path))?
        } else {
            part.file.try_clone()?
        };
        let version = image::fetch(&client, &fetched).await.map_err(interrupted)?;
        if let Some(older) = older {
            image::convert(&fetched, older, &part.file)?;
        }
        let snapshot_bytes = part.file.metadata()?.len();
        part.finish(Path::new(to))?;
        if !stands_in() {
            warn_of_quota(&client, snapshot_bytes).await;
        }
        Ok(version)
    };
    let connect_and_fetch = async {
        let fetch = fetch(connector.connect_to(endpoint).await.map_err(interrupted)?);
        // Without the flag it takes as long as it takes (GF-7).
        if !call.values.is_set("command-timeout") {
            return fetch.await;
        }
        let waited = tokio::time::timeout(call.values.duration("command-timeout"), fetch).await;
        waited.unwrap_or_else(|_| Err(Failure::new(FailureCode::Interrupted, "context deadline exceeded")))
    };
    if is_streamed {
        return image::guarded("the snapshot is incomplete".to_owned(), connect_and_fetch).await.map(drop);
    }
    let version = image::guarded(format!("{to} was not written"), connect_and_fetch).await?;
    if stands_in() {
        log::line("info", "saved", &[("path", to)]);
    }
    print::line(format!("Snapshot saved at {to}"))?;
    if version.is_empty() { Ok(()) } else { print::line(format!("Server version {version}")) }
}

/// Returns the first member that shows that it has every acknowledged write.
async fn current_member(connector: &Connector) -> Outcome<Endpoint> {
    let catch_up = async |endpoint: &Endpoint| {
        image::catch_up(&connector.connect_to(endpoint).await?).await?;
        Ok(endpoint.clone())
    };
    let attempts = connector.endpoints.iter().map(|endpoint| Box::pin(catch_up(endpoint)));
    select_ok(attempts).await.map(|(endpoint, _)| endpoint)
}

/// Says so if an etcd would find the snapshot too large, although the member's store fits.
async fn warn_of_quota(client: &Client, snapshot_bytes: u64) {
    // The snapshot is saved, so a member that does not answer now is no failure.
    let Ok(status) = client.soon(client.maintenance().status(StatusRequest {})).await else { return };
    let held_bytes = status.db_size_in_use.unsigned_abs();
    let Some(quota) = exceeded_quota(snapshot_bytes, held_bytes, status.db_size_quota.max(0) as u64) else {
        return;
    };
    eprintln!(
        "Warning: the store takes {}, but etcd would need {} for it, which is over a quota of {}.\n\
         To restore this snapshot with etcd, give etcd a larger --quota-backend-bytes.",
        si_size(held_bytes),
        si_size(snapshot_bytes),
        si_size(quota)
    );
}

async fn convert(call: Invocation) -> Outcome {
    let usage = || Failure::arguments("snapshot convert needs a snapshot, a new file, and --storage-version");
    let version = storage_version(&call)?.ok_or_else(usage)?;
    let [from, to] = call.arguments.as_slice() else { return Err(usage()) };
    let to_path = Path::new(to);
    if PartialFile::would_overwrite(to_path, Path::new(from)) {
        return Err(Failure::arguments(format!(
            "{from} is the name that {to} has while it is written: rename it, and run the same command again"
        )));
    }
    let work = async {
        let part = PartialFile::begin(to_path)?;
        let snapshot = SnapshotFile::open(Path::new(from), image::dir_of(to_path))?;
        snapshot.check()?;
        image::convert(&snapshot.into_file(), version, &part.file).map_err(|failure| failure.at(from))?;
        part.finish(to_path)
    };
    image::guarded(format!("{to} was not written"), work).await?;
    print::line(format!("Snapshot for etcd {} saved at {to}", version.short()))
}

fn status(call: &Invocation) -> Outcome {
    let [path] = call.arguments.as_slice() else {
        return Err(Failure::arguments("snapshot status requires exactly one argument"));
    };
    let SnapshotStatus { hash, revision, keys, bytes, version } = inspect(Path::new(path))?;
    let cells =
        || vec![format!("{hash:x}"), revision.to_string(), keys.to_string(), si_size(bytes), version.clone()];
    match call.printer.format {
        OutputFormat::Simple => print::line(cells().join(", ")),
        OutputFormat::Table => {
            let head = ["hash", "revision", "total keys", "total size", "version"];
            print::write(boxed(&head, &[cells()]).as_bytes())
        }
        OutputFormat::Json => print::line(
            Object::new()
                .field("hash", hash)
                .field("revision", revision)
                .field("totalKey", keys)
                .field("totalSize", bytes)
                .field("version", &version),
        ),
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            fields.add("Hash", hash);
            fields.add("Revision", revision);
            fields.add("Keys", keys);
            fields.add("Size", bytes);
            fields.add("Version", &version);
            fields.print()
        }
        OutputFormat::Protobuf => Err(call.printer.unsupported()),
    }
}
