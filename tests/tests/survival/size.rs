// SPDX-License-Identifier: Apache-2.0
//! All ways to build a store give the same data about the same size.

use std::path::Path;

use cairn_proto::etcdserverpb::{DefragmentRequest, PutRequest, StatusRequest};
use cairn_tests::request::put;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use rand::{RngCore as _, SeedableRng as _, rngs::StdRng};

use super::{is_full_run, put_all};
use crate::compression::{cairnctl, checkpoint, engine_json, object, run, text};

const SPREAD_PERCENT_MAX: u64 = 15;
const KINDS: [&str; 7] = [
    "objects",
    "encrypted",
    "encrypted first",
    "changing objects",
    "long keys",
    "random keys",
    "padded keys",
];

fn pair(kind: &str, number: u64, count: u64) -> PutRequest {
    let key = format!("/registry/{number:07}");
    let mut random = vec![0; 3_000];
    match kind {
        "encrypted" | "encrypted first" if kind == "encrypted" || number < count / 6 => {
            StdRng::seed_from_u64(number).fill_bytes(&mut random);
            put(key, random)
        }
        "changing objects" if number > count / 2 => put(key, object(number).to_uppercase()),
        "long keys" => put(key + &object(number)[..700], "small"),
        "padded keys" => put(format!("{key:-<200}"), "small"),
        "random keys" => {
            StdRng::seed_from_u64(number).fill_bytes(&mut random);
            put(&random[..700], "small")
        }
        _ => put(key, object(number)),
    }
}

fn pages_of(dir: &Path) -> u64 {
    engine_json(dir, &["check"])["pages"].as_u64().expect("a number")
}

/// Writes the data in four parts, with a restart after each.
async fn written(program: Program, kind: &str, count: u64) -> Server {
    let mut member = Server::start(program).await;
    for part in 0..4 {
        let numbers = part * count / 4..(part + 1) * count / 4;
        put_all(&member.client().await, numbers.map(|number| pair(kind, number, count))).await;
        // A clean stop makes a checkpoint, and no defragmentation.
        member.stop().await;
        member.restart().await;
    }
    member
}

#[tokio::test(flavor = "multi_thread")]
async fn all_ways_to_build_a_store_end_within_fifteen_percent() {
    let Some(etcd) = tools::etcd() else { return };
    // Up to 64 values stay plain after a run of encrypted ones, which would be a tenth of a smaller store.
    let (kinds, count) = if is_full_run() { (&KINDS[..], 30_000) } else { (&KINDS[2..3], 8_000) };
    for kind in kinds {
        let work = tempfile::tempdir().expect("a directory");
        let path = |name| format!("{}/{name}", work.path().display());
        let mut member = written(Program::cairn(), kind, count).await;
        let mut sizes = vec![("written", pages_of(&member.data_dir()))];
        cairnctl(&member, &["snapshot", "save", &path("saved.db")]);
        member.stop().await;
        run(&tools::cairnctl(), &["snapshot", "restore", &path("saved.db"), "--data-dir", &path("restore")]);
        run(&tools::engine(), &["export", &path("saved.db"), &path("export.json")]);
        run(&tools::engine(), &["import", &path("export.json"), &path("import")]);
        run(&tools::engine(), &["defrag", text(&member.data_dir()), &path("engine defrag")]);
        sizes
            .extend(["restore", "import", "engine defrag"].map(|way| (way, pages_of(Path::new(&path(way))))));

        let mut converted = Server::idle(Program::cairn().arg("--name=m"));
        let peer = converted.peer_url();
        let data_dir = format!("--data-dir={}", converted.data_dir().display());
        let urls = [format!("--initial-cluster=m={peer}"), format!("--initial-advertise-peer-urls={peer}")];
        run(
            &etcd.etcdutl,
            &["snapshot", "restore", &path("saved.db"), "--name=m", &data_dir, &urls[0], &urls[1]],
        );
        converted.give(urls);
        converted.restart().await;
        sizes.push(("takeover", pages_of(&converted.data_dir())));

        let mut plain = written(Program::cairn().arg("--compress-values=false"), kind, count).await;
        plain.stop().await;
        plain.give(["--compress-values=true".to_owned()]);
        plain.restart().await;
        checkpoint(&plain).await;
        sizes.push(("online defrag", pages_of(&plain.data_dir())));

        sizes.sort_by_key(|(_, pages)| *pages);
        let etcd_pages = std::fs::metadata(path("saved.db")).expect("it was saved").len() / 4096;
        println!("pages of {kind}: {sizes:?}; in etcd's format {etcd_pages}");
        assert!(
            sizes[sizes.len() - 1].1 * 100 <= sizes[0].1 * (100 + SPREAD_PERCENT_MAX),
            "{kind}: {sizes:?}"
        );
    }
}

/// Returns the bytes in use after a defragmentation.
async fn bytes_of_keys(program: Program, key: impl Fn(u64) -> String) -> i64 {
    let member = Server::start(program).await;
    let mut client = member.client().await;
    put_all(&client, (0..20_000).map(|number| put(key(number), "a small value"))).await;
    client.maintenance.defragment(DefragmentRequest {}).await.expect("it defragments");
    client.maintenance.status(StatusRequest {}).await.expect("a status").into_inner().db_size_in_use
}

#[tokio::test(flavor = "multi_thread")]
async fn long_keys_with_small_values_take_no_more_space_than_in_etcd() {
    let Some(etcd) = tools::etcd() else { return };
    for key_bytes in [200, 400] {
        // Neighbours share no long prefix, which the index would store only once.
        let key = |number| format!("{:-<key_bytes$}", format!("/registry/{number:07}"));
        let in_cairn = bytes_of_keys(Program::cairn(), key).await;
        let in_etcd = bytes_of_keys(Program::etcd(&etcd), key).await;
        println!("keys of {key_bytes} bytes: {in_cairn} bytes, and {in_etcd} in etcd");
        assert!(in_cairn <= in_etcd);
    }
}
