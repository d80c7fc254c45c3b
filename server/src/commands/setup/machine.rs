// SPDX-License-Identifier: Apache-2.0
//! The member of this machine: its files, and the step from a member without TLS to a secured one.
//!
//! Owns      their places, and the check that this step loses nothing.
//! Holds     1. a member with keys, or one that cannot say, is never replaced;
//!           2. a store is moved aside, and removed only if it has never had a key and has no user.
//! Never     asks another machine.

use super::{
    address,
    cluster::{ClusterClient, RETRY_PAUSE},
    config_file::{ConfigFile, text},
    error::SetupError,
    flags::{MachineFlags, MemberFlags},
    service::{CONFIG_FILE, MemberService},
};
use crate::config::{
    DaemonOptions,
    raw::{Invocation, RawConfig},
};
use cairn_core::stored::{StoreSummary, free_old_store_path};
use cairn_host::security::{
    pki::{MemberAddress, PkiDir, PkiSettings},
    tls::DialTls,
};
use cairn_member::{
    MemberOptions, offline,
    peer::{client::members::fetch_members, transport::dialer::PeerDialer},
};
use cairn_proto::etcdserverpb as pb;
use std::{
    fs::{self, DirBuilder, File, TryLockError},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};
use yaml_rust2::Yaml;

const UNIT: &str = "/usr/lib/systemd/system/cairn.service";
/// It exists while systemd runs the machine.
const SYSTEMD: &str = "/run/systemd/system";
pub(crate) const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);
/// A process that a killed command has just forked shares the command's lock until it calls `exec`.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Machine {
    pub service: MemberService,
    pub pki: PkiDir,
    pub config_file: PathBuf,
    default_data_dir: PathBuf,
}

/// Returns a dialer with the certificates that a member presents to its peers.
pub(crate) fn peer_dialer(member: &DaemonOptions) -> Result<PeerDialer, SetupError> {
    Ok(PeerDialer::new(member.dialled_tls.clone().map(DialTls::new).transpose()?.map(Arc::new)))
}

impl Machine {
    pub(super) fn find(flags: &MachineFlags) -> Result<Machine, SetupError> {
        if flags.dir.is_none() && Path::new(UNIT).exists() && Path::new(SYSTEMD).exists() {
            if !rustix::process::geteuid().is_root() {
                return Err(SetupError::NeedsRoot);
            }
            return Ok(Machine {
                service: MemberService::Systemd,
                pki: PkiDir("/var/lib/cairn-pki".into()),
                config_file: Path::new("/etc/cairn").join(CONFIG_FILE),
                default_data_dir: "/var/lib/cairn".into(),
            });
        }
        let dir = std::path::absolute(flags.dir.as_deref().unwrap_or(Path::new("cairn-member")))
            .map_err(SetupError::io("use --dir"))?;
        let pki = PkiDir(dir.join("pki"));
        let config_file = dir.join(CONFIG_FILE);
        let default_data_dir = dir.join("data");
        Ok(Machine { service: MemberService::Background(dir), pki, config_file, default_data_dir })
    }

    /// Keeps other commands away while the result lives.
    pub(super) async fn lock(&self) -> Result<File, SetupError> {
        let dir = self.config_file.parent().unwrap_or(&self.config_file);
        let file = DirBuilder::new().recursive(true).mode(0o700).create(dir).and_then(|()| File::open(dir));
        let file = file.map_err(SetupError::io(format_args!("make {}", dir.display())))?;
        let began = Instant::now();
        while file.try_lock().is_err() {
            if began.elapsed() > LOCK_TIMEOUT {
                return Err(SetupError::Busy);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(file)
    }

    /// Returns whether the config file is that of `init` or `join`.
    pub(crate) fn is_set_up(&self) -> Result<bool, SetupError> {
        Ok(ConfigFile::read(&self.config_file)?.has("pki-dir") && self.pki.settings_if_any()?.is_some())
    }

    pub(crate) fn has_secured_store(&self) -> Result<bool, SetupError> {
        Ok(self.is_set_up()? && self.existing_member()?.is_some())
    }

    /// Returns the settings of the config file, if it names a member that has a store.
    pub(crate) fn existing_member(&self) -> Result<Option<DaemonOptions>, SetupError> {
        Ok(self.config()?.filter(DaemonOptions::has_member))
    }

    pub(super) fn config(&self) -> Result<Option<DaemonOptions>, SetupError> {
        let bad = |reason: String| SetupError::Config { file: self.config_file.clone(), reason };
        if !self.config_file.exists() {
            return Ok(None);
        }
        let arguments = [format!("--config-file={}", self.config_file.display())];
        let Invocation::Serve(raw) =
            RawConfig::read(&arguments, std::iter::empty()).map_err(|error| bad(error.to_string()))?
        else {
            return Ok(None);
        };
        let (mut config, _) = DaemonOptions::new(&raw).map_err(|error| bad(error.to_string()))?;
        if let MemberService::Background(dir) = &self.service {
            config.data_dir = dir.join(&config.data_dir);
        }
        Ok(Some(config))
    }

    /// Returns the data directory that the member has, or will get.
    pub(super) fn data_dir(&self) -> Result<PathBuf, SetupError> {
        let is_named = ConfigFile::read(&self.config_file)?.has("data-dir");
        let config = self.config()?.filter(|config| is_named || config.has_member());
        Ok(config.map_or(self.default_data_dir.clone(), |config| config.data_dir.clone()))
    }

    /// Returns the client URLs of the cluster as this machine knows them, its own last.
    pub(crate) fn known_endpoints(&self) -> Result<Vec<String>, SetupError> {
        let Some(settings) = self.pki.settings_if_any()? else { return Ok(Vec::new()) };
        let mut endpoints = self.pki.members().endpoints;
        if endpoints.is_empty() {
            endpoints = settings.endpoints;
        }
        let own = settings.member.client_url();
        endpoints.retain(|url| *url != own);
        if self.has_secured_store()? {
            endpoints.push(own);
        }
        Ok(endpoints)
    }

    /// Finds the member of this machine: by the id that it has recorded, or else by its address.
    pub(crate) fn find_own<'m>(
        &self,
        members: &'m [pb::Member],
        address: &MemberAddress,
    ) -> Option<&'m pb::Member> {
        let id = self.pki.members().member_id;
        if !id.is_empty() && self.has_secured_store().is_ok_and(|has_store| has_store) {
            return members.iter().find(|member| format!("{:x}", member.id) == id);
        }
        members.iter().find(|member| member.peer_urls.contains(&address.peer_url()))
    }

    /// Returns this member's name and advertised address. Its name cannot change once it is set up.
    pub(super) fn address(
        &self,
        flags: &MemberFlags,
        earlier: Option<&PkiSettings>,
        find_host: impl FnOnce() -> Result<String, SetupError>,
    ) -> Result<MemberAddress, SetupError> {
        self.check_unchanged("leader-priority", "leader-priority", flags.leader_priority.map(Yaml::Integer))?;
        let earlier = earlier.map(|settings| &settings.member);
        let chosen = address::choose(flags, earlier, find_host)?;
        match earlier {
            Some(earlier) if earlier.name != chosen.name && self.has_secured_store()? => {
                Err(SetupError::OtherName(earlier.name.clone()))
            }
            _ => Ok(chosen),
        }
    }

    /// Refuses a flag whose value differs from this key of a member that is set up.
    pub(super) fn check_unchanged(
        &self,
        flag: &'static str,
        key: &str,
        wanted: Option<Yaml>,
    ) -> Result<(), SetupError> {
        let differs = wanted.is_some() && ConfigFile::read(&self.config_file)?.get(key) != wanted.as_ref();
        if differs && self.has_secured_store()? {
            return Err(SetupError::TooLate { flag, file: self.config_file.clone() });
        }
        Ok(())
    }

    /// Refuses a member from before that belongs to a cluster, or that holds data which would not be kept.
    pub(crate) async fn check_old_member(&self, keeps_data: bool) -> Result<(), SetupError> {
        if self.is_set_up()? {
            return Ok(());
        }
        // The member of the package may be making its first store just now.
        let was_running = self.service.is_running();
        let Some(old) = self.config()?.filter(|config| config.has_member() || was_running) else {
            return self.check_stray_store(keeps_data);
        };
        self.service.start().await?;
        let result = self.inspect_old_member(&old, keeps_data).await;
        if !was_running {
            self.service.stop().await?;
        }
        result
    }

    /// Checks a store that no config file names, as after a restore into the place that `init` uses.
    fn check_stray_store(&self, keeps_data: bool) -> Result<(), SetupError> {
        let data_dir = self.data_dir()?;
        match (cairn_core::repair::store_file(&data_dir.join("member")).exists(), keeps_data) {
            (false, false) => Ok(()),
            (false, true) => Err(SetupError::NoData),
            (true, false) => Err(SetupError::HasData(format!("has a store in {}", data_dir.display()))),
            (true, true) => {
                let mut config = MemberOptions::new(data_dir, 0);
                config.peer_urls.clear();
                match offline::peer_urls_in_store(&config).len() {
                    count @ 2.. => Err(SetupError::NotAlone(count)),
                    _ => Ok(()),
                }
            }
        }
    }

    async fn inspect_old_member(&self, old: &DaemonOptions, keeps_data: bool) -> Result<(), SetupError> {
        let dialer = peer_dialer(old)?;
        let client = ClusterClient::new(&old.advertise_client, PeerDialer::default());
        let url = old.advertise_peer.first().map_or("", String::as_str);
        let members = async || {
            fetch_members(&dialer, url, MEMBERS_TIMEOUT)
                .await
                .map_err(|error| tonic::Status::unavailable(error.to_string()))
        };
        match client.retry("ask the member that is here", Some(&self.service), members).await?.0.len() {
            count @ 2.. => Err(SetupError::NotAlone(count)),
            _ if keeps_data => Ok(()),
            _ if old.wal_dir.is_some() || old.client_tls.is_some() => {
                Err(SetupError::HasData("has TLS or a wal-dir, and may hold keys".into()))
            }
            _ => match client.count_keys(&self.service).await? {
                Some(0) => Ok(()),
                Some(count) => {
                    Err(SetupError::HasData(format!("holds {}", cairn_common::text::counted(count, "key"))))
                }
                None => Err(SetupError::HasData("has users, and may hold keys".into())),
            },
        }
    }

    /// Stops the member, and refuses if a process that someone has started by hand still has its store.
    pub(crate) async fn stop_member(&self) -> Result<(), SetupError> {
        self.service.stop().await?;
        let data_dir = self.data_dir()?;
        let Ok(mark) = File::open(data_dir.join("member/CAIRN")) else { return Ok(()) };
        let began = Instant::now();
        while matches!(mark.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            if began.elapsed() > LOCK_TIMEOUT {
                return Err(SetupError::StoreInUse(data_dir));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    /// Stops a member from before, and moves its store aside unless it is kept.
    pub(crate) async fn retire_old_member(&self, keeps_data: bool) -> Result<(), SetupError> {
        self.check_old_member(keeps_data).await?;
        self.service.enable()?;
        self.stop_member().await?;
        if keeps_data || self.is_set_up()? { Ok(()) } else { self.archive_store() }
    }

    /// The member must not run.
    pub(crate) fn archive_store(&self) -> Result<(), SetupError> {
        let data_dir = self.data_dir()?;
        if !data_dir.join("member").exists() {
            return Ok(());
        }
        let archive = free_old_store_path(&data_dir, SystemTime::now())
            .map_err(SetupError::io("name the old store"))?;
        fs::rename(data_dir.join("member"), &archive)
            .and_then(|()| File::open(&data_dir)?.sync_all())
            .map_err(SetupError::io(format_args!("make {}", archive.display())))?;
        // The package's member leaves such a store, and each later erasure would have to ask the operator about it.
        if matches!(StoreSummary::of_stopped(&archive), Ok(Some(store)) if store.is_blank()) {
            fs::remove_dir_all(&archive)
                .map_err(SetupError::io(format_args!("remove {}", archive.display())))?;
        } else {
            eprintln!("Moved the previous store to {}.", archive.display());
        }
        self.forget_member_id()
    }

    /// Keeps a copy of the CA, because the store that was moved aside is of little use to its clients without it.
    pub(crate) fn archive_authority(&self) -> Result<(), SetupError> {
        let authority = self.pki.authority_pem()?;
        let id = self.pki.authorities()?.remove(0).id;
        let archive = PkiDir(self.pki.file(&format!("before-{id}")));
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&archive.0);
        created.map_err(SetupError::io(format_args!("make {}", archive.0.display())))?;
        archive.set_authority(&authority)?;
        eprintln!(
            "Moved the previous CA to {}. Delete it when you delete the previous store.",
            archive.0.display()
        );
        Ok(())
    }

    /// Removes the id of a member whose store is gone, so that it is not taken for that of the next one.
    pub(crate) fn forget_member_id(&self) -> Result<(), SetupError> {
        let mut file = self.pki.members();
        if !file.member_id.is_empty() {
            file.member_id.clear();
            self.pki.write_json(cairn_insight::MembersFile::NAME, &file)?;
        }
        Ok(())
    }

    /// Returns the config file with the keys that `init` and `join` both set.
    pub(crate) fn secured_config(
        &self,
        member: &MemberAddress,
        flags: &MemberFlags,
    ) -> Result<ConfigFile, SetupError> {
        let mut file = ConfigFile::read(&self.config_file)?;
        // Without the key, the place of the data follows the name, which may change.
        file.set_default("data-dir", text(self.data_dir()?.display()));
        file.secure(member, &self.pki);
        if let Some(priority) = flags.leader_priority {
            file.set("leader-priority", Yaml::Integer(priority));
        }
        Ok(file)
    }
}
