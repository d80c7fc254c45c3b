// SPDX-License-Identifier: Apache-2.0
//! `txn`: compares and requests, a line each.
//!
//! Owns      the text of a transaction (TX-1 to TX-5).

use super::{Invocation, kv};
use crate::{
    failure::{Failure, FailureCode, Outcome},
    flags::FlagValues,
    json::{Array, Object},
    print::{self, FieldLines, OutputFormat, Printer, with_header},
    program::stands_in,
    text::{end_of_quote, split_words, unquoted},
};
use cairn_proto::etcdserverpb as pb;
use pb::{
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
    response_op::Response,
};
use prost::Message as _;
use std::io::{self, BufRead};

pub(super) async fn txn(call: Invocation) -> Outcome {
    if !call.arguments.is_empty() {
        return Err(Failure::arguments("txn command does not accept argument"));
    }
    let interactive = call.values.switch("interactive");
    let client = call.client().await?;
    // The connections need this thread meanwhile, to notice a member that goes away.
    let request = tokio::task::spawn_blocking(move || read(&mut io::stdin().lock(), interactive));
    let request = request.await.map_err(io::Error::other)??;
    let txn = client.with_long_timeout().write(request.encoded_len(), client.kv().txn(request)).await?;
    match call.printer.format {
        OutputFormat::Simple => {
            let mut out = Vec::new();
            simple(&call.printer, &txn, &mut out);
            print::write(&out)
        }
        OutputFormat::Json => print::line(json_txn(&txn)),
        OutputFormat::Fields => {
            let mut fields = FieldLines::default();
            fields_of(&call.printer, &txn, &mut fields);
            fields.print()
        }
        OutputFormat::Protobuf => print::protobuf(&txn),
        OutputFormat::Table => Err(call.printer.unsupported()),
    }
}

/// Reads three blocks. Each ends with an empty line.
fn read(input: &mut dyn BufRead, interactive: bool) -> Outcome<pb::TxnRequest> {
    let mut block = |title: &str| -> Outcome<Vec<String>> {
        if interactive {
            print::line(title)?;
        }
        let mut lines = Vec::new();
        loop {
            let mut line = String::new();
            if input.read_line(&mut line)? == 0 {
                return Err(early_end(title));
            }
            match line.trim() {
                "" => return Ok(lines),
                line => lines.push(line.to_owned()),
            }
        }
    };
    let compare = block("compares:")?.iter().map(|line| compare(line)).collect::<Outcome<_>>()?;
    let success = block("success requests (get, put, del):")?;
    let failure = block("failure requests (get, put, del):")?;
    let requests = |lines: Vec<String>| lines.iter().map(|line| request(line)).collect::<Outcome<_>>();
    Ok(pb::TxnRequest { compare, success: requests(success)?, failure: requests(failure)? })
}

/// A truncated file must not run as a shorter transaction.
fn early_end(title: &str) -> Failure {
    if stands_in() {
        return invalid("EOF".into());
    }
    let block = title.split([' ', ':']).next().unwrap_or(title);
    invalid(format!(
        "EOF\nThe input ends within the {block} block, so nothing was sent.\n\
         End each of the three blocks with an empty line: compares, success, failure."
    ))
}

fn invalid(text: String) -> Failure {
    Failure::new(FailureCode::InvalidInput, text)
}

/// `TARGET("key") OP "VALUE"`.
fn compare(line: &str) -> Outcome<pb::Compare> {
    let malformed = || invalid(format!("malformed comparison: {line}"));
    let (target, rest) = line.split_once('(').ok_or_else(malformed)?;
    let end = end_of_quote(rest).ok_or_else(malformed)?;
    let key = unquoted(&rest[..end]).ok_or_else(malformed)?;
    let rest = rest[end..].trim_start().strip_prefix(')').ok_or_else(malformed)?.trim();
    let (operator, value) = rest.split_once(char::is_whitespace).ok_or_else(malformed)?;
    let value = unquoted(value.trim()).ok_or_else(malformed)?;
    let result = match operator {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        "<" => CompareResult::Less,
        ">" => CompareResult::Greater,
        _ => return Err(invalid(format!("malformed comparison: {line} (unknown result op)"))),
    };
    let number = |radix| {
        let text = String::from_utf8_lossy(&value);
        i64::from_str_radix(&text, radix).map_err(|_| invalid(format!("invalid txn compare request: {line}")))
    };
    let (target, target_union) = match target.trim() {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number(10)?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number(10)?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(10)?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number(16)?)),
        target => return Err(invalid(format!("malformed comparison: {line} (unknown target {target})"))),
    };
    Ok(pb::Compare {
        result: result as i32,
        target: target as i32,
        key: key.into(),
        target_union: Some(target_union),
        ..pb::Compare::default()
    })
}

fn request(line: &str) -> Outcome<pb::RequestOp> {
    let wrong = || invalid(format!("invalid txn compare request: {line}"));
    let words = split_words(line).filter(|words| words.len() > 1).ok_or_else(wrong)?;
    let flags = match words[0].as_str() {
        "get" => kv::GET,
        "put" => kv::PUT,
        "del" => kv::DELETE,
        _ => return Err(invalid(format!("invalid txn request: {line}"))),
    };
    let mut values = FlagValues::new(&[flags]);
    let arguments = values.take(&words[1..])?;
    let request = match words[0].as_str() {
        "get" => Request::RequestRange(kv::range_request(&values, &arguments)?),
        "put" if arguments.len() == 1 && !values.switch("ignore-value") && !stands_in() => {
            return Err(Failure::arguments(format!("`{line}` has no value: write \"\" for an empty one")));
        }
        // Standard input has the transaction, so it has no value.
        "put" => Request::RequestPut(kv::put_request(&values, &arguments, &mut io::empty())?),
        _ => Request::RequestDeleteRange(kv::delete_request(&values, &arguments)?),
    };
    Ok(pb::RequestOp { request: Some(request) })
}

fn simple(printer: &Printer, txn: &pb::TxnResponse, out: &mut Vec<u8>) {
    out.extend_from_slice(if txn.succeeded { b"SUCCESS\n" } else { b"FAILURE\n" });
    for response in txn.responses.iter().filter_map(|op| op.response.as_ref()) {
        out.push(b'\n');
        match response {
            Response::ResponseRange(inner) => kv::simple_range(printer, inner, out),
            Response::ResponsePut(inner) => kv::simple_put(printer, inner, out),
            Response::ResponseDeleteRange(inner) => kv::simple_delete(printer, inner, out),
            Response::ResponseTxn(inner) => simple(printer, inner, out),
        }
    }
}

fn json_txn(txn: &pb::TxnResponse) -> Object {
    let response = |op: &pb::ResponseOp| {
        let (name, json) = match op.response.as_ref()? {
            Response::ResponseRange(inner) => ("response_range", kv::json_range(inner)),
            Response::ResponsePut(inner) => ("response_put", kv::json_put(inner)),
            Response::ResponseDeleteRange(inner) => ("response_delete_range", kv::json_delete(inner)),
            Response::ResponseTxn(inner) => ("response_txn", json_txn(inner)),
        };
        Some(Object::new().field("Response", Object::new().field(name, json)))
    };
    with_header(txn.header.as_ref())
        .optional("succeeded", txn.succeeded)
        .optional("responses", Array(txn.responses.iter().filter_map(response)))
}

fn fields_of(printer: &Printer, txn: &pb::TxnResponse, fields: &mut FieldLines) {
    fields.header(printer, txn.header.as_ref());
    fields.add("Succeeded", txn.succeeded);
    for response in txn.responses.iter().filter_map(|op| op.response.as_ref()) {
        match response {
            Response::ResponseRange(inner) => kv::fields_of_range(printer, inner, fields),
            Response::ResponsePut(inner) => kv::fields_of_put(printer, inner, fields),
            Response::ResponseDeleteRange(inner) => kv::fields_of_delete(printer, inner, fields),
            Response::ResponseTxn(inner) => fields_of(printer, inner, fields),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<pb::TxnRequest, String> {
        read(&mut text.as_bytes(), false).map_err(|failure| failure.text)
    }

    // rule: TX-1, TX-2, TX-3
    #[test]
    fn a_transaction_has_three_blocks_of_lines() {
        let text =
            "value(\"a b\") = \"x\"\nlease(\"k\") > \"1f\"\n\nput k \"a value\"\nget k --prefix\n\ndel k\n\n";
        let request = parse(text).expect("right");
        assert_eq!((request.compare.len(), request.success.len(), request.failure.len()), (2, 2, 1));
        assert_eq!(request.compare[0].key, &b"a b"[..]);
        assert_eq!(request.compare[1].target_union, Some(TargetUnion::Lease(31)));
        for (text, wanted) in [
            ("mod(\"k\") = \"1\"\n", "EOF"),
            ("mod(\"\n\n", "malformed comparison: mod(\""),
            ("odd(\"k\") = \"1\"\n\n\n\n", "malformed comparison: odd(\"k\") = \"1\" (unknown target odd)"),
            ("\nfoo bar\n\n\n", "invalid txn request: foo bar"),
            ("\nput\n\n\n", "invalid txn compare request: put"),
            ("\nput k\n\n\n", "`put k` has no value: write \"\" for an empty one"),
        ] {
            assert_eq!(parse(text).expect_err("wrong").lines().next(), Some(wanted));
        }
    }
}
