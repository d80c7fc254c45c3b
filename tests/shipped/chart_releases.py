# SPDX-License-Identifier: Apache-2.0
"""What Helm makes of the chart's values in a real kube-apiserver: installs, upgrades, and refusals.

Owns      one namespace for each check, and copies of the released charts.
Holds     a check reads the objects from the API server, so it covers the templates' lookups.
Never     runs a pod: manual_kubernetes.py does.
"""

import json
import re
from collections.abc import Callable
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

from apiserver import CURL
from support import PATIENCE_S, ROOT, sh, start, until

RELEASED_COMMITS = {"0.3.0": "b8ffe1f3", "0.4.0": "d1d229be"}
GROUPS = {
    "statefulsets": "apis/apps/v1",
    "deployments": "apis/apps/v1",
    "jobs": "apis/batch/v1",
    "certificates": "apis/cert-manager.io/v1",
    "networkpolicies": "apis/networking.k8s.io/v1",
    "roles": "apis/rbac.authorization.k8s.io/v1",
    "rolebindings": "apis/rbac.authorization.k8s.io/v1",
}
BACKUP = "--set backup.target=s3://bucket/prefix"
RESTORE = "--set restore.from=s3://bucket/old"
NEVER_BOOTSTRAP = "--initial-cluster-state=existing"


def create(path: str, thing: Any) -> None:
    sh(f"{CURL}/{path} --fail-with-body --json '{json.dumps(thing)}'")


class Release:
    """The release `store` in a namespace of its own."""

    count = 0

    def __init__(self, helm: str, chart: str, existing_namespace: str = "") -> None:
        Release.count += 1
        self.namespace = existing_namespace or f"release-{Release.count}"
        self.program = f"{helm} --namespace={self.namespace}"
        self.chart = chart
        if not existing_namespace:
            create("api/v1/namespaces", {"metadata": {"name": self.namespace}})

    def another(self) -> "Release":
        return Release(self.program, self.chart)

    def helm(self, arguments: str, status: int = 0) -> str:
        return sh(f"{self.program} {arguments}", status)

    def apply(self, flags: str = "", status: int = 0) -> str:
        return self.helm(f"upgrade --install store {self.chart} {flags}", status)

    def apply_released(self, version: str, flags: str = "", status: int = 0) -> None:
        self.helm(f"upgrade --install store {version}/tools/dist/helm/cairn {flags}", status)

    def apply_0_4_0(self, flags: str = "", status: int = 0) -> None:
        self.apply_released("0.4.0", flags, status)

    def begin_at_0_3_0(self, flags: str = "") -> None:
        """Afterwards the release runs the chart 0.4.0, but lacks the values that this chart has added."""
        self.apply_released("0.3.0", flags)
        self.apply_0_4_0("--reuse-values")

    def apply_with_job(self, job: str, flags: str, run: Callable[[], None] = lambda: None) -> None:
        """Upgrades, calls `run` when the hook exists, and reports its success as the controller of jobs would."""
        helm = start(f"{self.program} upgrade --install store {self.chart} {flags}", "helm")
        until(job, lambda: job in self.names("jobs"))
        run()
        self.complete(job)
        assert helm.wait(PATIENCE_S) == 0, sh("cat helm.log")

    def complete(self, job: str) -> None:
        now = self.get("jobs", job)["metadata"]["creationTimestamp"]
        conditions = [{"type": kind, "status": "True"} for kind in ("SuccessCriteriaMet", "Complete")]
        status = {"startTime": now, "completionTime": now, "succeeded": 1, "conditions": conditions}
        self.patch("jobs", f"{job}/status", {"status": status})

    def refuses(self, flags: str, reason: str) -> None:
        output = self.apply(flags, 1)
        assert reason in output, output

    def path(self, kind: str) -> str:
        return f"{GROUPS.get(kind, 'api/v1')}/namespaces/{self.namespace}/{kind}"

    def names(self, kind: str) -> list[str]:
        return [item["metadata"]["name"] for item in self.get(kind, "")["items"]]

    def get(self, kind: str, name: str = "store") -> Any:
        return json.loads(sh(f"{CURL}/{self.path(kind)}/{name} --fail-with-body"))

    def patch(self, kind: str, name: str, change: Any) -> None:
        request = f"-X PATCH -H 'Content-Type: application/merge-patch+json' -d '{json.dumps(change)}'"
        sh(f"{CURL}/{self.path(kind)}/{name} --fail-with-body {request}")

    def report(self, pods: int, ready: int) -> None:
        self.patch("statefulsets", "store/status", {"status": {"replicas": pods, "readyReplicas": ready}})

    def replicas(self) -> int:
        return int(self.get("statefulsets")["spec"]["replicas"])

    def delete(self, kind: str, name: str) -> None:
        sh(f"{CURL}/{self.path(kind)}/{name}?propagationPolicy=Background --fail-with-body -X DELETE")

    def pod(self, kind: str = "statefulsets", name: str = "store") -> Any:
        return self.get(kind, name)["spec"]["template"]["spec"]

    def flags(self, start: str, kind: str = "statefulsets", name: str = "store") -> list[str]:
        return [word for word in self.pod(kind, name)["containers"][0]["command"] if word.startswith(start)]

    def retention(self) -> list[str]:
        return self.flags("--auto-compaction") + self.flags("--keep", "deployments", "store-backup")


def values_file(values: Any) -> str:
    Path("values.json").write_text(json.dumps(values))
    return "--values values.json"


def an_extra_flag_leaves_the_retention(release: Release) -> None:
    flags = f"{BACKUP} --set 'extraArgs={{--quota-backend-bytes=1000000000}},backup.extraArgs={{--interval=3s}}'"
    assert "WARNING" not in release.apply(f"{flags} --set backup.unencrypted=true")
    assert release.retention() == ["--auto-compaction-retention=1h", "--keep-for=7d", "--keep=30"]
    release.refuses("--reuse-values --set compaction.mode=revision", "a number of revisions")
    values = {"compaction": {"mode": "revision", "retention": 1_000_000}, "backup": {"keep": 0}}
    release.apply(f"--reuse-values {values_file(values)}")
    wanted = ["--auto-compaction-mode=revision", "--auto-compaction-retention=1000000", "--keep-for=7d", "--keep=0"]
    assert release.retention() == wanted
    assert "never compact" in release.apply("--reuse-values --set compaction.retention=0")


def extra_variables_and_numbers_give_pods_that_start(release: Release) -> None:
    retention = {"extraEnv": [{"name": "ETCD_AUTO_COMPACTION_RETENTION", "value": "8h"}]}
    numbers = ["--quota-backend-bytes", 8589934592, "--ratio", 0.5]
    values = retention | {"extraArgs": numbers, "restore": {"from": "/backup", "extraArgs": ["--to", 1000000005]}}
    release.apply_with_job("store-restore", values_file(values))
    assert not release.flags("--auto-compaction")
    assert release.flags("")[-4:] == [str(word) for word in numbers]
    assert release.flags("", "jobs", "store-restore")[-2:] == ["--to", "1000000005"]
    assert "WARNING" not in release.apply("--reuse-values")

    release.refuses("--reuse-values --set compaction.retention=1h", "has ETCD_AUTO_COMPACTION_RETENTION, but")
    release.refuses(values_file({"extraEnv": [{"name": "ETCD_MAX_LEARNERS", "value": "1"}]}), "flag --max-learners")
    backup = {"target": "/backup", "extraEnv": [{"name": "ETCDCTL_ENDPOINTS", "value": "store:2379"}]}
    release.refuses(values_file({"backup": backup}), "flag --endpoints")


def a_new_backup_needs_a_choice_of_encryption(release: Release) -> None:
    def encryption() -> list[str]:
        flags = release.flags("--", "deployments", "store-backup")
        return [flag for flag in flags if flag.startswith(("--recipient", "--unencrypted"))]

    assert "does not start if its target is empty" in release.another().apply(BACKUP)
    release.apply_0_4_0(BACKUP)
    assert "WARNING" not in release.apply("--reuse-values") and not encryption(), "a running backup continues"
    new = "--reuse-values --set backup.target=s3://bucket/new"
    release.refuses(new, "needs a choice of encryption")
    release.apply(f"{new},backup.unencrypted=true")
    assert encryption() == ["--unencrypted"]
    release.refuses(f"{new} --set 'backup.recipients={{age1a}}'", "exclude each other")
    release.apply(f"{new} --set 'backup.recipients={{age1a,age1b}},backup.unencrypted=false'")
    assert encryption() == ["--recipient=age1a", "--recipient=age1b"]


def only_an_explicit_value_ends_the_backup(release: Release) -> None:
    release.apply_0_4_0(BACKUP)
    for flags in "--set console=true", "--reuse-values --set backup.target=":
        release.refuses(flags, "--set backup.target=none")
        assert "store-backup" in release.names("deployments")
    assert "WARNING" not in release.apply("--reuse-values --set backup.target=none")
    assert "store-backup" not in release.names("deployments")
    release.apply("--set console=true")


def a_template_deletes_no_backup_that_a_release_has_kept(release: Release) -> None:
    render = f"template store {release.chart} {BACKUP}"
    assert "--keep-for=7d" in release.helm(render)
    for flags in "[]", '["--recipient=age1"]':
        assert "--keep" not in release.helm(f"{render} --set-json 'backup.extraArgs={flags}'")


def a_release_that_began_at_0_3_0_keeps_its_retention(first: Release) -> None:
    without = "--set 'extraArgs={--log-level=info},backup.extraArgs={--interval=3s}'"
    own = "--set 'extraArgs={--auto-compaction-retention,8h},backup.extraArgs={--keep-for=90d}'"
    for flags in "", without, own:
        for upgrade in "--reuse-values", f"{BACKUP} {flags}":
            release = first.another()
            release.begin_at_0_3_0(f"{BACKUP} {flags}")
            before = release.retention()
            for _ in range(2):
                assert ("never compact" in release.apply(upgrade)) == (flags == without)
                assert release.retention() == before, (flags, upgrade, release.retention())
    first.begin_at_0_3_0(BACKUP)
    first.apply("--reuse-values --set 'extraArgs={--log-level=info}'")
    assert first.flags("--auto-compaction") == ["--auto-compaction-retention=1h"]
    first.apply("--reuse-values --set backup.keep=90")
    assert first.retention()[-1] == "--keep=90", "the last of two equal flags counts"


def the_server_certificate_has_each_name_of_the_service(release: Release) -> None:
    def spec(name: str) -> Any:
        return release.get("certificates", name)["spec"]

    release.begin_at_0_3_0()
    before = {name: spec(name) for name in ("store-ca", "store-peer", "store-root", "store-server")}
    release.apply("--reuse-values")
    service = f"store.{release.namespace}"
    wanted = {*before.pop("store-server")["dnsNames"], service, f"{service}.svc.cluster.local"}
    assert wanted <= set(spec("store-server")["dnsNames"])
    assert before == {name: spec(name) for name in before}, "the CA and the other certificates stay"
    release.apply("--set 'clusterDomain=k8s.test,tls.extraDnsNames={store.test},tls.extraIpAddresses={192.0.2.7}'")
    assert {f"{service}.svc.k8s.test", "store.test"} <= set(spec("store-server")["dnsNames"])
    assert spec("store-server")["ipAddresses"] == ["192.0.2.7"]


def a_shared_issuer_admits_only_named_certificates(release: Release) -> None:
    issuer = "--set certManager.issuerRef.name=shared,certManager.issuerRef.kind=ClusterIssuer"
    for flags in issuer, f"{issuer} --set 'tls.clientNames={{shop}}'":
        release.refuses(flags, "choose the clients")
        assert "choose the clients" in release.helm(f"template store {release.chart} {flags}", 1)
    dedicated = release.another()
    dedicated.apply()
    dedicated.refuses(f"--reuse-values {issuer}", "choose the clients")

    release.apply_0_4_0(issuer)
    release.apply("--reuse-values")
    assert release.flags("--client-cert-allowed") == ["--client-cert-allowed-cn=root"]
    peer = f"store-0.store-peers.{release.namespace}.svc"
    assert release.flags("--peer-cert-allowed") == [f"--peer-cert-allowed-hostname={peer}"]
    assert "WARNING" not in release.apply("--reuse-values --set 'tls.clientMatch=dnsName,tls.clientNames={a.test}'")
    [root] = release.get("certificates", "store-root")["spec"]["dnsNames"]
    assert release.flags("--client-cert-allowed") == [f"--client-cert-allowed-hostname={root},a.test"]

    old = release.another()
    old.begin_at_0_3_0(issuer)
    for flags in "--reuse-values", issuer:
        assert "accept every certificate of the issuer shared, also" in old.apply(flags)
        assert not old.flags("--client-cert-allowed"), "no client is locked out"
    old.apply("--reuse-values --set 'tls.clientNames={shop}'")
    assert old.flags("--client-cert-allowed") == ["--client-cert-allowed-cn=root,shop"]
    # A member refuses to start with both kinds of name for one port.
    old.apply(f"{issuer} --set 'extraArgs={{--client-cert-allowed-hostname=a.test,--peer-cert-allowed-cn=peer}}'")
    assert not old.flags("--client-cert-allowed-cn") and not old.flags("--peer-cert-allowed-hostname")


def create_claim(release: Release, name: str) -> None:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    create(release.path("persistentvolumeclaims"), {"metadata": {"name": name}, "spec": spec})


def delete_claim(release: Release, name: str) -> None:
    """Also removes the finalizer, as Kubernetes does once no pod uses the claim."""
    release.delete("persistentvolumeclaims", name)
    release.patch("persistentvolumeclaims", name, {"metadata": {"finalizers": None}})


def a_failed_restore_never_becomes_an_empty_cluster(first: Release) -> None:
    for release, install in (first, Release.apply), (first.another(), Release.apply_0_4_0):
        install(release, f"{RESTORE} --timeout=1s", 1)
        release.refuses(RESTORE, "The job store-restore of an earlier attempt")
        assert not release.names("statefulsets")
    release.apply("--reset-values")
    assert release.flags(NEVER_BOOTSTRAP), "the claim of the failed restore is still there"

    first.delete("jobs", "store-restore")
    delete_claim(first, "data-store-0")
    first.apply_with_job("store-restore", RESTORE)
    assert first.names("persistentvolumeclaims") == ["data-store-0"] and first.flags(NEVER_BOOTSTRAP)
    pod = first.pod()
    first.delete("jobs", "store-restore")
    first.delete("statefulsets", "store")
    for flags in RESTORE, "--reset-values":
        first.apply(flags)
        assert first.pod() == pod and not first.names("jobs"), "an upgrade does not restore again"


def a_restore_refuses_old_claims_and_running_members(release: Release) -> None:
    for name in "data-store-2", "data-store-11", "data-store-other-0":
        create_claim(release, name)
    release.refuses(f"{RESTORE} --set replicas=1", "these claims exist: data-store-11, data-store-2. ")
    release.apply()
    assert not release.flags(NEVER_BOOTSTRAP)
    release.refuses(RESTORE, "an upgrade cannot restore")

    old = release.another()
    old.begin_at_0_3_0(f"{RESTORE} --no-hooks")
    old.apply("--reuse-values")
    assert old.flags(NEVER_BOOTSTRAP) and not old.names("jobs")


def a_template_leaves_argo_cd_no_claim_to_delete(release: Release) -> None:
    rendered = release.helm(f"template store {release.chart} {RESTORE}")
    assert "helm.sh/hook" not in rendered and "argoproj.io/hook" not in rendered
    early = [text for text in rendered.split("\n---\n") if "sync-wave" in text]
    [claim, job] = early
    assert "kind: PersistentVolumeClaim" in claim and "Prune=false,Delete=false" in claim and "kind: Job" in job
    assert all('sync-wave: "-1"' in text for text in early), "a claim may wait for its first consumer"


def a_start_warns_of_the_claims_of_a_larger_cluster(first: Release) -> None:
    for release, replicas, warns in (first, 1, True), (first.another(), 2, False):
        for number in range(3):
            create_claim(release, f"data-store-{number}")
        assert ("has had more members" in release.apply(f"--set replicas={replicas}")) == warns
        assert "has had more members" not in release.apply("--reuse-values")
        release.patch("statefulsets", "store", {"spec": {"replicas": 0}})
        assert ("has had more members" in release.apply("--reuse-values --force-conflicts")) == warns


def an_upgrade_without_a_quorum_says_how_to_reach_the_broken_pods(release: Release) -> None:
    release.apply()
    for ready, warns in (0, True), (1, True), (2, False):
        release.report(3, ready)
        assert ("a rolling update stops" in release.apply("--reuse-values")) == warns


def the_running_pods_keep_their_permissions_when_the_account_changes(release: Release) -> None:
    assert "Nothing is restored" in release.apply("--set restore.identitySecret=key")
    release.apply("--set serviceAccountName=cairn")
    bindings = release.get("rolebindings", "")["items"]
    accounts = [each["subjects"][0]["name"] for each in bindings if each["roleRef"]["name"] == "store-members"]
    assert sorted(accounts) == ["cairn", "default"]


def the_members_enable_authentication_themselves(release: Release) -> None:
    variable = values_file({"auth": {"enabled": False}, "extraEnv": [{"name": "ETCD_ENABLE_AUTH", "value": "true"}]})
    for flags, wanted in (
        ("", []),
        ("--set auth.enabled=true", ["--enable-auth"]),
        ("--set auth.enabled=false", ["--enable-auth=false"]),
        (variable, []),
    ):
        release.apply(flags)
        assert release.flags("--enable-auth") == wanted and not release.names("jobs")


def an_upgrade_cannot_skip_0_4_0(first: Release) -> None:
    first.refuses("--set image.tag=0.3.0", "needs an image of 0.4.0")
    for version, flags in ("0.3.0", "--set image.tag=own"), ("0.4.0", "--set image.tag=0.3.0"):
        release = first.another()
        release.apply_released(version, flags)
        before = release.get("statefulsets")
        release.refuses("--reset-values", "Upgrade through 0.4.0")
        assert release.get("statefulsets") == before
        release.apply_0_4_0("--reuse-values --set image.tag=")
        release.apply("--reuse-values")


def an_upgrade_changes_nothing_else(first: Release) -> None:
    """The new values are absent with --reuse-values, and have their defaults without it."""
    flags = f"{BACKUP} --set-string replicas=5 --set image.tag=3,console=true,s3.secret=keys,s3.caSecret=ca"
    for install, upgrade in product((Release.begin_at_0_3_0, Release.apply_0_4_0), ("--reuse-values", flags)):
        release = first.another()
        install(release, flags)
        before = [release.get("statefulsets")["spec"], release.get("deployments", "store-backup")["spec"]]
        assert "WARNING" not in release.apply(upgrade)
        if install is Release.apply_0_4_0 and upgrade == "--reuse-values":
            # Helm keeps auth.enabled=false, which was the default of 0.4.0.
            before[0]["template"]["spec"]["containers"][0]["command"].insert(-2, "--enable-auth=false")
        assert_kept(before, [release.get("statefulsets")["spec"], release.get("deployments", "store-backup")["spec"]])


def assert_kept(old: Any, new: Any) -> None:
    """Allows only further keys, and further items at the end of a list."""
    if isinstance(old, dict):
        for key in old:
            assert_kept(old[key], new[key])
    elif isinstance(old, list):
        for at, item in enumerate(old):
            assert_kept(item, new[at])
    else:
        assert old == new, (old, new)


def each_value_reaches_its_object(release: Release) -> None:
    extras = {
        "extraEnv": [{"name": "TZ", "value": "UTC"}],
        "extraVolumes": [{"name": "more", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
    }
    term = {"weight": 1, "podAffinityTerm": {"topologyKey": "rack"}}
    clients = [{"namespaceSelector": {"matchLabels": {"team": "shop"}}}]
    values: dict[str, Any] = extras | {
        "fullnameOverride": "db",
        "image": {"pullPolicy": "Never"},
        "priorityClassName": "high",
        "podLabels": {"team": "a", "app.kubernetes.io/name": "other"},
        "podAnnotations": {"note": "b"},
        "podSecurityContext": {"runAsNonRoot": True},
        "containerSecurityContext": {"runAsUser": 7},
        "affinity": {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [term]}},
        "topologySpreadConstraints": [{"topologyKey": "zone", "maxSkew": 2}],
        "startupProbe": {"failureThreshold": 360},
        "storage": {"retentionPolicy": {"whenDeleted": "Delete"}},
        "service": {"type": "NodePort", "annotations": {"note": "c"}},
        "networkPolicy": {"enabled": True, "clientsFrom": clients},
        "backup": extras | {"target": "/more"},
        "restore": extras | {"from": "/more"},
    }
    release.apply_with_job("db-restore", values_file(values))
    for kind, name in ("statefulsets", "db"), ("deployments", "db-backup"), ("jobs", "db-restore"):
        metadata, pod = release.get(kind, name)["spec"]["template"]["metadata"], release.pod(kind, name)
        [container] = pod["containers"]
        assert metadata["labels"]["team"] == "a" and metadata["annotations"] == {"note": "b"}
        assert pod["priorityClassName"] == "high" and pod["securityContext"] == {"runAsNonRoot": True}
        assert container["imagePullPolicy"] == "Never" and container["securityContext"] == {"runAsUser": 7}
        assert [container["env"][-1:], pod["volumes"][-1:], container["volumeMounts"][-1:]] == list(extras.values())
    members, pod = release.get("statefulsets", "db")["spec"], release.pod(name="db")
    [spread] = pod["topologySpreadConstraints"]
    assert (spread["topologyKey"], spread["maxSkew"], spread["labelSelector"]) == ("zone", 2, members["selector"])
    assert pod["affinity"] == values["affinity"]
    assert_kept({"failureThreshold": 360, "periodSeconds": 5}, pod["containers"][0]["startupProbe"])
    assert members["persistentVolumeClaimRetentionPolicy"] == {"whenDeleted": "Delete", "whenScaled": "Retain"}
    service = release.get("services", "db")
    assert service["spec"]["type"] == "NodePort" and service["metadata"]["annotations"]["note"] == "c"
    peer_port, client_port, _ = release.get("networkpolicies", "db")["spec"]["ingress"]
    assert peer_port["from"] == [{"podSelector": members["selector"]}] and client_port["from"][1:] == clients
    assert not re.search(r"\bstore\b", release.helm("get manifest store")), "all names follow fullnameOverride"


def another_name_is_refused(release: Release) -> None:
    release.apply_0_4_0()
    release.refuses("--reuse-values --set fullnameOverride=db", "Set fullnameOverride=store")


def a_wrong_value_is_refused_and_an_unknown_key_is_named(release: Release) -> None:
    release.refuses("--set storage.retentionPolicy.whenScaled=Delete", "could not leave its cluster")
    for wrong in "replicas=0", "replicas=many", "compaction.retention=soon", "backup.keepFor=7", "tls.clientMatch=cn":
        release.refuses(f"--set {wrong}", "schema")
    assert "WARNING" not in release.apply("--set global.a=b,podLabels.a=b"), "the schema has each key of values.yaml"
    notes = release.apply("--set replicaCount=5,persistence.size=50Gi,backup.enabled=true")
    assert "ignores them: backup.enabled, persistence, replicaCount." in notes, notes


def a_scale_down_past_the_majority_first_asks_the_members(release: Release) -> None:
    step = "--reuse-values --set replicas"
    release.apply("--set replicas=5")
    release.apply(f"{step}=3,image.tag=other")
    assert not release.names("jobs")
    release.refuses(f"{step}=2 --timeout=1s", "store-step-down")
    assert release.replicas() == 3
    release.delete("jobs", "store-step-down")
    release.apply_with_job("store-step-down", f"{step}=1")
    assert release.replicas() == 1


def members_that_cannot_leave_keep_a_majority(first: Release) -> None:
    step = "--reuse-values --set replicas"
    release = first.another()
    assert "may stop without leaving" in release.apply("--set replicas=5,resources=null,rbac.create=false")
    release.report(5, 4)
    release.refuses(f"{step}=3", "could cost the quorum")
    release.report(5, 5)
    release.refuses(f"{step}=2", "could cost the quorum")
    release.refuses(f"{step}=3,console=true", "would also restart")
    release.apply_with_job("store-step-down", f"{step}=3")
    release.refuses(f"{step}=2", "still stopping")

    first.apply_0_4_0("--set replicas=5")
    first.report(5, 5)
    first.refuses(f"{step}=3,rbac.create=false", "First upgrade with replicas=5")
    first.apply("--reuse-values")
    first.patch("statefulsets", "store/status", {"status": {"currentRevision": "old", "updateRevision": "new"}})
    first.refuses(f"{step}=1", "wait for the rollout")


def the_issuer_is_chosen_once(first: Release) -> None:
    def issuers(release: Release) -> list[str]:
        return release.names("deployments") + release.names("certificates")[:1]

    first.apply()
    assert first.names("deployments") == ["store-certificates"]
    define_kinds_of_cert_manager()
    first.apply()
    assert issuers(first) == ["store-certificates"], "cert-manager came later"
    for flags, wanted in ("", ["store-ca"]), ("--set certManager.enabled=false", []):
        release = first.another()
        release.apply(flags)
        assert issuers(release) == wanted


CHECKS = [
    # This one installs cert-manager's kinds, which the others need.
    the_issuer_is_chosen_once,
    an_extra_flag_leaves_the_retention,
    extra_variables_and_numbers_give_pods_that_start,
    a_new_backup_needs_a_choice_of_encryption,
    only_an_explicit_value_ends_the_backup,
    a_template_deletes_no_backup_that_a_release_has_kept,
    a_release_that_began_at_0_3_0_keeps_its_retention,
    the_server_certificate_has_each_name_of_the_service,
    a_shared_issuer_admits_only_named_certificates,
    a_failed_restore_never_becomes_an_empty_cluster,
    a_restore_refuses_old_claims_and_running_members,
    a_template_leaves_argo_cd_no_claim_to_delete,
    a_start_warns_of_the_claims_of_a_larger_cluster,
    the_running_pods_keep_their_permissions_when_the_account_changes,
    an_upgrade_without_a_quorum_says_how_to_reach_the_broken_pods,
    the_members_enable_authentication_themselves,
    an_upgrade_cannot_skip_0_4_0,
    an_upgrade_changes_nothing_else,
    each_value_reaches_its_object,
    another_name_is_refused,
    a_wrong_value_is_refused_and_an_unknown_key_is_named,
    a_scale_down_past_the_majority_first_asks_the_members,
    members_that_cannot_leave_keep_a_majority,
]


def define_kinds_of_cert_manager() -> None:
    """Lets the API server store Certificates and Issuers, without their schemas."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for kind in "Certificate", "Issuer":
        plural = f"{kind.lower()}s"
        spec = {
            "group": "cert-manager.io",
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        }
        definition = {"metadata": {"name": f"{plural}.cert-manager.io"}, "spec": spec}
        create("apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    for kind in "certificates", "issuers":
        until(kind, partial(sh, f"{CURL}/apis/cert-manager.io/v1/{kind} --fail || true"))


def check_releases(helm: str, chart: str) -> None:
    for version, commit in RELEASED_COMMITS.items():
        sh(f"git -c safe.directory='*' -C {ROOT} archive --prefix={version}/ {commit} tools/dist >released.tar")
        sh("tar -xf released.tar")
    for check in CHECKS:
        check(Release(helm, chart))
        print(check.__name__.replace("_", " "))
