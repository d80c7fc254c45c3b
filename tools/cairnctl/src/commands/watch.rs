// SPDX-License-Identifier: Apache-2.0
//! `watch`: the changes of keys, and a command for each.
//!
//! Owns      the requests of a watch, and what is printed of its answers (WT-1 to WT-7).

use super::{Invocation, revision_flag};
use crate::{
    child,
    failure::{Failure, FailureCode, Outcome},
    flags::{FlagSpec, FlagValues, switch},
    json::{Object, array_or_null},
    moment::revision_at_flag,
    print::{self, FieldLines, OutputFormat, Printer, header},
    program::stands_in,
    raw,
    text::{quoted, split_words},
};
use cairn_client::ResumingWatcher;
use cairn_proto::{
    etcdserverpb as pb,
    keys::end_of_prefix,
    mvccpb::{Event, event::EventType},
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use std::{io::BufRead as _, sync::Arc};
use tokio::sync::{Notify, mpsc};

pub(super) const FLAGS: &[FlagSpec] = &[
    switch("interactive", "Interactive mode").short('i'),
    switch("prefix", "Watch on a prefix if prefix is set"),
    revision_flag("rev", "Revision to start watching"),
    switch("prev-kv", "get the previous key-value pair before the event happens"),
    switch("progress-notify", "get periodic watch progress notification from server"),
];

const END_AND_PREFIX: &str = "`range_end` and `--prefix` are mutually exclusive";
/// Typed lines that wait for their turn.
const LINES_WAITING_MAX: usize = 16;

/// What to watch, and the command that is run for each event.
#[derive(Debug)]
struct WatchSpec {
    create: pb::WatchCreateRequest,
    command: Vec<String>,
}

pub(super) async fn watch(call: Invocation) -> Outcome {
    let [key, end] =
        ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"].map(|name| std::env::var(name).unwrap_or_default());
    if call.values.switch("interactive") {
        if call.values.is_set("at") {
            return Err(Failure::arguments(
                "`--at` and `--interactive` cannot be set at the same time, choose one",
            ));
        }
        return interactive(&call, (&key, &end)).await;
    }
    let WatchSpec { mut create, command } = parse_spec(&call.values, &call.arguments, (&key, &end))?;
    let client = call.client().await?.requiring_leader();
    if let Some(revision) = revision_at_flag(&call.values, &client).await? {
        create.start_revision = revision + 1;
    }
    run(call.printer, client.watcher(create), command).await?;
    Err(Failure::new(FailureCode::Interrupted, "watch is canceled by the server"))
}

fn parse_spec(values: &FlagValues, arguments: &[String], variables: (&str, &str)) -> Outcome<WatchSpec> {
    let (key, end) = variables;
    if key.is_empty() && !end.is_empty() {
        return Err(Failure::arguments(format!(
            "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}",
            quoted(end.as_bytes())
        )));
    }
    let (positional, command) = arguments.split_at(values.dashes_at.unwrap_or(arguments.len()));
    if values.dashes_at.is_some() && command.is_empty() {
        return Err(Failure::arguments("bad number of arguments (found separator --, but no commands)"));
    }
    let (key, end) = match (key.is_empty(), positional) {
        (false, []) => (key, end),
        (false, _) => {
            return Err(Failure::arguments("bad number of arguments (found conflicting environment key)"));
        }
        (true, [key]) => (key.as_str(), ""),
        (true, [key, end]) => (key.as_str(), end.as_str()),
        _ => return Err(Failure::arguments("bad number of arguments")),
    };
    if !end.is_empty() && values.switch("prefix") {
        return Err(Failure::arguments(END_AND_PREFIX));
    }
    let (key, end) = match (&raw::bytes(key)[..], values.switch("prefix")) {
        (b"", true) => (vec![0], vec![0]),
        (key, true) => (key.to_vec(), end_of_prefix(key)),
        (key, false) => (key.to_vec(), raw::bytes(end)),
    };
    let create = pb::WatchCreateRequest {
        key: key.into(),
        range_end: end.into(),
        start_revision: values.number("rev"),
        prev_kv: values.switch("prev-kv"),
        progress_notify: values.switch("progress-notify"),
        ..pb::WatchCreateRequest::default()
    };
    Ok(WatchSpec { create, command: command.to_vec() })
}

/// One watch on a stream of its own, until the member ends it.
async fn run(printer: Printer, mut watcher: ResumingWatcher, command: Vec<String>) -> Outcome {
    loop {
        let rejection =
            pb::WatchResponse { header: Some(Default::default()), canceled: true, ..Default::default() };
        let mut response = watcher.next().await.unwrap_or_else(|status| pb::WatchResponse {
            created: true,
            cancel_reason: Failure::from(status).text,
            ..rejection.clone()
        });
        if response.created && !response.canceled {
            continue;
        }
        if response.canceled {
            let reason = if response.compact_revision > 0 {
                "etcdserver: mvcc: required revision has been compacted".to_owned()
            } else {
                response.cancel_reason.clone()
            };
            eprintln!("watch was canceled ({reason})");
            if response.created {
                response = rejection;
            }
        }
        if response.events.is_empty() && !response.canceled {
            print::line(format!("progress notify: {}", response.header.map_or(0, |header| header.revision)))?;
        }
        show(&printer, &response)?;
        if !command.is_empty() {
            for event in &response.events {
                execute(&command, event).await?;
            }
        }
        if response.canceled {
            return Ok(());
        }
    }
}

fn show(printer: &Printer, response: &pb::WatchResponse) -> Outcome {
    match printer.format {
        OutputFormat::Simple => {
            let mut out = Vec::new();
            for event in &response.events {
                out.extend_from_slice(name(event).as_bytes());
                out.push(b'\n');
                event.prev_kv.iter().chain(&event.kv).for_each(|kv| printer.pair(kv, &mut out));
            }
            print::write(&out)
        }
        OutputFormat::Json => print::line(
            Object::new()
                .field("Header", header(response.header.as_ref()))
                .field("Events", array_or_null(response.events.iter().map(json_event)))
                .field("CompactRevision", response.compact_revision)
                .field("Canceled", response.canceled)
                .field("Created", response.created)
                .field("CancelReason", &response.cancel_reason),
        ),
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            fields.header(printer, response.header.as_ref());
            for event in &response.events {
                fields.add("Type", name(event));
                event.prev_kv.iter().for_each(|kv| fields.pair(printer, "Prev", kv));
                event.kv.iter().for_each(|kv| fields.pair(printer, "", kv));
            }
            fields.print()
        }
        OutputFormat::Protobuf => print::protobuf(&pb::WatchResponse {
            watch_id: 0,
            cancel_reason: String::new(),
            ..response.clone()
        }),
        OutputFormat::Table => Err(printer.unsupported()),
    }
}

fn json_event(event: &Event) -> Object {
    Object::new()
        .optional("type", event.r#type)
        .optional("kv", event.kv.as_ref().map(print::pair))
        .optional("prev_kv", event.prev_kv.as_ref().map(print::pair))
}

fn name(event: &Event) -> &'static str {
    if event.r#type == EventType::Delete as i32 { "DELETE" } else { "PUT" }
}

/// WT-4. The revision is the event's own: the header has a later one if the response holds several revisions.
async fn execute(command: &[String], event: &Event) -> Outcome {
    let kv = event.kv.clone().unwrap_or_default();
    let environment = [
        ("ETCD_WATCH_REVISION", kv.mod_revision.to_string()),
        ("ETCD_WATCH_EVENT_TYPE", quoted(name(event).as_bytes())),
        ("ETCD_WATCH_KEY", quoted(&kv.key)),
        ("ETCD_WATCH_VALUE", quoted(&kv.value)),
    ];
    let status = child::run(command, environment).await;
    let reason = match status {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => child::describe(status),
        Err(error) => error.to_string(),
    };
    let words: Vec<String> = command.iter().map(|word| quoted(word.as_bytes())).collect();
    eprintln!("command [{}] error ({reason})", words.join(" "));
    Err(Failure::error(""))
}

/// WT-6.
async fn interactive(call: &Invocation, variables: (&str, &str)) -> Outcome {
    let (typed, mut lines) = mpsc::channel(LINES_WAITING_MAX);
    std::thread::spawn(move || {
        let read = std::io::stdin().lock().lines().map_while(Result::ok);
        // Ends with the command, which then takes no more lines.
        read.map_while(|line| typed.blocking_send(line).ok()).for_each(drop);
    });
    let client = call.client().await?.requiring_leader();
    let mut watches = FuturesUnordered::new();
    let mut progress = Vec::<Arc<Notify>>::new();
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            Some(ended) = watches.next() => {
                ended?;
                continue;
            }
        };
        let line = line.ok_or_else(|| {
            Failure::new(FailureCode::InvalidInput, "error reading watch request line: EOF")
        })?;
        let words = split_words(&line).unwrap_or_default();
        match words.split_first().map(|(first, rest)| (first.as_str(), rest)) {
            Some(("progress", _)) => {
                progress.iter().for_each(|progress_request| progress_request.notify_one())
            }
            Some(("watch", [])) if variables.0.is_empty() => {
                eprintln!("Invalid command {line} (command type or key is not provided)")
            }
            Some(("watch", rest)) => {
                let mut values = FlagValues::new(&[FLAGS]);
                match values.take(rest).and_then(|positional| parse_spec(&values, &positional, variables)) {
                    Ok(WatchSpec { create, command }) => {
                        let watcher = client.watcher(create);
                        progress.push(watcher.progress_requests());
                        watches.push(run(call.printer, watcher, command));
                    }
                    Err(failure) if stands_in() && failure.text != END_AND_PREFIX => {
                        return Err(Failure::arguments(failure.text));
                    }
                    Err(failure) => eprintln!("Invalid command {line} ({failure})"),
                }
            }
            Some(_) => eprintln!("Invalid command {line} (only support watch)"),
            None => eprintln!("Invalid command: {line} (watch and progress supported)"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(
        arguments: &[&str],
        flags: &[&str],
        variables: (&str, &str),
    ) -> Result<(Vec<u8>, Vec<u8>), String> {
        let strings = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
        let mut values = FlagValues::new(&[FLAGS]);
        values.take(&strings(flags)).map_err(|failure| failure.text)?;
        let parse_spec =
            parse_spec(&values, &strings(arguments), variables).map_err(|failure| failure.text)?;
        Ok((parse_spec.create.key.to_vec(), parse_spec.create.range_end.to_vec()))
    }

    // rule: WT-5
    #[test]
    fn what_to_watch_comes_from_arguments_or_variables_and_not_from_both() {
        assert_eq!(read(&["a", "c"], &[], ("", "")), Ok((b"a".to_vec(), b"c".to_vec())));
        assert_eq!(read(&[], &["--prefix"], ("a", "")), Ok((b"a".to_vec(), b"b".to_vec())));
        assert_eq!(read(&[""], &["--prefix"], ("", "")), Ok((vec![0], vec![0])));
        for (arguments, flags, variables, parse_spec) in [
            (&["b"][..], &[][..], ("a", ""), "bad number of arguments (found conflicting environment key)"),
            (&[], &[], ("", "x"), "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END=\"x\""),
            (&[], &[], ("", ""), "bad number of arguments"),
            (&["a", "b"], &["--prefix"], ("", ""), "`range_end` and `--prefix` are mutually exclusive"),
        ] {
            assert_eq!(read(arguments, flags, variables), Err(parse_spec.to_owned()));
        }
    }
}
