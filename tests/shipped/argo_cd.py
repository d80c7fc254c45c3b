# SPDX-License-Identifier: Apache-2.0
"""A real Argo CD syncs a release of the chart that begins with a restore.

Owns      Argo CD, its API server and the repository with the chart. The arguments are `cairn`, the chart, and the
          fixtures `helm`, `kubernetes`, `kubernetes-tools` and `argo-cd`.
Holds     no sync deletes the restored volume, and none runs the restore again.
Never     runs a pod: it reports the end of the job, as a kubelet and the controller of jobs would.
"""

import json
import os
import sys
from pathlib import Path
from typing import Any

from apiserver import ApiServer, write_kubeconfig
from support import member, sh, start, until

CAIRN, CHART, HELM, KUBERNETES, TOOLS, ARGO_CD = sys.argv[1:]
CLAIM, JOB, MEMBERS = "pvc/data-store-0", "job/store-restore", "statefulset/store"
APPLICATION = "application/store"
RESTORE = {"restore": {"from": "s3://bucket/old"}}
IN_CLUSTER = "https://kubernetes.default.svc"


def create(version: str, kind: str, metadata: dict[str, Any], **fields: Any) -> None:
    Path("object.json").write_text(json.dumps({"apiVersion": version, "kind": kind, "metadata": metadata, **fields}))
    sh("kubectl create --filename=object.json")


def fetch(name: str) -> Any:
    """Returns None if the object does not exist."""
    return json.loads(sh(f"kubectl get {name} --ignore-not-found --output=json") or "null")


def patch(name: str, change: Any, flags: str = "") -> None:
    sh(f"kubectl patch {name} --type=merge --patch='{json.dumps(change)}' {flags}")


def identity(name: str) -> str | None:
    """An object that was deleted and created again has another one."""
    found = fetch(name)
    return str(found["metadata"]["uid"]) if found and "deletionTimestamp" not in found["metadata"] else None


def start_kubernetes() -> None:
    sh(f"ln -s {HELM} {TOOLS}/kubectl bin")
    member(CAIRN, "store", 3379)
    ApiServer(f"{KUBERNETES}/kube-apiserver", "http://127.0.0.1:3379")
    write_kubeconfig()
    os.environ["KUBECONFIG"] = str(Path("kubeconfig").absolute())
    # Only these two finish a deletion.
    controllers = "garbage-collector-controller,persistentvolumeclaim-protection-controller"
    flags = f"--kubeconfig=kubeconfig --leader-elect=false --secure-port=0 --controllers={controllers}"
    start(f"{KUBERNETES}/kube-controller-manager {flags}", "controllers")


def start_argo_cd() -> None:
    sh(f"kubectl apply --server-side --filename={ARGO_CD}/crds")
    until("the CRDs", lambda: "No resources found" in sh("kubectl get applications,appprojects", None))
    labels = {"app.kubernetes.io/part-of": "argocd"}
    create("v1", "ConfigMap", {"name": "argocd-cm", "labels": labels})
    create("v1", "Secret", {"name": "argocd-secret", "labels": labels}, stringData={"server.secretkey": "test"})
    everything = {"sourceRepos": ["*"], "destinations": [{"server": "*", "namespace": "*"}]}
    create("argoproj.io/v1alpha1", "AppProject", {"name": "default"}, spec=everything)
    start(f"{ARGO_CD}/redis/bin/redis-server --bind 127.0.0.1", "redis")
    sh("mkdir tmp")
    # One program is each part of Argo CD. With the first setting, it reaches its own cluster through KUBECONFIG.
    environment = f"env ARGOCD_FAKE_IN_CLUSTER=true ARGOCD_GPG_ENABLED=false TMPDIR={Path('tmp').absolute()}"
    for part, flags in (
        ("repo-server", "--address=127.0.0.1 --disable-tls"),
        ("application-controller", "--namespace=default --repo-server=127.0.0.1:8081 --repo-server-plaintext"),
    ):
        program = f"ARGOCD_BINARY_NAME=argocd-{part} {ARGO_CD}/env/bin/argocd"
        start(f"{environment} {program} --redis=127.0.0.1:6379 {flags}", part)


def create_application() -> None:
    sh(f"git init -q charts; tar -xf {CHART} -C charts; git -C charts add .")
    sh("git -C charts -c user.name=test -c user.email=test@localhost commit -qm chart")
    source = {"repoURL": f"file://{Path('charts').absolute()}", "path": "cairn", "targetRevision": "HEAD"}
    spec = {"project": "default", "source": source, "destination": {"server": IN_CLUSTER, "namespace": "default"}}
    # With this finalizer, deleting the application deletes its objects.
    metadata = {"name": "store", "finalizers": ["resources-finalizer.argocd.argoproj.io"]}
    create("argoproj.io/v1alpha1", "Application", metadata, spec=spec)


def begin_sync(values: Any) -> None:
    source = {"helm": {"values": json.dumps(values)}}
    patch(APPLICATION, {"spec": {"source": source}, "operation": {"sync": {"prune": True}}, "status": None})


def end_sync(phase: str) -> str:
    """Returns the message of the sync."""
    until("the end of the sync", lambda: "operation" not in fetch(APPLICATION), interval_s=0.5)
    state = fetch(APPLICATION)["status"]["operationState"]
    assert state["phase"] == phase, state
    return str(state["message"])


def finish_restore() -> None:
    patch(CLAIM, {"status": {"phase": "Bound"}}, "--subresource=status")
    now = fetch(JOB)["metadata"]["creationTimestamp"]
    conditions = [{"type": kind, "status": "True"} for kind in ("SuccessCriteriaMet", "Complete")]
    status = {"startTime": now, "completionTime": now, "succeeded": 1, "conditions": conditions}
    patch(JOB, {"status": status}, "--subresource=status")


def expect(step: str, wanted: dict[str, str | None]) -> None:
    found = {name: identity(name) for name in wanted}
    assert found == wanted, f"after {step}: {found}, and not {wanted}"
    print(f"the restored volume outlives {step}")


start_kubernetes()
start_argo_cd()
create_application()

begin_sync(RESTORE)
until("the job beside its pending claim", lambda: identity(JOB) and identity(CLAIM), interval_s=0.5)
claim, job = identity(CLAIM), identity(JOB)
assert not identity(MEMBERS), "the members start before the restore has ended"
finish_restore()
end_sync("Succeeded")
members = identity(MEMBERS)
assert members

begin_sync(RESTORE)
end_sync("Succeeded")
expect("a second sync", {CLAIM: claim, JOB: job, MEMBERS: members})

begin_sync(RESTORE | {"image": {"tag": "another"}})
assert "field is immutable" in end_sync("Failed")
expect("a failed sync", {CLAIM: claim, JOB: job, MEMBERS: members})

begin_sync({})
end_sync("Succeeded")
expect("the removal of restore.from", {CLAIM: claim, JOB: None, MEMBERS: members})

sh(f"kubectl delete {APPLICATION} --timeout=120s")
expect("the deletion of the application", {CLAIM: claim, MEMBERS: None})
