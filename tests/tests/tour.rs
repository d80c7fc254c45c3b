// SPDX-License-Identifier: Apache-2.0
//! Has the manual's typist type every `console` block.
//!
//! This test mostly waits. It is not in `shipped`, so that `cargo xtask test` can run it beside that module.

use std::path::Path;

use cairn_tests::{scale, tools};

use crate::shipped::{check, runs};

#[test]
fn every_command_of_the_guides_prints_what_its_page_says() {
    let Some(etcd) = runs().then(tools::etcd).flatten() else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let archive = tools::release(dir.path()).archive().expect("the archive is made");
    let tours: [&[&Path]; 4] = [
        &[&archive, "guides".as_ref()],
        // The pages also hold for etcd's own client.
        &[&archive, "guides".as_ref(), &etcd.etcdctl],
        &[&archive, "backups".as_ref()],
        &[&archive, "limits".as_ref()],
    ];
    scale::in_lanes(2, tours.len(), async |number| check("guides.py", tours[number]));
}
