// SPDX-License-Identifier: Apache-2.0
//! The commands of `etcdutl` for a stopped member: `defrag`, `hashkv` and `migrate`.
//!
//! Owns      their flags and outputs, and the lock on the member's files.
//! Holds     each takes the files of Cairn and those of etcd.
//! Never     works on the files of a member that runs.

mod database;

use super::{CommandAction, CommandSpec, Invocation};
use crate::{
    failure::{Failure, FailureCode, Outcome},
    flags::{FlagSpec, duration, number, switch, text},
    image,
    json::Object,
    log,
    print::{self, FieldLines, OutputFormat},
    program::stands_in,
    text::size,
};
use cairn_cli::table::boxed;
use cairn_core::Version;
use cairn_engine_tool::tasks;
use cairn_takeover::{check_database_is_current, resolve_data_dir};
use std::{
    fs::{File, TryLockError},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

pub(super) const DATA_DIR: FlagSpec =
    text("data-dir", "", "Operate offline on this data directory of a stopped member");
pub(super) const TIMEOUT: FlagSpec =
    duration("timeout", "10s", "How long to wait for a member's file lock; 0 waits indefinitely");

pub(crate) const DEFRAG: CommandSpec = CommandSpec {
    name: "defrag",
    arguments: "--data-dir {dir}",
    about: "Makes the file of a stopped member smaller",
    flags: &[DATA_DIR],
    run: CommandAction::Leaf(|call| Box::pin(defrag(call))),
};

pub(super) const HASH_KV: CommandSpec = CommandSpec {
    name: "hashkv",
    arguments: "<snapshot, database or data dir>",
    about: "Prints the KV history hash of a snapshot or a stopped member",
    flags: &[number("rev", "0", "Maximum revision to hash (default: the latest)"), TIMEOUT],
    run: CommandAction::Leaf(|call| Box::pin(hash_kv(call))),
};

pub(crate) const STORAGE: CommandSpec = CommandSpec {
    name: "storage",
    arguments: "--data-dir {dir} --target-version {X.Y}",
    about: "Migrates a stopped etcd's data directory to another etcd version",
    flags: &[
        DATA_DIR,
        text("target-version", "", "Target etcd version, 3.5 or later"),
        switch("force", "Set the storage version even if it is unknown to this binary"),
        TIMEOUT,
    ],
    run: CommandAction::Leaf(|call| Box::pin(migrate(call))),
};

const DATABASE: &str = "member/snap/db";
const LOCK_PAUSE: Duration = Duration::from_millis(50);

/// The locked files of a member.
struct StoppedMember {
    /// Cairn's store, or etcd's database.
    path: PathBuf,
    /// The directory of the store, if it is Cairn's.
    cairn: Option<PathBuf>,
    _lock: File,
}

impl StoppedMember {
    /// Takes a data directory or a database. Scripts name `member/snap/db`, which also stands for Cairn's store.
    async fn at(call: &Invocation, path: &Path) -> Outcome<StoppedMember> {
        let path = if path.is_dir() { path.join(DATABASE) } else { path.to_owned() };
        let data_dir = if path.ends_with(DATABASE) { path.ancestors().nth(3) } else { None };
        let data_dir =
            data_dir.map(resolve_data_dir).transpose().map_err(|error| Failure::error(error.to_string()))?;
        let store = data_dir.map(|dir| dir.join("member/engine.db"));
        let is_in_member = store.is_some();
        let path = store.filter(|store| store.exists()).unwrap_or(path);
        if matches!(path.try_exists(), Ok(false)) {
            return Err(Failure::error(format!("stat {}: no such file or directory", path.display())));
        }
        check_database_is_current(&path)
            .map_err(|outdated| Failure::error(format!("{} {outdated}", path.display())))?;
        // A copy of `engine.db` outside of a member's directory is a file like any other.
        let is_store = path.ends_with("engine.db") && (is_in_member || path.with_file_name("CAIRN").exists());
        let cairn = if is_store { path.parent().map(Path::to_owned) } else { None };
        let at = |error| Failure::from(error).at(path.display());
        let lock = File::open(cairn.as_ref().map_or(path.clone(), |dir| dir.join("CAIRN"))).map_err(at)?;
        let since = Instant::now();
        let timeout = call.values.duration(TIMEOUT.name);
        loop {
            match lock.try_lock() {
                Ok(()) => return Ok(StoppedMember { path, cairn, _lock: lock }),
                Err(TryLockError::Error(error)) => return Err(at(error)),
                Err(_) if timeout.is_zero() || since.elapsed() < timeout => {
                    tokio::time::sleep(LOCK_PAUSE).await
                }
                Err(_) => {
                    let reason =
                        format!("failed to open database {}: timeout: stop its member first", path.display());
                    return Err(Failure::new(FailureCode::BadConnection, reason));
                }
            }
        }
    }
}

fn require(call: &Invocation, flags: &[&str]) -> Outcome {
    let missing: Vec<String> =
        flags.iter().filter(|name| !call.values.is_set(name)).map(|name| format!("{name:?}")).collect();
    if missing.is_empty() {
        Ok(())
    } else {
        Err(Failure::usage(format!("required flag(s) {} not set", missing.join(", "))))
    }
}

/// Reports a step: in the log output as `etcdutl`, and as a result otherwise.
fn log_event(call: &Invocation, level: &str, message: &str, fields: &[(&str, &str)]) -> Outcome {
    if stands_in() {
        log::line(level, message, fields);
        return Ok(());
    }
    print::line(if call.printer.format == OutputFormat::Json {
        fields
            .iter()
            .fold(Object::new().optional("message", message), |all, (name, value)| all.optional(name, value))
            .to_string()
    } else {
        fields.iter().fold(message.to_owned(), |all, (name, value)| format!("{all}\n  {name:20} {value}"))
    })
}

pub(super) async fn defrag(call: Invocation) -> Outcome {
    require(&call, &[DATA_DIR.name])?;
    let dir = call.values.text(DATA_DIR.name);
    let failed =
        |error: Failure| Failure::new(error.code, format!("Failed to defragment etcd data[{dir}] ({error})"));
    let work = async {
        let member = StoppedMember::at(&call, &Path::new(dir).join(DATABASE)).await.map_err(failed)?;
        match &member.cairn {
            Some(store) => tasks::shrink_store(store).map_err(Failure::from),
            None => database::rewrite(&member.path, None),
        }
        .map_err(failed)?;
        Ok(member)
    };
    let member = image::guarded(format!("no data in {dir} has changed"), work).await?;
    let path = member.path.display().to_string();
    let bytes = member.path.metadata()?.len();
    log_event(
        &call,
        "info",
        "finished defragmenting directory",
        &[("path", &path), ("current-db-size", &size(bytes))],
    )
}

async fn hash_kv(call: Invocation) -> Outcome {
    let [path] = call.arguments.as_slice() else {
        return Err(Failure::usage(format!("accepts 1 arg(s), received {}", call.arguments.len())));
    };
    let member = StoppedMember::at(&call, Path::new(path)).await?;
    let revision = call.values.number("rev");
    let done = match &member.cairn {
        Some(store) => tasks::hash_member(store, revision)?,
        None => tasks::hash_database(&member.path, tempfile::tempdir()?.path(), revision)?,
    };
    let cells =
        [done.hash.into(), done.hash_revision, done.compact_revision].map(|number: i64| number.to_string());
    let head = ["Hash", "Hash revision", "Compact revision"];
    match call.printer.format {
        OutputFormat::Simple => print::line(cells.join(", ")),
        OutputFormat::Table => print::write(boxed(&head, &[cells.to_vec()]).as_bytes()),
        OutputFormat::Json => print::line(
            Object::new()
                .field("hash", done.hash)
                .field("hashRevision", done.hash_revision)
                .field("compactRevision", done.compact_revision),
        ),
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            head.iter().zip(cells).for_each(|(name, cell)| fields.add(name, cell));
            fields.print()
        }
        OutputFormat::Protobuf => Err(call.printer.unsupported()),
    }
}

fn target_version(text: &str) -> Outcome<Version> {
    let [major, minor] = text.split('.').collect::<Vec<_>>()[..] else {
        return Err(Failure::arguments(format!(
            "wrong target version format, expected \"X.Y\", got {text:?}"
        )));
    };
    let number = |part: &str| {
        let reason = format!("strconv.ParseInt: parsing {part:?}: invalid syntax");
        part.parse().map_err(|_| Failure::arguments(reason).at("failed to parse target version"))
    };
    let version = Version::new(number(major)?, number(minor)?);
    if version < database::UNNAMED {
        Err(Failure::arguments(format!("target version {text:?} not supported. Minimal \"3.5\"")))
    } else {
        Ok(version)
    }
}

async fn migrate(call: Invocation) -> Outcome {
    require(&call, &[DATA_DIR.name, "target-version"])?;
    let target = target_version(call.values.text("target-version"))?;
    let dir = Path::new(call.values.text(DATA_DIR.name));
    image::guarded(format!("{} has not changed", dir.display()), set_version(&call, dir, target)).await
}

async fn set_version(call: &Invocation, dir: &Path, target: Version) -> Outcome {
    let member = StoppedMember::at(call, &dir.join(DATABASE)).await?;
    let short = target.short();
    let present = if member.cairn.is_some() { Version::OWN } else { database::version(&member.path)? };
    if present == target {
        return log_event(call, "info", "storage version up-to-date", &[("storage-version", &short)]);
    }
    if member.cairn.is_some() {
        let advice = "to get a snapshot for an older etcd, run `cairnctl snapshot save --storage-version`";
        return Err(Failure::error(format!("{} is Cairn's, and no etcd reads it: {advice}", dir.display())));
    }
    let newest = present.max(target);
    if newest <= Version::OWN {
        database::rewrite(&member.path, Some(target))?;
        return log_event(
            call,
            "info",
            "updated storage version",
            &[("new-storage-version", &target.to_string())],
        );
    }
    let obstacle = format!("cannot create migration plan: version \"{newest}\" is not supported");
    if !call.values.switch("force") {
        return Err(Failure::error(obstacle));
    }
    log_event(call, "info", "normal migrate failed, trying with force", &[("error", &obstacle)])?;
    database::rewrite(&member.path, Some(target))?;
    if target == database::UNNAMED {
        log_event(call, "warn", "forcefully cleared storage version", &[])
    } else {
        log_event(call, "warn", "forcefully set storage version", &[("storage-version", &short)])
    }
}
