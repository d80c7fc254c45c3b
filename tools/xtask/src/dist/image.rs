// SPDX-License-Identifier: Apache-2.0
//! The container image, as a tar archive in the OCI layout.
//!
//! Owns      its one layer: the programs, the libraries that they load, and a user.
//! Holds     the programs are where etcd's image has them, also under etcd's names.
//! Never     adds a shell, or the authorities that the building machine trusts.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::{ARCH, LINKS, Release, VERSION, bytes, copy, link, name, output, tar, with_parent, write};
use crate::{Outcome, root};

const USER: u32 = 65532;
const DATA: &str = "var/lib/cairn";
/// The licences of the libraries that the image takes from the Debian that builds it.
const LICENCES: [&str; 3] =
    ["usr/share/doc/libc6/copyright", "usr/share/doc/libgcc-s1/copyright", "usr/share/common-licenses"];

impl Release {
    pub fn image(&self) -> Outcome<PathBuf> {
        let layout = self.work.join("image");
        let layer = blob(&layout, "layer.v1.tar", &self.layer()?)?;
        let document = |kind: &str, content: Value| {
            let file = self.work.join("document.json");
            write(&file, &content.to_string()).and_then(|()| blob(&layout, kind, &file))
        };
        let process = json!({
            "User": format!("{USER}:{USER}"),
            "Env": ["PATH=/usr/local/bin"],
            "Cmd": ["/usr/local/bin/cairn"],
            "WorkingDir": format!("/{DATA}"),
            "ExposedPorts": { "2379/tcp": {}, "2380/tcp": {} },
        });
        let rootfs = json!({ "type": "layers", "diff_ids": [layer["digest"]] });
        let config = json!({ "architecture": ARCH, "os": "linux", "config": process, "rootfs": rootfs });
        let config = document("config.v1+json", config)?;
        let kind = "application/vnd.oci.image.manifest.v1+json";
        let manifest = json!({ "schemaVersion": 2, "mediaType": kind, "config": config, "layers": [layer] });
        let mut manifest = document("manifest.v1+json", manifest)?;
        // No registry has this name, so nobody can pull a stranger's image by it.
        let tag = format!("localhost/cairn:{VERSION}");
        manifest["annotations"] =
            json!({ "org.opencontainers.image.ref.name": VERSION, "io.containerd.image.name": tag });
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
            self.out.join(format!("{}.oci.tar", name())),
        )
    }

    fn layer(&self) -> Outcome<PathBuf> {
        let top = self.work.join("layer");
        let system = Path::new("/");
        let bin = top.join("usr/local/bin");
        for program in ["cairn", "cairnctl", "engine"] {
            copy(&self.program(program), &bin.join(program))?;
            let loaded = output(Command::new("ldd").arg(self.program(program)))?;
            for library in loaded.split_whitespace().filter_map(|word| word.strip_prefix('/')) {
                copy(&system.join(library), &top.join(library))?;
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
        for (dir, owner, mode) in [(DATA, USER, "700"), ("tmp", 0, "1777")] {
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
