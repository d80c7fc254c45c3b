// SPDX-License-Identifier: Apache-2.0
//! `cairn init`: a single-member cluster, with TLS and authentication. It is empty, or has the data of a source.
//!
//! Holds     1. the member requires a client certificate from its first moment on the network;
//!           2. a first member that loses its data does not bootstrap the cluster again, unless it is given a source;
//!           3. with a source, the member never bootstraps an empty cluster, and the command succeeds only with its
//!              data.
//! Never     overwrites a CA.

use super::{
    address,
    ca_choice::{CaChoice, Lineage},
    cluster::{ClusterClient, voter_urls},
    config_file::{ConfigFile, text},
    error::SetupError,
    flags::InitFlags,
    machine::Machine,
    rebuild::{self, StagedStore, StoreRebuild},
    relocate::relocate,
    settings,
    source::{self, Source},
    summary, trust,
};
use crate::enrollment::replacement::{PROOFS_MAX, ReplacementProof, read_proofs_except, write_proofs};
use cairn_common::text::{listed, shell_word};
use cairn_host::security::pki::{MemberAddress, PkiSettings, SETTINGS_FILE, is_ca_key_missing};
use std::{fs::File, os::unix::process::CommandExt as _};

/// A certificate is renewed with 60 days left, so the warnings at 30 and 14 days mean trouble.
const CERTIFICATE_TTL_S: u64 = 90 * 24 * 3600;

const NAMED_USERS_MAX: usize = 10;

/// Where the first store of the cluster comes from.
#[derive(Clone, Copy, PartialEq)]
enum Founding {
    /// The member bootstraps the cluster, with a new id or with that of an interrupted run.
    Empty {
        needs_token: bool,
    },
    FromSource,
}

struct Founder<'a> {
    machine: &'a Machine,
    flags: &'a InitFlags,
    /// The settings of an earlier run, or of the cluster that this machine belonged to.
    earlier: Option<PkiSettings>,
}

pub(super) async fn run(flags: &InitFlags) -> Result<(), SetupError> {
    let source = Source::of(&flags.source)?;
    if (flags.copy || flags.replace) && matches!(source, Some(Source::RunningEtcd(_))) {
        return Err(SetupError::UnfitFlag(if flags.copy { "copy" } else { "replace" }));
    }
    let machine = Machine::find(&flags.member.machine)?;
    let lock = machine.lock().await?;
    let founder = Founder { machine: &machine, flags, earlier: machine.pki.settings_if_any()? };
    let member = match &source {
        None | Some(Source::RunningEtcd(_)) => founder.prepare().await?,
        Some(source) => founder.prepare_from(source, &lock).await?,
    };
    let client = founder.start(&member).await?;
    let list = client.members(None).await?;
    summary::print(&machine, &list, &flags.member.machine)?;
    drop(lock);
    match &source {
        Some(Source::RunningEtcd(urls)) => Err(founder.follow(urls, &voter_urls(&list.members))),
        _ => Ok(()),
    }
}

impl Founder<'_> {
    /// Writes the files of a new member, or finds those of an earlier run.
    async fn prepare(&self) -> Result<MemberAddress, SetupError> {
        let Founder { machine, flags, earlier } = self;
        let was_set_up = machine.is_set_up()?;
        let has_joined = earlier.as_ref().is_some_and(|settings| !settings.endpoints.is_empty());
        // After a total loss, an operator may put a member's whole directory back beside restored data.
        if has_joined && (was_set_up || !flags.keep_data) {
            return Err(SetupError::HasJoined(machine.pki.0.clone()));
        }
        if rebuild::is_unfinished(machine) {
            return Err(SetupError::UnfinishedSource);
        }
        machine.check_old_member(flags.keep_data).await?;
        let member = machine.address(&flags.member, earlier.as_ref(), address::find_host)?;
        let has_store = machine.existing_member()?.is_some();
        match earlier {
            Some(earlier) if was_set_up && (has_store || self.has_founded()?) => {
                if !has_store {
                    return Err(SetupError::LostCluster);
                }
                if self.certificate_ttl_s() != earlier.certificate_ttl_s {
                    return Err(SetupError::TooLate {
                        flag: "certificate-ttl",
                        file: machine.pki.file(SETTINGS_FILE),
                    });
                }
                if member != earlier.member {
                    relocate(machine, &earlier.member, &member).await?;
                }
            }
            _ => {
                // An empty cluster on that CA would not know which of its certificates are revoked.
                let has_served = machine.pki.has_authority() && !machine.pki.members().cluster_id.is_empty();
                if has_served && !was_set_up && !flags.keep_data {
                    return Err(SetupError::UsedCa(machine.pki.0.clone()));
                }
                if !flags.keep_data {
                    trust::warn_of_unrecorded(&machine.pki);
                }
                self.ensure_authority()?;
                machine.retire_old_member(flags.keep_data).await?;
                // The member's id follows from the token, and an interrupted start may have written that id to its log.
                self.write_files(&member, Founding::Empty { needs_token: !was_set_up })?;
            }
        }
        Ok(member)
    }

    async fn prepare_from(&self, source: &Source, lock: &File) -> Result<MemberAddress, SetupError> {
        let machine = self.machine;
        let earlier = self.earlier.as_ref().map(|settings| &settings.member);
        let member = address::choose(&self.flags.member, earlier, address::find_host)?;
        // The new member changes the key that signs, so this comes before its start.
        let proof = if self.flags.copy { None } else { ReplacementProof::of_machine(&machine.pki) };
        if self.flags.replace && proof.is_none() {
            return Err(SetupError::NoMemberKey(machine.pki.0.clone()));
        }
        let rebuild = StoreRebuild { machine, lock, source, flags: self.flags, proof: proof.as_ref() };
        if let Some(StagedStore { ca, replaces }) = rebuild.build(&member).await? {
            self.install_authority(&ca)?;
            machine.service.enable()?;
            machine.service.stop().await?;
            machine.pki.withdraw_tokens(|_| true)?;
            self.keep_proof(proof.clone().filter(|_| replaces))?;
            self.write_files(&member, Founding::FromSource)?;
            rebuild.install()?;
        } else if let Some(earlier) = earlier.filter(|earlier| **earlier != member) {
            relocate(machine, earlier, &member).await?;
        }
        Ok(member)
    }

    /// Only this run decides about the last cluster. The proofs against its predecessors stay, except in a copy.
    fn keep_proof(&self, proof: Option<ReplacementProof>) -> Result<(), SetupError> {
        let pki = &self.machine.pki;
        let last = pki.members();
        let mut proofs =
            if self.flags.copy { Vec::new() } else { read_proofs_except(pki, &last.cluster_id)? };
        for earlier in &proofs {
            eprintln!("The earlier cluster {} stays replaced.", earlier.cluster_id);
        }
        if let Some(proof) = proof {
            let own = self.earlier.as_ref().map(|settings| settings.member.client_url());
            let others =
                Vec::from_iter(last.endpoints.iter().filter(|url| Some(*url) != own.as_ref()).cloned());
            let id = &proof.cluster_id;
            if !others.is_empty() {
                eprintln!(
                    "These voters of cluster {id} will stop if they return:\n  {}",
                    others.join("\n  ")
                );
            } else if self.flags.replace {
                eprintln!("Warning: --replace concerns only cluster {id}, which had no other voter.");
            }
            proofs.insert(0, proof);
        }
        proofs.truncate(PROOFS_MAX);
        Ok(write_proofs(pki, &proofs)?)
    }

    fn has_founded(&self) -> Result<bool, SetupError> {
        Ok(self.machine.config()?.is_some_and(|config| !config.found_cluster))
    }

    fn certificate_ttl_s(&self) -> u64 {
        let earlier = self.earlier.as_ref().map(|settings| settings.certificate_ttl_s);
        self.flags.certificate_ttl.map(|ttl| ttl.as_secs()).or(earlier).unwrap_or(CERTIFICATE_TTL_S)
    }

    fn install_authority(&self, choice: &CaChoice) -> Result<(), SetupError> {
        if let CaChoice::Saved(saved) = choice {
            self.machine.pki.set_authority(&saved.authority_pem()?)?;
        }
        self.ensure_authority()?;
        match choice {
            CaChoice::Saved(_) | CaChoice::Local(Lineage::Same) => {}
            CaChoice::Local(Lineage::Later) => eprintln!(
                "Warning: this CA is newer than the source, so the source may lack later certificates and\n\
                 revocations. Check `cairnctl certificate list`. Renew each client's certificate that is\n\
                 refused, even if it is listed as valid: the rotation has given the client another key."
            ),
            _ => eprintln!("It is not the CA of the source, so each client needs new certificates."),
        }
        Ok(())
    }

    fn ensure_authority(&self) -> Result<(), SetupError> {
        let pki = &self.machine.pki;
        if pki.has_authority() {
            pki.authorities()?;
            eprintln!("Using the authority in {}.", pki.0.display());
            return Ok(());
        }
        if is_ca_key_missing(pki) && self.earlier.is_none() {
            return Err(SetupError::HalfAuthority(pki.0.clone()));
        }
        eprintln!("Making an authority and certificates.");
        Ok(pki.make_authority()?)
    }

    fn write_files(&self, member: &MemberAddress, founding: Founding) -> Result<(), SetupError> {
        let certificate_ttl_s = self.certificate_ttl_s();
        self.machine.pki.set_settings(&PkiSettings {
            member: member.clone(),
            certificate_ttl_s,
            endpoints: Vec::new(),
        })?;
        let mut file = self.machine.secured_config(member, &self.flags.member)?;
        file.leave_retention_to_cluster();
        file.set("initial-cluster", text(format_args!("{}={}", member.name, member.peer_url())));
        // With `new`, a member that finds its data directory empty would found an empty cluster.
        file.set(
            "initial-cluster-state",
            text(if founding == Founding::FromSource { "existing" } else { "new" }),
        );
        if founding != (Founding::Empty { needs_token: false }) {
            file.set("initial-cluster-token", text(format_args!("cairn-{:016x}", fastrand::u64(..))));
        }
        file.write()
    }

    /// Starts the member, and does what is left to do in its cluster.
    async fn start(&self, member: &MemberAddress) -> Result<ClusterClient, SetupError> {
        let machine = self.machine;
        machine.pki.renew()?;
        eprintln!("Starting the member.");
        machine.service.start().await?;
        let client = ClusterClient::as_root(&[member.client_url()], &machine.pki).await?;
        let members = client.members(Some(&machine.service)).await?;
        let header = members.header.unwrap_or_default();
        let expected = rebuild::expected_store(machine);
        if let Some(expected) = &expected
            && expected.cluster_id != header.cluster_id
        {
            return Err(SetupError::WrongStore { found: header.cluster_id, expected: expected.cluster_id });
        }
        let own_id = header.member_id;
        if members.members.iter().any(|own| own.id == own_id && !own.peer_urls.contains(&member.peer_url())) {
            client.set_peer_url(own_id, member.peer_url()).await?;
        }
        let is_founding = !self.has_founded()? || rebuild::is_unfinished(machine);
        if is_founding && self.flags.keep_data {
            report_dropped_passwords(&client.drop_unused_passwords().await?);
        }
        eprintln!("Turning authentication on.");
        client.enable_auth().await?;
        if is_founding {
            let origin = expected.map(|expected| expected.origin);
            settings::identify(&client, &member.name, origin, self.flags.copy).await?;
            let needs_restart = settings::found(machine, &client).await?;
            let mut file = ConfigFile::read(&machine.config_file)?;
            file.set("initial-cluster-state", text("existing"));
            file.write()?;
            if needs_restart {
                machine.service.stop().await?;
                machine.service.start().await?;
                client.members(Some(&machine.service)).await?;
            }
        }
        rebuild::finish(machine)?;
        Ok(client)
    }

    /// Turns this process into `cairnctl migrate live`, and returns only an error.
    fn follow(&self, urls: &str, endpoints: &[String]) -> SetupError {
        let mut source = vec![format!("--from={urls}")];
        source.extend(source::arguments(&self.flags.source.of_etcd()));
        let printable_words = source.iter().map(|word| match word.strip_prefix("--from-user=") {
            Some(user) => shell_word(&format!("--from-user={}", user.split(':').next().unwrap_or_default())),
            None => shell_word(word),
        });
        eprintln!(
            "\nThis command now copies etcd, and follows it. Add the other machines meanwhile.\n\
             To end the migration, run this in another terminal:\n\n  cairnctl migrate live {} --cut-over\n",
            Vec::from_iter(printable_words).join(" ")
        );
        let work_dir = match self.machine.data_dir() {
            Ok(dir) => dir,
            Err(error) => return error,
        };
        let mut command = source::cairnctl();
        command.args(["migrate", "live"]).args(source).arg("--work-dir").arg(work_dir);
        command.arg(format!("--to={}", endpoints.join(","))).args(summary::root_flags(&self.machine.pki));
        command.args(self.flags.member.machine.json.then_some("--json"));
        SetupError::io("run cairnctl")(command.exec())
    }
}

/// A password from a time without authentication, such as that of the tutorial, would now grant access to the cluster.
fn report_dropped_passwords(users: &[String]) {
    if users.is_empty() {
        return;
    }
    let names = Vec::from_iter(users.iter().take(NAMED_USERS_MAX).map(|user| shell_word(user)));
    let more = if users.len() > NAMED_USERS_MAX { ", among others" } else { "" };
    eprintln!(
        "Authentication was off, so these users keep their roles, but not their passwords: {}{more}.\n\
         Run `cairnctl user passwd NAME` for each that needs one.",
        listed(&Vec::from_iter(names.iter().map(String::as_str)))
    );
}
