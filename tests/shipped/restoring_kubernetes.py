# SPDX-License-Identifier: Apache-2.0
"""kube-apiserver runs on through a point-in-time restore and a lost quorum, in both kinds of cluster.

Owns      the argument after the programs, which is kube-apiserver.
Holds     1. apart from stopping and starting its member, the first machine takes two commands, and each other one;
          2. kube-apiserver is never restarted, and its cache ends up with exactly the objects of the new cluster.
Never     accepts a loss other than `missing-voters`.
"""

import json
import shutil
import subprocess
import sys
import time

from apiserver import CURL, ApiServer
from machines import endpoints_of, three
from support import says, sh, start, stop, until

APISERVER = sys.argv[3]
REFUSAL = "--accept-loss missing-voters"


class InitCluster:
    def __init__(self) -> None:
        self.first, *self.others = self.members = three()
        self.first.add_user("app")
        self.endpoints = endpoints_of(self.members)
        self.certs: str | None = "app.certs"
        self.ctl = f"{self.first.env} cairnctl"

    def restore(self, backup: str, revision: int) -> None:
        for member in self.members:
            member.stop()
        self.first.init(f"--from {backup} --to {revision}")
        self.join_others()

    def lose_quorum(self) -> None:
        for member in self.others:
            member.kill()
            sh(f"rm -r {member.dir} {member.dir}.home")
        recover = self.first.init_line(f"--from {self.first.dir}/data")
        says(recover, REFUSAL, 1)
        sh(f"{recover} {REFUSAL}")
        self.join_others()

    def join_others(self) -> None:
        for member in self.others:
            member.join(self.first)


class FlagsCluster:
    def __init__(self) -> None:
        self.addresses = {f"f{number}": f"127.0.2.{number}" for number in (1, 2, 3)}
        self.endpoints = ",".join(f"http://{address}:2379" for address in self.addresses.values())
        self.certs: str | None = None
        self.ctl = f"cairnctl --endpoints={self.endpoints}"
        self.members: list[subprocess.Popen[bytes]] = []
        self.start_members()

    def identity(self, name: str) -> str:
        peers = ",".join(f"{other}=http://{address}:2380" for other, address in self.addresses.items())
        return f"--name={name} --data-dir={name}.etcd --initial-cluster={peers}"

    def start_members(self) -> None:
        self.members.clear()
        for name, address in self.addresses.items():
            urls = f"--listen-peer-urls=http://{address}:2380 --initial-advertise-peer-urls=http://{address}:2380"
            urls += f" --listen-client-urls=http://{address}:2379 --advertise-client-urls=http://{address}:2379"
            self.members.append(start(f"cairn {self.identity(name)} {urls}", name))
        until("the members", lambda: sh(f"{self.ctl} endpoint health", None).count("is healthy") == len(self.members))

    def restore(self, backup: str, revision: int) -> None:
        for member in self.members:
            stop(member)
        restore = f"cairnctl restore {backup} --to {revision} --initial-cluster-token=restored-{int(time.time())}"
        for name in self.addresses:
            sh(f"{restore} --in-place {self.identity(name)}")
        self.start_members()

    def lose_quorum(self) -> None:
        survivor, *lost = self.members
        for member in lost:
            member.kill()
            member.wait()
        stop(survivor)
        sh("rm -r f2.etcd f3.etcd; cp -a f1.etcd survivor")
        recover = f"cairnctl restore survivor --initial-cluster-token=recovered-{int(time.time())}"
        says(f"{recover} --in-place {self.identity('f1')}", REFUSAL, 1)
        sh(f"{recover} --in-place {self.identity('f1')} {REFUSAL}")
        for name in "f2", "f3":
            sh(f"{recover} {self.identity(name)} {REFUSAL}")
        self.start_members()


def namespaces(query: str = "") -> set[str]:
    """Returns the namespaces that this program has created, or none while kube-apiserver cannot list them."""
    listed = sh(f"{CURL}/api/v1/namespaces{query}", None)
    items = json.loads(listed)["items"] if '"NamespaceList"' in listed else []
    return {name for item in items if (name := item["metadata"]["name"]).startswith("own-")}


def expect(apiserver: ApiServer, kept: set[str], new: str) -> None:
    """With the resource version 0, kube-apiserver answers from its cache, which only a watch keeps current."""
    began = time.monotonic()
    until("the objects in the store", lambda: namespaces() == kept)
    apiserver.create(new)
    until("the objects in the cache", lambda: namespaces("?resourceVersion=0") == kept | {new})
    assert not apiserver.failures, apiserver.failures
    print(f"  after {time.monotonic() - began:.1f} s, kube-apiserver has exactly {sorted(kept | {new})}")


def last_revision(cluster: InitCluster | FlagsCluster) -> int:
    return int(json.loads(sh(f"{cluster.ctl} put mark v -w json"))["header"]["revision"])


def is_saved(backup: str, revision: int) -> bool:
    listed = sh(f"cairnctl backup list {backup} --json 2>/dev/null", None)
    lines = json.loads(listed)["lines"] if listed else []
    return any(span["to_revision"] >= revision for line in lines for span in line["spans"])


def play(cluster: InitCluster | FlagsCluster) -> None:
    print(type(cluster).__name__)
    apiserver = ApiServer(APISERVER, cluster.endpoints, cluster.certs)
    backup = start(f"{cluster.ctl} backup backup --continuous", "backup")
    until("the base", lambda: is_saved("backup", 1))
    apiserver.create("own-kept")
    point = last_revision(cluster)
    apiserver.create("own-mistake")
    sh(f"{CURL}/api/v1/namespaces/own-kept -X DELETE")
    end = last_revision(cluster)
    until("the backup", lambda: is_saved("backup", end))
    stop(backup)

    cluster.restore("backup", point)
    expect(apiserver, {"own-kept"}, "own-restored")
    assert "deletionTimestamp" not in sh(f"{CURL}/api/v1/namespaces/own-kept?resourceVersion=0")

    # A linearizable read on every member shows that the survivor has these objects too.
    sh(f"{cluster.ctl} endpoint health --cluster")
    cluster.lose_quorum()
    expect(apiserver, {"own-kept", "own-restored"}, "own-recovered")
    assert apiserver.process.poll() is None
    apiserver.process.kill()
    apiserver.process.wait()
    shutil.rmtree("backup")


play(InitCluster())
play(FlagsCluster())
