// SPDX-License-Identifier: Apache-2.0
//! Tests how a member begins: from its data, its flags, and the answers of other members.
//!
//! Owns      a stand-in for a member of a cluster, which answers its peers' questions as a test wants.
//! Never     sleeps: it waits for the expected event.

use crate::{
    members::{MemberUrls, Members, run},
    membership::add,
    support::{idle_daemon, run_to_end, spawn_daemon},
};
use cairn_member::MemberId;
use cairn_proto::etcdserverpb as pb;
use cairn_tests::server::Server;
use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    sync::{Arc, Mutex},
    thread,
};

/// The paths that the stand-in knows, with their answers. Other paths are not found. If a path has several answers,
/// each is given once, and the last one from then on.
type CannedResponses = Arc<Mutex<Vec<(&'static str, String)>>>;

/// Starts a stand-in for a member of another cluster, which only speaks plain HTTP. Returns its URL.
fn stand_in(answers: CannedResponses) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    thread::spawn(move || {
        for stream in listener.incoming() {
            // The caller may have disconnected.
            let Ok(mut stream) = stream else { continue };
            let head = BufReader::new(stream.try_clone().expect("a handle"));
            // Read the whole head. If unread data is left, closing the connection also drops the answer.
            let lines = head.lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            let Some(request) = lines.collect::<Vec<_>>().into_iter().next() else { continue };
            let path = request.split(' ').nth(1).unwrap_or_default();
            let mut answers = answers.lock().expect("no panic");
            let mut known = (0..answers.len()).filter(|at| answers[*at].0 == path);
            let response = match (known.next(), known.next()) {
                (Some(first), Some(_)) => Some(answers.remove(first).1),
                (only, _) => only.map(|at| answers[at].1.clone()),
            };
            drop(answers);
            let (status, body) = response.map_or(("404 Not Found", String::new()), |body| ("200 OK", body));
            let text = format!(
                "HTTP/1.1 {status}\r\nX-Etcd-Cluster-ID: abc\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
                body.len()
            );
            stream.write_all(text.as_bytes()).ok();
        }
    });
    url
}

// rule: BO-6
#[test]
fn a_member_joins_only_a_cluster_whose_version_it_can_serve() {
    let answers = CannedResponses::default();
    let url = stand_in(answers.clone());
    let member_urls = MemberUrls::new("new");
    let members = format!(
        "[{{\"id\":1,\"peerURLs\":[\"{url}\"],\"name\":\"old\",\"clientURLs\":[\"http://127.0.0.1:1\"]}},\
         {{\"id\":2,\"peerURLs\":[\"{}\"]}}]",
        member_urls.peer
    );
    let cluster = format!("--initial-cluster=old={url},new={}", member_urls.peer);
    let peer = [
        format!("--listen-peer-urls={}", member_urls.peer),
        format!("--initial-advertise-peer-urls={}", member_urls.peer),
    ];
    let flags = ["--name=new", "--initial-cluster-state=existing", &cluster, &peer[0], &peer[1]];
    for (version, downgrade, joins) in [
        ("3.7.0", "false", true),
        ("3.0.0", "false", true),
        ("2.3.0", "false", false),
        ("3.8.0", "false", false),
        ("4.0.0", "false", false),
        ("not_decided", "false", false),
        ("", "false", false),
        ("3.8.0", "true", true),
        ("3.7.0", "true", false),
    ] {
        let mut told = vec![("/members", members.clone()), ("/downgrade/enabled", downgrade.to_owned())];
        if !version.is_empty() {
            let body = format!("{{\"etcdserver\":\"3.7.1\",\"etcdcluster\":\"{version}\"}}");
            told.push(("/version", body));
        }
        *answers.lock().expect("no panic") = told;
        let mut daemon = spawn_daemon(&flags);
        if joins {
            run(daemon.wait_for("serving peer traffic"));
        } else {
            assert_eq!(run(daemon.ended()).code(), Some(1), "{version} {downgrade}");
            assert!(daemon.has_logged("incompatible with current running cluster"), "{:#?}", daemon.lines());
        }
    }
}

// rule: BO-5
#[test]
fn a_member_joins_when_one_that_it_may_ask_has_applied_its_addition() {
    let (behind, ahead) = (CannedResponses::default(), CannedResponses::default());
    let urls = [stand_in(behind.clone()), stand_in(ahead.clone())];
    let member_urls = MemberUrls::new("new");
    let of = |id: u64, url: &str, name: &str| {
        format!("{{\"id\":{id},\"peerURLs\":[\"{url}\"],\"name\":\"{name}\",\"clientURLs\":[]}}")
    };
    let old = format!("{},{}", of(1, &urls[0], "a"), of(2, &urls[1], "b"));
    let (before, after) = (format!("[{old}]"), format!("[{old},{}]", of(3, &member_urls.peer, "")));
    let version = ("/version", "{\"etcdserver\":\"3.7.1\",\"etcdcluster\":\"3.7.0\"}".to_owned());
    let tells = |answers: &CannedResponses, members: &str| {
        *answers.lock().expect("no panic") = vec![("/members", members.to_owned()), version.clone()];
    };
    let cluster = format!("--initial-cluster=a={},b={},new={}", urls[0], urls[1], member_urls.peer);
    let peer = [
        format!("--listen-peer-urls={}", member_urls.peer),
        format!("--initial-advertise-peer-urls={}", member_urls.peer),
    ];
    let flags = ["--name=new", "--initial-cluster-state=existing", &cluster, &peer[0], &peer[1]];
    let joins = || {
        let mut daemon = spawn_daemon(&flags);
        run(daemon.wait_for("serving peer traffic"));
    };
    // The order of the questions is not known. So the test tries both: the outdated member first, and last.
    for ahead_at in [0, 1] {
        for (at, answers) in [&behind, &ahead].into_iter().enumerate() {
            tells(answers, if at == ahead_at { &after } else { &before });
        }
        joins();
    }
    // The new member asks again until one member knows it.
    tells(&behind, &before);
    tells(&ahead, &after);
    ahead.lock().expect("no panic").insert(0, ("/members", before.clone()));
    joins();
    assert_eq!(ahead.lock().expect("no panic").len(), 2, "it was asked twice");
}

async fn ids(daemon: &Server) -> (u64, u64) {
    let status = daemon.client().await.maintenance.status(pb::StatusRequest {}).await.expect("a status");
    let header = status.into_inner().header.expect("a header");
    (header.cluster_id, header.member_id)
}

// rule: BO-1, BO-8
#[test]
fn a_member_that_has_data_is_who_it_was_whatever_it_is_told() {
    run(async {
        let url = "http://127.0.0.1:7380";
        let (urls, cluster) =
            (format!("--initial-advertise-peer-urls={url}"), format!("--initial-cluster=first={url}"));
        let mut daemon = idle_daemon(&[]);
        daemon.begin_with(&["--name=first", "--initial-cluster-token=one", &urls, &cluster]);
        daemon.begun().await;
        let (cluster_id, member_id) = ids(&daemon).await;
        assert_eq!(MemberId(member_id), MemberId::at_bootstrap(&[url], "one"));
        let put = pb::PutRequest { key: "k".into(), ..Default::default() };
        daemon.client().await.kv.put(put).await.expect("written");

        // Without data, each of these flags would be refused, or make another member.
        daemon.stop().await;
        for flags in [
            &["--initial-cluster-token=two"][..],
            &["--initial-cluster-state=existing"],
            &["--name=second", "--initial-cluster=third=http://10.0.0.1:1"],
            &["--initial-cluster=first=ftp://nowhere"],
            &["--initial-advertise-peer-urls=http://10.0.0.1:1"],
        ] {
            daemon.begin_with(flags);
            daemon.begun().await;
            assert_eq!(ids(&daemon).await, (cluster_id, member_id), "{flags:?}");
            let get = pb::RangeRequest { key: "k".into(), ..Default::default() };
            let read = daemon.client().await.kv.range(get).await.expect("read").into_inner();
            assert_eq!(read.count, 1, "{flags:?}");
            let list = daemon.client().await.cluster.member_list(pb::MemberListRequest::default()).await;
            let list = list.expect("a list").into_inner().members;
            assert_eq!(list[0].peer_urls, [url], "{flags:?}");
            daemon.stop().await;
        }
    });
}

// rule: BO-1, BO-5
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_in_a_wrong_directory_is_named_and_one_that_began_by_mistake_joins() {
    run(async {
        let mut members = Members::start(1, &["--strict-reconfig-check=false"]).await;
        let member_urls = MemberUrls::new("added");
        add(&members.urls(0), &member_urls, false).await;
        let new = members.join(member_urls.clone(), &[]);
        let refused = async |daemon: &mut Server, what: &str| {
            assert_eq!(daemon.ended().await.code(), Some(1));
            assert!(daemon.has_logged(what), "{what}: {:#?}", daemon.lines());
        };
        let as_new = "--initial-cluster-state=new";
        refused(members.spawn(new, &[as_new]), "start it with --initial-cluster-state=existing").await;
        let own = format!("--initial-cluster=added={}", member_urls.peer);
        let alone = members.spawn(new, &[as_new, &own]);
        alone.begun().await;
        alone.stop().await;
        members.restart(new).await;
        assert_eq!(members.list(0).await.len(), 2);
        assert_eq!(members.hashes().await.len(), 1, "it has what the first has");

        members.kill(0);
        members.member(new).stop().await;
        let wrong_dir = format!("--data-dir={}", members.member(new).data_dir().display());
        refused(members.spawn(0, &[&wrong_dir]), "holds the data of member added").await;
    });
}

// rule: BO-1
#[test]
fn a_member_without_data_is_who_it_is_told_to_be() {
    let dir = tempfile::tempdir().expect("a directory");
    for (flags, cause) in [
        (
            &["--name=second", "--initial-cluster=third=http://10.0.0.1:1"][..],
            "couldn't find local name \"second\"",
        ),
        (&["--initial-cluster=default=ftp://nowhere"], "URL scheme must be http, https, unix, or unixs"),
        (&["--initial-cluster-state=existing"], "cannot fetch cluster info from peer urls"),
    ] {
        let (code, _, err) = run_to_end(flags, dir.path());
        assert_eq!(code, Some(1), "{err}");
        assert!(err.contains(&cause.replace('"', "\\\"")), "{err}");
    }
}
