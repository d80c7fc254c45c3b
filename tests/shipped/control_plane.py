# SPDX-License-Identifier: Apache-2.0
"""A Kubernetes cluster whose control plane runs in the test's namespaces, and whose nodes are guests.

Owns      the control plane with its CA and its store, the Service network, cluster DNS, and the local volumes.
Holds     1. one kube-proxy serves the test and all nodes, because the test's namespace is the nodes' router;
          2. a volume is bound once, so no claim gets the data of another.
Never     changes a setting outside the test's namespaces.
"""

import base64
import json
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from guest import HOST_ADDRESS, Guest, eventually
from support import member, sh, start

SERVICE_SUBNET = "10.96.0.0/16"
API_SERVICE_ADDRESS = "10.96.0.1"
STORE_PORT = 3379
STORAGE_CLASS = "local"
VOLUMES_PER_NODE = 80
PKI = Path("pki").absolute()
NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
COREFILE = f"""
.:53 {{
    bind {HOST_ADDRESS}
    kubernetes cluster.local {{
        kubeconfig {PKI}/admin.kubeconfig test
    }}
}}
"""


class KubernetesCluster:
    def __init__(self, cairn: str, kubernetes: str, tools: str, helm: str, guest: str, node_count: int = 1) -> None:
        """Returns when pods can run. `kubectl` and `helm` then work in any shell line, as the cluster's administrator.

        `cairn` is the binary of the store. The next four are the fixtures `kubernetes`, `kubernetes-tools`, `helm`
        and `guest`.
        """
        sh(f"ln -s {kubernetes}/kube-{{apiserver,controller-manager,scheduler}} {tools}/* {helm} bin")
        sh(f"ip address add {HOST_ADDRESS}/32 dev lo; echo 1 >/proc/sys/net/ipv4/ip_forward")
        # A connection needs some route before kube-proxy's rules can redirect it.
        sh(f"ip route add {SERVICE_SUBNET} dev lo src {HOST_ADDRESS}")
        sh(f"mkdir {PKI}; cd {PKI}; openssl req -x509 {NEW_KEY} -subj /CN=kubernetes-ca -keyout ca.key -out ca.crt")
        os.environ["KUBECONFIG"] = str(write_kubeconfig("admin", "/O=system:masters/CN=admin"))

        self.nodes = [Guest(Path(guest), number) for number in range(1, node_count + 1)]
        for node in self.nodes:
            kubeconfig = write_kubeconfig(node.name, f"/O=system:nodes/CN=system:node:{node.name}")
            sh(f"cp {kubeconfig} {node.share}/kubeconfig; cp {PKI}/ca.crt {node.share}")
            node.power_on()

        start_api_server(cairn)
        start_controllers()
        start_service_network(self.nodes[0])
        for node in self.nodes:
            node.wait_until_booted()
        self.create_volumes()
        for node in self.nodes:
            self.wait_until_ready(node)
        eventually("the default service account", lambda: sh("kubectl get serviceaccounts -oname"))
        probe = f"curl -sm5 --cacert {PKI}/ca.crt https://kubernetes.default.svc/livez"
        eventually("kube-proxy and CoreDNS", lambda: sh(probe, None) == "ok")

    def import_image(self, archive: Path | str) -> None:
        """Imports an OCI archive into every node. All nodes must be running."""
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: node.import_image(archive), self.nodes))

    def node_of(self, pod: str, namespace: str = "default") -> Guest:
        name = sh(f"kubectl get pod {pod} --namespace={namespace} -ojsonpath={{.spec.nodeName}}")
        return next(node for node in self.nodes if node.name == name)

    def wait_until_ready(self, node: Guest) -> None:
        """Waits until the node accepts pods. After `power_on`, the status of an earlier boot does not count."""
        node.wait_until_booted()
        boot_id = node.run("cat /proc/sys/kernel/random/boot_id")
        fields = '{.status.nodeInfo.bootID} {.status.conditions[?(@.type=="Ready")].status} {.spec.taints}'
        line = f"kubectl get node {node.name} -ojsonpath='{fields}'"
        eventually(f"{node.name} to be ready", lambda: f"{boot_id} True" == sh(line, None))

    def create_volumes(self) -> None:
        is_default = {"storageclass.kubernetes.io/is-default-class": "true"}
        objects: list[dict[str, Any]] = [
            {
                "apiVersion": "storage.k8s.io/v1",
                "kind": "StorageClass",
                "metadata": {"name": STORAGE_CLASS, "annotations": is_default},
                "provisioner": "kubernetes.io/no-provisioner",
                "volumeBindingMode": "WaitForFirstConsumer",
            }
        ]
        for node in self.nodes:
            names = [f"{node.name}-{number}" for number in range(VOLUMES_PER_NODE)]
            node.run(f"mkdir /volumes; cd /volumes; mkdir {' '.join(names)}; sync")
            objects += [local_volume(name, node) for name in names]
        Path("volumes.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
        sh("kubectl create --validate=false -f volumes.json")


def issue_certificate(name: str, subject: str, flags: str = "") -> None:
    signer = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE"
    sh(f"cd {PKI}; openssl req -x509 {NEW_KEY} {signer} -subj {subject} {flags} -keyout {name}.key -out {name}.crt")


def write_kubeconfig(name: str, subject: str) -> Path:
    """Returns a file that holds its certificates itself, so that it works on a node too."""

    def encode(file: str) -> str:
        return base64.b64encode((PKI / file).read_bytes()).decode()

    issue_certificate(name, subject)
    cluster = {"server": f"https://{HOST_ADDRESS}:6443", "certificate-authority-data": encode("ca.crt")}
    user = {"client-certificate-data": encode(f"{name}.crt"), "client-key-data": encode(f"{name}.key")}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": name, "user": user}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": name}}],
        "current-context": "test",
    }
    path = PKI / f"{name}.kubeconfig"
    path.write_text(json.dumps(config))
    return path


def start_api_server(cairn: str) -> None:
    member(cairn, "kubernetes-store", STORE_PORT)
    names = f"IP:{HOST_ADDRESS},IP:{API_SERVICE_ADDRESS},DNS:kubernetes.default.svc"
    names += ",DNS:kubernetes.default.svc.cluster.local"
    issue_certificate("apiserver", "/CN=kube-apiserver", f"-addext subjectAltName={names}")
    sh(f"openssl genrsa -out {PKI}/tokens.key")
    flags = [
        f"--etcd-servers=http://127.0.0.1:{STORE_PORT}",
        f"--advertise-address={HOST_ADDRESS} --bind-address={HOST_ADDRESS}",
        f"--tls-cert-file={PKI}/apiserver.crt --tls-private-key-file={PKI}/apiserver.key --client-ca-file={PKI}/ca.crt",
        f"--authorization-mode=Node,RBAC --service-cluster-ip-range={SERVICE_SUBNET}",
        f"--service-account-key-file={PKI}/tokens.key --service-account-signing-key-file={PKI}/tokens.key",
        "--service-account-issuer=https://kubernetes.default.svc --kubelet-preferred-address-types=InternalIP",
        f"--kubelet-client-certificate={PKI}/admin.crt --kubelet-client-key={PKI}/admin.key",
    ]
    start(f"kube-apiserver {' '.join(flags)}", "kube-apiserver")
    eventually("kube-apiserver", lambda: sh("kubectl get --raw /readyz", None) == "ok")


def start_controllers() -> None:
    common = f"--kubeconfig={PKI}/admin.kubeconfig --leader-elect=false --secure-port=0"
    start(f"kube-scheduler {common}", "kube-scheduler")
    flags = f"--root-ca-file={PKI}/ca.crt --service-account-private-key-file={PKI}/tokens.key"
    # The controller manager creates this directory, by default below /usr.
    flags += " --flex-volume-plugin-dir=flex-volumes"
    start(f"kube-controller-manager {common} {flags}", "kube-controller-manager")


def start_service_network(node: Guest) -> None:
    flags = [
        f"--kubeconfig={PKI}/admin.kubeconfig --proxy-mode=nftables",
        # kube-proxy waits for a Node with its name, so it borrows one.
        f"--hostname-override={node.name}",
        # Without this, a reply between two pods of one node would bypass the router that translated the request.
        "--masquerade-all",
        # Zero leaves each setting alone. The size of the conntrack table belongs to the whole machine.
        "--conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0",
        "--oom-score-adj=0",
    ]
    start(f"kube-proxy {' '.join(flags)}", "kube-proxy")
    Path("Corefile").write_text(COREFILE)
    start("coredns", "coredns")
    # Only the test's mount namespace sees this file, so the test resolves the names of Services as a pod does.
    Path("resolv.conf").write_text(f"nameserver {HOST_ADDRESS}\nsearch cluster.local\noptions ndots:5\n")
    sh("mount --bind resolv.conf /etc/resolv.conf")


def local_volume(name: str, node: Guest) -> dict[str, Any]:
    on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node.name]}
    spec = {
        "storageClassName": STORAGE_CLASS,
        # Nothing enforces this size. All volumes of a node share its disk.
        "capacity": {"storage": "100Gi"},
        "accessModes": ["ReadWriteOnce"],
        "persistentVolumeReclaimPolicy": "Retain",
        "local": {"path": f"/volumes/{name}"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
    }
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}
