# SPDX-License-Identifier: Apache-2.0
"""Lets Kubernetes' StatefulSet controller replace etcd by Cairn, with the extra steps of docs/replacing.md.

Owns      the control plane, the StatefulSets, and a client that writes through the ready pods.
Holds     every rollout ends, no acknowledged write is lost, and an extra step is needed only where the manual says so.
Never     runs a real kubelet: kubelet.py starts the pods and probes them.
"""

import base64
import contextlib
import itertools
import json
import sys
import threading
import time
import urllib.request
from http.client import HTTPException
from pathlib import Path
from typing import Any

from apiserver import write_kubeconfig
from kubelet import PODS, Kubelet, api, container_of, is_ready
from support import member, says, sh, start, until

CAIRN, CAIRNCTL, ETCD, KUBERNETES = sys.argv[1:]
SETS = "/apis/apps/v1/namespaces/default/statefulsets"
DEFAULT_PROBE: dict[str, int] = {}
STRICT_PROBE = {"periodSeconds": 1, "failureThreshold": 1}
# A rollout is stalled if an etcd is not ready, and no pod comes or goes for this long.
STALL_S = 15


def start_control_plane() -> None:
    member(CAIRN, "control", 12379)
    sh("openssl genrsa -out sa.key; echo test,admin,1,system:masters >tokens")
    start(
        f"{KUBERNETES}/kube-apiserver --etcd-servers=http://127.0.0.1:12379 --cert-dir=. --bind-address=127.0.0.1"
        " --advertise-address=198.18.0.254 --token-auth-file=tokens --disable-admission-plugins=ServiceAccount"
        " --service-account-key-file=sa.key --service-account-signing-key-file=sa.key --service-account-issuer=test",
        "apiserver",
    )
    until("kube-apiserver", lambda: api("GET", "/api/v1/namespaces/default"))
    write_kubeconfig()
    flags = "--kubeconfig=kubeconfig --secure-port=0 --leader-elect=false --controllers=statefulset,garbagecollector"
    start(f"{KUBERNETES}/kube-controller-manager {flags}", "manager")


def address_of(pod: str) -> str:
    """A pod is named like `set3-0`."""
    return f"127.0.{pod[3:].replace('-', '.1')}"


class Rollout:
    numbers = itertools.count(1)

    def __init__(self, replicas: int, policy: str, probe: dict[str, int]) -> None:
        self.name = f"set{next(self.numbers)}"
        self.title = f"{replicas} members, {policy}, {'strict' if probe else 'default'} probes"
        self.names = [f"{self.name}-{number}" for number in range(replicas)]
        self.acknowledged: dict[str, float] = {}
        self.ends = threading.Event()
        self.writer = threading.Thread(target=self.write_without_end, daemon=True)
        self.found(policy, probe)
        self.writer.start()
        self.wait_for_write()

    def found(self, policy: str, probe: dict[str, int]) -> None:
        """No etcd is ready alone, so the pods start together. `OrderedReady` then adopts them, as a grown cluster."""
        cluster = ",".join(f"{name}=http://{address_of(name)}:2380" for name in self.names)
        flags = ["--name=$(POD_NAME)", "--data-dir=$(POD_NAME)", f"--initial-cluster={cluster}"]
        flags += [f"--{flag}-urls=http://$(POD_IP):2379" for flag in ("listen-client", "advertise-client")]
        flags += [f"--{flag}-urls=http://$(POD_IP):2380" for flag in ("listen-peer", "initial-advertise-peer")]
        readiness = {"httpGet": {"path": "/readyz", "port": 2379}} | probe
        container = {"name": "etcd", "image": "etcd", "args": flags, "readinessProbe": readiness}
        labels = {"app": self.name}
        spec = {
            "replicas": len(self.names),
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"nodeName": "node", "containers": [container]}},
        }
        api("POST", SETS, {"metadata": {"name": self.name}, "spec": spec | {"podManagementPolicy": "Parallel"}})
        until("etcd", lambda: self.ready_with("etcd") == self.names)
        api("DELETE", f"{SETS}/{self.name}", {"propagationPolicy": "Orphan"})
        until("the end of the first StatefulSet", lambda: not api("GET", SETS)["items"])
        api("POST", SETS, {"metadata": {"name": self.name}, "spec": spec | {"podManagementPolicy": policy}})
        until("the adoption", lambda: self.status().get("readyReplicas") == len(self.names))

    def status(self) -> Any:
        return api("GET", f"{SETS}/{self.name}")["status"]

    def pods_with(self, image: str) -> list[Any]:
        pods = [pod for pod in kubelet.pods.values() if "deletionTimestamp" not in pod["metadata"]]
        return [pod for pod in pods if pod["metadata"]["name"] in self.names and container_of(pod)["image"] == image]

    def ready_with(self, image: str) -> list[str]:
        return sorted(pod["metadata"]["name"] for pod in self.pods_with(image) if is_ready(pod))

    def write_without_end(self) -> None:
        for number in itertools.count():
            if self.ends.wait(0.05):
                return
            ready = self.ready_with("etcd") + self.ready_with("cairn")
            key = f"k{number}"
            body = json.dumps({"key": base64.b64encode(key.encode()).decode()}).encode()
            with contextlib.suppress(OSError, HTTPException, ZeroDivisionError):
                url = f"http://{address_of(ready[number % len(ready)])}:2379/v3/kv/put"
                urllib.request.urlopen(url, body, timeout=1).close()
                self.acknowledged[key] = time.monotonic()

    def wait_for_write(self) -> None:
        count = len(self.acknowledged)
        until("a write", lambda: len(self.acknowledged) > count)

    def set_image(self) -> None:
        api("PATCH", f"{SETS}/{self.name}", {"spec": {"template": NEW_IMAGE}})

    def is_complete(self) -> bool:
        stateful_set = api("GET", f"{SETS}/{self.name}")
        status = stateful_set["status"]
        is_current = status["observedGeneration"] == stateful_set["metadata"]["generation"]
        is_updated = is_current and status["currentRevision"] == status["updateRevision"]
        return is_updated and self.ready_with("cairn") == self.names

    def wait_until_complete_or_stalled(self) -> bool:
        """Returns whether it has stalled."""
        changed_at = time.monotonic()
        seen: object = None

        def has_ended() -> bool:
            nonlocal changed_at, seen
            is_ending = any("deletionTimestamp" in pod["metadata"] for pod in kubelet.pods.values())
            state = sorted(kubelet.pods), not is_ending and not all(map(is_ready, self.pods_with("etcd")))
            if state != seen:
                changed_at, seen = time.monotonic(), state
            return self.is_complete() or state[1] and time.monotonic() - changed_at > STALL_S

        until("the rollout", has_ended)
        return not self.is_complete()

    def verify_and_end(self, how: str) -> None:
        until("the end of the rollout", self.is_complete)
        self.wait_for_write()
        self.ends.set()
        self.writer.join()
        for name in self.names:
            client = f"{CAIRNCTL} --endpoints={address_of(name)}:2379"
            assert self.acknowledged.keys() <= set(sh(f"{client} get k --prefix --keys-only").split()), name
            says(f"ls {name}/member", "CAIRN")
        pause = max(later - earlier for earlier, later in itertools.pairwise(self.acknowledged.values()))
        print(f"{self.title}: {how}; {len(self.acknowledged)} writes are kept, and the longest gap is {pause:.1f} s")
        api("DELETE", f"{SETS}/{self.name}")
        until("the end of the pods", lambda: not kubelet.pods)


def roll(replicas: int, policy: str, probe: dict[str, int]) -> None:
    """The operator changes the StatefulSet first."""
    rollout = Rollout(replicas, policy, probe)
    rollout.set_image()
    is_stalled = rollout.wait_until_complete_or_stalled()
    assert policy == "OrderedReady" or not is_stalled, rollout.title
    if is_stalled:
        says(f"{CAIRNCTL} --endpoints={address_of(rollout.names[-1])}:2379 status || true", "StatefulSet")
    for pod in rollout.pods_with("etcd"):
        api("PATCH", f"{PODS}/{pod['metadata']['name']}", NEW_IMAGE)
    rollout.verify_and_end("it stalled until the other pods got the image" if is_stalled else "no extra step")


def swap_in_place(replicas: int, down: int) -> None:
    """The first `down` pods are down, and come last."""
    rollout = Rollout(replicas, "OrderedReady", STRICT_PROBE)
    dead, running = rollout.names[:down], rollout.names[down:]
    kubelet.down.update(dead)
    # This stands for a variable of the pod template, which etcd ignores.
    kubelet.programs["cairn"] = f"env ETCD_TAKE_OVER_WITHOUT={','.join(dead)} {CAIRN}"
    until("the failure", lambda: rollout.ready_with("etcd") == running)
    for name in running:
        api("PATCH", f"{PODS}/{name}", NEW_IMAGE)
        until("its restart", lambda: '"caller":"takeover/' in Path(f"{name}.log").read_text())  # noqa: B023
        until("its readiness", lambda: name in rollout.ready_with("cairn"))  # noqa: B023
    rollout.wait_for_write()
    for name in dead:
        api("PATCH", f"{PODS}/{name}", NEW_IMAGE)
    until("the image", lambda: len(rollout.pods_with("cairn")) == replicas)
    kubelet.down.clear()
    until("all pods", lambda: rollout.ready_with("cairn") == rollout.names)
    rollout.set_image()
    rollout.verify_and_end(f"swapped in place, with {down} down")


NEW_IMAGE = {"spec": {"containers": [{"name": "etcd", "image": "cairn"}]}}
start_control_plane()
kubelet = Kubelet({"etcd": ETCD, "cairn": CAIRN}, address_of)
for size in 3, 5:
    swap_in_place(size, down=0)
    roll(size, "Parallel", STRICT_PROBE)
    roll(size, "OrderedReady", STRICT_PROBE)
roll(3, "OrderedReady", DEFAULT_PROBE)
swap_in_place(3, down=1)
