// SPDX-License-Identifier: Apache-2.0
//! `get`, `put`, `del` and `compaction`.

use super::{Invocation, range_of, revision_flag, undo};
use crate::{
    connect::Client,
    failure::{Failure, FailureCode, Outcome},
    flags::{FlagSpec, FlagValues, number, switch, text},
    json::{Array, Object},
    moment::revision_at_flag,
    print::{self, FieldLines, OutputFormat, Printer, with_header},
    program::stands_in,
    raw,
    text::quoted,
};
use cairn_proto::etcdserverpb as pb;
use prost::Message as _;
use std::{io::Read, time::Duration};

pub(super) const GET: &[FlagSpec] = &[
    super::RANGE[0],
    super::RANGE[1],
    text("consistency", "l", "Linearizable(l) or Serializable(s)"),
    text("order", "", "Order of results; ASCEND or DESCEND (ASCEND by default)"),
    text("sort-by", "", "Sort target; CREATE, KEY, MODIFY, VALUE, or VERSION"),
    number("limit", "0", "Maximum number of results"),
    revision_flag("rev", "Specify the kv revision"),
    switch("keys-only", "Get only the keys"),
    switch("count-only", "Get only the count"),
    switch("print-value-only", "Only write values when using the \"simple\" output format"),
    revision_flag("min-create-rev", "Minimum create revision"),
    revision_flag("max-create-rev", "Maximum create revision"),
    revision_flag("min-mod-rev", "Minimum modification revision"),
    revision_flag("max-mod-rev", "Maximum modification revision"),
    switch("stream", "Stream the response in chunks"),
];

pub(super) const PUT: &[FlagSpec] = &[
    text("lease", "0", "lease ID (in hexadecimal) to attach to the key"),
    switch("prev-kv", "return the previous key-value pair before modification"),
    switch("ignore-value", "updates the key using its current value"),
    switch("ignore-lease", "updates the key using its current lease"),
];

pub(super) const DELETE: &[FlagSpec] = &[
    super::RANGE[0],
    super::RANGE[1],
    switch("prev-kv", "return deleted key-value pairs"),
    switch("range", "delete range of keys without delay"),
];

/// How long a user may think again about a range that was deleted without `--range`.
const REGRET: Duration = Duration::from_secs(2);

/// # Errors
/// What is wrong with the arguments.
pub(super) fn range_request(values: &FlagValues, arguments: &[String]) -> Outcome<pb::RangeRequest> {
    let one = values.switch("prefix") || values.switch("from-key");
    if values.switch("prefix") && values.switch("from-key") {
        return Err(Failure::arguments(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        ));
    }
    if values.switch("keys-only") && values.switch("count-only") {
        return Err(Failure::arguments(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        ));
    }
    let (key, end) = match arguments {
        [key] => (key, None),
        [_, _, ..] if one => {
            return Err(Failure::arguments(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
            ));
        }
        [key, end, more @ ..] if more.is_empty() || stands_in() => (key, Some(end)),
        _ => {
            return Err(Failure::arguments(
                "get command needs one argument as key and an optional argument as range_end",
            ));
        }
    };
    let serializable = is_serializable(values)?;
    let (sort_order, sort_target) = sorting(values)?;
    for (least, most, name) in
        [("min-create-rev", "max-create-rev", "CreateRev"), ("min-mod-rev", "max-mod-rev", "ModRev")]
    {
        let least = values.number(least);
        let most = values.number(most);
        if most > 0 && least > most {
            return Err(bad(format!("getMin{name}(={least}) > getMax{name}(={most})")));
        }
    }
    let (key, range_end) = range_of(values, key, end);
    Ok(pb::RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        limit: values.number("limit"),
        revision: values.number("rev"),
        sort_order: sort_order as i32,
        sort_target: sort_target as i32,
        serializable,
        keys_only: values.switch("keys-only"),
        count_only: values.switch("count-only"),
        min_mod_revision: values.number("min-mod-rev"),
        max_mod_revision: values.number("max-mod-rev"),
        min_create_revision: values.number("min-create-rev"),
        max_create_revision: values.number("max-create-rev"),
    })
}

pub(super) fn is_serializable(values: &FlagValues) -> Outcome<bool> {
    match values.text("consistency") {
        "l" => Ok(false),
        "s" => Ok(true),
        other => Err(bad(format!("unknown consistency flag {}", quoted(other.as_bytes())))),
    }
}

fn sorting(values: &FlagValues) -> Outcome<(pb::range_request::SortOrder, pb::range_request::SortTarget)> {
    use pb::range_request::{SortOrder, SortTarget};
    let order = values.text("order");
    let target = values.text("sort-by");
    let sort_order = match order.to_uppercase().as_str() {
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        "" => SortOrder::None,
        _ => return Err(bad(format!("bad sort order {order}"))),
    };
    let sort_target = match target.to_uppercase().as_str() {
        "CREATE" => SortTarget::Create,
        "KEY" | "" => SortTarget::Key,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(bad(format!("bad sort target {target}"))),
    };
    // The order in which keys are stored needs no sort, and only such a request can be streamed.
    let stored = (sort_order, sort_target) == (SortOrder::Ascend, SortTarget::Key);
    Ok((if stored { SortOrder::None } else { sort_order }, sort_target))
}

fn bad(text: String) -> Failure {
    Failure::new(FailureCode::BadFeature, text)
}

async fn range(
    client: &Client,
    request: pb::RangeRequest,
    in_parts: bool,
) -> tonic::Result<tonic::Response<pb::RangeResponse>> {
    if !in_parts {
        return client.kv().range(request).await;
    }
    let mut parts = client.kv().range_stream(request).await?.into_inner();
    let mut whole = pb::RangeResponse::default();
    while let Some(part) = parts.message().await? {
        let mut part = part.range_response.unwrap_or_default();
        whole.kvs.append(&mut part.kvs);
        whole = pb::RangeResponse { kvs: whole.kvs, ..part };
    }
    Ok(whole.into())
}

pub(super) async fn get(call: Invocation) -> Outcome {
    let mut request = range_request(&call.values, &call.arguments)?;
    let client = call.client().await?;
    request.revision = revision_at_flag(&call.values, &client).await?.unwrap_or(request.revision);
    let response =
        client.read(async || range(&client, request.clone(), call.values.switch("stream")).await).await?;
    if request.count_only
        && call.printer.format != OutputFormat::Fields
        && (stands_in() || call.printer.format != OutputFormat::Json)
    {
        return Err(Failure::arguments("--count-only is only for `--write-out=fields`"));
    }
    if call.values.switch("print-value-only") {
        if call.printer.format != OutputFormat::Simple {
            return Err(Failure::arguments("print-value-only is only for `--write-out=simple`"));
        }
        let mut out = Vec::new();
        for kv in &response.kvs {
            out.extend_from_slice(&call.printer.bytes(&kv.value));
            out.push(b'\n');
        }
        return print::write(&out);
    }
    print_range(&call.printer, &response)
}

/// # Errors
/// If there is no such format of pairs, or it cannot be written.
pub(crate) fn print_range(printer: &Printer, response: &pb::RangeResponse) -> Outcome {
    match printer.format {
        OutputFormat::Simple => {
            let mut out = Vec::new();
            simple_range(printer, response, &mut out);
            print::write(&out)
        }
        OutputFormat::Json => print::line(json_range(response)),
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            fields_of_range(printer, response, &mut fields);
            fields.print()
        }
        OutputFormat::Protobuf => print::protobuf(response),
        OutputFormat::Table => Err(printer.unsupported()),
    }
}

pub(crate) fn simple_range(printer: &Printer, response: &pb::RangeResponse, out: &mut Vec<u8>) {
    response.kvs.iter().for_each(|kv| printer.pair(kv, out));
}

pub(crate) fn json_range(response: &pb::RangeResponse) -> Object {
    with_header(response.header.as_ref())
        .optional("kvs", Array(response.kvs.iter().map(print::pair)))
        .optional("more", response.more)
        .optional("count", response.count)
}

pub(crate) fn fields_of_range(printer: &Printer, response: &pb::RangeResponse, fields: &mut FieldLines) {
    fields.header(printer, response.header.as_ref());
    for kv in &response.kvs {
        fields.pair(printer, "", kv);
    }
    fields.add("More", response.more);
    fields.add("Count", response.count);
}

/// # Errors
/// What is wrong with the arguments. The value is read from standard input if it is missing.
/// Without a value among the arguments, the value is all of `input`.
pub(super) fn put_request(
    values: &FlagValues,
    arguments: &[String],
    input: &mut dyn Read,
) -> Outcome<pb::PutRequest> {
    let lease = i64::from_str_radix(values.text("lease"), 16).map_err(|_| {
        let literal = quoted(values.text("lease").as_bytes());
        Failure::arguments(format!(
            "bad lease ID (strconv.ParseInt: parsing {literal}: invalid syntax), expecting ID in Hex"
        ))
    })?;
    let lacking = || Failure::arguments("put command needs 1 argument and input from stdin or 2 arguments");
    let ignore_value = values.switch("ignore-value");
    let value = match arguments {
        [_, _, ..] if ignore_value => {
            return Err(Failure::arguments("put command needs only 1 argument when 'ignore-value' is set"));
        }
        [_] if ignore_value => Vec::new(),
        [_, value, more @ ..] if more.is_empty() || stands_in() => raw::bytes(value),
        [_] => {
            let mut value = Vec::new();
            input.read_to_end(&mut value)?;
            if value.is_empty() {
                return Err(lacking());
            }
            value
        }
        _ => return Err(lacking()),
    };
    Ok(pb::PutRequest {
        key: raw::bytes(&arguments[0]).into(),
        value: value.into(),
        lease,
        prev_kv: values.switch("prev-kv"),
        ignore_value,
        ignore_lease: values.switch("ignore-lease"),
    })
}

pub(super) async fn put(call: Invocation) -> Outcome {
    let request = put_request(&call.values, &call.arguments, &mut std::io::stdin())?;
    let client = call.client().await?;
    let response = client.write(request.encoded_len(), client.kv().put(request)).await?;
    match call.printer.format {
        OutputFormat::Simple => {
            let mut out = Vec::new();
            simple_put(&call.printer, &response, &mut out);
            print::write(&out)
        }
        OutputFormat::Json => print::line(json_put(&response)),
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            fields_of_put(&call.printer, &response, &mut fields);
            fields.print()
        }
        OutputFormat::Protobuf => print::protobuf(&response),
        OutputFormat::Table => Err(call.printer.unsupported()),
    }
}

pub(crate) fn simple_put(printer: &Printer, response: &pb::PutResponse, out: &mut Vec<u8>) {
    out.extend_from_slice(b"OK\n");
    response.prev_kv.iter().for_each(|kv| printer.pair(kv, out));
}

pub(crate) fn json_put(response: &pb::PutResponse) -> Object {
    with_header(response.header.as_ref()).optional("prev_kv", response.prev_kv.as_ref().map(print::pair))
}

pub(crate) fn fields_of_put(printer: &Printer, response: &pb::PutResponse, fields: &mut FieldLines) {
    fields.header(printer, response.header.as_ref());
    response.prev_kv.iter().for_each(|kv| fields.pair(printer, "Prev", kv));
}

/// Returns a read of the keys that the arguments of `command` name.
///
/// # Errors
/// What is wrong with the arguments.
pub(super) fn interval(
    values: &FlagValues,
    arguments: &[String],
    command: &str,
) -> Outcome<pb::RangeRequest> {
    if values.switch("prefix") && values.switch("from-key") {
        return Err(Failure::arguments(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        ));
    }
    let (key, end) = match arguments {
        [key] => (key, None),
        [_, _] if values.switch("prefix") || values.switch("from-key") => {
            return Err(Failure::arguments(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
            ));
        }
        [key, end] => (key, Some(end)),
        _ => {
            return Err(Failure::arguments(format!(
                "{command} command needs one argument as key and an optional argument as range_end"
            )));
        }
    };
    let (key, range_end) = range_of(values, key, end);
    Ok(pb::RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() })
}

/// # Errors
/// What is wrong with the arguments.
pub(crate) fn delete_request(values: &FlagValues, arguments: &[String]) -> Outcome<pb::DeleteRangeRequest> {
    let pb::RangeRequest { key, range_end, .. } = interval(values, arguments, "del")?;
    Ok(pb::DeleteRangeRequest { key, range_end, prev_kv: values.switch("prev-kv") })
}

pub(super) async fn delete(call: Invocation) -> Outcome {
    let request = delete_request(&call.values, &call.arguments)?;
    if let [key, end] = call.arguments.as_slice()
        && !call.values.switch("range")
    {
        eprintln!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to \
             cancel. You can provide `--range` flag to avoid the delay.",
            quoted(key.as_bytes()),
            quoted(end.as_bytes())
        );
        tokio::time::sleep(REGRET).await;
    }
    let client = call.client().await?;
    let response = client.write(request.encoded_len(), client.kv().delete_range(request)).await?;
    match call.printer.format {
        OutputFormat::Simple => {
            let mut out = Vec::new();
            simple_delete(&call.printer, &response, &mut out);
            print::write(&out)?;
            if response.deleted > 1 && print::is_for_a_person(&call.values) {
                let before = response.header.unwrap_or_default().revision - 1;
                eprintln!("To undo: {}", undo::command_line(&call, &format!("--only-deleted --to={before}")));
            }
            Ok(())
        }
        OutputFormat::Json => print::line(json_delete(&response)),
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            fields_of_delete(&call.printer, &response, &mut fields);
            fields.print()
        }
        OutputFormat::Protobuf => print::protobuf(&response),
        OutputFormat::Table => Err(call.printer.unsupported()),
    }
}

pub(crate) fn simple_delete(printer: &Printer, response: &pb::DeleteRangeResponse, out: &mut Vec<u8>) {
    out.extend_from_slice(format!("{}\n", response.deleted).as_bytes());
    response.prev_kvs.iter().for_each(|kv| printer.pair(kv, out));
}

pub(crate) fn json_delete(response: &pb::DeleteRangeResponse) -> Object {
    with_header(response.header.as_ref())
        .optional("deleted", response.deleted)
        .optional("prev_kvs", Array(response.prev_kvs.iter().map(print::pair)))
}

pub(crate) fn fields_of_delete(
    printer: &Printer,
    response: &pb::DeleteRangeResponse,
    fields: &mut FieldLines,
) {
    fields.header(printer, response.header.as_ref());
    fields.add("Deleted", response.deleted);
    response.prev_kvs.iter().for_each(|kv| fields.pair(printer, "Prev", kv));
}

pub(super) async fn compact(call: Invocation) -> Outcome {
    let [revision] = call.arguments.as_slice() else {
        return Err(Failure::arguments("compaction command needs 1 argument"));
    };
    let revision = revision.parse().map_err(|_| {
        let literal = quoted(revision.as_bytes());
        Failure::new(FailureCode::Error, format!("strconv.ParseInt: parsing {literal}: invalid syntax"))
    })?;
    let physical = call.values.switch("physical");
    let client = call.client().await?;
    let request = pb::CompactionRequest { revision, physical };
    if physical && !stands_in() {
        client.kv().compact(request).await?;
    } else {
        client.soon(client.kv().compact(request)).await?;
    }
    print::line(format!("compacted revision {revision}"))
}
