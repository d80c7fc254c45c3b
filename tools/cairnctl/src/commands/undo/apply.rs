// SPDX-License-Identifier: Apache-2.0
//! Writes the steps of a plan.
//!
//! Owns      how many steps go into a transaction, and what happens when a guard fails.
//! Holds     1. each write is guarded by the mod revision that the plan saw;
//!           2. a transaction may run twice, because a key that has its wanted pair counts as done;
//!           3. a plan that fits into one transaction changes all its keys or none;
//!           4. steps that free room come first, so a limit that both states fit stops none.
//! Never     leaves a key overwritten that changed after the plan was made.

use super::plan::{UndoPlan, UndoStep, is_same};
use crate::{
    connect::Client,
    failure::{Failure, Outcome},
    flags::FlagValues,
    source,
};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_proto::{
    errors,
    etcdserverpb::{
        self as pb,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
        response_op::Response,
    },
    mvccpb::KeyValue,
};
use std::collections::BTreeSet;

/// A member's default for `--max-request-bytes`.
const REQUEST_BYTES_DEFAULT: usize = 3 << 19;
/// A member counts the header of an entry too.
const ENTRY_HEADER_BYTES: usize = 1024;
/// What a step needs beyond its value and three copies of its key.
const STEP_BYTES: usize = 64;
/// The most steps that are ever tried in one transaction. A member's default is 128.
const STEPS_MAX: usize = 8192;
/// How often one transaction is tried while its keys or leases change.
const ATTEMPTS_MAX: usize = 8 + STEPS_MAX;

pub(crate) struct UndoWriter<'p> {
    client: Client,
    /// In the order of their writes.
    steps: Vec<&'p UndoStep>,
    steps_max: usize,
    bytes_max: usize,
    /// The keys that have their old pairs.
    pub done: usize,
    /// The steps whose keys have changed after the plan was made.
    pub changed: Vec<&'p UndoStep>,
    pub ended_leases: BTreeSet<i64>,
    pub revision: i64,
}

impl<'p> UndoWriter<'p> {
    /// Finds out how many steps the cluster takes in one transaction, by transactions that only compare.
    pub(super) async fn new(
        client: &Client,
        values: &FlagValues,
        plan: &'p UndoPlan,
    ) -> Outcome<UndoWriter<'p>> {
        let bytes_max = usize::try_from(values.number("max-request-bytes")).ok().filter(|bytes| *bytes > 0);
        let mut steps = Vec::from_iter(&plan.steps);
        steps.sort_by_key(|step| growth(step));
        let mut writer = UndoWriter {
            client: client.repeating_writes(),
            steps,
            steps_max: STEPS_MAX,
            bytes_max: bytes_max.unwrap_or(REQUEST_BYTES_DEFAULT).saturating_sub(ENTRY_HEADER_BYTES),
            done: 0,
            changed: Vec::new(),
            ended_leases: BTreeSet::new(),
            revision: plan.planned_at,
        };
        let mut count = plan.steps.len().min(STEPS_MAX);
        while count > 1 {
            let guard = pb::Compare { key: plan.steps[0].key.clone(), ..Default::default() };
            let probe = pb::TxnRequest { compare: vec![guard; count], ..Default::default() };
            match client.soon(client.kv().txn(probe)).await {
                Err(failure) if failure.is(errors::TOO_MANY_OPS) || is_too_large(&failure) => {
                    count = count.next_power_of_two() / 2
                }
                probed => {
                    probed?;
                    break;
                }
            }
        }
        writer.steps_max = count.max(1);
        Ok(writer)
    }

    pub(crate) fn is_atomic(&self) -> bool {
        self.fitting(&self.steps) == self.steps.len()
    }

    /// Returns how many of the first steps go into one transaction.
    fn fitting(&self, steps: &[&UndoStep]) -> usize {
        let mut bytes = 0;
        let fits = |step: &&&UndoStep| {
            bytes +=
                STEP_BYTES + 3 * step.key.len() + step.wanted.as_ref().map_or(0, |pair| pair.value.len());
            bytes <= self.bytes_max
        };
        steps.iter().take(self.steps_max).take_while(fits).count().max(1).min(steps.len())
    }

    pub(super) async fn run(&mut self) -> Outcome {
        let is_atomic = self.is_atomic();
        let all = self.steps.clone();
        let mut rest = &all[..];
        let mut progress = Progress::new("writing", ProgressUnit::Things("keys"), rest.len() as u64);
        while !rest.is_empty() {
            let (steps, later) = rest.split_at(self.fitting(rest));
            let written = match (self.write(steps.to_vec(), is_atomic).await, steps) {
                (Err(failure), [step]) if is_too_large(&failure) => self.put_unguarded(step).await,
                (written, _) => written,
            };
            written.map_err(|failure| match is_too_large(&failure) {
                true => failure.and_line("give the --max-request-bytes of the members"),
                false => failure,
            })?;
            steps.iter().for_each(|_| progress.tick(1));
            rest = later;
        }
        Ok(())
    }

    async fn write(&mut self, mut steps: Vec<&'p UndoStep>, is_atomic: bool) -> Outcome {
        for _ in 0..ATTEMPTS_MAX {
            if steps.is_empty() {
                return Ok(());
            }
            let response = match self.client.soon(self.client.kv().txn(self.transaction(&steps))).await {
                Err(failure) if failure.is(errors::LEASE_NOT_FOUND) => {
                    self.find_ended_leases(&steps).await?;
                    continue;
                }
                response => response?,
            };
            self.revision = response.header.unwrap_or_default().revision;
            if response.succeeded {
                self.done += steps.len();
                return Ok(());
            }
            let mut responses = response.responses.into_iter();
            steps.retain(|step| match responses.next().and_then(|read| read.response) {
                Some(Response::ResponseRange(read)) => self.is_still_due(step, read.kvs.first()),
                _ => true,
            });
            if is_atomic && !self.changed.is_empty() {
                return Ok(());
            }
        }
        Err(Failure::error("the keys change faster than a transaction gets through"))
    }

    /// Writes a pair that fits a put, but no transaction. If another client has changed the key just before that put,
    /// writes that client's pair again.
    async fn put_unguarded(&mut self, step: &'p UndoStep) -> Outcome {
        let Some(wanted) = self.wanted(step) else {
            return Err(Failure::error("the key is too long to delete"));
        };
        let now = self.read(step, 0).await?;
        if !self.is_still_due(step, now.as_ref()) {
            return Ok(());
        }
        self.put(wanted).await?;
        let replaced = self.read(step, self.revision - 1).await?;
        let left_before = self.changed.len();
        if self.is_still_due(step, replaced.as_ref()) {
            self.done += 1;
        }
        if self.changed.len() == left_before {
            return Ok(());
        }
        match replaced {
            Some(pair) => self.put(pair).await,
            None => {
                let delete = pb::DeleteRangeRequest { key: step.key.clone(), ..Default::default() };
                self.client.soon(self.client.kv().delete_range(delete)).await.map(drop)
            }
        }
    }

    async fn read(&self, step: &UndoStep, revision: i64) -> Outcome<Option<KeyValue>> {
        let range = pb::RangeRequest { key: step.key.clone(), revision, ..Default::default() };
        Ok(self.client.soon(self.client.kv().range(range)).await?.kvs.pop())
    }

    async fn put(&mut self, KeyValue { key, value, lease, .. }: KeyValue) -> Outcome {
        let put = pb::PutRequest { key, value, lease, ..Default::default() };
        self.revision =
            self.client.soon(self.client.kv().put(put)).await?.header.unwrap_or_default().revision;
        Ok(())
    }

    /// Returns whether a key is as the plan saw it. Otherwise notes its step as done or as overtaken.
    fn is_still_due(&mut self, step: &'p UndoStep, now: Option<&KeyValue>) -> bool {
        if mod_revision(now) == mod_revision(step.present.as_ref()) {
            return true;
        }
        if is_same(now, self.wanted(step).as_ref()) {
            self.done += 1
        } else {
            self.changed.push(step)
        }
        false
    }

    async fn find_ended_leases(&mut self, steps: &[&UndoStep]) -> Outcome {
        let leases = steps.iter().filter_map(|step| Some(self.wanted(step)?.lease));
        let mut leases = BTreeSet::from_iter(leases.filter(|lease| *lease != 0));
        let living = source::lease_ttls(&self.client, leases.clone()).await?;
        leases.retain(|lease| !living.contains_key(lease));
        self.ended_leases.append(&mut leases);
        Ok(())
    }

    fn wanted(&self, step: &UndoStep) -> Option<KeyValue> {
        let pair = step.wanted.clone()?;
        Some(KeyValue { lease: if self.ended_leases.contains(&pair.lease) { 0 } else { pair.lease }, ..pair })
    }

    /// Returns the transaction for some steps. If a guard fails, it reads their keys instead.
    fn transaction(&self, steps: &[&UndoStep]) -> pb::TxnRequest {
        let mut txn = pb::TxnRequest::default();
        let operation = |request| pb::RequestOp { request: Some(request) };
        for step in steps {
            let key = step.key.clone();
            txn.compare.push(pb::Compare {
                result: CompareResult::Equal as i32,
                target: CompareTarget::Mod as i32,
                key: key.clone(),
                target_union: Some(TargetUnion::ModRevision(mod_revision(step.present.as_ref()))),
                ..Default::default()
            });
            txn.failure.push(operation(Request::RequestRange(pb::RangeRequest {
                key: key.clone(),
                ..Default::default()
            })));
            txn.success.push(operation(match self.wanted(step) {
                Some(KeyValue { value, lease, .. }) => {
                    Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
                }
                None => Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() }),
            }));
        }
        txn
    }
}

/// Returns how many keys a step adds, and whether it adds bytes.
fn growth(step: &UndoStep) -> (i8, bool) {
    let keys = i8::from(step.wanted.is_some()) - i8::from(step.present.is_some());
    let bytes = |pair: &Option<KeyValue>| pair.as_ref().map(|pair| pair.value.len());
    (keys, bytes(&step.wanted) > bytes(&step.present))
}

fn mod_revision(pair: Option<&KeyValue>) -> i64 {
    pair.map_or(0, |pair| pair.mod_revision)
}

fn is_too_large(failure: &Failure) -> bool {
    failure.is(errors::REQUEST_TOO_LARGE)
        || failure.text.contains("larger than max")
        || failure.text.contains("length too large")
}
