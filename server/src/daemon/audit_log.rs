// SPDX-License-Identifier: Apache-2.0
//! The audit log of the daemon, by its own flags or by the settings of its cluster.
//!
//! Owns      the moment at which the audit log is opened, and changes of its levels.
//! Holds     an audit log that the cluster asks for is open before the first client comes.
//! Never     closes the audit log or changes its file while the member runs: a reader would find no end of the run.

use crate::{
    api::ApiState,
    audit::{self, AuditError, AuditLog},
};
use cairn_host::process::signals;
use cairn_member::{Member, settings::flags::FlagValues};
use std::{io, sync::Arc};
use tokio::task::JoinSet;
use tracing::{info, warn};

#[derive(Debug, thiserror::Error)]
pub(super) enum OpenError {
    #[error(transparent)]
    Log(#[from] AuditError),
    #[error(transparent)]
    Signal(#[from] io::Error),
}

/// Opens the audit log if the flags name one, and lets SIGHUP reopen it.
pub(super) fn open(flags: &FlagValues, owns_process: bool) -> Result<Option<Arc<AuditLog>>, OpenError> {
    let audit = AuditLog::open(flags)?;
    if let Some(audit) = audit.clone()
        && owns_process
    {
        signals::on_hangup(move || audit.reopen())?;
    }
    Ok(audit)
}

pub(super) fn record_lease_ends(audit: Arc<AuditLog>, member: &Member) {
    member.on_lease_end(Box::new(move |lease, deletions| audit.record_lease_end(lease, deletions)));
}

/// Follows the settings of the cluster.
pub(super) struct AuditFollower {
    pub api: Arc<ApiState>,
    pub member: Member,
}

impl AuditFollower {
    /// Begins the run's lines, or notes that it has none. Then follows the settings in the background.
    pub(super) async fn start(self, tasks: &mut JoinSet<()>) {
        let mut changes = self.member.watch_registry();
        let mut own_tasks = JoinSet::new();
        self.follow().await;
        self.begin_run(&mut own_tasks).await;
        tasks.spawn(async move {
            while changes.changed().await.is_ok() {
                if self.follow().await {
                    self.begin_run(&mut own_tasks).await;
                }
            }
        });
    }

    async fn begin_run(&self, tasks: &mut JoinSet<()>) {
        audit::begin_run(self.api.insight.audit(), &self.member, &self.api.options().data_dir, tasks).await;
    }

    /// Returns the member's flags, with the cluster's settings for the audit log applied to them.
    fn wanted(&self) -> FlagValues {
        let options = self.api.options();
        let settings = self.member.settings();
        let mut flags = options.flags.clone();
        if let Some(name) = &settings.audit_file_name {
            flags.audit_log.get_or_insert(options.data_dir.join(name));
        }
        flags.audit_level.clone_from(&settings.audit_level);
        flags.audit_prefix_levels.clone_from(&settings.audit_prefix_levels);
        flags
    }

    /// Returns whether it has opened the audit log.
    async fn follow(&self) -> bool {
        let wanted = self.wanted();
        if let Some(audit) = self.api.insight.audit() {
            if let Err(error) = audit.set_levels(wanted.audit_level, wanted.audit_prefix_levels).await {
                warn!(%error, "cannot take over the cluster's levels of the audit log");
            }
            return false;
        }
        let Some(path) = &wanted.audit_log else {
            self.api.insight.note_audit_error(None);
            return false;
        };
        let opened = open(&wanted, self.api.options().owns_process);
        self.api.insight.note_audit_error(opened.as_ref().err().map(OpenError::to_string));
        match opened {
            Ok(audit) => {
                let audit = audit.expect("it has a path");
                info!(path = %path.display(), "opened the audit log that the cluster asks for");
                record_lease_ends(audit.clone(), &self.member);
                self.api.insight.set_audit(audit);
                true
            }
            Err(error) => {
                warn!(%error, "cannot open the audit log that the cluster asks for");
                false
            }
        }
    }
}
