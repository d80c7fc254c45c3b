// SPDX-License-Identifier: Apache-2.0
//! The guards of the console, by plain HTTP.
//!
//! Owns      the requests that a browser would make for a page of another origin.
//! Never     looks at a page: `tests/http/console.py` does, in Chromium.

use cairn_tests::server::{Program, Server};
use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

/// Returns the whole response. The request has the member's own address as its host, unless a header names another.
fn request(server: &Server, method_and_path: &str, headers: &[&str]) -> String {
    let address = format!("127.0.0.1:{}", server.client_port());
    let host = format!("host: {address}");
    let names_host = headers.iter().any(|header| header.starts_with("host"));
    let own_host = if names_host { None } else { Some(&*host) };
    let headers: String =
        own_host.into_iter().chain(headers.iter().copied()).map(|header| format!("{header}\r\n")).collect();
    let mut stream = TcpStream::connect(address).expect("it listens");
    let mut response = String::new();
    write!(stream, "{method_and_path} HTTP/1.1\r\nconnection: close\r\n{headers}\r\n").expect("sent");
    stream.read_to_string(&mut response).expect("answered");
    response
}

#[tokio::test]
async fn the_console_is_off_by_default() {
    assert!(
        request(&Server::start(Program::cairn()).await, "GET /console/", &[]).starts_with("HTTP/1.1 404")
    );
}

#[tokio::test]
async fn the_console_serves_no_other_origin_whatever_cors_allows() {
    let server = Server::start(Program::cairn().arg("--enable-console").arg("--cors=*")).await;
    let page = request(&server, "GET /console/keys", &[]);
    assert!(
        page.contains("The store has no keys yet")
            && page.contains("content-security-policy: default-src 'none';")
    );
    assert!(!page.contains("access-control-"));
    let cross_site = "sec-fetch-site: cross-site";
    for (line, headers, status) in [
        ("GET /console/", &["origin: http://other.example"][..], 403),
        ("POST /console/login", &["origin: null"], 403),
        ("GET /console/", &[cross_site, "sec-fetch-dest: iframe"], 403),
        ("GET /console/", &["sec-fetch-site: same-site", "sec-fetch-dest: script"], 403),
        ("GET /console/", &[cross_site, "sec-fetch-dest: document"], 200),
        ("GET /console/", &["host: rebound.example"], 421),
        ("GET /console/", &["host: localhost:1"], 200),
        ("PUT /console/key?key=k", &[], 405),
        ("GET /console/key?key=k&revision=x", &[], 404),
        ("GET /console", &[], 303),
    ] {
        let response = request(&server, line, headers);
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{line} {headers:?}: {response}");
    }
}
