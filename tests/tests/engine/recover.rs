// SPDX-License-Identifier: Apache-2.0
//! `cairnctl recover`: the ids of the new cluster, its advice, and the reset of root's password.

use std::collections::BTreeSet;

use cairn_tests::server::{Program, Server};
use serde_json::Value;

use crate::engine::support::{assert_protected, cairnctl, is_allowed, on, protect, try_cairnctl};
use crate::engine::{engine, text};

const BUMP: &str = "--bump-revision=1000 --mark-compacted";
const RESET: &str = "--reset-root-password";

fn json(text: &str) -> Value {
    serde_json::from_str(text).expect("JSON")
}

#[tokio::test]
async fn members_that_begin_with_different_states_never_get_one_cluster_id() {
    let temp = tempfile::tempdir().expect("a temporary directory");
    let mut old = Server::start(Program::cairn()).await;
    on(&old, "user add root:old");
    let dir = old.data_dir();
    let backup = temp.path().join("backup");
    let behind = temp.path().join("behind");
    engine(&["backup", text(&dir), text(&backup)], 0);
    engine(&["restore", text(&backup), text(&behind)], 0);
    on(&old, "put newer 1");
    old.kill();
    let dir = text(&dir);
    let backup = text(&backup);
    let behind = text(&behind);
    let mut made = 0;
    let mut cluster_id = |line: &str, name: &str, input: &str| {
        made += 1;
        let new = format!("--data-dir={}/{made} --name={name}", temp.path().display());
        let line = format!("{line} {new} --initial-cluster=a=http://a:1,b=http://b:1 --json");
        json(&cairnctl(&line, input))["new_cluster"]["cluster_id"].as_str().expect("an id").to_owned()
    };
    let token = "--initial-cluster-token=t";
    let mut ids = BTreeSet::new();
    for (line, input) in [
        (format!("recover {dir} --initial-cluster-token=u"), ""),
        (format!("recover {dir} --initial-cluster-token=u {BUMP}"), ""),
        (format!("recover {dir} {token}"), ""),
        (format!("recover {behind} {token}"), ""),
        (format!("recover {dir} {token} {BUMP}"), ""),
        (format!("recover {dir} {token} --bump-revision=7"), ""),
        (format!("recover {dir} {token} {RESET}"), "one\n"),
        (format!("recover {dir} {token} {RESET}"), "two\n"),
        (format!("snapshot restore {backup} {token}"), ""),
        (format!("snapshot restore {backup} {token} {BUMP}"), ""),
    ] {
        let id = cluster_id(&line, "a", input);
        assert!(!line.contains(BUMP) || id == cluster_id(&line, "b", input), "{line}");
        assert!(ids.insert(id), "{line}");
    }
    for command in
        [format!("recover {dir}"), format!("restore {backup}"), format!("snapshot restore {backup}")]
    {
        let new = format!("--data-dir={}/tokenless --name=a", temp.path().display());
        let refused =
            try_cairnctl(&format!("{command} {new} --initial-cluster=a=http://a:1,b=http://b:1"), "");
        let stderr = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && stderr.contains("--initial-cluster-token=cairn-"), "{stderr}");
    }

    // The default bump follows the time in the token, so a later restore reuses no revision.
    let now_s = jiff::Timestamp::now().as_second();
    let restore = |name: &str, token: &str| {
        let new = format!("--data-dir={}/{name}-{token} --name={name}", temp.path().display());
        let cluster = format!("--initial-cluster=a=http://a:1,b=http://b:1 --initial-cluster-token={token}");
        format!("restore {backup} {new} {cluster} --json")
    };
    let [a, b, later] = [("a", now_s - 10), ("b", now_s - 10), ("a", now_s)]
        .map(|(name, time)| json(&cairnctl(&restore(name, &format!("t-{time}")), ""))["new_cluster"].clone());
    assert_eq!(a["cluster_id"], b["cluster_id"]);
    assert_eq!(later["revision"].as_i64(), a["revision"].as_i64().map(|first| first + 1_000_000));
    for (token, danger) in
        [("t".to_owned(), "the same revisions"), (format!("t-{}", now_s - 90_000), "a day")]
    {
        let refused = try_cairnctl(&restore("a", &token), "");
        let stderr = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && stderr.contains(danger), "{stderr}");
    }
}

#[tokio::test]
async fn the_last_member_of_three_gives_a_cluster_with_a_new_root_password_and_all_users() {
    let mut old = Server::start_cluster(&Program::cairn(), 3).await;
    protect(&old[0].1, "--no-password");
    old.iter_mut().for_each(|(_, server)| server.kill());
    let survivor = old[0].1.data_dir();
    let mut new = [Server::idle(Program::cairn()), Server::idle(Program::cairn())];
    let cluster = format!("--initial-cluster=m0={},m1={}", new[0].peer_url(), new[1].peer_url());
    let token = format!("--initial-cluster-token=t-{}", jiff::Timestamp::now().as_second());
    let recover = |n: usize| {
        let dir = new[n].data_dir();
        let flags = format!("{cluster} {token} {RESET} --accept-loss=missing-voters");
        format!("recover {} --data-dir={} --name=m{n} {flags}", survivor.display(), dir.display())
    };

    let refused = try_cairnctl(&recover(0), "\n");
    let err = String::from_utf8_lossy(&refused.stderr);
    assert!(err.contains("1 to 72 bytes") && err.ends_with("run the same command again\n"), "{err}");
    assert!(!refused.status.success() && !new[0].data_dir().join("member.partial").exists());

    let stdout = cairnctl(&recover(0), "new\n");
    assert!(stdout.contains("cairn --name=m0 \\\n"), "{stdout}");
    assert!(stdout.contains("writes after revision 3") && stdout.contains(" are skipped"), "{stdout}");
    let report = json(&cairnctl(&format!("{} --json", recover(1)), "new"));
    let flags = report["start_flags"].as_array().expect("flags");
    assert!(flags.contains(&format!("--listen-peer-urls={}", new[1].peer_url()).into()), "{flags:?}");
    assert!(flags.contains(&format!("--advertise-client-urls={}", old[1].1.url()).into()), "{flags:?}");
    let head = |server: &Server| engine(&["export", text(&server.data_dir())], 0);
    assert_eq!(head(&new[0]), head(&new[1]), "both have the same hash of the password");
    Server::found_cluster(&mut new).await;
    for member in &new {
        assert_protected(member, "new");
        assert!(!is_allowed(member, "--user=root:other get secret"));
    }
}
