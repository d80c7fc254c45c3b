# SPDX-License-Identifier: Apache-2.0
"""Types the manual's procedures for Kubernetes into a cluster with a real kubelet, while a client keeps writing.

Owns      the scenes. Any arguments after the files and fixtures name the scenes to play; each also works alone.
Holds     the checks of helm_release.py follow every step that changes the members.
Never     runs cert-manager, the Prometheus Operator or kubeadm.
"""

import functools
import json
import re
import sys
from collections.abc import Callable
from pathlib import Path

from blocks import Block
from bucket import start_bucket
from control_plane import NEW_KEY, KubernetesCluster
from guest import HOST_ADDRESS, NODE_PATIENCE_S, eventually
from guest_image import derive_image
from helm_release import CHART, Release, ServiceWriter, fetch, remove, run, start_typing, uninstall
from support import ROOT, says, sh
from typist import section

IMAGE, PACKED_CHART, CAIRN, CAIRNCTL, RELEASED_DIR, KUBERNETES, TOOLS, HELM, GUEST, WEED, *CHOSEN = sys.argv[1:]
COMMIT_0_4_0 = "d1d229be"
# The example key of age's specification, which is 32 times the byte 0x42.
IDENTITY = "AGE-SECRET-KEY-1" + "GFPYYSJZ" * 6 + "GFPQ4EGAEX"
RECIPIENT = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj"
S3_CLIENT = "env $(cat s3.env) cairnctl"

running: Release | None = None


def store(replicas: int = 3) -> Release:
    """Returns the release `store` with this many members. The first call installs it."""
    global running
    if running is None:
        with section("kubernetes.md#install-the-helm-chart") as steps:
            run(steps.take("helm install"), {"REGISTRY": "localhost"})
            running = Release("store")
            running.check("the installation", 3)
            verify_status(steps.take("kubectl exec"))
    if fetch("statefulset store")["spec"]["replicas"] != replicas:
        scale(running, replicas)
    return running


def remove_store() -> None:
    global running
    if running is not None:
        running.remove()
    running = None


def scale(release: Release, replicas: int) -> None:
    with section("kubernetes.md#scale-the-cluster-up-or-down") as steps:
        run(steps.take("helm upgrade"), {"replicas=5": f"replicas={replicas}"})
        release.check(f"scaling to {replicas}", replicas)
        members = run(steps.take("kubectl exec"))
    assert len(members.splitlines()) == replicas, members


def verify_status(block: Block) -> str:
    """Types a block that ends with `cairnctl status`. A busy machine makes the guest's disk slow, which is no fault."""
    job = start_typing(block)
    output = job.ends(None, NODE_PATIENCE_S)
    return output if re.search(r"^Warning: the disk of \S+ is slow", output, re.MULTILINE) else job.ends_as_printed()


@functools.cache
def start_s3() -> None:
    """Only a scene that needs the server starts it, because it takes CPU from the node."""
    variables = start_bucket(WEED, HOST_ADDRESS) | {"AWS_REGION": "us-east-1"}
    Path("s3.env").write_text("".join(f"{name}={value}\n" for name, value in variables.items()))


def signal_member(pod: str, signal: str) -> None:
    cluster.node_of(pod).run(f"kill -{signal} $(pgrep -f '^cairn --name={pod} ')")


def log_of(pod: str) -> str:
    return sh(f"kubectl logs {pod}", None)


def accepts(release: Release, port: int, certificate: str) -> bool:
    files = f"--cacert {release.name}-root/ca.crt --cert {certificate}.pem --key {certificate}.key"
    return "etcdserver" in sh(f"curl -s -m30 {files} https://{release.host_of('store-0')}:{port}/version", None)


def install() -> None:
    release = store()
    own = "--cacert=/etc/cairn/root/ca.crt --cert=/etc/cairn/root/tls.crt --key=/etc/cairn/root/tls.key"
    run(f"kubectl exec store-0 -- cairnctl --endpoints={release.host_of('store-1')}:2379 {own} member list")
    sh(f"openssl req -x509 {NEW_KEY} -subj /CN=root -keyout stranger.key -out stranger.pem")
    assert not accepts(release, 2379, "stranger") and not accepts(release, 2380, "stranger")
    with section("kubernetes.md#save-a-snapshot") as steps:
        keys = list(release.writer.acknowledged)
        run(steps.take("(umask"))
    assert Path("snapshot.db").stat().st_mode & 0o077 == 0
    assert json.loads(sh("cairnctl snapshot status snapshot.db --write-out=json"))["totalKey"] >= len(keys)


def scaling() -> None:
    release = store()
    before = release.pods()["store-0"]["status"]["containerStatuses"][0]["containerID"]
    for replicas in 1, 3, 5, 2, 1:
        scale(release, replicas)
    assert release.pods()["store-0"]["status"]["containerStatuses"][0]["containerID"] == before, "store-0 restarted"


def rollback() -> None:
    release = store(1)
    single = release.revision()
    scale(release, 3)
    with section("kubernetes.md#roll-back-a-helm-release") as steps:
        run(steps.take("helm history"), {"REVISION": single})
    release.check("a rollback from 3 to 1", 1)


def scaling_down_with_another_account() -> None:
    release = store()
    run("kubectl create serviceaccount cairn")
    release.upgrade("--set replicas=1,serviceAccountName=cairn")
    run("kubectl rollout status statefulset/store")
    release.check("scaling down while the service account changes", 1)


def old_volumes() -> None:
    release = store()
    old_id = release.voters()["store-2"]
    signal_member("store-2", "STOP")
    release.upgrade("--set replicas=1 --timeout=10s", 1)
    eventually("the job to name store-2", lambda: "store-2" in log_of("job/store-step-down"))
    assert fetch("statefulset store")["spec"]["replicas"] == 3
    sh("kubectl delete job/store-step-down")
    release.upgrade("--set replicas=1 --no-hooks")
    # The frozen member never learns of its removal, so its volume keeps the old membership.
    eventually("the removals", lambda: list(release.voters()) == ["store-0"])
    signal_member("store-2", "KILL")
    release.check("scaling to 1 beside a frozen member", 1)
    scale(release, 3)
    assert release.voters()["store-2"] != old_id

    uninstall("store")
    run(f"helm install store {CHART} --set replicas=4")
    release.check("installing 4 on the volumes of 3", 4)


def first_volume_lost_while_shrinking() -> None:
    """The only member that is to stay has no data. The others have a running pod at first, and then only a claim."""
    release = store()
    run("kubectl delete pvc/data-store-0 pod/store-0; kubectl scale statefulset/store --replicas=1")
    release.check("scaling to a member without data", 1)
    release.upgrade("--set replicas=3 --force-conflicts")
    release.check("scaling back", 3)

    uninstall("store")
    sh("kubectl delete pvc/data-store-0")
    run(f"helm install store {CHART} --set replicas=1")
    eventually("store-0 to wait", lambda: "the PVC data-store-1 may have" in log_of("store-0"))
    assert not release.ready_pods()
    release.upgrade("--set replicas=3")
    release.check("installing 1 beside the volumes of the others", 3)


def lost_volumes() -> None:
    release = store()
    old_ids = release.voters()
    run("kubectl delete pvc/data-store-1 pod/store-1")
    release.check("the loss of a volume", 3)

    # The member that would bootstrap a cluster loses its volume, while the other two have no quorum.
    signal_member("store-1", "STOP")
    run("kubectl delete pvc/data-store-0 pod/store-0")
    eventually("store-0 to wait", lambda: "waits for the listed members" in log_of("store-0"))
    signal_member("store-1", "CONT")
    release.check("the loss of a volume beside a frozen member", 3)
    new_ids = release.voters()
    assert [name for name in sorted(old_ids) if old_ids[name] != new_ids[name]] == ["store-0", "store-1"]


def changes_at_bad_moments() -> None:
    """No change may cost the quorum, so the members that Kubernetes stops must wait for the others."""
    release = store()
    run("kubectl scale statefulset/store --replicas=1")
    eventually("the stops", lambda: sum("deletionTimestamp" in pod["metadata"] for pod in release.pods().values()))
    release.upgrade("--set replicas=3 --force-conflicts")
    release.check("reversing a scale-down at once", 3)

    run("kubectl delete pods store-1 store-2 --wait=false")
    eventually("one to wait", lambda: "the quorum depends on this member" in log_of("store-1") + log_of("store-2"))
    release.check("deleting two pods at once", 3)

    signal_member("store-0", "STOP")
    release.upgrade("--set podAnnotations.restart=once")
    eventually("store-2 to wait", lambda: "the quorum depends on this member" in log_of("store-2"))
    release.writer.wait_for_more()
    signal_member("store-0", "CONT")
    run("kubectl rollout status statefulset/store")
    release.check("a rolling update beside a frozen member", 3)


def scaling_down_while_pods_wait_to_stop() -> None:
    release = store()
    signal_member("store-0", "STOP")
    run("kubectl delete pods store-1 store-2 --wait=false")
    eventually("both to wait", lambda: all("quorum depends on this member" in log_of(f"store-{n}") for n in (1, 2)))
    run("kubectl scale statefulset/store --replicas=1")
    eventually("both to notice", lambda: all("may have to leave" in log_of(f"store-{n}") for n in (1, 2)))
    signal_member("store-0", "CONT")
    release.check("scaling down while two pods wait to stop", 1)
    release.upgrade("--set replicas=3 --force-conflicts")
    release.check("scaling back", 3)


def leaked_ca() -> None:
    release = store()
    release.pause_writes()
    sh("cp store-root/tls.crt leaked.pem; cp store-root/tls.key leaked.key")
    assert accepts(release, 2379, "leaked")
    with section("kubernetes.md#tls-certificates") as steps:
        run(steps.take("kubectl delete secret"))
    global running
    running = Release("store")
    running.resume_writes(release.writer)
    running.check("replacing the CA", 3)
    assert not accepts(running, 2379, "leaked")


def lost_quorum() -> None:
    release = store()
    with section("kubernetes.md#recover-from-quorum-loss") as steps:
        recover = steps.take("kubectl exec -it")
        assert "nothing to recover" in start_typing(recover, has_terminal=True).ends(1)
        # Running members would wait for each other when their pods are deleted, and keep the quorum.
        lost = "$(pgrep -f '^cairn --name=store-[12] ')"
        wipe = "for pid in $pids; do rm -r /proc/$pid/root/var/lib/cairn/data; done"
        cluster.node_of("store-1").run(f"pids={lost}; kill -STOP $pids; {wipe}; kill -KILL $pids")
        run(steps.take("kubectl delete"))
        eventually("the new pods", lambda: all("waits for the listed members" in log_of(f"store-{n}") for n in (1, 2)))
        release.clusters_max += 1
        job = start_typing(recover, has_terminal=True)
        job.answer(r"Go on\?", "y")
        job.ends_as_printed()
        release.check("the recovery from one volume", 3)
        verify_status(steps.take("kubectl rollout"))


def old_volumes_after_a_recovery() -> None:
    """The operator skips the deletion of the old PVCs, and then the recovered member hangs."""
    release = store()
    release.pause_writes()
    run("kubectl scale statefulset/store --replicas=0")
    eventually("the stops", lambda: not release.pods())
    release.upgrade("--set replicas=1 --force-conflicts")
    recover = "kubectl exec store-0 -- cairnctl recover /var/lib/cairn/data --in-place --force --yes"
    eventually("the recovery", lambda: "Recovered" in sh(recover, None))
    release.clusters_max += 1
    release.resume_writes(release.writer)
    release.check("the recovery of the first volume", 1)

    release.pause_writes()
    release.upgrade("--set replicas=3")
    eventually("the old cluster", lambda: all("ready to serve" in log_of(f"store-{n}") for n in (1, 2)))
    eventually("the conflict", lambda: not release.ready_pods())
    signal_member("store-0", "STOP")
    files = "--cacert store-root/ca.crt --cert store-root/tls.crt --key store-root/tls.key"
    for pod in "store-1", "store-2":
        says(f"curl -s -m30 {files} https://{release.host_of(pod)}:2379/readyz", "recovered after this one")
    signal_member("store-0", "CONT")
    for number in range(3):
        run(f"kubectl exec store-0 -- cairnctl put /direct/{number} v")
    run("kubectl delete pvc/data-store-1 pvc/data-store-2 pod/store-1 pod/store-2")
    release.resume_writes(release.writer)
    release.check("deleting the old volumes", 3)
    assert len(sh(f"{release.client} get /direct/ --prefix --keys-only").split()) == 3


def power_failure() -> None:
    release = store()
    node = cluster.node_of("store-0")
    before = {pod["status"]["containerStatuses"][0]["containerID"] for pod in release.pods().values()}
    # The kubelet may never restart a pod that it has created just before. Later writes of the members stay unsynced.
    node.run("sync")
    synced = len(release.writer.acknowledged)
    eventually("more writes", lambda: len(release.writer.acknowledged) > synced + 3)
    node.cut_power()
    node.power_on()
    cluster.wait_until_ready(node)
    eventually(
        "new containers",
        lambda: (
            not any(pod["status"]["containerStatuses"][0]["containerID"] in before for pod in release.pods().values())
        ),
    )
    release.check("a power failure of the node", 3)


def authentication() -> None:
    release = store()
    with section("kubernetes.md#enable-authentication-and-rbac") as steps:
        run(steps.take("helm upgrade"), {"auth.enabled=true": "auth.enabled=true,console=true"})
        run(steps.take("kubectl exec"))
        run(steps.take("mkdir"))
    sh("mv certs shop")
    shop = "cairnctl --endpoints=store.default.svc:2379 --cacert=shop/ca.pem --cert=shop/shop.pem --key=shop/shop.key"
    says(f"{shop} put /shop/cart full", "OK")
    assert "permission denied" in sh(f"{shop} put /other full", None)
    release.check("enabling authentication", 3)
    files = "--cacert store-root/ca.crt --cert store-root/tls.crt --key store-root/tls.key"
    says(f"curl -sL {files} https://store.default.svc:2379/console", "<html")


def an_empty_cluster_has_authentication() -> None:
    remove_store()
    run(f"helm install store {CHART} --set replicas=1")
    for step in "installing one replica", "giving up the only volume":
        release = Release("store")
        release.check(step, 1)
        says(f"{release.client} auth status", "Status: true")
        release.pause_writes()
        run("kubectl delete pvc/data-store-0 pod/store-0")
        eventually("store-0 to wait", lambda: "kubectl delete configmap store-cairn-record" in log_of("store-0"))
        assert not release.ready_pods()
        run("kubectl delete configmap store-cairn-record")
    remove("store")


def backup_and_restore() -> None:
    start_s3()
    release = store()
    with section("kubernetes.md#back-up-to-s3") as steps:
        run(steps.take("kubectl create"))
        run(steps.take("helm upgrade"), {"BUCKET/PREFIX": "backups/plain"})
        eventually("the first upload", lambda: "Line" in sh(f"{S3_CLIENT} backup list s3://backups/plain", None))
        run(steps.take("kubectl exec"), {"BUCKET/PREFIX": "backups/plain"})

    encryption = f"backup.unencrypted=false,backup.recipients={{{RECIPIENT}}}"
    release.upgrade(f"--set 'backup.target=s3://backups/secret,{encryption}'")
    good = release.revision()
    console = fetch("statefulset store")["spec"]["template"]["spec"]["containers"][0]["command"].count(
        "--enable-console"
    )
    reset = f"helm upgrade store {CHART} --set replicas=3,console={'true' if console else 'false'}"
    assert "would delete the running backup" in run(reset, status=1)
    run(f"{reset},backup.target=none")
    assert not sh("kubectl get deployment/store-backup --output=name --ignore-not-found")
    with section("kubernetes.md#configure-the-chart") as steps:
        run(steps.take("helm get values"), {"REVISION": good, "replicas=N": "replicas=3"})
    run("kubectl rollout status deployment/store-backup")
    release.check("the backup", 3)

    release.pause_writes()
    Path("key.txt").write_text(IDENTITY)
    revision = json.loads(sh(f"{release.client} put last write --write-out=json"))["header"]["revision"]
    trial = f"{S3_CLIENT} restore s3://backups/secret --identity-file=key.txt --to={revision} --snapshot=trial.db"
    eventually("the backup of the last write", lambda: sh(f"{trial} && echo done", None).endswith("done"))
    restore(release.writer)


def restore(writer: ServiceWriter) -> None:
    with section("kubernetes.md#restore-from-a-backup") as steps:
        run(steps.take("helm get values"))
        remove_store()
        run(steps.take("kubectl create secret"))
        first = steps.take("helm install")
        again = Block(first.commands.replace("helm install", "helm upgrade --install"))
        targets = {"BUCKET/PREFIX": "backups/secret", "BUCKET/NEW-PREFIX": "backups/restored"}
        with_key = targets | {"--values": "--set restore.identitySecret=backup-key --values"}

        # The operator forgets the identity, and then repeats the command without the steps for a failed restore.
        run(first, targets, 1)
        assert "of an earlier attempt" in run(again, with_key, 1)
        assert not sh("kubectl get statefulsets --output=name")
        assert "identity" in run(steps.take("kubectl logs"))
        run(again, with_key)
        restored = Release("restored")
        restored.resume_writes(writer)
        restored.check("a failed and a repeated restore", 3)
        verify_status(steps.take("kubectl exec"))
    run(again, with_key)
    restored.check("repeating a finished restore", 3)

    restored.pause_writes()
    uninstall("restored")
    assert "needs new volumes" in run(first, with_key, 1)
    remove("restored")
    run(f"helm install restored {CHART} --set replicas=1,restore.from=s3://backups/secret --no-hooks")
    eventually("a member without data to wait", lambda: "--initial-cluster-state is existing" in log_of("restored-0"))
    assert not restored.ready_pods()
    remove("restored")


def applied_templates() -> None:
    remove_store()
    apply = f"helm template applied {CHART} --set replicas=N | kubectl apply --filename=-"
    run(apply, {"=N": "=3"})
    release = Release("applied")
    release.check("applying a template of 3", 3)
    run(apply, {"=N": "=1"})
    release.check("applying a template of 1", 1)
    release.remove()


def issue(file: str, common_name: str, *dns_names: str) -> None:
    """Issues a certificate with cert-manager's default usages, which fit both ends of a connection."""
    names = ",".join(f"DNS:{name}" for name in dns_names)
    extensions = f"-addext 'subjectAltName={names}' -addext basicConstraints=CA:FALSE"
    files = f"-CA ca.pem -CAkey ca.key -keyout {file}.key -out {file}.pem"
    sh(f"cd own; openssl req -x509 {NEW_KEY} -days 365 -subj /CN={common_name} {extensions} {files}")


def install_with_own_secrets(chart: str) -> Release:
    remove_store()
    sh(f"mkdir -p own; cd own; openssl req -x509 {NEW_KEY} -days 3650 -subj /CN=own-ca -keyout ca.key -out ca.pem")
    issue("server", "server", "store.default.svc", "*.store-peers.default.svc", "localhost")
    issue("peer", "peer", "*.store-peers.default.svc")
    issue("root", "root", "root.store.default.svc")
    for kind in "server", "peer", "root":
        files = f"--from-file={{ca.crt=own/ca.pem,tls.crt=own/{kind}.pem,tls.key=own/{kind}.key}}"
        sh(f"kubectl create secret generic store-{kind} {files}")
    run(f"helm install store {chart} --set certManager.enabled=false")
    release = Release("store")
    release.check(f"installing {chart} with own secrets", 3)
    return release


def upgrade() -> None:
    cluster.import_image(derive_image(IMAGE, "0.4.0", RELEASED_DIR))
    archive = f"archive --prefix=cairn/ {COMMIT_0_4_0}:tools/dist/helm/cairn"
    sh(f"git -c safe.directory='*' -C {ROOT} {archive} | gzip >cairn-chart-0.4.0.tar.gz")
    release = install_with_own_secrets("cairn-chart-0.4.0.tar.gz")
    members = release.voters()
    with section("upgrading.md#upgrade-the-helm-chart") as steps:
        run(steps.take("helm upgrade"))
        status = verify_status(steps.take("kubectl rollout"))
    assert "0.5.0" in status and "0.4.0" not in status, status
    release.check("the upgrade from 0.4.0", 3)
    assert release.voters() == members
    scale(release, 1)
    release.remove()


def shared_issuer() -> None:
    """The API server stores cert-manager's objects, but the secrets are made here."""
    release = install_with_own_secrets(CHART)
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": "cert-manager.io",
        "scope": "Namespaced",
        "names": {"kind": "Certificate", "plural": "certificates"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    kind = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
    definition = kind | {"metadata": {"name": "certificates.cert-manager.io"}, "spec": spec}
    Path("definition.json").write_text(json.dumps(definition))
    sh("kubectl create -f definition.json; kubectl wait --for=condition=Established -f definition.json")
    issue("shop", "shop", "shop.other.svc")
    issue("other-root", "root", "root.store.other.svc")
    issue("other-peer", "peer", "*.store-peers.other.svc")
    assert accepts(release, 2379, "own/shop") and accepts(release, 2380, "own/other-peer"), "only names keep these out"

    def restart_with(flags: str) -> None:
        release.upgrade(f"--set {flags}")
        run("kubectl rollout status statefulset/store")
        release.check(flags.rpartition(",")[2], 3)

    restart_with("certManager.enabled=true,certManager.issuerRef.name=shared,tls.clientMatch=commonName")
    assert accepts(release, 2379, "own/root") and accepts(release, 2380, "own/peer")
    assert not any(accepts(release, port, f"own/{file}") for port in (2379, 2380) for file in ("shop", "other-peer"))
    restart_with("tls.clientNames[0]=shop.other.svc,tls.clientMatch=dnsName")
    assert accepts(release, 2379, "own/shop")
    assert not any(accepts(release, port, "own/other-root") for port in (2379, 2380))
    release.remove()
    sh("kubectl delete -f definition.json")


def plain_manifests() -> None:
    start_s3()
    remove_store()
    sh(f"cp -r {ROOT}/tools/dist/kubernetes/* .")
    with section("kubernetes.md#deploy-a-statefulset-without-helm") as steps:
        run(steps.take("kubectl create namespace"))
        run(steps.take("kubectl apply"))
    files = "--cacert=certs/ca.pem --cert=certs/root.pem --key=certs/root.key"
    client = f"cairnctl {files} --endpoints=https://cairn.store.svc:2379"
    writer = ServiceWriter(client)
    sh("(cat s3.env; echo TARGET=s3://backups/manifests) >backup.env")
    sh("sed -i 's/^\\( *\\)- --continuous$/&\\n\\1- --unencrypted/' backup.yaml")
    with section("backups.md#run-the-backup-on-kubernetes") as steps:
        run(steps.take("kubectl -n store create"))
    eventually("the first upload", lambda: "Line" in sh(f"{S3_CLIENT} backup list s3://backups/manifests", None))
    writer.wait_for_more()
    writer.stop()
    sh(f"env $(cat s3.env) {client} backup verify s3://backups/manifests")
    print(f"the plain manifests have all {writer.check(client)} acknowledged writes")
    run("kubectl delete namespace store; rm -r certs")


SCENES: list[Callable[[], None]] = [
    install,
    scaling,
    rollback,
    scaling_down_with_another_account,
    old_volumes,
    first_volume_lost_while_shrinking,
    lost_volumes,
    changes_at_bad_moments,
    scaling_down_while_pods_wait_to_stop,
    leaked_ca,
    lost_quorum,
    old_volumes_after_a_recovery,
    power_failure,
    authentication,
    backup_and_restore,
    an_empty_cluster_has_authentication,
    applied_templates,
    upgrade,
    shared_issuer,
    plain_manifests,
]


def print_state() -> None:
    """The cluster ends with this program, so a failure must bring its own evidence."""
    print(sh("kubectl get pods,pvc,jobs --all-namespaces; kubectl events --types=Warning | tail -n 20", None))
    for pod in sh("kubectl get pods --output=name", None).split():
        print(f"\n{pod}:\n{sh(f'kubectl logs {pod} --tail=25 --request-timeout=20s', None)}")


by_name = {scene.__name__: scene for scene in SCENES}
chosen = [by_name[name] for name in CHOSEN] or SCENES
sh(f"ln -s {CAIRN} bin/cairn; ln -s {CAIRNCTL} bin/cairnctl; ln -s {PACKED_CHART} {CHART}")
cluster = KubernetesCluster(CAIRN, KUBERNETES, TOOLS, HELM, GUEST)
cluster.import_image(derive_image(IMAGE, "0.5.0"))
sh("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
for scene in chosen:
    print(f"== {scene.__name__}")
    try:
        scene()
    except Exception:
        print_state()
        raise
