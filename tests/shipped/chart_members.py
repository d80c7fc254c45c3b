# SPDX-License-Identifier: Apache-2.0
"""Runs the chart's members as plain processes, with the command, the variables and the Role that Helm has installed.

Owns      a directory for each volume, a loopback address for each pod, and the files of their service account.
Never     runs a kubelet or a controller: manual_kubernetes.py does.
"""

import json
import shlex
import subprocess
from pathlib import Path

from apiserver import CURL
from chart_releases import Release, create
from support import says, sh, start, until

ACCOUNT_DIR = "/var/run/secrets/kubernetes.io/serviceaccount"


class Pods:
    """The members of a release whose volumes are empty."""

    def __init__(self, release: Release, cairn: str, cairnctl: str, replicas: int, flags: str = "") -> None:
        self.release, self.cairn, self.cairnctl = release, cairn, cairnctl
        self.dir = release.namespace
        self.domain = f"store-peers.{release.namespace}.svc"
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        release.apply(f"--set replicas={replicas},certManager.enabled=false {flags}")
        sh(f"mkdir -p {self.dir}/{{members,server,peer}}")
        Path(self.dir, "members/members").write_text(release.get("configmaps", "store-members")["data"]["members"])
        with Path("hosts").open("a") as hosts:
            hosts.writelines(f"127.0.1.{10 + n} store-{n}.{self.domain}\n" for n in range(7))
        self.issue_certificates()
        self.mount_token()

    def issue_certificates(self) -> None:
        hosts = f"--hosts='*.{self.domain}'"
        sh(f"cd {self.dir}; {self.cairn} cert init")
        for subject in f"server server {hosts}", f"peer peer {hosts}", "client root", "client shop":
            sh(f"cd {self.dir}; {self.cairn} cert issue {subject}")
        for kind in "server", "peer":
            for source, target in ("ca.pem", "ca.crt"), (f"{kind}.pem", "tls.crt"), (f"{kind}.key", "tls.key"):
                sh(f"cd {self.dir}; cp certs/{source} {kind}/{target}")

    def mount_token(self) -> None:
        accounts = self.release.path("serviceaccounts")
        create(accounts, {"metadata": {"name": "default"}})
        response = json.loads(sh(f"{CURL}/{accounts}/default/token --fail-with-body --json '{{}}'"))
        Path(ACCOUNT_DIR, "token").write_text(response["status"]["token"])
        Path(ACCOUNT_DIR, "namespace").write_text(self.release.namespace)

    def volume(self, number: int) -> str:
        return f"{self.dir}/volume-{number}"

    def start(self, *numbers: int) -> None:
        [container] = self.release.pod()["containers"]
        variables = [f"{each['name']}={each['value']}" for each in container["env"] if "value" in each]
        variables += ["KUBERNETES_SERVICE_HOST=127.0.0.1", "KUBERNETES_SERVICE_PORT=6443"]
        for number in numbers:
            line = shlex.join(["env", *variables, self.cairn, *container["command"][1:], "--bcrypt-cost=4"])
            line = line.replace("$(POD)", f"store-{number}").replace("0.0.0.0", f"127.0.1.{10 + number}")
            line = line.replace("/var/lib/cairn", self.volume(number)).replace("/etc/cairn", self.dir)
            Path(f"store-{number}.log").write_text("")
            self.processes[number] = start(line, f"store-{number}")

    def kill(self, *numbers: int) -> None:
        for number in numbers:
            process = self.processes.pop(number)
            process.kill()
            process.wait()

    def wait_for_log(self, number: int, text: str) -> None:
        until(text, lambda: text in Path(f"store-{number}.log").read_text())

    def is_ready(self, number: int) -> bool:
        return sh(f"curl -s -m10 http://store-{number}.{self.domain}:2381/readyz", None) == "ok"

    def wait_until_ready(self) -> None:
        until("ready members", lambda: all(map(self.is_ready, self.processes)))

    def client(self, number: int, user: str = "root") -> str:
        certs = f"{self.dir}/certs"
        files = f"--cacert={certs}/ca.pem --cert={certs}/{user}.pem --key={certs}/{user}.key"
        return f"{self.cairnctl} {files} --endpoints=https://store-{number}.{self.domain}:2379"


def a_lone_member_waits_after_the_loss_of_its_volume(release: Release, cairn: str, cairnctl: str) -> None:
    pods = Pods(release, cairn, cairnctl, 1)
    pods.start(0)
    pods.wait_until_ready()
    [owner] = release.get("configmaps", "store-cairn-record")["metadata"]["ownerReferences"]
    assert owner["uid"] == release.get("statefulsets")["metadata"]["uid"], "an uninstall deletes the record"
    pods.kill(0)
    sh(f"rm -r {pods.volume(0)}")
    pods.start(0)
    pods.wait_for_log(0, "kubectl delete configmap store-cairn-record")
    assert not pods.is_ready(0)
    release.delete("configmaps", "store-cairn-record")
    pods.wait_until_ready()
    pods.kill(0)


def a_new_cluster_has_authentication_until_root_disables_it(first: Release, cairn: str, cairnctl: str) -> None:
    pods = Pods(first, cairn, cairnctl, 1)
    pods.start(0)
    pods.wait_until_ready()
    says(f"{pods.client(0, 'shop')} put key value", "permission denied", 1)
    sh(f"{pods.client(0)} user passwd root --interactive=false <<<secret")
    certs = f"{pods.dir}/certs"
    curl = f"curl -s -m30 --cacert {certs}/ca.pem --cert {certs}/shop.pem --key {certs}/shop.key"
    login = json.dumps({"name": "root", "password": "secret"})
    says(f"{curl} https://store-0.{pods.domain}:2379/v3/auth/authenticate --json '{login}'", '"token"')
    sh(f"{pods.client(0)} auth disable")
    pods.kill(0)
    pods.start(0)
    pods.wait_until_ready()
    says(f"{pods.client(0, 'shop')} put key value", "OK")
    pods.kill(0)

    pods = Pods(first.another(), cairn, cairnctl, 1, "--set auth.enabled=false")
    pods.start(0)
    pods.wait_until_ready()
    says(f"{pods.client(0, 'shop')} put key value", "OK")
    pods.kill(0)


def a_member_names_the_permission_that_it_needs_to_bootstrap(release: Release, cairn: str, cairnctl: str) -> None:
    pods = Pods(release, cairn, cairnctl, 1)
    rules = release.get("roles", "store-members")["rules"]
    release.patch("roles", "store-members", {"rules": []})
    pods.start(0)
    for count, rule in enumerate(rules, 1):
        pods.wait_for_log(0, f"403 Forbidden: {rule['resources'][0].removesuffix('/scale')}")
        assert not pods.is_ready(0)
        release.patch("roles", "store-members", {"rules": rules[:count]})
    pods.wait_until_ready()

    # A member with data does not depend on the API server.
    pods.kill(0)
    release.patch("roles", "store-members", {"rules": []})
    pods.start(0)
    pods.wait_until_ready()
    pods.kill(0)


def old_volumes_serve_nobody_while_the_survivor_is_down(release: Release, cairn: str, cairnctl: str) -> None:
    pods = Pods(release, cairn, cairnctl, 3)
    pods.start(0, 1, 2)
    pods.wait_until_ready()
    for number in range(3):
        says(f"{pods.client(number)} put before 1", "OK")
    pods.kill(1, 2)
    for number in 1, 2:
        sh(f"mv {pods.volume(number)} {pods.volume(number)}.old")
    pods.start(1, 2)
    recover = f"{cairnctl} recover {pods.volume(0)}/data --in-place --yes"
    until("the recovery", lambda: "Recovered" in sh(recover, None), interval_s=1)
    pods.wait_until_ready()

    pods.kill(0, 1, 2)
    for number in 1, 2:
        sh(f"rm -r {pods.volume(number)}; mv {pods.volume(number)}.old {pods.volume(number)}")
    pods.start(1, 2)
    for number in 1, 2:
        pods.wait_for_log(number, "ready to serve")
        sh(f"! {pods.client(number)} --command-timeout=2s put lost 1")
        says(f"curl -s -m10 http://store-{number}.{pods.domain}:2381/readyz", "kubectl delete configmap store-cairn-record")
    release.delete("configmaps", "store-cairn-record")
    pods.wait_until_ready()
    assert not sh(f"{pods.client(1)} get lost")
    pods.kill(1, 2)


CHECKS = [
    a_lone_member_waits_after_the_loss_of_its_volume,
    a_new_cluster_has_authentication_until_root_disables_it,
    a_member_names_the_permission_that_it_needs_to_bootstrap,
    old_volumes_serve_nobody_while_the_survivor_is_down,
]


def check_members(helm: str, chart: str, cairn: str, cairnctl: str) -> None:
    sh("cp /etc/hosts .; mount --bind hosts /etc/hosts")
    sh(f"mount -t tmpfs tmpfs /var/run; mkdir -p {ACCOUNT_DIR}; cp apiserver.crt {ACCOUNT_DIR}/ca.crt")
    for check in CHECKS:
        check(Release(helm, chart), cairn, cairnctl)
        print(check.__name__.replace("_", " "))
