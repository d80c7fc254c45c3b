// SPDX-License-Identifier: Apache-2.0
//! The Debian package, which `cargo deb` makes from `tools/dist/debian`.
//!
//! Owns      the version of `cargo deb`, and its installation under `target`.
//! Never     compiles Cairn: the package takes the staged files.

use std::path::PathBuf;
use std::process::Command;

use super::{Arch, LINKS, Release, VERSION, copy, link, output};
use crate::runner::cargo;
use crate::{Outcome, root};

const CARGO_DEB: &str = "cargo-deb@3.6.2";

pub fn cargo_deb() -> Outcome<PathBuf> {
    if let Some(mut install) = cargo_deb_install() {
        output(&mut install)?;
    }
    Ok(cargo_deb_home().join("bin/cargo-deb"))
}

/// Returns the command that installs `cargo deb`, unless it is installed.
pub fn cargo_deb_install() -> Option<Command> {
    let home = cargo_deb_home();
    if home.join("bin/cargo-deb").exists() {
        return None;
    }
    // The system's gzip does the heavy work, so the quickest build is enough.
    let mut install = cargo(
        &root(),
        &["install", "--quiet", "--locked", "--debug", "--no-default-features", CARGO_DEB, "--root"],
    );
    install.arg(home).env("CARGO_PROFILE_DEV_DEBUG", "false");
    Some(install)
}

fn cargo_deb_home() -> PathBuf {
    root().join("target").join(CARGO_DEB)
}

impl Release {
    /// Makes the package. Of two packages of one version, the higher `revision` is the newer.
    pub fn debian(&self, revision: u32) -> Outcome<PathBuf> {
        let dir = self.work.join(format!("debian-{revision}"));
        copy(&root().join("tools/dist/debian"), &dir)?;
        copy(&dir.join("package.toml"), &dir.join("Cargo.toml"))?;
        link(&format!("../{}", self.name()), &dir.join("tree"))?;
        LINKS.iter().try_for_each(|name| link("../../../bin/cairnctl", &dir.join("links").join(name)))?;
        let file = self.out.join(format!("cairn_{VERSION}-{revision}_{}.deb", self.arch.name()));
        let mut deb = Command::new(cargo_deb()?);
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
