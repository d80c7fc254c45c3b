// SPDX-License-Identifier: Apache-2.0
//! The part of `cairn init --from` that puts a store from a backup or from directories in place.
//!
//! Owns      the order of these steps, and the mark by which the same command continues after an interruption.
//! Holds     1. nothing here changes before the new store is whole;
//!           2. a store gives way only if it is empty or a source, and its cluster has no quorum.
//! Never     removes a store.

use super::{cluster::ClusterClient, error::SetupError, flags::InitFlags, machine::Machine, source::Source};
use crate::security::pki::MemberAddress;
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

/// It has the source, from the moment at which the new store is whole until the cluster is set up.
const MARK_FILE: &str = "source";
const STAGE_DIR: &str = "from-source";

pub struct StoreRebuild<'a> {
    pub machine: &'a Machine,
    pub source: &'a Source,
    pub flags: &'a InitFlags,
}

pub fn is_unfinished(machine: &Machine) -> bool {
    machine.pki.file(MARK_FILE).exists()
}

pub fn finish(machine: &Machine) -> Result<(), SetupError> {
    Ok(machine.pki.remove(MARK_FILE)?)
}

impl StoreRebuild<'_> {
    fn mark(&self) -> String {
        format!("{:?}\n", (self.source, self.flags.source.of_backup()))
    }

    fn stage(&self) -> Result<PathBuf, SetupError> {
        Ok(self.machine.data_dir()?.join(STAGE_DIR))
    }

    /// Builds the new store beside the present one. Returns false if an earlier run has put it in place already.
    pub async fn build(&self, member: &MemberAddress) -> Result<bool, SetupError> {
        let stage = self.stage()?;
        if self.machine.pki.read(MARK_FILE).is_ok_and(|mark| *mark == self.mark()) {
            // `install` moves this directory away, so it is here only until then.
            return Ok(stage.join("member").exists());
        }
        self.check_place().await?;
        // The member's own directory may be among the sources.
        let was_running = self.machine.service.is_running();
        self.machine.service.stop().await?;
        let built = self.run_builder(member, &stage);
        if built.is_err() && was_running {
            self.machine.service.start().await?;
        }
        built?;
        // A later run takes the mark as proof that the staged store is whole, so it comes last.
        self.machine.pki.write(MARK_FILE, &self.mark())?;
        Ok(true)
    }

    async fn check_place(&self) -> Result<(), SetupError> {
        let machine = self.machine;
        if machine.config()?.is_some_and(|config| config.wal_dir.is_some()) {
            return Err(SetupError::HasWalDir);
        }
        let endpoints = machine.known_endpoints()?;
        if let Ok(client) = ClusterClient::as_root(&endpoints, &machine.pki).await
            && !endpoints.is_empty()
            && client.finds_live_cluster().await
        {
            return Err(SetupError::StillRuns);
        }
        if self.source.has_dir(&machine.data_dir()?) || is_unfinished(machine) {
            return Ok(());
        }
        if machine.has_secured_store()? {
            return Err(SetupError::OwnStore(machine.data_dir()?));
        }
        machine.check_old_member(false).await
    }

    fn run_builder(&self, member: &MemberAddress, stage: &Path) -> Result<(), SetupError> {
        if stage.exists() {
            fs::remove_dir_all(stage).map_err(SetupError::io(format_args!("remove {}", stage.display())))?;
        }
        let mut command = self.source.builder(&self.flags.source, &self.machine.pki);
        command.arg("--data-dir").arg(stage).args([
            format!("--name={}", member.name),
            format!("--initial-advertise-peer-urls={}", member.peer_url()),
            // The new cluster gets another id, so that the members of the old one cannot take it for theirs.
            format!("--initial-cluster-token=cairn-{:016x}", fastrand::u64(..)),
        ]);
        eprintln!("Reading the source.");
        let output = command.stderr(io::stderr()).output().map_err(SetupError::io("run cairnctl"))?;
        // Its last one or two paragraphs tell how to start the member by hand.
        let report = String::from_utf8_lossy(&output.stdout);
        let report = report.trim_end();
        let facts = report.rsplit_once("\n\n").map_or(report, |(facts, _)| facts);
        let facts = facts.split("\n\nMake all new members").next().unwrap_or(facts);
        eprintln!("{}\n", if output.status.success() { facts } else { report });
        if output.status.success() { Ok(()) } else { Err(SetupError::UnreadSource) }
    }

    /// Moves the present store aside, and the new one to its place.
    pub fn install(&self) -> Result<(), SetupError> {
        let data_dir = self.machine.data_dir()?;
        let stage = self.stage()?;
        self.machine.archive_store()?;
        let install = || {
            fs::rename(stage.join("member"), data_dir.join("member"))?;
            File::open(&data_dir)?.sync_all()?;
            fs::remove_dir_all(&stage)
        };
        install().map_err(SetupError::io(format_args!("move the new store into {}", data_dir.display())))
    }
}
