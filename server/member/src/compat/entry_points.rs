// SPDX-License-Identifier: Apache-2.0
//! The released methods of [`Member`] that take a [`MemberConfig`] or a [`SharedSetting`], or return a [`StartError`].
//!
//! Owns      their signatures.
//! Never     does more than convert arguments and errors, connect `Observer::log`, and call the new function.

use super::{
    member_config::{MemberConfig, MemberRoles, to_options},
    observer_log::{forward_lines, with_lines},
    settings::SharedSetting,
};
use crate::{
    config::{Observer, StartError},
    handle::{Member, offline, open_member, publish_member},
    options::MemberOptions,
    replication::repair::StoreReceiver,
};
use std::{path::PathBuf, sync::Arc};

impl Member {
    /// Opens or makes the data directory, and returns when the member is ready to serve.
    ///
    /// # Errors
    /// One line that says what, where, and what to do; nothing was overwritten.
    pub async fn start(
        config: impl Into<MemberConfig>,
        observer: Arc<dyn Observer>,
    ) -> Result<Member, StartError> {
        let member = Member::open(config, observer).await?;
        member.publish_itself().await?;
        Ok(member)
    }

    /// Opens or makes the data directory, and returns when the member runs. It then talks to its peers, and may not
    /// have a leader yet.
    ///
    /// # Errors
    /// As [`Member::start`].
    pub async fn open(
        config: impl Into<MemberConfig>,
        observer: Arc<dyn Observer>,
    ) -> Result<Member, StartError> {
        forward_lines(&observer);
        let config: MemberConfig = config.into();
        Ok(open_member(config.into(), observer).await?)
    }

    /// Does the same as [`Member::open`], for a member with special roles.
    pub async fn open_with_roles(
        config: MemberConfig,
        roles: MemberRoles,
        observer: Arc<dyn Observer>,
    ) -> Result<Member, StartError> {
        forward_lines(&observer);
        let mut options = MemberOptions::from(config);
        roles.apply_to(&mut options);
        Ok(open_member(options, observer).await?)
    }

    /// Returns when the member is ready to serve: it has a leader, has applied its Raft log and has published its name
    /// (CL-13).
    ///
    /// # Errors
    /// If the member ended meanwhile.
    pub async fn publish_itself(&self) -> Result<(), StartError> {
        Ok(publish_member(self).await?)
    }

    /// Returns the cluster's value of a setting, unless a flag of this member overrules it.
    pub fn shared_setting(&self, setting: SharedSetting) -> Option<String> {
        setting
            .to_cluster_setting()
            .cluster_value(&self.shared().options, &self.registry())
            .map(str::to_owned)
    }
}

/// The data directory of a member that does not run.
impl Member {
    /// Refuses a data directory that etcd made, before anything is written into it.
    ///
    /// # Errors
    /// [`StartError::MadeByEtcd`], or an error if the directory cannot be read.
    pub fn check_owner(config: &(impl Clone + Into<MemberConfig>)) -> Result<(), StartError> {
        Ok(offline::check_owner(&to_options(config))?)
    }

    /// Empties the data directory of a stopped member, so that another member can begin there.
    ///
    /// # Errors
    /// If another process uses the directory, or the disk fails.
    pub fn clear_data_dir(config: &MemberConfig) -> Result<(), StartError> {
        Ok(offline::clear_data_dir(&to_options(config))?)
    }

    /// Quarantines the store of a stopped member, so that [`Member::repair`] can replace it. Does nothing if that was
    /// done before. Returns where the old store is.
    ///
    /// # Errors
    /// If the data directory is in use, or the file cannot be renamed.
    pub fn quarantine_store(config: &(impl Clone + Into<MemberConfig>)) -> Result<PathBuf, StartError> {
        Ok(offline::quarantine_store(&to_options(config))?)
    }

    /// Returns the peer URLs of the other members, as far as the corrupt store still has them.
    pub fn peer_urls_in_store(config: &(impl Clone + Into<MemberConfig>)) -> Vec<String> {
        offline::peer_urls_in_store(&to_options(config))
    }

    /// Asks the members at `urls`, and the members that these know, for a store. Installs it in place of the store
    /// that was quarantined. Gives `on_ready` the [`StoreReceiver`] that answers peers meanwhile.
    ///
    /// # Errors
    /// If this member's WAL or disk fails. If no peer answers, this waits and does not fail.
    pub async fn repair(
        config: &(impl Clone + Into<MemberConfig>),
        urls: &[String],
        observer: &dyn Observer,
        on_ready: impl FnOnce(Arc<StoreReceiver>),
    ) -> Result<(), StartError> {
        Ok(with_lines(observer, offline::fetch_store(&to_options(config), urls, on_ready)).await?)
    }
}
