# SPDX-License-Identifier: Apache-2.0
"""A release of the chart under a real kubelet, with a client that keeps writing through its Service.

Owns      the record of acknowledged writes, and the checks that follow every step.
Holds     1. every ready pod has all acknowledged writes;
          2. one cluster has acknowledged all of them, unless the caller has announced a recovery.
Never     gives a member a command that changes the membership.
"""

import base64
import json
import shlex
import time
import uuid
from pathlib import Path
from typing import Any

from blocks import Block
from guest import NODE_PATIENCE_S, eventually
from support import sh
from typist import Fill, Job, filled
from writers import Writer

CHART = "cairn-chart-0.5.0.tar.gz"
BEGAN = time.monotonic()


def start_typing(block: Block | str, fill: Fill | None = None, has_terminal: bool = False) -> Job:
    block = filled(Block(block) if isinstance(block, str) else block, fill or {})
    return Job(f"bash -eo pipefail -c {shlex.quote(block.commands)}", block, has_terminal)


def run(block: Block | str, fill: Fill | None = None, status: int | None = 0) -> str:
    """Types a block in the current directory, and returns its output."""
    return start_typing(block, fill).ends_as_printed(status, NODE_PATIENCE_S)


def fetch(arguments: str) -> Any:
    return json.loads(sh(f"kubectl get {arguments} --output=json"))


class ServiceWriter(Writer):
    """Each write has a connection of its own, so the writes reach every endpoint of the Service."""

    pause_s = 1

    def __init__(self, client: str) -> None:
        self.cluster_ids: set[int] = set()
        # A restored cluster has the keys of an earlier writer, which must not stand in for this one's.
        self.suffix = uuid.uuid4().hex[:8]
        self.acknowledged_at = time.monotonic()
        self.pause_s_max = 0.0
        super().__init__(client)

    def write(self, key: str) -> None:
        key += f"-{self.suffix}"
        output = sh(f"{self.client} --command-timeout=3s put {key} yes --write-out=json 2>/dev/null", None)
        if output.startswith('{"header"'):
            self.cluster_ids.add(json.loads(output)["header"]["cluster_id"])
            self.acknowledged.append(key)
            now = time.monotonic()
            self.pause_s_max = max(self.pause_s_max, now - self.acknowledged_at)
            self.acknowledged_at = now


class Release:
    def __init__(self, name: str) -> None:
        """Begins to write to a release that is installed."""
        self.name = name
        self.selector = f"app.kubernetes.io/name=cairn,app.kubernetes.io/instance={name}"
        eventually(f"the secret {name}-root", lambda: sh(f"kubectl get secret {name}-root -oname --ignore-not-found"))
        sh(f"mkdir -p {name}-root")
        for file, content in fetch(f"secret {name}-root")["data"].items():
            Path(f"{name}-root", file).write_bytes(base64.b64decode(content))
        self.tls = f"--cacert={name}-root/ca.crt --cert={name}-root/tls.crt --key={name}-root/tls.key"
        self.client = f"cairnctl {self.tls} --endpoints=https://{name}.default.svc:2379"
        self.writer = ServiceWriter(self.client)
        self.clusters_max = 1

    def upgrade(self, flags: str, status: int = 0) -> str:
        return run(f"helm upgrade {self.name} {CHART} --reuse-values {flags}", status=status)

    def revision(self) -> str:
        return str(json.loads(sh(f"helm status {self.name} --output=json"))["version"])

    def host_of(self, pod: str) -> str:
        return f"{pod}.{self.name}-peers.default.svc"

    def client_of(self, pod: str) -> str:
        return f"cairnctl {self.tls} --endpoints=https://{self.host_of(pod)}:2379 --dial-timeout=30s"

    def pods(self) -> dict[str, Any]:
        return {pod["metadata"]["name"]: pod for pod in fetch(f"pods --selector={self.selector}")["items"]}

    def ready_pods(self) -> list[str]:
        return sorted(name for name, pod in self.pods().items() if is_ready(pod))

    def voters(self) -> dict[str, int]:
        """Returns the id of each member by its name, or nothing while there is a learner or no response."""
        output = sh(f"{self.client} member list --write-out=json", None)
        members = json.loads(output)["members"] if output.startswith("{") else []
        if any(member.get("isLearner") for member in members):
            return {}
        return {member["name"]: member["ID"] for member in members}

    def cluster_of(self, pod: str) -> int:
        [status] = json.loads(sh(f"{self.client_of(pod)} --command-timeout=30s endpoint status --write-out=json"))
        return int(status["Status"]["header"]["cluster_id"])

    def check(self, step: str, replicas: int) -> None:
        """Waits until exactly these pods exist, vote and take writes. Then checks each of them."""
        names = [f"{self.name}-{number}" for number in range(replicas)]

        def is_settled() -> bool:
            pods = self.pods()
            return sorted(pods) == names and all(map(is_ready, pods.values())) and sorted(self.voters()) == names

        eventually(f"{replicas} ready voters after {step}", is_settled)
        self.writer.wait_for_more()
        count = min(self.writer.check(self.client_of(pod)) for pod in names)
        cluster_ids = {self.cluster_of(pod) for pod in names}
        assert len(cluster_ids) == 1, f"the ready pods belong to the clusters {cluster_ids}"
        assert len(cluster_ids | self.writer.cluster_ids) <= self.clusters_max, "another cluster has taken writes"
        pause_s, self.writer.pause_s_max = self.writer.pause_s_max, 0
        outcome = f"{replicas} voters have all {count} acknowledged writes, which paused for at most {pause_s:.0f} s"
        print(f"{time.monotonic() - BEGAN:5.0f} s  {step}: {outcome}")

    def pause_writes(self) -> None:
        self.writer.stop()

    def resume_writes(self, earlier: ServiceWriter) -> None:
        """From now on, the release must also have the writes of `earlier`."""
        self.writer.stop()
        acknowledged = {*earlier.acknowledged, *self.writer.acknowledged}
        cluster_ids = self.writer.cluster_ids
        self.writer = ServiceWriter(self.client)
        self.writer.acknowledged.extend(acknowledged)
        self.writer.cluster_ids.update(cluster_ids)

    def remove(self) -> None:
        self.writer.stop()
        remove(self.name)


def is_ready(pod: Any) -> bool:
    states = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return states.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def uninstall(name: str) -> None:
    run(f"helm uninstall {name} --ignore-not-found")
    sh(f"kubectl delete statefulset/{name} deployment/{name}-certificates --ignore-not-found")
    sh(f"kubectl delete job/{name}-restore job/{name}-step-down --ignore-not-found")
    pods = f"kubectl get pods --selector=app.kubernetes.io/instance={name} --output=name"
    eventually(f"the end of the pods of {name}", lambda: not sh(pods))


def remove(name: str) -> None:
    """Also deletes what `helm uninstall` keeps."""
    uninstall(name)
    claims = [f"pvc/data-{name}-{number}" for number in range(5)]
    secrets = [f"secret/{name}-{kind}" for kind in ("ca", "root", "peer", "server")]
    sh(f"kubectl delete {' '.join(claims + secrets)} role/{name}-members rolebinding/{name}-members --ignore-not-found")
