// SPDX-License-Identifier: Apache-2.0
//! Keeps asking the other members whether they run etcd or Cairn, and how far they are.
//!
//! Owns      the last answer from each URL, and the members that clients are passed on to.
//! Holds     each URL has one request at a time, so an unresponsive member delays no other answer.
//! Never     seals a member, and no decision rests on its answers alone: they may be old.

use super::{
    Takeover,
    compare::Comparison,
    etcd_peer::{EtcdVersion, fetch_version, runs_etcd},
    members_of,
    progress::RunningPosition,
    wire::{CallError, Report, Stage},
};
use cairn_etcd::Release;
use cairn_member::{Member, MemberId, peer::client::members::fetch_members, printable};
use cairn_proto::etcdserverpb as pb;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

/// The time between two polls, and that time while clients wait.
const INTERVAL: Duration = Duration::from_secs(1);
const URGENT_INTERVAL: Duration = Duration::from_millis(50);
/// Polls are urgent for this long after a change of this member.
const URGENT_TIME: Duration = Duration::from_secs(10);

pub(super) struct ClusterSurvey {
    /// The newest list that is known.
    pub members: Vec<pb::Member>,
    pub answers: BTreeMap<String, Result<Report, CallError>>,
    /// The URLs whose last answer came from Cairn, even if they are silent now.
    swapped_urls: BTreeSet<String>,
    /// The URLs that have answered since this member's start.
    heard_urls: BTreeSet<String>,
    /// What etcd last reported at each URL.
    pub versions: BTreeMap<String, EtcdVersion>,
    pub comparisons: BTreeMap<u64, Comparison>,
    /// Where the etcd of each member was last seen.
    pub positions: BTreeMap<u64, RunningPosition>,
    pub equal_before_restart: Vec<u64>,
    /// A voter has not answered since this member's start, and the operator has not given it up.
    pub awaits_voter: bool,
    /// A quorum of etcd has lacked revisions of this member's database, and no member has had its hash since.
    pub is_ahead_of_etcd: bool,
    /// The running etcds that do not continue this member's Raft log. It is `None` until they have been asked.
    pub foreign_logs: Option<BTreeSet<u64>>,
    /// Why this member refuses the decision that another one reports.
    pub decision_obstacle: Option<String>,
    pub space_obstacle: Option<String>,
    pub transport_obstacle: Option<String>,
    /// The member of the origin has not answered for a long time.
    pub is_source_silent: bool,
}

/// A member that has never started has only an id.
pub(super) fn name_of(member: &pb::Member) -> String {
    if member.name.is_empty() { MemberId(member.id).to_string() } else { printable(member.name.as_bytes()) }
}

impl ClusterSurvey {
    pub(super) fn new(members: Vec<pb::Member>) -> ClusterSurvey {
        ClusterSurvey {
            members,
            answers: BTreeMap::new(),
            swapped_urls: BTreeSet::new(),
            heard_urls: BTreeSet::new(),
            versions: BTreeMap::new(),
            comparisons: BTreeMap::new(),
            positions: BTreeMap::new(),
            equal_before_restart: Vec::new(),
            awaits_voter: true,
            is_ahead_of_etcd: false,
            foreign_logs: None,
            decision_obstacle: None,
            space_obstacle: None,
            transport_obstacle: None,
            is_source_silent: false,
        }
    }

    /// Returns the best answer from any URL of a member, or `None` if none has come yet.
    pub(crate) fn answer_of(&self, member: &pb::Member) -> Option<&Result<Report, CallError>> {
        let answers = member.peer_urls.iter().filter_map(|url| self.answers.get(url));
        answers.max_by_key(|answer| (answer.is_ok(), matches!(answer, Err(CallError::Etcd))))
    }

    pub(super) fn runs_etcd(&self, member: &pb::Member) -> bool {
        matches!(self.answer_of(member), Some(Err(CallError::Etcd)))
    }

    pub(crate) fn was_swapped(&self, member: &pb::Member) -> bool {
        member.peer_urls.iter().any(|url| self.swapped_urls.contains(url))
    }

    fn note_answer(&mut self, url: &str, answer: Result<Report, CallError>) {
        if !matches!(answer, Err(CallError::Failed(_))) {
            self.heard_urls.insert(url.to_owned());
        }
        match answer {
            Ok(_) | Err(CallError::Unsealed | CallError::OldRelease) => {
                self.swapped_urls.insert(url.to_owned());
            }
            Err(CallError::Etcd) => drop(self.swapped_urls.remove(url)),
            Err(CallError::Failed(_)) => {}
        }
        // Its files are evidence of skipped writes even after it has stopped answering.
        if let Ok(Report { member_id, position: Some(stopped), .. }) = answer {
            let unknown = RunningPosition { committed: stopped, applied: stopped };
            let known = self.positions.entry(member_id).or_insert(unknown);
            if stopped.revision >= known.committed.revision {
                known.committed = stopped;
            }
        }
        self.answers.insert(url.to_owned(), answer);
    }

    pub(crate) fn is_unsealed(&self, member: &pb::Member) -> bool {
        matches!(self.answer_of(member), Some(Err(CallError::Unsealed)))
    }

    pub(super) fn is_up(&self, member: &pb::Member) -> bool {
        matches!(self.answer_of(member), Some(Ok(_) | Err(CallError::Etcd)))
    }

    /// Returns whether a member has answered this process, or has passed the comparison of an earlier one.
    pub(super) fn was_heard(&self, member: &pb::Member) -> bool {
        member.peer_urls.iter().any(|url| self.heard_urls.contains(url))
            || self.equal_before_restart.contains(&member.id)
    }

    /// Returns whether each member but this one has answered, or has failed to.
    pub(super) fn is_complete(&self, own_id: u64) -> bool {
        self.members.iter().all(|member| member.id == own_id || self.answer_of(member).is_some())
    }

    /// Returns the members that run etcd, each with a URL at which it answers.
    pub(super) fn etcd_members(&self) -> impl Iterator<Item = (&pb::Member, &String)> {
        let runs_etcd = |url: &&String| matches!(self.answers.get(*url), Some(Err(CallError::Etcd)));
        self.members.iter().filter_map(move |member| Some((member, member.peer_urls.iter().find(runs_etcd)?)))
    }

    /// Returns the release of etcd, if all members that name one agree.
    pub(super) fn release(&self) -> Option<Release> {
        let reported = self.reports().filter_map(|(_, report)| report.release.parse().ok());
        let mut releases = self.versions.values().filter_map(EtcdVersion::release).chain(reported);
        let first = releases.next()?;
        releases.all(|release| release == first).then_some(first)
    }

    pub(crate) fn restore_obstacle(&self) -> Option<String> {
        let text = "a majority serves with Cairn and has no seal, as after a restore: remove this member, and add it \
                    again with an empty directory";
        (self.spare_voters(|member| self.is_unsealed(member)) >= 0).then(|| text.to_owned())
    }

    pub(crate) fn removal_obstacle(&self, own_id: u64) -> Option<String> {
        let text = "etcd has removed this member: stop it, and add it again with an empty directory after the takeover";
        let is_list_of_etcd = self.etcd_members().next().is_some();
        let is_listed = self.members.iter().any(|member| member.id == own_id);
        (is_list_of_etcd && !is_listed).then(|| text.to_owned())
    }

    pub(crate) fn source_obstacle(&self, source_id: u64) -> Option<String> {
        let source = self.members.iter().find(|member| member.id == source_id)?;
        self.is_source_silent.then(|| {
            format!(
                "{} has the newest log of etcd, and does not send it: start Cairn there. If it is lost, see \"If a \
                 member fails\" in docs/replacing.md",
                name_of(source)
            )
        })
    }

    pub(crate) fn version_obstacle(&self) -> Option<String> {
        for (url, answer) in &self.answers {
            if let Err(error @ CallError::OldRelease) = answer {
                return Some(format!("cannot take over together with {url}: {error}"));
            }
        }
        let (url, version) = self.versions.iter().find(|(_, version)| version.is_too_new())?;
        Some(format!(
            "{url} runs etcd {}, which is newer than this build knows: use a newer Cairn",
            version.server
        ))
    }

    pub(crate) fn stage_of(&self, member: &pb::Member) -> Option<Stage> {
        self.answer_of(member)?.as_ref().ok().map(Report::stage)
    }

    /// Returns the reports of the swapped members, each with its URL.
    pub(super) fn reports(&self) -> impl Iterator<Item = (&String, &Report)> + Clone {
        self.answers.iter().filter_map(|(url, answer)| Some((url, answer.as_ref().ok()?)))
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &pb::Member> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// Returns how many more voters than a quorum there are of a kind.
    pub(super) fn spare_voters(&self, counts: impl Fn(&pb::Member) -> bool) -> i32 {
        self.voters().filter(|member| counts(member)).count() as i32 - (self.voters().count() / 2 + 1) as i32
    }

    pub(crate) fn spare_voters_of_etcd(&self) -> i32 {
        self.spare_voters(|member| self.runs_etcd(member))
    }

    /// Returns the client URLs of the voters that can serve a client.
    fn serving_urls(&self, is_decided: bool) -> Vec<String> {
        let is_open = |report: &&Report| report.stage() == Stage::Open;
        if is_decided {
            let open = self.reports().map(|(_, report)| report).filter(is_open);
            return open.flat_map(|report| report.client_urls.clone()).collect();
        }
        let has_quorum = self.spare_voters_of_etcd() >= 0;
        let serving = self.voters().filter(|member| has_quorum && self.runs_etcd(member));
        serving.flat_map(|member| member.client_urls.clone()).collect()
    }
}

impl Takeover {
    /// Polls the members, until the caller drops this future.
    pub(crate) async fn keep_surveying(self: Arc<Takeover>) {
        let mut questions = FuturesUnordered::new();
        let mut asked = BTreeSet::new();
        let mut due = Instant::now();
        let mut changed_at = Instant::now();
        loop {
            tokio::select! {
                Some(url) = questions.next() => drop(asked.remove(&url)),
                () = self.survey_wanted.notified() => {
                    due = Instant::now();
                    changed_at = due;
                }
                () = sleep_until(due) => {
                    let urls = self.urls_to_ask().into_iter().filter(|url| asked.insert(url.clone()));
                    questions.extend(urls.map(|url| self.ask(url)));
                    let is_urgent = self.forwarder.is_holding() && changed_at.elapsed() < URGENT_TIME;
                    due = Instant::now() + if is_urgent { URGENT_INTERVAL } else { INTERVAL };
                }
            }
        }
    }

    /// The files of a member that is far behind may name other members than the cluster has now.
    pub(super) fn urls_to_ask(&self) -> BTreeSet<String> {
        let survey = self.survey.borrow();
        let mut members = survey.members.clone();
        members.extend(survey.reports().filter_map(|(_, report)| report.log.as_ref()).flat_map(members_of));
        let others = members.into_iter().filter(|member| member.id != self.member_id);
        others.flat_map(|member| member.peer_urls).chain(self.options.named_peers.clone()).collect()
    }

    async fn ask(&self, url: String) -> String {
        let timeout = self.options.peer_timeouts().request();
        let mut answer = self.call::<Report>(&url, None, timeout).await;
        let mut members = None;
        let mut version = None;
        if matches!(answer, Err(CallError::Etcd)) {
            let dialer = &self.options.dialer;
            let (listed, reported, is_etcd) = tokio::join!(
                fetch_members(dialer, &url, timeout),
                fetch_version(dialer, &url, timeout),
                runs_etcd(dialer, &url, timeout)
            );
            match listed {
                Ok((_, cluster_id)) if cluster_id == self.cluster_id && is_etcd == Some(false) => {
                    answer = Err(CallError::Unsealed)
                }
                Ok((listed, cluster_id)) if cluster_id == self.cluster_id => {
                    members = Some(listed);
                    version = reported;
                }
                Ok(_) => answer = Err(CallError::Failed("it is of another cluster".to_owned())),
                Err(error) => answer = Err(CallError::Failed(error.to_string())),
            }
        }
        // From 0.4.0 on, a member reports the position of its database until it knows the decision.
        if answer.as_ref().is_ok_and(|report| report.origin.is_none() && report.position.is_none()) {
            answer = Err(CallError::OldRelease);
        }
        let origin = self.origin();
        let reported = answer.as_ref().ok().and_then(|report| report.origin.as_ref());
        if origin.as_ref().zip(reported).is_some_and(|(own, reported)| own != reported) {
            answer = Err(CallError::Failed("it comes from another takeover of this cluster".to_owned()));
        }
        let is_decided = origin.is_some();
        self.survey.send_modify(|survey| {
            survey.note_answer(&url, answer);
            survey.versions.extend(version.map(|version| (url.clone(), version)));
            if let Some(members) = members.filter(|members| !is_decided && !members.is_empty()) {
                survey.members = members;
            }
        });
        self.forwarder.set_upstreams(self.survey.borrow().serving_urls(is_decided));
        url
    }

    /// Gives up a long request once the survey gets no answer at its URL.
    pub(super) async fn while_answering<T>(
        &self,
        url: &str,
        request: impl Future<Output = T>,
    ) -> Result<T, CallError> {
        let is_silent =
            |survey: &ClusterSurvey| matches!(survey.answers.get(url), Some(Err(CallError::Failed(_))));
        let mut surveys = self.survey.subscribe();
        tokio::select! {
            response = request => Ok(response),
            _ = surveys.wait_for(is_silent) => Err(CallError::Failed("it has stopped answering".to_owned())),
        }
    }

    /// Waits until another member has a store of Cairn.
    pub(crate) async fn wait_for_open_peer(&self) {
        let has_one =
            |survey: &ClusterSurvey| survey.reports().any(|(_, report)| report.stage() == Stage::Open);
        drop(self.survey.subscribe().wait_for(has_one).await);
    }

    /// Returns whether this member should be the first to campaign: of those that have had a copy ready, it has the
    /// lowest id. Two that campaign at once may both fail.
    pub(crate) fn campaigns_first(&self) -> bool {
        let is_before = |report: &Report| {
            matches!(report.stage(), Stage::Ready | Stage::Open) && report.member_id < self.member_id
        };
        !self.survey.borrow().reports().any(|(_, report)| is_before(report))
    }

    /// Returns the members of the origin that this one has not seen with a store.
    pub(super) fn awaited_ids(&self) -> Vec<u64> {
        let record = self.record.borrow().clone().unwrap_or_default();
        let ids = record.origin.iter().flat_map(|origin| &origin.source.members).map(|member| member.id);
        ids.filter(|id| *id != self.member_id && !record.arrived_ids.contains(id)).collect()
    }

    /// Notes the members that get a store or leave the cluster. Returns when none is left, and closes etcd's files.
    pub(crate) async fn await_members(&self, member: &Member, has_converted: bool) {
        let was_finished = !has_converted && self.awaited_ids().is_empty();
        while member.cluster_id().0 == self.cluster_id && !self.awaited_ids().is_empty() {
            let cluster = member.cluster_view();
            let has_store = |id: u64| {
                self.survey
                    .borrow()
                    .reports()
                    .any(|(_, report)| report.member_id == id && report.stage() == Stage::Open)
            };
            // A member that had never started with etcd has no seal, and gives no report.
            let has_joined = |id: u64| {
                let survey = self.survey.borrow();
                let is_unsealed = survey.members.iter().any(|peer| peer.id == id && survey.is_unsealed(peer));
                is_unsealed && member.is_connected_to(MemberId(id))
            };
            let mut arrived = self.awaited_ids();
            arrived.retain(|id| has_store(*id) || has_joined(*id) || cluster.members.get(*id).is_none());
            if let Err(error) = self.update(|record| record.arrived_ids.extend(arrived)).await {
                warn!(%error, "cannot note which members have come over from etcd");
            }
            sleep(INTERVAL).await;
        }
        *self.files.lock() = None;
        // An earlier process may have ended before it logged this, and the operator needs the paths.
        let etcd_paths = self.remaining_etcd_paths().await;
        let is_proven = self.attempt.lock().is_proven && member.cluster_id().0 == self.cluster_id;
        if !was_finished || (!etcd_paths.is_empty() && is_proven) {
            self.log_completion(&etcd_paths);
        }
    }
}
