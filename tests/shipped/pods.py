# SPDX-License-Identifier: Apache-2.0
"""Runs pods on the image, as far as the tests need a kubelet.

Owns      the unpacked image, the volumes, and a loopback address for each pod.
Holds     umoci unpacks the image and checks its hashes. A pod sees only the image and its volumes.
Never     gives a pod a network of its own: its address stands in for 0.0.0.0.
"""

import base64
import json
import os
import re
import shlex
import subprocess
from pathlib import Path
from signal import SIGTERM
from typing import Any

import yaml
from support import PATIENCE_S, ROOT, get, sh, start, until

MANIFESTS = ROOT / "tools/dist/kubernetes"
MEMBERS = {f"cairn-{n}": f"127.0.1.{n + 1}" for n in range(3)}


def manifests(name: str) -> list[Any]:
    text = (MANIFESTS / name).read_text().replace("NODE_NAME", "node").replace("NODE_IP", "127.0.0.2")
    return list(yaml.safe_load_all(text))


def address_of(pod: str) -> str:
    """Returns the address of a pod. That of a StatefulSet follows from its number."""
    number = pod.rpartition("-")[2]
    return f"127.0.1.{int(number) + 1}" if number.isdigit() else "127.0.2.1"


def send(pod: "subprocess.Popen[bytes]", signal: int) -> None:
    """Sends a signal to the program of a pod, which is the child of `unshare`."""
    os.kill(int(sh(f"pgrep -P {pod.pid}")), signal)


def end(pod: "subprocess.Popen[bytes]", signal: int = SIGTERM) -> None:
    if pod.poll() is None:
        send(pod, signal)
    pod.wait(PATIENCE_S)


class Image:
    def __init__(self, archive: str) -> None:
        sh(f"mkdir layout; tar -xf {archive} -C layout")
        self.name = json.loads(Path("layout/manifest.json").read_text())[0]["RepoTags"][0]
        sh(f"umoci unpack --image layout:{self.name.split(':')[1]} image; ln -s $PWD/image/rootfs/usr/local/bin/* bin")
        self.user = json.loads(Path("image/config.json").read_text())["process"]["user"]["uid"]
        self.resolve({f"{pod}.cairn-peers.test.svc": address for pod, address in MEMBERS.items()})

    def resolve(self, names: dict[str, str]) -> None:
        hosts = "".join(f"{address} {name}\n" for name, address in names.items())
        Path("image/rootfs/etc/hosts").write_text(f"127.0.0.1 localhost\n{hosts}")

    def run(self, pod: str, spec: Any, volumes: dict[str, str], user: int) -> "subprocess.Popen[bytes]":
        """Runs a pod of Cairn's own manifests, which all give up root and the right to write into the image."""
        [container] = spec["containers"]
        assert self.user != 0 and container["securityContext"]["readOnlyRootFilesystem"]
        return self.run_any(pod, container, volumes, user)

    def run_any(self, pod: str, container: Any, volumes: dict[str, str], user: int) -> "subprocess.Popen[bytes]":
        assert container["image"] == self.name
        values = {"metadata.name": pod, "metadata.namespace": "test"}
        address = address_of(pod)

        def filled(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda name: values[name[1]], text).replace("0.0.0.0", address)

        for each in container.get("env", []):
            values[each["name"]] = filled(each.get("value", "")) or values[each["valueFrom"]["fieldRef"]["fieldPath"]]
        is_read_only = container.get("securityContext", {}).get("readOnlyRootFilesystem")
        sh(f"mkdir -p {pod} image/rootfs/proc; mount --bind -o {'ro' if is_read_only else 'rw'} image/rootfs {pod}")
        sh(f"mkdir -p image/rootfs/dev; touch image/rootfs/dev/urandom; mount --bind /dev/urandom {pod}/dev/urandom")
        for mount in container["volumeMounts"]:
            source, place = volumes[mount["name"]], mount["mountPath"]
            sh(f"mkdir -p {source} image/rootfs{place}; chown -R {user} {source}")
            sh(f"mount --bind -o {'ro' if mount.get('readOnly') else 'rw'} {source} {pod}{place}")
        apart = f"--pid --fork --mount-proc --root={pod} --setuid={user} --setgid={user}"
        command = shlex.join(map(filled, container["command"] + container.get("args", [])))
        variables = shlex.join(f"{name}={value}" for name, value in values.items() if "." not in name)
        return start(f"env -i PATH=/usr/local/bin {variables} /usr/bin/unshare {apart} {command}", pod)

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
