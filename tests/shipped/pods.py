# SPDX-License-Identifier: Apache-2.0
"""Runs pods on the image, as far as the tests need a kubelet.

Owns      the unpacked image, the volumes, and a loopback address for each pod.
Holds     umoci unpacks the image and checks its hashes. A pod sees only the image, read-only, and its volumes.
Never     gives a pod a network of its own: its address stands in for 0.0.0.0.
"""

import base64
import json
import re
import shlex
import subprocess
from pathlib import Path
from typing import Any

import yaml
from support import ROOT, get, sh, start, until

MANIFESTS = ROOT / "tools/dist/kubernetes"
MEMBERS = {f"cairn-{n}": f"127.0.1.{n + 1}" for n in range(3)}


def manifests(name: str) -> list[Any]:
    text = (MANIFESTS / name).read_text().replace("NODE_NAME", "node").replace("NODE_IP", "127.0.0.2")
    return list(yaml.safe_load_all(text))


class Image:
    def __init__(self, archive: str) -> None:
        sh(f"mkdir layout; tar -xf {archive} -C layout")
        self.name = json.loads(Path("layout/manifest.json").read_text())[0]["RepoTags"][0]
        sh(f"umoci unpack --image layout:{self.name.split(':')[1]} image; ln -s $PWD/image/rootfs/usr/local/bin/* bin")
        self.user = json.loads(Path("image/config.json").read_text())["process"]["user"]["uid"]
        assert self.user != 0
        hosts = "".join(f"{address} {pod}.cairn-peers.test.svc\n" for pod, address in MEMBERS.items())
        Path("image/rootfs/etc/hosts").write_text(f"127.0.0.1 localhost\n{hosts}")

    def run(self, pod: str, spec: Any, volumes: dict[str, str], user: int) -> "subprocess.Popen[bytes]":
        [container] = spec["containers"]
        assert container["image"] == self.name and container["securityContext"]["readOnlyRootFilesystem"]
        values = {"metadata.name": pod, "metadata.namespace": "test"}
        address = MEMBERS.get(pod, "127.0.2.1")

        def filled(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda name: values[name[1]], text).replace("0.0.0.0", address)

        for each in container.get("env", []):
            values[each["name"]] = filled(each.get("value", "")) or values[each["valueFrom"]["fieldRef"]["fieldPath"]]
        sh(f"mkdir -p {pod} image/rootfs/proc; mount --bind -o ro image/rootfs {pod}")
        for mount in container["volumeMounts"]:
            source, place = volumes[mount["name"]], mount["mountPath"]
            sh(f"mkdir -p {source} image/rootfs{place}; chown -R {user} {source}")
            sh(f"mount --bind -o {'ro' if mount.get('readOnly') else 'rw'} {source} {pod}{place}")
        apart = f"--pid --fork --mount-proc --root={pod} --setuid={user} --setgid={user}"
        command = shlex.join(map(filled, container["command"]))
        return start(f"env -i PATH=/usr/local/bin /usr/bin/unshare {apart} {command}", pod)

    def run_cluster(self) -> None:
        """Runs the StatefulSet with the secret that its script makes."""
        spec = manifests("cluster.yaml")[-1]["spec"]["template"]["spec"]
        assert spec["volumes"][0]["secret"]["secretName"] == secret()["metadata"]["name"]
        sh("mkdir tls")
        for name, content in secret()["data"].items():
            Path("tls", name).write_bytes(base64.b64decode(content))
        for pod in MEMBERS:
            self.run(pod, spec, {"data": f"{pod}.data", "tls": "tls"}, spec["securityContext"]["runAsUser"])
        for address in MEMBERS.values():
            probe(spec, address)


def secret() -> Any:
    sh(f"sh {MANIFESTS}/certificates.sh test >secret.yaml")
    return yaml.safe_load(Path("secret.yaml").read_text())


def probe(spec: Any, address: str) -> None:
    [container] = spec["containers"]
    ports = {port["name"]: port["containerPort"] for port in container.get("ports", [])}
    for kind in "startupProbe", "livenessProbe", "readinessProbe":
        asked = container[kind]["httpGet"]
        until(kind, lambda: get(f"http://{address}:{ports.get(asked['port'], asked['port'])}{asked['path']}"))


def etcdctl(endpoint: str) -> str:
    """Returns the line that runs the image's client with the certificate of root."""
    sh("cp -r certs image/rootfs")
    tls = "--cacert=certs/ca.pem --cert=certs/root.pem --key=certs/root.key"
    return f"chroot image/rootfs /usr/local/bin/etcdctl --command-timeout=60s --endpoints={endpoint}:2379 {tls}"
