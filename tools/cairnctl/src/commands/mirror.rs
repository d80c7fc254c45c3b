// SPDX-License-Identifier: Apache-2.0
//! `make-mirror`: copies keys to another cluster, and then each change.
//!
//! Owns      the flags of the destination, and the new names of the keys.
//! Holds     one revision becomes one transaction, unless it has more than `--max-txn-ops` changes.
//! Never     keeps revisions or leases (`migrate live` does), or shows the source's login to the destination.

use super::{CommandAction, CommandSpec, Invocation};
use crate::{
    connect::{Client, Connector, FIRST_KEY, LONG_CALL_TIMEOUT},
    failure::{Failure, Outcome},
    flags::{FlagKind, FlagSpec, FlagValues, number, switch, text},
    pairs::PairPager,
    print,
    program::stands_in,
    raw,
};
use cairn_client::Backoff;
use cairn_proto::{
    errors, etcdserverpb as pb,
    keys::end_of_prefix,
    mvccpb::{Event, event::EventType},
};
use pb::request_op::Request;
use std::{cell::Cell, time::Duration};

pub(super) const COMMAND: CommandSpec = CommandSpec {
    name: "make-mirror",
    arguments: "[options] <destination>",
    about: "Copies keys to another cluster, and follows their changes",
    flags: &[
        text("prefix", "", "Copy only the keys with this prefix"),
        number("rev", "0", "Copy only the changes from this revision on"),
        number("max-txn-ops", "128", "Maximum number of operations per transaction"),
        text("dest-prefix", "", "Replace --prefix with this prefix in the destination"),
        switch("no-dest-prefix", "Strip --prefix from the keys in the destination"),
        text("dest-cert", "", "Like --cert, for the destination"),
        text("dest-key", "", "Like --key, for the destination"),
        text("dest-cacert", "", "Like --cacert, for the destination"),
        FlagSpec::new(
            "dest-insecure-transport",
            FlagKind::Switch,
            "true",
            "Like --insecure-transport, for the destination",
        ),
        text("dest-user", "", "Like --user, for the destination"),
        text("dest-password", "", "Like --password, for the destination"),
    ],
    run: CommandAction::Leaf(|call| Box::pin(run(call))),
};

const COUNT_EVERY: Duration = Duration::from_secs(30);

struct MirrorJob<'a> {
    to: Client,
    prefix: Vec<u8>,
    new_prefix: Vec<u8>,
    operations_max: usize,
    copied: &'a Cell<usize>,
}

async fn run(call: Invocation) -> Outcome {
    let values = &call.values;
    let [endpoint] = call.arguments.as_slice() else {
        return Err(Failure::arguments("make-mirror takes one destination argument"));
    };
    let start = Some(values.number("rev")).filter(|revision| *revision > 1);
    let new_prefix = match (values.text("dest-prefix"), values.switch("no-dest-prefix")) {
        // With --rev, etcdctl removes the prefix although nobody asked it to.
        ("", false) if !(stands_in() && start.is_some()) => values.text("prefix"),
        (prefix, false) | (prefix @ "", true) => prefix,
        _ => {
            return Err(Failure::arguments(
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
            ));
        }
    };
    let copied = Cell::new(0);
    let mut mirror = MirrorJob {
        to: destination(values.clone(), endpoint)?.connect().await?.with_long_timeout(),
        prefix: raw::bytes(values.text("prefix")),
        new_prefix: raw::bytes(new_prefix),
        operations_max: usize::try_from(values.number("max-txn-ops"))
            .ok()
            .filter(|most| *most > 0)
            .unwrap_or(usize::MAX),
        copied: &copied,
    };
    let mut work = std::pin::pin!(mirror.follow(call.client().await?, start));
    loop {
        match tokio::time::timeout(COUNT_EVERY, &mut work).await {
            Ok(ended) => return ended,
            Err(_) => print::line(copied.get().to_string())?,
        }
    }
}

fn destination(mut values: FlagValues, endpoint: &str) -> Outcome<Connector> {
    values.overrule("endpoints", endpoint.to_owned());
    crate::connect::ACCESS_FLAGS.iter().for_each(|name| values.replace(name, &format!("dest-{name}")));
    if values.explicit("user").is_some_and(|user| !user.contains(':'))
        && values.explicit("password").is_none()
    {
        values.overrule("password", print::ask_password("Destination Password: ")?);
    }
    Connector::new(&values)
}

impl MirrorJob<'_> {
    async fn follow(&mut self, from: Client, start: Option<i64>) -> Outcome {
        let key = if self.prefix.is_empty() { FIRST_KEY } else { &self.prefix }.to_vec().into();
        let range =
            pb::RangeRequest { key, range_end: end_of_prefix(&self.prefix).into(), ..Default::default() };
        let start_revision = match start {
            Some(revision) => revision,
            None => self.copy(&from, range.clone()).await? + 1,
        };
        let create = pb::WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            start_revision,
            ..Default::default()
        };
        let mut changes = from.watcher(create);
        let most = self.operations_max;
        let revision = |event: &Event| event.kv.as_ref().map(|pair| pair.mod_revision);
        loop {
            let response = changes.next().await?;
            if response.canceled {
                return Err(Failure::error(if response.compact_revision > 0 {
                    errors::COMPACTED.text
                } else {
                    &response.cancel_reason
                }));
            }
            for events in
                response.events.chunk_by(|a, b| revision(a) == revision(b)).flat_map(|all| all.chunks(most))
            {
                self.write(events).await?;
            }
        }
    }

    /// Copies the present pairs. Returns their revision.
    async fn copy(&mut self, from: &Client, range: pb::RangeRequest) -> Outcome<i64> {
        let revision = from.read_at(&range.key, 0).await?.revision;
        let mut pairs = PairPager::new(from, pb::RangeRequest { revision, ..range });
        while let Some(pair) = pairs.next().await? {
            self.write(&[Event { kv: Some(pair), ..Default::default() }]).await?;
        }
        Ok(revision)
    }

    async fn write(&mut self, events: &[Event]) -> Outcome {
        let request = pb::TxnRequest {
            success: events.iter().map(|event| self.operation(event)).collect(),
            ..Default::default()
        };
        let mut backoff = Backoff::new(LONG_CALL_TIMEOUT);
        while let Err(failure) = self.to.soon(self.to.kv().txn(request.clone())).await {
            if !failure.transient || !backoff.wait().await {
                return Err(failure);
            }
        }
        self.copied.set(self.copied.get() + events.len());
        Ok(())
    }

    fn operation(&self, event: &Event) -> pb::RequestOp {
        let pair = event.kv.clone().unwrap_or_default();
        let key =
            [&self.new_prefix, pair.key.strip_prefix(&self.prefix[..]).unwrap_or(&pair.key)].concat().into();
        let request = match event.r#type() {
            EventType::Put => {
                Request::RequestPut(pb::PutRequest { key, value: pair.value, ..Default::default() })
            }
            EventType::Delete => {
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
            }
        };
        pb::RequestOp { request: Some(request) }
    }
}
