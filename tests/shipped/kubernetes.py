# SPDX-License-Identifier: Apache-2.0
"""Lets kubeadm write etcd's pod with Cairn's patch, runs kube-apiserver on that pod, and gives it the manifests.

Holds     the server accepts every field, and the StatefulSet meets the pod security standard "restricted".
          It serves the objects that `cairnctl undo` brings back.
Never     runs a kubelet or a controller.
"""

import json
import sys
from pathlib import Path
from typing import Any

import yaml
from pods import MANIFESTS, Image, manifests, probe, secret
from support import sh, start, until

image, TOOLS = Image(sys.argv[1]), sys.argv[2]
# kubeadm refuses a loopback address. This one is reserved for tests, and exists only in this namespace.
NODE = "198.18.0.1"
CURL = "curl -sik -H 'Authorization: Bearer test' https://127.0.0.1:6443"
CONFIG_MAPS = 20
PKI = "node/etc/kubernetes/pki"


def pod_of_kubeadm() -> Any:
    version = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    node = {"name": "node", "criSocket": "unix:///none"}
    init = {"localAPIEndpoint": {"advertiseAddress": NODE}, "nodeRegistration": node, "patches": {"directory": "/p"}}
    cluster = {"kind": "ClusterConfiguration", "kubernetesVersion": sh(f"{TOOLS}/kubeadm version -o short")}
    sh(f"ip address add {NODE} dev lo; mkdir node; cp -r {MANIFESTS}/kubeadm-patches node/p")
    Path("node/c.yaml").write_text(yaml.dump_all([version | init | {"kind": "InitConfiguration"}, version | cluster]))
    for phase in "certs all", "etcd local":
        sh(f"{TOOLS}/kubeadm --rootfs=$PWD/node init phase {phase} --config=/c.yaml")
    return yaml.safe_load(Path("node/etc/kubernetes/manifests/etcd.yaml").read_text())


def create(thing: Any) -> None:
    group = "api/v1" if thing["apiVersion"] == "v1" else f"apis/{thing['apiVersion']}"
    space = "" if thing["kind"] == "Namespace" else f"/namespaces/{thing['metadata'].get('namespace', 'test')}"
    Path("body").write_text(json.dumps(thing))
    answer = sh(f"{CURL}/{group}{space}/{thing['kind'].lower()}s?fieldValidation=Strict --json @body")
    assert answer.startswith("HTTP/2 201") and "\nwarning:" not in answer, answer
    print("created", thing["kind"], thing["metadata"]["name"])


def undo_config_maps() -> None:
    """Deletes the ConfigMaps of a namespace, and brings them back beside a watch."""
    url = f"{CURL.replace('-sik', '-skN')}/api/v1/namespaces/test/configmaps"
    for number in range(CONFIG_MAPS):
        thing = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": f"map-{number}"}}
        create(thing | {"data": {"number": str(number)}})

    def contents() -> list[Any]:
        return [(item["metadata"]["uid"], item["data"]) for item in json.loads(sh(url))["items"]]

    before, revision = contents(), json.loads(sh(url))["metadata"]["resourceVersion"]
    start(f"{url}'?watch=true&resourceVersion={revision}'", "watch")
    sh(f"{url} -X DELETE")
    assert len(before) == CONFIG_MAPS and not contents()
    tls = f"--cacert={PKI}/etcd/ca.crt --cert={PKI}/apiserver-etcd-client.crt --key={PKI}/apiserver-etcd-client.key"
    print(sh(f"cairnctl {tls} undo --prefix /registry/configmaps/test/ --to={revision} --yes"))
    assert contents() == before
    until("their return in the watch", lambda: Path("watch.log").read_text().count('"type":"ADDED"') == CONFIG_MAPS)
    assert Path("watch.log").read_text().count('"type":"DELETED"') == CONFIG_MAPS
    sh(f"{url}/map-0 -f -X PATCH -H 'Content-Type: application/merge-patch+json' -d '{{\"data\": null}}'")


spec = pod_of_kubeadm()["spec"]
image.run("etcd", spec, {"etcd-data": "data", "etcd-certs": f"{PKI}/etcd"}, image.user)
probe(spec, "127.0.0.1")
Path("tokens").write_text("test,admin,1,system:masters")
start(
    f"{TOOLS}/kube-apiserver --etcd-servers=https://127.0.0.1:2379 --etcd-cafile={PKI}/etcd/ca.crt"
    f" --etcd-certfile={PKI}/apiserver-etcd-client.crt --etcd-keyfile={PKI}/apiserver-etcd-client.key"
    f" --service-account-key-file={PKI}/sa.pub --service-account-signing-key-file={PKI}/sa.key"
    f" --service-account-issuer=test --token-auth-file=tokens --cert-dir=. --bind-address=127.0.0.1"
    f" --advertise-address={NODE} --disable-admission-plugins=ServiceAccount",
    "apiserver",
)
until("kube-apiserver", lambda: sh(f"{CURL}/readyz", None).startswith("HTTP/2 200"))
labels = {"pod-security.kubernetes.io/warn": "restricted"}
create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "test", "labels": labels}})
for manifest in secret(), *manifests("cluster.yaml"), *manifests("backup.yaml"), *manifests("static-pod.yaml"):
    create(manifest)
undo_config_maps()
