// SPDX-License-Identifier: Apache-2.0
//! The container images, as tar archives in the OCI layout.
//!
//! Owns      their one layer: the programs, the libraries that they load, and a user. One image has Cairn's name and
//!           an ordinary user. The other stands in for etcd's, with its name, user, command and directories.
//! Holds     the programs are where etcd's image has them, also under etcd's names.
//! Never     adds a shell, or the authorities that the building machine trusts.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::{LINKS, Release, VERSION, bytes, copy, link, output, tar, with_parent, write};
use crate::{Outcome, TaskError, root};

const USER: u32 = 65532;
const DATA: &str = "var/lib/cairn";
/// The licences of the libraries that the image takes from the Debian that builds it.
const LICENCES: [&str; 3] =
    ["usr/share/doc/libc6/copyright", "usr/share/doc/libgcc-s1/copyright", "usr/share/common-licenses"];

/// What tells the two images apart.
struct Flavour {
    /// The name of the image, and of the program that it runs.
    name: &'static str,
    tag: String,
    user: u32,
    /// The user's directories. It begins in the last one.
    dirs: &'static [&'static str],
}

impl Release {
    pub fn image(&self) -> Outcome<PathBuf> {
        self.pack(&Flavour { name: "cairn", tag: VERSION.to_owned(), user: USER, dirs: &[DATA] })
    }

    /// Tools take the tag for etcd's version, and compare it with the one that they would install.
    pub fn etcd_image(&self) -> Outcome<PathBuf> {
        let versions = output(self.command("cairn").arg("--version"))?;
        let etcd = versions.lines().find_map(|line| line.strip_prefix("etcd Version: "));
        let etcd = etcd.ok_or_else(|| TaskError::failed("cairn --version", "it names no version of etcd"))?;
        let tag = format!("{etcd}-cairn.{VERSION}");
        self.pack(&Flavour { name: "etcd", tag, user: 0, dirs: &["var/etcd", "var/lib/etcd"] })
    }

    fn pack(&self, flavour: &Flavour) -> Outcome<PathBuf> {
        let Flavour { name, tag: version, user, dirs } = flavour;
        let layout = self.work.join(format!("image-{name}"));
        let layer = blob(&layout, "layer.v1.tar", &self.layer(flavour)?)?;
        let document = |kind: &str, content: Value| {
            let file = self.work.join("document.json");
            write(&file, &content.to_string()).and_then(|()| blob(&layout, kind, &file))
        };
        let process = json!({
            "User": format!("{user}:{user}"),
            "Env": ["PATH=/usr/local/bin"],
            "Cmd": [format!("/usr/local/bin/{name}")],
            "WorkingDir": format!("/{}", dirs[dirs.len() - 1]),
            "ExposedPorts": { "2379/tcp": {}, "2380/tcp": {} },
        });
        let rootfs = json!({ "type": "layers", "diff_ids": [layer["digest"]] });
        let config =
            json!({ "architecture": self.arch.name(), "os": "linux", "config": process, "rootfs": rootfs });
        let config = document("config.v1+json", config)?;
        let kind = "application/vnd.oci.image.manifest.v1+json";
        let manifest = json!({ "schemaVersion": 2, "mediaType": kind, "config": config, "layers": [layer] });
        let mut manifest = document("manifest.v1+json", manifest)?;
        // No registry has this name, so nobody can pull a stranger's image by it.
        let tag = format!("localhost/{name}:{version}");
        manifest["annotations"] =
            json!({ "org.opencontainers.image.ref.name": version, "io.containerd.image.name": tag });
        write(
            &layout.join("index.json"),
            &json!({ "schemaVersion": 2, "manifests": [manifest] }).to_string(),
        )?;
        write(&layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
        // `docker load` reads this list.
        let docker = json!([{ "Config": path_of(&config), "RepoTags": [tag], "Layers": [path_of(&layer)] }]);
        write(&layout.join("manifest.json"), &docker.to_string())?;
        tar(
            &layout,
            &["oci-layout", "index.json", "manifest.json", "blobs"],
            self.out.join(format!("{name}-{version}-linux-{}.oci.tar", self.arch.name())),
        )
    }

    fn layer(&self, flavour: &Flavour) -> Outcome<PathBuf> {
        let top = self.work.join(format!("layer-{}", flavour.name));
        let system = Path::new("/");
        let bin = top.join("usr/local/bin");
        for program in ["cairn", "cairnctl", "engine"] {
            copy(&self.program(program), &bin.join(program))?;
            for (file, path) in self.arch.libraries(&self.program(program))? {
                copy(&file, &top.join(path))?;
            }
        }
        link("cairn", &bin.join("etcd"))?;
        LINKS.iter().try_for_each(|name| link("cairnctl", &bin.join(name)))?;
        LICENCES.iter().try_for_each(|file| copy(&system.join(file), &top.join(file)))?;
        copy(&root().join("LICENSE"), &top.join("usr/share/doc/cairn/LICENSE"))?;
        write(&top.join("etc/passwd"), &format!("root:x:0:0::/:\ncairn:x:{USER}:{USER}::/{DATA}:\n"))?;
        write(&top.join("etc/group"), &format!("root:x:0:\ncairn:x:{USER}:\n"))?;
        write(&top.join("etc/nsswitch.conf"), "hosts: files dns\n")?;
        with_parent(&top.join(DATA))?;
        let layer = tar(&top, &["."], self.work.join("layer.tar"))?;
        let own = flavour.dirs.iter().map(|dir| (*dir, flavour.user, "700"));
        for (dir, owner, mode) in own.chain([("tmp", 0, "1777")]) {
            with_parent(&top.join(dir).join("file"))?;
            let rights = [format!("--owner={owner}"), format!("--group={owner}"), format!("--mode={mode}")];
            output(
                Command::new("tar")
                    .current_dir(&top)
                    .args(rights)
                    .args(["--numeric-owner", "-rf"])
                    .arg(&layer)
                    .arg(dir),
            )?;
        }
        Ok(layer)
    }
}

/// Stores a file under its hash. Returns its descriptor.
fn blob(layout: &Path, kind: &str, file: &Path) -> Outcome<Value> {
    let sum: String = output(Command::new("sha256sum").arg(file))?.chars().take(64).collect();
    let kind = format!("application/vnd.oci.image.{kind}");
    let digest = format!("sha256:{sum}");
    let descriptor = json!({ "mediaType": kind, "digest": digest, "size": bytes(file)? });
    copy(file, &layout.join(path_of(&descriptor)))?;
    Ok(descriptor)
}

fn path_of(descriptor: &Value) -> String {
    format!("blobs/{}", descriptor["digest"].as_str().unwrap_or_default().replace(':', "/"))
}
