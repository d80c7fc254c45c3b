// SPDX-License-Identifier: Apache-2.0
//! Tests the translation between JSON and frames against `tests/rules/gateway.md`.

use cairn_json::{JsonPrinter, JsonSplitter, MessageType, parse, routes};

const TXN: &str = r#"{"compare":[{"target":"MOD","key":"aw==","mod_revision":"0"},{"key":"bA=="}],"success":[{"request_txn":{"failure":[{"request_put":{"key":"aw==","lease":"-1","prev_kv":true}},{}]}}]}"#;

fn shape(path: &str) -> MessageType {
    routes::find(&format!("/v3/{path}")).expect("a route").request
}

/// Returns a request in the form of answers, or its error without the place.
fn check(path: &str, json: &str) -> String {
    match parse(shape(path), json.as_bytes()) {
        Ok(frame) => JsonPrinter::unary(shape(path)).push(&frame).expect("a frame"),
        Err(error) => error.to_string().split(" at line").take(1).collect(),
    }
}

#[test]
fn the_routes_are_those_of_the_rules() {
    let rows = include_str!("../../../tests/rules/gateway.tsv").lines().skip(1);
    let rows: Vec<String> = rows.map(|row| row.split('\t').collect::<Vec<_>>()[1..3].join(" /")).collect();
    let routes: Vec<String> =
        routes::ALL.iter().map(|r| format!("/v3/{} {}", r.path, r.method.path)).collect();
    assert_eq!(routes, rows);
}

#[test]
fn a_request_has_many_spellings_and_an_answer_has_one() {
    for (json, expected) in [
        ("", "{}"),
        (r#"{"rangeEnd":"-_8"} and more"#, r#"{"range_end":"+/8="}"#),
        (
            r#"{"limit":1e3,"revision":"-9223372036854775808"}"#,
            r#"{"limit":"1000","revision":"-9223372036854775808"}"#,
        ),
        (
            r#"{"sort_order":2,"sort_target":"NEWER","other":[{}],"key":null,"limit":0}"#,
            r#"{"sort_order":"DESCEND"}"#,
        ),
        (r#"{"key":"plain text"}"#, "field key must be a string in base64"),
        (r#"{"limit":9223372036854775808}"#, "field limit must be a whole number of 64 bits"),
        (r#"{"limit":7.5878e18}"#, "field limit must be a whole number of 64 bits"),
        (r#"{"range_end":"","rangeEnd":""}"#, "field rangeEnd is given twice"),
    ] {
        assert_eq!(check("kv/range", json), expected, "{json}");
    }
    let both = r#"{"compare":[{"version":0,"lease":0}]}"#;
    assert_eq!(check("kv/txn", both), "fields version and lease exclude each other");
    assert_eq!(check("kv/txn", &r#"{"success":[{"request_txn":"#.repeat(10_000)), "recursion limit exceeded");
}

#[test]
fn the_text_does_not_depend_on_where_the_frames_are_cut() {
    let frames = parse(shape("kv/txn"), TXN.as_bytes()).expect("a request").repeat(2);
    for size in 1..=frames.len() {
        let mut printer = JsonPrinter::stream(shape("kv/txn"));
        let text: String = frames.chunks(size).map(|part| printer.push(part).expect("frames")).collect();
        assert_eq!(text, format!("{{\"result\":{TXN}}}\n").repeat(2), "parts of {size}");
        assert!(printer.is_between_messages());
    }
}

#[test]
fn a_request_with_any_byte_changed_is_refused_or_becomes_a_message() {
    use prost::Message as _;
    for (place, byte) in (0..TXN.len()).flat_map(|place| (0..=u8::MAX).map(move |byte| (place, byte))) {
        let mut json = TXN.as_bytes().to_vec();
        json[place] = byte;
        if let Ok(frame) = parse(shape("kv/txn"), &json) {
            let decoded = cairn_proto::etcdserverpb::TxnRequest::decode(&frame[cairn_json::HEAD_BYTES..]);
            assert!(decoded.is_ok(), "byte {byte} at {place}");
        }
    }
}

#[test]
fn objects_are_found_wherever_a_body_is_cut() {
    let objects = [r#"{"a":"}\"\\","b":{}}"#, "{}", "{ }"];
    let body = format!(" {}{}\r\n{} ", objects[0], objects[1], objects[2]);
    for size in 1..=body.len() {
        let (mut values, mut found) = (JsonSplitter::new(objects[0].len()), Vec::new());
        for mut part in body.as_bytes().chunks(size) {
            found.extend(std::iter::from_fn(|| values.take(&mut part).expect("short enough")));
        }
        assert_eq!(found, objects.map(str::as_bytes));
        assert_eq!(values.rest(), None);
    }
    assert!(JsonSplitter::new(objects[0].len() - 1).take(&mut body.as_bytes()).is_err());
}
