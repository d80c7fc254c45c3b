// SPDX-License-Identifier: Apache-2.0
//! The part of `cairn init --from` that puts a store from a backup or from directories in place.
//!
//! Owns      the order of these steps, and the marker file by which the same command continues after an interruption.
//! Holds     1. nothing here changes before the new store is whole, and its CA is chosen;
//!           2. a store gives way only if it is empty or a source, and its cluster has no quorum;
//!           3. the marker only says which store to expect. If that is not on the disk, it is built again;
//!           4. a staged store is built again too while its source exists, because that may have changed since.
//! Never     removes a store that a member has used.

use super::{
    backups::{self, ServiceBackup},
    ca_choice::{self, CaChoice, Lineage},
    cluster::ClusterClient,
    error::SetupError,
    flags::InitFlags,
    machine::Machine,
    old_cluster,
    old_stores::OldStores,
    source::{STAGE_DIR, Source},
    stores::{self, EMPTY_REVISION, StoreIdentity},
    trust,
};
use cairn_core::registry::{REPLACED_FILE, Registry};
use cairn_host::{
    process::SKIPPED_REVISIONS,
    security::pki::{MemberAddress, PkiDir},
};
use cairn_member::ClusterOrigin;
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

/// It exists from the moment at which the new store is whole until the cluster is set up. Its first line has the
/// source, and its second an [`ExpectedStore`], which 0.3.0 did not write.
const MARK_FILE: &str = "source";
const SALVAGE_REPORT: &str = "member/salvage.json";
/// The second build has a known bump, so the third has the right one.
const BUILDS_MAX: usize = 3;

pub(crate) struct StoreRebuild<'a> {
    pub machine: &'a Machine,
    /// The result of [`Machine::lock`].
    pub lock: &'a File,
    pub source: &'a Source,
    pub flags: &'a InitFlags,
}

/// The store that the new cluster must have.
#[derive(Serialize, Deserialize)]
pub(crate) struct ExpectedStore {
    pub cluster_id: u64,
    /// The value of the setting `recovered-from`.
    pub origin: String,
    /// The revision at which the store was built.
    #[serde(default)]
    revision: u64,
    /// What the builder has printed about the source and its losses.
    #[serde(default)]
    report: String,
}

struct BuiltStore {
    store: StoreIdentity,
    /// What the builder has printed.
    report: String,
    /// The revisions that it has skipped. From a continuous backup it may have skipped more.
    bump: u64,
}

pub(crate) fn expected_store(machine: &Machine) -> Option<ExpectedStore> {
    serde_json::from_str(machine.pki.read(MARK_FILE).ok()?.split_once('\n')?.1).ok()
}

pub(super) fn is_unfinished(machine: &Machine) -> bool {
    machine.pki.file(MARK_FILE).exists()
}

pub(super) fn finish(machine: &Machine) -> Result<(), SetupError> {
    Ok(machine.pki.remove(MARK_FILE)?)
}

/// Removes what an interrupted restore has left on a machine that joins a cluster instead.
pub(super) fn abandon(machine: &Machine) -> Result<(), SetupError> {
    remove_stage(&machine.data_dir()?.join(STAGE_DIR))?;
    old_cluster::forget(&machine.pki)?;
    finish(machine)
}

impl StoreRebuild<'_> {
    fn mark(&self) -> String {
        let purpose = match self.flags {
            InitFlags { copy: true, .. } => " as a copy",
            InitFlags { replace: true, .. } => " as a replacement",
            _ => "",
        };
        format!("{:?}{purpose}\n", (self.source, self.flags.source.of_backup()))
    }

    fn stage(&self) -> Result<PathBuf, SetupError> {
        Ok(self.machine.data_dir()?.join(STAGE_DIR))
    }

    /// Returns whether the same command was interrupted here, after it had chosen its CA.
    fn has_mark(&self) -> bool {
        self.machine.pki.read(MARK_FILE).is_ok_and(|mark| mark.starts_with(&self.mark()))
    }

    /// Builds the new store beside the present one, and chooses its CA. Returns `None` if an earlier run has put it in
    /// place already.
    pub(super) async fn build(&self, member: &MemberAddress) -> Result<Option<CaChoice>, SetupError> {
        let stage = self.stage()?;
        if self.has_mark() {
            let data_dir = self.machine.data_dir()?;
            let was_source_moved = self.source.has_dir(&data_dir) && !data_dir.join("member").exists();
            if was_source_moved && let Some(store) = self.expected_store_in(&stage)? {
                self.check_place().await?;
                return self.choose_ca(&stage, &store, &self.old_stores()?).map(Some);
            }
            // A marker of 0.3.0 expects any store, so the one in place counts only once the staged one has gone.
            if !stage.join("member").exists()
                && let Some(store) = self.expected_store_in(&data_dir)?
                && (self.is_alone_in(&store) || self.finds_live_cluster().await?)
            {
                self.warn_of_resumed_store(&data_dir);
                if !self.flags.copy && self.is_alone_in(&store) {
                    // Another machine may have recovered the cluster since the interruption.
                    let mut others = old_cluster::recorded_members(&store.registry);
                    others.remove(&member.peer_url());
                    old_cluster::warn_if_running(&others).await;
                }
                return Ok(None);
            }
        }
        self.check_place().await?;
        // The member's own directory may be among the sources.
        let was_running = self.machine.service.is_running();
        self.machine.stop_member().await?;
        let staged = self.stage_store(member, &stage).await;
        if staged.is_err() {
            remove_stage(&stage)?;
            if was_running {
                self.machine.service.start().await?;
            }
        }
        staged.map(Some)
    }

    /// Clients may have used that store, so it is not built again. A source in the same place has become that store.
    fn warn_of_resumed_store(&self, data_dir: &Path) {
        if let Some(expected) = expected_store(self.machine).filter(|expected| !expected.report.is_empty()) {
            eprintln!("An earlier run has read the source:\n{}\n", expected.report);
        }
        if self.source.has_dir(data_dir) {
            return;
        }
        eprintln!(
            "Warning: an earlier run has restored the store, so the source is not read again.\n\
             If the source has changed since, its later writes and revocations are missing.\n\
             To get them, stop the member, move {} away,\n\
             and run the same command again.",
            data_dir.join("member").display()
        );
    }

    fn expected_store_in(&self, dir: &Path) -> Result<Option<StoreIdentity>, SetupError> {
        let expected = expected_store(self.machine);
        let is_expected =
            |store: &StoreIdentity| expected.is_none_or(|expected| expected.cluster_id == store.cluster_id);
        Ok(StoreIdentity::read(dir)?.filter(is_expected))
    }

    /// Others may have joined although the command never finished. Without their quorum, it means a new recovery.
    fn is_alone_in(&self, store: &StoreIdentity) -> bool {
        let last = self.machine.pki.members();
        last.cluster_id != format!("{:x}", store.cluster_id) || last.endpoints.len() <= 1
    }

    /// A survivor's directory from another machine may have that machine's old stores too.
    fn old_stores(&self) -> Result<OldStores, SetupError> {
        let survivors: &[PathBuf] = if let Source::Survivors(dirs) = self.source { dirs } else { &[] };
        Ok(OldStores::read(&self.machine.data_dir()?, survivors))
    }

    async fn stage_store(&self, member: &MemberAddress, stage: &Path) -> Result<CaChoice, SetupError> {
        let old_stores = self.old_stores()?;
        let service = if self.flags.copy { None } else { ServiceBackup::list(self.machine, self.source) };
        let highest =
            old_stores.highest_revision().max(service.as_ref().map_or(0, ServiceBackup::highest_revision));
        let BuiltStore { store, report, bump } = self.build_above(highest, member, stage)?;
        eprintln!("{report}\n");
        let origin = self.origin(&report);
        if origin.is_some_and(|origin| origin.cluster_id == 0) {
            eprintln!("The snapshot ends at revision {}.", store.revision.saturating_sub(bump));
        }
        if store.revision == bump + EMPTY_REVISION {
            eprintln!("Warning: the source has never had a key, so the new cluster is empty.");
        }
        self.warn_of_other_losses(origin, &report, service.as_ref());
        let choice = self.choose_ca(stage, &store, &old_stores)?;
        let held_ids = choice.held_ids(&self.machine.pki)?;
        // A copy that is made again keeps its own CA, and so it must keep its own revocations.
        let registry = trust::inherit(stage, &store.registry, &old_stores, &held_ids)?;
        match &choice {
            _ if registry.authority.is_some() => {}
            CaChoice::Saved(pki) => trust::warn_of_unrecorded(pki),
            _ => trust::warn_of_unrecorded(&self.machine.pki),
        }
        if self.flags.copy {
            old_cluster::forget(&self.machine.pki)?;
        } else {
            match origin.filter(|origin| origin.cluster_id != 0) {
                Some(origin) => {
                    old_stores.warn_of_later_writes(origin.cluster_id, origin.revision.unsigned_abs())
                }
                None => old_stores.warn_of_later_writes(0, store.revision.saturating_sub(bump)),
            }
            self.look_for_old_members(&store.registry, &registry, &held_ids).await?;
        }
        let origin = origin.map(|origin| ClusterOrigin { is_copy: self.flags.copy, ..origin });
        let origin = origin.map(|origin| origin.to_string()).unwrap_or_default();
        let expected =
            ExpectedStore { cluster_id: store.cluster_id, origin, revision: store.revision, report };
        let expected = serde_json::to_string(&expected).expect("it has only text and numbers");
        self.machine.pki.write(MARK_FILE, &(self.mark() + &expected))?;
        Ok(choice)
    }

    /// Builds the store, and builds it again with a larger bump if an earlier cluster has used its revisions. The source's
    /// revision is unknown until the first build has read it.
    fn build_above(
        &self,
        highest: u64,
        member: &MemberAddress,
        stage: &Path,
    ) -> Result<BuiltStore, SetupError> {
        let skips_revisions = matches!(self.source, Source::Backup(_) | Source::Survivors(_));
        let mut bump = None;
        for _ in 0..BUILDS_MAX {
            let report = self.run_builder(member, stage, bump)?;
            let store = StoreIdentity::read(stage)?.ok_or(SetupError::UnreadSource)?;
            // The margin is for the writes that only other members of that store's cluster had.
            let shortfall = highest.saturating_add(SKIPPED_REVISIONS / 2).saturating_sub(store.revision);
            if shortfall == 0 || !skips_revisions {
                let bump = if skips_revisions { bump.unwrap_or(SKIPPED_REVISIONS) } else { 0 };
                return Ok(BuiltStore { store, report, bump });
            }
            eprintln!("A store or a backup has reached revision {highest}, so more revisions are skipped.");
            bump = Some(bump.unwrap_or(SKIPPED_REVISIONS) + shortfall.next_multiple_of(SKIPPED_REVISIONS));
        }
        Err(SetupError::UnreadSource)
    }

    /// The builder's report covers only the source as it is now.
    fn warn_of_other_losses(
        &self,
        origin: Option<ClusterOrigin>,
        report: &str,
        service: Option<&ServiceBackup>,
    ) {
        if let Source::Survivors(dirs) = self.source {
            for file in dirs.iter().map(|dir| dir.join(SALVAGE_REPORT)).filter(|file| file.exists()) {
                eprintln!(
                    "Warning: the source was salvaged. What that lost is listed in\n{}.",
                    file.display()
                );
            }
        }
        let Some(origin) = origin.filter(|_| !self.flags.copy) else { return };
        match self.source {
            Source::Survivors(_) => service.unwrap_or(&ServiceBackup::default()).compare(origin),
            Source::Backup(_) if origin.cluster_id == 0 => eprintln!(
                "Warning: a snapshot lacks later revocations and CA rotations. Check\n\
                 `cairnctl certificate list`, and repeat them."
            ),
            Source::Backup(address) => {
                backups::compare_with_point(address, report);
                if let Some(service) = service {
                    service.compare(origin);
                }
            }
            Source::StoppedEtcd(_) | Source::RunningEtcd(_) => {}
        }
    }

    async fn look_for_old_members(
        &self,
        of_source: &Registry,
        inherited: &Registry,
        held_ids: &[String],
    ) -> Result<(), SetupError> {
        let mut members = old_cluster::recorded_members(of_source);
        members.extend(old_cluster::recorded_members(inherited));
        if of_source.authority.is_none() {
            members.extend(old_cluster::members_with_flags(self.source));
        }
        old_cluster::warn_if_running(&members).await;
        // With the CA of the source, every leader of the new cluster finds them in its registry.
        if of_source.authority.as_ref().is_some_and(|authority| held_ids.contains(&authority.id)) {
            return Ok(());
        }
        old_cluster::remember(&self.machine.pki, members)
    }

    fn choose_ca(
        &self,
        stage: &Path,
        store: &StoreIdentity,
        old_stores: &OldStores,
    ) -> Result<CaChoice, SetupError> {
        let mut saved = self.source.ca_dirs_beside();
        saved.push(staged_ca_dir(stage));
        let rotations = old_stores.rotations();
        let choice = ca_choice::choose(
            store.registry.authority.as_ref(),
            &self.machine.pki,
            &saved,
            &rotations,
            self.flags.copy,
        )?;
        if self.flags.replace
            && (store.registry.authority.is_none() || choice == CaChoice::Local(Lineage::Unrelated))
        {
            return Err(SetupError::ForeignReplacement);
        }
        // A source that records no CA may have had this one later. A repeated command has made the CA itself.
        let pki = &self.machine.pki;
        let is_unknown = store.registry.authority.is_none() && pki.has_authority() && !self.has_mark();
        if self.flags.copy && is_unknown && pki.settings_if_any()?.is_some() {
            return Err(SetupError::SharedCa(pki.0.clone()));
        }
        Ok(choice)
    }

    /// Returns the cluster of Cairn that the source comes from, and where the source ends.
    fn origin(&self, report: &str) -> Option<ClusterOrigin> {
        match self.source {
            Source::Survivors(dirs) => {
                dirs.iter().filter_map(|dir| stores::read_end(dir)).max_by_key(|end| end.last_entry)
            }
            Source::Backup(_) => Some(backups::origin(report)),
            Source::StoppedEtcd(_) | Source::RunningEtcd(_) => None,
        }
    }

    async fn check_place(&self) -> Result<(), SetupError> {
        let machine = self.machine;
        if machine.config()?.is_some_and(|config| config.wal_dir.is_some()) {
            return Err(SetupError::HasWalDir);
        }
        if self.finds_live_cluster().await? || old_cluster::has_quorum_with_flags(machine).await? {
            return Err(SetupError::StillRuns);
        }
        if let Source::Survivors(dirs) = self.source
            && !self.flags.copy
        {
            let mut records = dirs.iter().map(|dir| dir.join("member").join(REPLACED_FILE));
            if let Some(record) = records.find(|record| record.exists()) {
                return Err(SetupError::ReplacedSource(record));
            }
            old_cluster::check_stopped(dirs).await?;
        }
        let data_dir = machine.data_dir()?;
        if self.source.has_dir(&data_dir) {
            return Ok(());
        }
        if is_unfinished(machine) && self.is_unwritten(&data_dir) {
            return Ok(());
        }
        if machine.has_secured_store()? {
            return Err(SetupError::OwnStore(data_dir));
        }
        machine.check_old_member(false).await
    }

    async fn finds_live_cluster(&self) -> Result<bool, SetupError> {
        let endpoints = self.machine.known_endpoints()?;
        let Ok(client) = ClusterClient::as_root(&endpoints, &self.machine.pki).await else {
            return Ok(false);
        };
        Ok(!endpoints.is_empty() && client.finds_live_cluster().await)
    }

    /// Returns whether the store here is empty, or still as an interrupted run has built it.
    fn is_unwritten(&self, data_dir: &Path) -> bool {
        let Some(end) = stores::read_end(data_dir) else { return false };
        let built = expected_store(self.machine).filter(|expected| expected.cluster_id == end.cluster_id);
        end.revision.unsigned_abs() <= built.map_or(EMPTY_REVISION, |built| built.revision)
    }

    /// Returns the builder's report, and prints that of a failure.
    fn run_builder(
        &self,
        member: &MemberAddress,
        stage: &Path,
        bump: Option<u64>,
    ) -> Result<String, SetupError> {
        remove_stage(stage)?;
        let ca_dir = (!self.flags.copy).then(|| staged_ca_dir(stage));
        let mut command = self.source.builder(&self.flags.source, ca_dir.as_ref(), bump);
        command.arg("--data-dir").arg(stage).args([
            format!("--name={}", member.name),
            format!("--initial-advertise-peer-urls={}", member.peer_url()),
            // The new cluster gets another id, so that the members of the old one cannot take it for theirs.
            format!("--initial-cluster-token=cairn-{:016x}", fastrand::u64(..)),
        ]);
        // The builder outlives a killed `init`. It then keeps the lock, so that no other run shares its stage.
        command.stdin(self.lock.try_clone().map_err(SetupError::io("pass the lock to cairnctl"))?);
        eprintln!("Reading the source.");
        let output = command.stderr(io::stderr()).output().map_err(SetupError::io("run cairnctl"))?;
        let report = String::from_utf8_lossy(&output.stdout);
        let report = report.trim_end();
        if !output.status.success() {
            eprintln!("{report}\n");
            return Err(SetupError::UnreadSource);
        }
        // Its last one or two paragraphs tell how to start the member by hand.
        let facts = report.rsplit_once("\n\n").map_or(report, |(facts, _)| facts);
        let facts = facts.split("\n\nMake all new members").next().unwrap_or(facts);
        Ok(facts.to_owned())
    }

    /// Moves the present store aside, and the new one to its place.
    pub(super) fn install(&self) -> Result<(), SetupError> {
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

/// A CA from a backup waits here until it has been compared with that of this machine.
fn staged_ca_dir(stage: &Path) -> PkiDir {
    PkiDir(stage.join("pki"))
}

fn remove_stage(stage: &Path) -> Result<(), SetupError> {
    if !stage.exists() {
        return Ok(());
    }
    fs::remove_dir_all(stage).map_err(SetupError::io(format_args!("remove {}", stage.display())))
}
