# SPDX-License-Identifier: Apache-2.0
"""Lets a real control plane of Kubernetes fill a store, and measures what compression does to it.

Owns      kube-apiserver, its controllers and the scheduler, and the stand-in for kubelets.
Holds     the store takes at most 0.3 of its pages in format 1. The CPU time of lists is only reported.
Never     writes a value itself: the API server encodes all of them.
"""

import json
import ssl
import statistics
import subprocess
import sys
import time
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

from support import member, sh, start, stop, until
from workloads import Inventor

CAIRN, CAIRNCTL, ENGINE, ETCD, RELEASED, KUBERNETES, SAMPLES = sys.argv[1:]
SEED = 1
NODES = 40
NAMESPACES = 6
APPLICATIONS_PER_NAMESPACE = 10
SIZE_RATIO_MAX = 0.3
LIST_RATIO_GOAL = 0.4
ROUNDS = 5
# The seconds that a round lists each prefix from one server.
WINDOWS_S = {"/registry/": 10, "/registry/pods/": 2}
PORTS = {"compressed": 2379, "plain": 3379, "etcd": 4379, "released": 5379}
PATCH = "application/strategic-merge-patch+json"

inventor = Inventor(SEED)
unverified = ssl.create_default_context()
unverified.check_hostname = False
unverified.verify_mode = ssl.CERT_NONE
connection = HTTPSConnection("127.0.0.1", 6443, context=unverified, timeout=60)


def call(method: str, path: str, body: object = None) -> Any:
    headers = {"Authorization": "Bearer test", "Content-Type": PATCH if method == "PATCH" else "application/json"}
    connection.request(method, path, None if body is None else json.dumps(body), headers)
    response = connection.getresponse()
    answer = json.load(response)
    # A controller may have deleted a pod meanwhile.
    assert response.status < 300 or (response.status == 404 and "/pods/" in path), (path, answer)
    return answer


def start_control_plane() -> list["subprocess.Popen[bytes]"]:
    sh("openssl genrsa -out sa.key; echo test,admin,1,system:masters >tokens")
    cluster = {"server": "https://127.0.0.1:6443", "insecure-skip-tls-verify": True}
    config = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": "test"}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    Path("kubeconfig").write_text(json.dumps(config))
    server = start(
        f"{KUBERNETES}/kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=. --bind-address=127.0.0.1"
        " --advertise-address=198.18.0.254 --token-auth-file=tokens --authorization-mode=RBAC"
        " --service-account-key-file=sa.key --service-account-signing-key-file=sa.key --service-account-issuer=test"
        " --service-cluster-ip-range=10.0.0.0/16",
        "apiserver",
    )
    is_ready = "curl -sk -H 'Authorization: Bearer test' https://127.0.0.1:6443/readyz"
    until("kube-apiserver", lambda: sh(is_ready, None) == "ok")
    client = "--kubeconfig=kubeconfig --secure-port=0 --leader-elect=false --kube-api-qps=100 --kube-api-burst=200"
    # No kubelet reports on a node, so that controller would evict all pods.
    controllers = "'--controllers=*,-nodelifecycle' --service-account-private-key-file=sa.key"
    manager = start(f"{KUBERNETES}/kube-controller-manager {client} {controllers}", "controllers")
    return [start(f"{KUBERNETES}/kube-scheduler {client}", "scheduler"), manager, server]


def add_nodes() -> None:
    for number in range(NODES):
        name = f"node-{number}"
        node = call("POST", "/api/v1/nodes", inventor.node(name))
        call("PATCH", f"/api/v1/nodes/{name}", {"spec": {"taints": None}})
        owner = {"apiVersion": "v1", "kind": "Node", "name": name, "uid": node["metadata"]["uid"]}
        spec = {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": time.strftime("%FT%T.000000Z")}
        lease = {"metadata": {"name": name, "ownerReferences": [owner]}, "spec": spec}
        call("POST", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases", lease)


def add_applications() -> None:
    for _ in range(NAMESPACES):
        namespace = inventor.word()
        call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
        for _ in range(APPLICATIONS_PER_NAMESPACE):
            for path, manifest in inventor.application().items():
                call("POST", path.format(namespace), manifest)


def path_of(resource: str, item: Any) -> str:
    return f"{resource.format(item['metadata']['namespace'])}/{item['metadata']['name']}"


def deployments() -> Any:
    return call("GET", "/apis/apps/v1/deployments")["items"]


def roll_out() -> None:
    for deployment in deployments():
        template = {"metadata": {"annotations": {"checksum/settings": inventor.digits(64)}}}
        call("PATCH", path_of("/apis/apps/v1/namespaces/{}/deployments", deployment), {"spec": {"template": template}})


def act_as_kubelets() -> bool:
    """Starts and ends pods. Returns true once each deployment has its new pods, and no others."""
    for pod in call("GET", "/api/v1/pods")["items"]:
        path = path_of("/api/v1/namespaces/{}/pods", pod)
        if "deletionTimestamp" in pod["metadata"]:
            call("DELETE", f"{path}?gracePeriodSeconds=0")
        elif "nodeName" in pod["spec"] and pod["status"]["phase"] == "Pending":
            call("PATCH", f"{path}/status?fieldManager=kubelet", {"status": inventor.running(pod)})
    time.sleep(1)
    return all(
        item["status"].get("observedGeneration") == item["metadata"]["generation"]
        and all(item["status"].get(count) == item["spec"]["replicas"] for count in ["replicas", "updatedReplicas"])
        for item in deployments()
    )


def pages(directory: str) -> int:
    return sum(tree["pages"] for tree in json.loads(sh(f"{ENGINE} stats --json {directory}"))["trees"])


def cpu_ms(process: "subprocess.Popen[bytes]") -> int:
    user, system = Path(f"/proc/{process.pid}/stat").read_text().split()[13:15]
    return 10 * (int(user) + int(system))


def count(name: str) -> int:
    listed = sh(f"{CAIRNCTL} --endpoints=127.0.0.1:{PORTS[name]} get /registry/ --prefix --limit=1 -w json")
    return int(json.loads(listed).get("count", 0))


def cpu_ms_per_list(name: str, server: "subprocess.Popen[bytes]", prefix: str) -> float:
    before = cpu_ms(server)
    deadline = time.monotonic() + WINDOWS_S[prefix]
    lists = 0
    while time.monotonic() < deadline:
        sh(f"{CAIRNCTL} --endpoints=127.0.0.1:{PORTS[name]} get {prefix} --prefix -w protobuf >/dev/null")
        lists += 1
    return round((cpu_ms(server) - before) / lists, 2)


def measure_lists(servers: dict[str, "subprocess.Popen[bytes]"], prefix: str) -> None:
    rounds: dict[str, list[float]] = {name: [] for name in servers}
    for _ in range(ROUNDS):
        for name, server in servers.items():
            rounds[name].append(cpu_ms_per_list(name, server, prefix))
    medians = {name: statistics.median(times) for name, times in rounds.items()}
    ratio = medians["compressed"] / medians["etcd"]
    verdict = "ok" if ratio <= LIST_RATIO_GOAL else "miss"
    print(f"rounds of {prefix}: {rounds}")
    print(f"score: list-of-{prefix}-cpu-ms {medians}: {ratio:.2f} <={LIST_RATIO_GOAL} {verdict}")


print("seed", SEED)
filled = member(CAIRN, "compressed")
control_plane = start_control_plane()
add_nodes()
add_applications()
until("the first pods", act_as_kubelets)
roll_out()
until("the pods of the second version", act_as_kubelets)
for program in control_plane:
    stop(program)
sh(f"{CAIRNCTL} get /registry/ --prefix -w protobuf >{SAMPLES}")
stop(filled)

sh(f"{ENGINE} defrag compressed plain --format 1")
size_ratio = pages("compressed") / pages("plain")
assert size_ratio <= SIZE_RATIO_MAX, size_ratio
print(f"score: pages {pages('compressed')} of {pages('plain')}: {size_ratio:.2f} <={SIZE_RATIO_MAX} ok")

sh("cp -a compressed released")
members = {
    "compressed": member(CAIRN, "compressed"),
    "plain": member(CAIRN, "plain", PORTS["plain"], "--compress-values=false"),
    "etcd": member(ETCD, "etcd", PORTS["etcd"]),
    "released": member(RELEASED, "released", PORTS["released"]),
}
mirror = start(f"{CAIRNCTL} make-mirror 127.0.0.1:{PORTS['etcd']}", "mirror")
until("the copy in etcd", lambda: count("etcd") == count("compressed"))
stop(mirror)
assert count("released") == count("compressed")
print(f"score: objects {count('compressed')}")
for listed_prefix in WINDOWS_S:
    measure_lists(members, listed_prefix)
