// SPDX-License-Identifier: Apache-2.0
//! The Debian package, which `cargo deb` makes from `tools/dist/debian`.
//!
//! Never     compiles Cairn: the package takes the staged files.

use std::path::PathBuf;
use std::process::Command;

use super::{Arch, LINKS, Release, VERSION, copy, link, output};
use crate::{Outcome, root, setup};

impl Release {
    /// Makes the package. Of two packages of one version, the higher `revision` is the newer.
    pub fn debian(&self, revision: u32) -> Outcome<PathBuf> {
        let dir = self.work.join(format!("debian-{revision}"));
        copy(&root().join("tools/dist/debian"), &dir)?;
        copy(&dir.join("package.toml"), &dir.join("Cargo.toml"))?;
        link(&format!("../{}", self.name()), &dir.join("tree"))?;
        LINKS.iter().try_for_each(|name| link("../../../bin/cairnctl", &dir.join("links").join(name)))?;
        let file = self.out.join(format!("cairn_{VERSION}-{revision}_{}.deb", self.arch.name()));
        let mut deb = Command::new(setup::fixture_path("cargo-deb")?);
        deb.args(["--no-build", "--no-strip", "--compress-system", "--compress-type=gzip", "--fast"]);
        deb.args((self.arch != Arch::HOST).then(|| format!("--target={}", self.arch.rust_target())));
        output(
            deb.current_dir(dir)
                .arg(format!("--deb-version={VERSION}-{revision}"))
                .arg("--output")
                .arg(&file),
        )?;
        Ok(file)
    }
}
