# SPDX-License-Identifier: Apache-2.0
"""Runs the pods that other tools make for etcd, with nothing changed but the image.

Holds     each kubeadm writes its own pod, which starts on a directory that etcd has left, and then on an empty one.
Never     runs a kubelet, an operator or Kamaji. Their pods are rebuilt here from the defaults in their sources:
          etcd-io/etcd-operator at 77c7f10, and clastix/kamaji-etcd at 92f31f0.
"""

import json
import sys
from pathlib import Path
from typing import Any

import yaml
from pods import Image, address_of, end, probe
from support import get, says, sh, start, stop, until

image, ETCD, KUBEADMS = Image(sys.argv[1]), sys.argv[2], sys.argv[3:]
# kubeadm refuses a loopback address. This one is reserved for tests, and exists only in this namespace.
NODE = "198.18.0.1"
OWN_NAMES = [
    {"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
    {"name": "POD_NAMESPACE", "valueFrom": {"fieldRef": {"fieldPath": "metadata.namespace"}}},
]


def pod_of_kubeadm(kubeadm: str, version: str) -> Any:
    """Uses kubeadm's own setting for another image."""
    api = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    node = {"name": "node", "criSocket": "unix:///none"}
    init = {"kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": NODE}, "nodeRegistration": node}
    etcd = {"local": {"imageRepository": "localhost", "imageTag": image.name.split(":")[1]}}
    cluster = {"kind": "ClusterConfiguration", "kubernetesVersion": version, "etcd": etcd}
    Path("node").mkdir(exist_ok=True)
    Path("node/c.yaml").write_text(yaml.dump_all([api | init, api | cluster]))
    for phase in "certs all", "etcd local":
        sh(f"{kubeadm} --rootfs=$PWD/node init phase {phase} --config=/c.yaml")
    return yaml.safe_load(Path("node/etc/kubernetes/manifests/etcd.yaml").read_text())["spec"]


def check_kubeadm(kubeadm: str) -> None:
    version = sh(f"{kubeadm} version -o short")
    spec = pod_of_kubeadm(kubeadm, version)
    pki = "node/etc/kubernetes/pki/etcd"
    client = f"etcdctl --cacert={pki}/ca.crt --cert={pki}/healthcheck-client.crt --key={pki}/healthcheck-client.key"
    old = f"old-{version}"
    etcd = start(f"{ETCD} --name=node --data-dir={old}", old)
    until("etcd", lambda: sh("etcdctl --endpoints=127.0.0.1:2379 put written-by etcd", None) == "OK")
    stop(etcd)
    for data, found in (old, "etcd"), (f"new-{version}", ""):
        pod = image.run_any(f"{data}.pod", spec["containers"][0], {"etcd-data": data, "etcd-certs": pki}, image.user)
        probe(spec, "127.0.0.1")
        assert sh(f"{client} get written-by --print-value-only") == found
        says(f"{client} put written-by cairn", "OK")
        end(pod)
    print(f"the pod of kubeadm {version} starts on etcd's directory and on an empty one")


def check_three(tool: str, container: Any, domain: str, volumes: dict[str, str], client: str) -> None:
    names = [f"{tool}-{number}" for number in range(3)]
    image.resolve({f"{name}.{domain}": address_of(name) for name in names})
    pods = [image.run_any(name, container, volumes | {"data": f"{name}.data"}, image.user) for name in names]
    for name in names:
        put = f"chroot image/rootfs /usr/local/bin/etcdctl {client} --endpoints={name}.{domain}:2379 put {name} here"
        until(name, lambda: sh(put, None) == "OK")  # noqa: B023
        if "livenessProbe" in container:
            get(f"http://{address_of(name)}:2381/livez")
    listed = json.loads(sh(put.replace(f"put {name} here", "member list -w json")))
    assert sorted(each["name"] for each in listed["members"]) == names
    for pod in pods:
        end(pod)
    print(f"the three pods of {tool} form a cluster")


def check_operator() -> None:
    domain = "operator.test.svc.cluster.local"
    own = "$(POD_NAME).operator.$(POD_NAMESPACE).svc.cluster.local"
    settings = {
        "ETCD_INITIAL_CLUSTER_STATE": "new",
        "ETCD_INITIAL_CLUSTER": ",".join(f"operator-{n}=http://operator-{n}.{domain}:2380" for n in range(3)),
        "ETCD_DATA_DIR": "/var/lib/etcd",
    }
    flags = ["--name=$(POD_NAME)", "--listen-peer-urls=http://0.0.0.0:2380", "--listen-client-urls=http://0.0.0.0:2379"]
    flags += [f"--initial-advertise-peer-urls=http://{own}:2380", f"--advertise-client-urls=http://{own}:2379"]
    container = {
        "image": image.name,
        "command": ["/usr/local/bin/etcd"],
        "args": flags,
        "env": OWN_NAMES + [{"name": name, "value": value} for name, value in settings.items()],
        "volumeMounts": [{"name": "data", "mountPath": "/var/lib/etcd"}],
    }
    check_three("operator", container, domain, {}, "")


def check_kamaji() -> None:
    domain = "kamaji.test.svc.cluster.local"
    own = "$(POD_NAME).kamaji.$(POD_NAMESPACE).svc.cluster.local"
    hosts = f"--hosts='*.{domain},127.0.1.1,127.0.1.2,127.0.1.3,127.0.0.1'"
    sh(f"cairn cert init; cairn cert issue server server {hosts}; cairn cert issue peer peer {hosts}")
    sh("cairn cert issue client root; cp -r certs image/rootfs; mkdir pki; cp certs/ca.pem pki/ca.crt")
    sh("for name in server peer; do cp certs/$name.pem pki; cp certs/$name.key pki/$name-key.pem; done")
    flags = {
        "data-dir": "/var/run/etcd",
        "name": "$(POD_NAME)",
        "initial-cluster-state": "new",
        "initial-cluster": ",".join(f"kamaji-{n}=https://kamaji-{n}.{domain}:2380" for n in range(3)),
        "initial-cluster-token": "kamaji",
        "initial-advertise-peer-urls": f"https://{own}:2380",
        "advertise-client-urls": f"https://{own}:2379",
        "listen-client-urls": "https://0.0.0.0:2379",
        "listen-peer-urls": "https://0.0.0.0:2380",
        "listen-metrics-urls": "http://0.0.0.0:2381",
        "auto-compaction-mode": "periodic",
        "auto-compaction-retention": "5m",
        "snapshot-count": "10000",
        "quota-backend-bytes": "8589934592",
    }
    for prefix, name in ("", "server"), ("peer-", "peer"):
        flags[f"{prefix}client-cert-auth"] = "true"
        flags[f"{prefix}trusted-ca-file"] = "/etc/etcd/pki/ca.crt"
        flags[f"{prefix}cert-file"] = f"/etc/etcd/pki/{name}.pem"
        flags[f"{prefix}key-file"] = f"/etc/etcd/pki/{name}-key.pem"
    container = {
        "image": image.name,
        "command": ["etcd", *(f"--{name}={value}" for name, value in flags.items())],
        "env": OWN_NAMES,
        "livenessProbe": {"httpGet": {"path": "/livez", "port": 2381}},
        "volumeMounts": [{"name": "data", "mountPath": "/var/run/etcd"}, {"name": "pki", "mountPath": "/etc/etcd/pki"}],
    }
    client = "--cacert=certs/ca.pem --cert=certs/root.pem --key=certs/root.key"
    check_three("kamaji", container, domain, {"pki": "pki"}, client)


assert image.user == 0
assert sh("etcd --version").startswith(f"etcd Version: {image.name.split(':')[1].split('-')[0]}\n")
sh(f"ip address add {NODE} dev lo")
for program in KUBEADMS:
    check_kubeadm(program)
check_operator()
check_kamaji()
