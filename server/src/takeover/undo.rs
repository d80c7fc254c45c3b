// SPDX-License-Identifier: Apache-2.0
//! One member's part in the undo of a takeover. It runs in the place of the daemon.
//!
//! Owns      the requests to the other members, and the answer to theirs.
//! Holds     1. a member counts only if it runs etcd or this undo, so no daemon is left that could spread a decision;
//!           2. every member that any of them knows is asked, also a learner.
//! Never     decides when a seal may go: `cairn_takeover` does.

use super::{data_dirs, members_of, runs_etcd, survey::name_of};
use crate::config::DaemonOptions;
use bytes::Bytes;
use cairn_host::net::transport::body::ResponseBody;
use cairn_member::peer::{
    client::members::fetch_members,
    transport::{
        dialer::{ConnectError, PeerDialer},
        http::request_peer,
    },
};
use cairn_proto::etcdserverpb as pb;
use cairn_takeover::{
    DataDirs, Result, Seal, TakeoverError, UndoState, UndoStep, UndoVote, lock_file, next_undo_step,
};
use futures_util::future::join_all;
use http::{Method, Response, StatusCode};
use parking_lot::Mutex;
use prost::{DecodeError, Message};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    time::{Duration, Instant},
};
use tokio::time::sleep;

pub(crate) const UNDO_PATH: &str = "/members/takeover/undo";
const ROUND_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, PartialEq, Message)]
struct UndoReport {
    #[prost(uint64, tag = "1")]
    cluster_id: u64,
    #[prost(uint64, tag = "2")]
    member_id: u64,
    #[prost(message, required, tag = "3")]
    vote: UndoVote,
    #[prost(message, repeated, tag = "4")]
    members: Vec<pb::Member>,
}

pub(crate) struct Undo {
    cluster_id: u64,
    member_id: u64,
    dirs: DataDirs,
    dialer: PeerDialer,
    request_timeout: Duration,
    seal: Option<Seal>,
    report: Mutex<UndoReport>,
    /// It keeps a daemon out, even one with other ports.
    _lock: Option<File>,
}

/// Why a member has not answered in a round.
#[derive(Debug, thiserror::Error)]
enum NoVote {
    #[error("it has no peer URL")]
    NoUrl,
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("another member answers at {0}")]
    OtherMember(String),
    #[error("it has stopped answering")]
    Silent,
    #[error("Cairn still runs there")]
    StillRunning,
}

/// The other members, and what they have answered in one round.
#[derive(Default)]
struct UndoRound {
    members: BTreeMap<u64, pb::Member>,
    answers: BTreeMap<u64, Result<UndoVote, NoVote>>,
}

impl UndoRound {
    fn votes(&self) -> Vec<Option<UndoVote>> {
        self.members.keys().map(|id| self.answers.get(id)?.as_ref().ok().cloned()).collect()
    }

    fn describe_missing(&self) -> String {
        let describe =
            |(id, member)| Some(format!("{} ({})", name_of(member), self.answers.get(id)?.as_ref().err()?));
        Vec::from_iter(self.members.iter().filter_map(describe)).join(", ")
    }
}

impl Undo {
    /// Checks this member's files, and changes none.
    pub(crate) fn open(options: &DaemonOptions, dialer: PeerDialer) -> Result<Undo> {
        let dirs = data_dirs(options);
        dirs.recover()?;
        let mark = dirs.data.join("member/CAIRN");
        let lock = match mark.exists().then(|| lock_file(&mark)).transpose() {
            Err(TakeoverError::InUse(_)) => {
                return Err(TakeoverError::CannotUndo("Cairn still runs on this directory".to_owned()));
            }
            lock => lock?,
        };
        let seal = Seal::read(&dirs)?;
        let state = match &seal {
            None if dirs.is_of_etcd() => UndoState::Unsealed,
            None => return Err(TakeoverError::CannotUndo(format!("{} has no seal", dirs.data.display()))),
            Some(seal) if seal.is_aborted => UndoState::Aborted,
            Some(seal) => dirs.check_undo(seal).map(|()| UndoState::Clean)?,
        };
        let log = dirs.open_etcd_files()?.summary;
        let origin = seal.as_ref().and_then(|seal| seal.record.origin.as_ref());
        let report = UndoReport {
            cluster_id: log.cluster_id,
            member_id: log.member_id,
            vote: UndoVote {
                state: state.into(),
                attempt_id: seal.as_ref().map_or(0, |seal| seal.attempt.id),
            },
            members: members_of(origin.map_or(&log, |origin| &origin.source)),
        };
        let request_timeout = options.member.peer_timeouts().request();
        Ok(Undo {
            cluster_id: log.cluster_id,
            member_id: log.member_id,
            dirs,
            dialer,
            request_timeout,
            seal,
            report: Mutex::new(report),
            _lock: lock,
        })
    }

    pub(crate) fn serve_peer(&self) -> Response<ResponseBody> {
        Response::new(ResponseBody::plain(self.report.lock().encode_to_vec()))
    }

    pub(crate) fn state(&self) -> UndoState {
        self.report.lock().vote.state()
    }

    /// Returns once this member is unsealed, and no other one needs its answer.
    pub(crate) async fn run(&self, timeout: Duration, progress: impl Fn(&str)) -> Result<()> {
        let began = Instant::now();
        let mut round = UndoRound::default();
        self.add_members(&mut round, self.report.lock().members.clone());
        let mut missing = String::new();
        let mut has_answered = BTreeSet::new();
        loop {
            let earlier = round.votes();
            self.ask_all(&mut round).await;
            if let Some(step) = next_undo_step(self.state(), &earlier, &round.votes()) {
                progress(self.take_step(step)?);
                round.answers.clear();
                continue;
            }
            has_answered.extend(round.answers.iter().filter(|(_, answer)| answer.is_ok()).map(|(id, _)| *id));
            let needs_this_member = |id: &u64| match round.answers.get(id) {
                Some(Ok(vote)) => vote.state() != UndoState::Unsealed,
                _ => !has_answered.contains(id),
            };
            // After its own undo, a member knows that the takeover has ended. One that had no seal knows nothing.
            let is_late = began.elapsed() > timeout;
            let stops_waiting = is_late && self.seal.is_some();
            if self.state() == UndoState::Unsealed
                && (stops_waiting || !round.members.keys().any(needs_this_member))
            {
                // The others must see that too.
                sleep(self.request_timeout).await;
                return Ok(());
            }
            if missing != round.describe_missing() {
                missing = round.describe_missing();
                progress(&if missing.is_empty() {
                    "All members answer.".to_owned()
                } else {
                    format!("Waiting for {missing}.")
                });
            }
            if is_late {
                let cause = if missing.is_empty() { "another member does not reach all" } else { &missing };
                return Err(TakeoverError::CannotUndo(format!(
                    "{cause}: run the command again, at the same time on each member that runs no etcd"
                )));
            }
            sleep(ROUND_INTERVAL).await;
        }
    }

    fn take_step(&self, step: UndoStep) -> Result<&'static str> {
        let (state, text) = match step {
            UndoStep::Abort => {
                let seal = self.seal.clone().expect("only a sealed member aborts");
                Seal { is_aborted: true, ..seal }.write(&self.dirs)?;
                (UndoState::Aborted, "No member has a write of Cairn. Recorded the takeover as aborted.")
            }
            UndoStep::Unseal => {
                self.dirs.restore_etcd_files()?;
                (
                    UndoState::Unsealed,
                    "All members have aborted. Put etcd's files back, and removed the seal.",
                )
            }
        };
        self.report.lock().vote.set_state(state);
        Ok(text)
    }

    async fn ask_all(&self, round: &mut UndoRound) {
        let questions = round.members.values().map(async |member| (member.id, self.ask(member).await));
        for (id, answer) in join_all(questions).await {
            if let Ok(report) = &answer {
                self.add_members(round, report.members.clone());
            }
            round.answers.insert(id, answer.map(|report| report.vote));
        }
    }

    fn add_members(&self, round: &mut UndoRound, members: Vec<pb::Member>) {
        for member in members.into_iter().filter(|member| member.id != self.member_id) {
            round.members.entry(member.id).or_insert(member);
        }
    }

    async fn ask(&self, member: &pb::Member) -> Result<UndoReport, NoVote> {
        let mut cause = NoVote::NoUrl;
        for url in &member.peer_urls {
            match self.ask_url(url, member.id).await {
                Ok(report) if (report.cluster_id, report.member_id) == (self.cluster_id, member.id) => {
                    return Ok(report);
                }
                Ok(_) => cause = NoVote::OtherMember(url.clone()),
                Err(error) => cause = error,
            }
        }
        Err(cause)
    }

    async fn ask_url(&self, url: &str, member_id: u64) -> Result<UndoReport, NoVote> {
        let Undo { dialer, request_timeout: timeout, .. } = self;
        let response = request_peer(dialer, url, Method::GET, UNDO_PATH, &[], Bytes::new(), *timeout).await?;
        if response.status == StatusCode::OK {
            return Ok(UndoReport::decode(response.body)?);
        }
        if !runs_etcd(dialer, url, *timeout).await.ok_or(NoVote::Silent)? {
            return Err(NoVote::StillRunning);
        }
        let (members, cluster_id) = fetch_members(dialer, url, *timeout).await?;
        let vote = UndoVote { state: UndoState::Unsealed.into(), attempt_id: 0 };
        Ok(UndoReport { cluster_id, member_id, vote, members })
    }
}
