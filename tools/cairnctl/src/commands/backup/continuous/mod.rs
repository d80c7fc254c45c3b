// SPDX-License-Identifier: Apache-2.0
//! `backup --continuous`: runs the writer of `cairn_backup` until a signal comes.
//!
//! Owns      the flags, and the stop.
//! Holds     after a signal, the last line reports the backup's progress.

mod cluster;
mod output;

use super::metrics;
use crate::{
    commands::Invocation,
    connect::Connector,
    contexts::pki_dir_from_flags,
    failure::{Failure, Outcome, until_signal},
    flags::{FlagKind, FlagSpec, FlagValues, duration, number, switch},
    report::EventReporter,
};
use cairn_backup::{
    archive::{object::ObjectEncoder, retention::ThinningPolicy},
    storage::BackupStorage,
    writer::{BackupWriter, WriterOptions},
};
use cairn_host::security::pki::{CaFiles, PkiDir};
use cluster::RemoteCluster;
use output::{BackupOutput, summary};
use std::{pin::pin, rc::Rc, time::Duration};
use tokio::time::timeout;

/// The flags that only a continuous backup has.
pub(super) const FLAGS: &[FlagSpec] = &[
    duration("base-every", "6h", "Continuous: interval between full base backups"),
    number("base-rate", "67108864", "Continuous: base backup read rate, in bytes per second").in_bytes(),
    duration("interval", "1s", "Continuous: interval between uploads of changes, at most 3s"),
    number("buffer", "268435456", "Continuous: memory buffer for when the target is down").in_bytes(),
    FlagSpec::new(
        "recipient",
        FlagKind::List,
        "",
        "Continuous: encrypt to these age recipients (public keys)",
    ),
    switch("with-authority", "Continuous: also back up the CA key; requires --recipient"),
    switch("unencrypted", "Continuous: allow a new S3 backup, or an encrypted one, without --recipient"),
];

/// With a longer interval, a member would not keep the next changes from a compaction.
const INTERVAL_MAX: Duration = Duration::from_secs(3);
/// Kubernetes kills a process after 30 s, and the last line must come before.
const STOP_TIMEOUT_MAX: Duration = Duration::from_secs(25);

pub(super) async fn run(call: &Invocation, address: &str) -> Outcome {
    let values = &call.values;
    let options = options_of(values)?;
    let output = Rc::new(BackupOutput { report: EventReporter::new(values)?, address: address.to_owned() });
    let cluster =
        RemoteCluster::new(Connector::new(values)?, pki_dir_from_flags(values), authority_dir(values)?);
    let printer = output.clone();
    let backup = BackupWriter::new(
        Box::new(cluster),
        BackupStorage::open(address, true)?,
        options,
        Box::new(move |event| Ok(printer.print(event)?)),
    );
    if let Some(address) = values.explicit("listen-metrics") {
        metrics::serve(&address, backup.progress()).await?;
    }
    let start = until_signal(async { Ok(backup.find_start().await?) }).await?;
    let mut following = pin!(async {
        tokio::select! {
            ended = backup.follow(start) => Ok(ended?),
            failed = output.show(backup.progress(), values.explicit("metrics-file")) => failed,
        }
    });
    let Err(failure) = until_signal(&mut following).await else { unreachable!("only a signal stops it") };
    if failure.is_signal() {
        // The last line tells how far this came.
        drop(timeout(backup.stop().min(STOP_TIMEOUT_MAX), following).await);
    }
    let summary = summary(&backup.progress().borrow());
    Err(failure.and_line(format!("{summary}: run the same command again to go on")))
}

/// Returns the CA directory, if the backup includes the CA.
fn authority_dir(values: &FlagValues) -> Outcome<Option<PkiDir>> {
    const ADVICE: &str =
        "--with-authority reads the files beside --cacert: run it as root on the machine of a member";
    if !values.switch("with-authority") {
        return Ok(None);
    }
    if values.list("recipient").is_empty() {
        return Err(Failure::arguments("the authority is saved only encrypted: give --recipient too"));
    }
    let dir = pki_dir_from_flags(values).ok_or_else(|| Failure::arguments(ADVICE))?;
    CaFiles::read(&dir).map_err(|error| Failure::from(error).and_line(ADVICE))?;
    Ok(Some(dir))
}

fn options_of(values: &FlagValues) -> Outcome<WriterOptions> {
    let require = |holds: bool, text: &str| if holds { Ok(()) } else { Err(Failure::arguments(text)) };
    let interval = values.duration("interval");
    require(!interval.is_zero() && interval <= INTERVAL_MAX, "--interval must be above 0 and at most 3s")?;
    let base_every = values.duration("base-every");
    require(!base_every.is_zero(), "--base-every must be above 0")?;
    let base_bytes_per_second = u64::try_from(values.number("base-rate")).unwrap_or(0);
    require(base_bytes_per_second > 0, "--base-rate must be above 0")?;
    let buffer_bytes = u32::try_from(values.number("buffer")).unwrap_or(0);
    require(buffer_bytes > 0, "--buffer must be above 0 and below 4GiB")?;
    let days = usize::try_from(values.number("keep"))
        .map_err(|_| Failure::arguments("--keep cannot be negative"))?;
    let window = values.duration("keep-for");
    require(
        days == 0 || !window.is_zero(),
        "with --continuous, --keep counts the days before --keep-for: give both",
    )?;
    let recipients = values.list("recipient");
    let may_be_unencrypted = values.switch("unencrypted");
    require(
        !may_be_unencrypted || recipients.is_empty(),
        "--unencrypted and --recipient exclude each other",
    )?;

    let mut options = WriterOptions::new(ObjectEncoder::new(&recipients)?);
    options.may_be_unencrypted = may_be_unencrypted;
    options.interval = interval;
    options.request_timeout = values.duration("command-timeout");
    options.base_every = base_every;
    options.base_bytes_per_second = base_bytes_per_second;
    options.buffer_bytes = buffer_bytes;
    options.thinning = ThinningPolicy { window, days };
    Ok(options)
}
