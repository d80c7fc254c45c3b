# SPDX-License-Identifier: Apache-2.0
"""kube-apiserver as a client of a cluster.

Owns      its process, and a user who creates objects without end.
Never     retries a request.
"""

import json
import threading
from pathlib import Path

from support import sh, start, stop, until

CURL = "curl -sk -m60 -H 'Authorization: Bearer test' https://127.0.0.1:6443"


def write_kubeconfig() -> None:
    """Writes the file `kubeconfig`, with which a controller reaches the API server."""
    config = {
        "clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:6443", "insecure-skip-tls-verify": True}}],
        "users": [{"name": "u", "user": {"token": "test"}}],
        "contexts": [{"name": "test", "context": {"cluster": "c", "user": "u"}}],
        "current-context": "test",
    }
    Path("kubeconfig").write_text(json.dumps(config))


class ApiServer:
    def __init__(self, program: str, endpoints: str, certs: str | None = None, flags: str = "") -> None:
        sh("test -e sa.key || openssl genrsa -out sa.key; echo test,admin,1,system:masters >tokens")
        tls = f"--etcd-cafile={certs}/ca.pem --etcd-certfile={certs}/client.pem --etcd-keyfile={certs}/client.key"
        self.process = start(
            f"{program} --etcd-servers={endpoints} {tls if certs else ''}"
            " --service-account-key-file=sa.key --service-account-issuer=test"
            " --service-account-signing-key-file=sa.key --token-auth-file=tokens --cert-dir=. --bind-address=127.0.0.1"
            f" --advertise-address=198.18.0.254 {flags}",
            "apiserver",
        )
        self.created: set[str] = set()
        self.failures: list[str] = []
        self.ends = threading.Event()
        self.thread = threading.Thread(target=self.create_without_end, daemon=True)
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        until("kube-apiserver", lambda: sh(f"{CURL}/readyz", None) == "ok")

    def create(self, name: str) -> None:
        said = sh(f"{CURL}/api/v1/namespaces --json '{json.dumps({'metadata': {'name': name}})}'", None)
        if '"kind": "Namespace"' in said:
            self.created.add(name)
        else:
            self.failures.append(said)

    def create_without_end(self) -> None:
        while not self.ends.wait(0.05):
            self.create(f"load-{len(self.created) + len(self.failures)}")

    def end_load(self) -> None:
        count = len(self.created)
        until("more objects", lambda: len(self.created) > count)
        self.ends.set()
        self.thread.join()
        self.check()

    def check(self) -> None:
        names = {item["metadata"]["name"] for item in json.loads(sh(f"{CURL}/api/v1/namespaces"))["items"]}
        assert not self.failures and self.created <= names, (self.failures, self.created - names)
        print(f"kube-apiserver has its {len(self.created)} namespaces, and no request has failed")

    def stop(self) -> None:
        stop(self.process)
