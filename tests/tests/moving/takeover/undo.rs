// SPDX-License-Identifier: Apache-2.0
//! `cairn takeover undo` gives the directories back to etcd, but only if no member has a write of Cairn.

use std::fs;

use cairn_tests::server::Server;
use cairn_tests::{scale, tools};

use super::checksums;
use super::cluster::{LAYOUTS, Layout, found, start_all, swap, takeover_command};
use crate::moving::support::{Content, etcdctl, etcds, fill, run};

/// Stops Cairn on these members, and runs the command on them at once.
pub(super) fn undo(servers: &mut [Server], timeout_s: u32) -> Vec<(i32, String)> {
    servers.iter_mut().for_each(Server::kill);
    let lines = servers
        .iter()
        .map(|server| format!("takeover undo --timeout={timeout_s} {}", server.flags().join(" ")));
    let commands = Vec::from_iter(lines.map(|line| std::thread::spawn(move || run(&tools::cairn(), &line))));
    let results = commands.into_iter().map(|command| command.join().expect("it does not panic"));
    results.map(|(code, text)| (code, Vec::from_iter(text.split_whitespace()).join(" "))).collect()
}

#[test]
fn in_each_layout_the_seal_keeps_etcd_out_and_the_undo_restores_every_byte() {
    let Some(etcd) = tools::etcd() else { return };
    let programs = etcds(&etcd);
    scale::in_lanes(LAYOUTS.len(), LAYOUTS.len() * programs.len(), async |number| {
        let layout = LAYOUTS[number % LAYOUTS.len()];
        let program = &programs[number / LAYOUTS.len()];
        let server = &mut found(program, 1, layout).await.remove(0);
        etcdctl(server, "put k v");
        server.stop().await;
        let dirs = [server.data_dir(), server.data_dir().with_file_name("volume")];
        let all_checksums =
            || String::from_iter(dirs.iter().filter(|dir| dir.exists()).map(|dir| checksums(dir)));
        let before = all_checksums();
        swap(server).await.expect("a takeover");
        assert_eq!(etcdctl(server, "get k"), "k\nv\n");
        server.kill();

        if matches!(layout, Layout::Linked("member" | "member/snap")) {
            // A new container has only the volume.
            fs::remove_file(server.data_dir().join("proxy")).expect("ours");
        }
        server.become_another(&program.path);
        server.begin();
        assert!(!server.ended().await.success(), "{layout:?}");
        let (code, text) = takeover_command(server, "undo");
        assert_eq!((code, all_checksums()), (0, before), "{layout:?}: {text}");
        server.restart().await;
        assert_eq!(etcdctl(server, "get k"), "k\nv\n");
    });
}

#[tokio::test]
async fn an_undo_needs_every_member_and_is_refused_after_a_write() {
    let Some(etcd) = tools::etcd() else { return };
    let mut servers = found(&etcds(&etcd)[0], 3, Layout::Plain).await;
    fill(&servers[0], 100).await;
    let content = Content::of(&servers[0]);
    for server in &mut servers[..2] {
        swap(server).await.expect("a takeover");
    }
    let (code, text) = undo(&mut servers[..1], 0).remove(0);
    assert!(
        code == 1 && text.contains("m1 (Cairn still runs there)") && text.contains("Nothing was changed"),
        "{text}"
    );

    for (code, text) in undo(&mut servers[..2], 60) {
        assert_eq!(code, 0, "{text}");
    }
    start_all(&mut servers, &etcd.etcd).await;
    content.is_served_by(&servers[0]);
    etcdctl(&servers[0], "put writer/etcd v");

    for server in &mut servers[..2] {
        swap(server).await.expect("a second takeover");
    }
    etcdctl(&servers[0], "put writer/cairn v");
    assert_eq!(undo(&mut servers[2..], 0)[0].0, 1, "a member without a seal reports no success by itself");
    for (code, text) in undo(&mut servers[..2], 60) {
        assert!(code == 1 && text.contains("Cairn has taken a write") && text.contains("to-etcd"), "{text}");
    }
    start_all(&mut servers, &tools::cairn()).await;
    assert_eq!(etcdctl(&servers[2], "get writer --prefix --print-value-only"), "v\nv\n");
}
