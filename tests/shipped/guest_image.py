# SPDX-License-Identifier: Apache-2.0
"""Adapts Cairn's image to a guest, so that the commands of the manual need no further values.

Owns      the two ways in which that image may differ from the released one: Raft's timing, and older programs.
Never     changes a layer of the original.
"""

import hashlib
import json
from pathlib import Path

from support import sh

# All members share one slow CPU, on which the default timing would cause an election whenever a pod starts.
SLOW_TIMING = ["ETCD_HEARTBEAT_INTERVAL=500", "ETCD_ELECTION_TIMEOUT=5000"]


def derive_image(archive: str, tag: str, programs_dir: str = "") -> Path:
    """Returns an archive of localhost/cairn:TAG. The `cairn` and `cairnctl` in `programs_dir` replace the image's."""
    home = Path(f"image-{tag}")
    sh(f"mkdir {home}; tar -C {home} -xf {archive}")
    [manifest] = json.loads((home / "manifest.json").read_text())
    config = json.loads((home / manifest["Config"]).read_text())
    config["config"]["Env"] += SLOW_TIMING
    layers = manifest["Layers"]
    if programs_dir:
        sh(f"install -s -D -t {home}/usr/local/bin {programs_dir}/cairn{{,ctl}}; tar -C {home} -cf {home}/top.tar usr")
        config["rootfs"]["diff_ids"].append(f"sha256:{hashlib.sha256((home / 'top.tar').read_bytes()).hexdigest()}")
        layers.append("top.tar")
    (home / "config.json").write_text(json.dumps(config))
    manifest = {"Config": "config.json", "RepoTags": [f"localhost/cairn:{tag}"], "Layers": layers}
    (home / "manifest.json").write_text(json.dumps([manifest]))
    sh(f"tar -C {home} -cf {home}.tar manifest.json config.json {' '.join(layers)}; rm -r {home}")
    return Path(f"{home}.tar")
