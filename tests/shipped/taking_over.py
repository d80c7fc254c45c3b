# SPDX-License-Identifier: Apache-2.0
"""Replaces the program of three members of etcd, one at a time, under a real kube-apiserver. Then goes back.

Owns      the members with their TLS and 1 GB of data, the writers, and a watch of the API server.
Holds     no acknowledged write is lost, and the watch sees each event once and in order. The takeover pauses writes
          for under 3 s, and never ends the watch.
Never     restarts the API server, or changes a flag of a member.
"""

import base64
import contextlib
import itertools
import json
import os
import ssl
import subprocess
import sys
import threading
import time
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

from apiserver import CURL, ApiServer
from support import get, says, sh, start, stop, until

CAIRN, CAIRNCTL, ETCD, KUBERNETES = sys.argv[1:]
ADDRESSES = [f"127.0.1.{number + 1}" for number in range(3)]
ENDPOINTS = ",".join(f"https://{address}:2379" for address in ADDRESSES)
CLIENT = f"{CAIRNCTL} --cacert=certs/ca.pem --cert=certs/client.pem --key=certs/client.key --endpoints={ENDPOINTS}"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
DATA_BYTES = 10**9
VALUE_BYTES = 16 << 10
TXN_PUTS = 64
WRITERS = 4
WRITES_PER_STEP = 200
PAUSE_S_MAX = 3

# The time of each acknowledgement, by the name of the object.
acknowledged: dict[str, float] = {}
ends = threading.Event()


def run_member(program: str, number: int) -> "subprocess.Popen[bytes]":
    address = ADDRESSES[number]
    cluster = ",".join(f"m{at}=https://{each}:2380" for at, each in enumerate(ADDRESSES))
    flags = f"--name=m{number} --data-dir=m{number} --initial-cluster={cluster} --snapshot-count=10000"
    flags += f" --listen-client-urls=https://{address}:2379 --advertise-client-urls=https://{address}:2379"
    flags += f" --listen-peer-urls=https://{address}:2380 --initial-advertise-peer-urls=https://{address}:2380"
    flags += f" --listen-metrics-urls=http://{address}:2381 --quota-backend-bytes={4 << 30}"
    for prefix in "--", "--peer-":
        flags += f" {prefix}client-cert-auth {prefix}trusted-ca-file=certs/ca.pem"
        flags += f" {prefix}cert-file=certs/peer.pem {prefix}key-file=certs/peer.key"
    return start(f"{program} {flags}", f"m{number}")


def fill() -> None:
    def put(number: int) -> str:
        return f"put /ballast/{number:06} {base64.b64encode(os.urandom(VALUE_BYTES * 3 // 4)).decode()}\n"

    for first in range(0, DATA_BYTES // VALUE_BYTES, TXN_PUTS):
        Path("txn").write_text(f"\n{''.join(map(put, range(first, first + TXN_PUTS)))}\n\n")
        says(f"{CLIENT} --command-timeout=60s txn <txn", "SUCCESS")


def write_without_end(writer: int) -> None:
    """Never repeats a request: one that fails may or may not have made its object."""
    connection = HTTPSConnection("127.0.0.1", 6443, context=ssl._create_unverified_context(), timeout=70)
    headers = {"Authorization": "Bearer test", "Content-Type": "application/json"}
    for number in itertools.count():
        if ends.wait(0.04):
            return
        name = f"map-{writer}-{number}"
        with contextlib.suppress(OSError, HTTPException):
            connection.request("POST", CONFIG_MAPS, json.dumps({"metadata": {"name": name}}), headers)
            response = connection.getresponse()
            response.read()
            if response.status == 201:
                acknowledged[name] = time.monotonic()
            continue
        connection.close()


def wait_for_writes() -> None:
    count = len(acknowledged)
    until("more writes", lambda: len(acknowledged) > count + WRITES_PER_STEP)


def watched() -> list[str]:
    """Returns the names of the events. Each must be a creation."""
    events = [json.loads(line) for line in Path("watch.log").read_text().split("\n")[:-1]]
    assert all(event["type"] == "ADDED" for event in events), events[-1]
    return [event["object"]["metadata"]["name"] for event in events]


def has_listed_again() -> bool:
    """kube-apiserver retries a watch after `no leader` for 30 s from the first such error, and counts later errors as
    the same outage until a minute has passed without one. Then it lists again, and ends the watches of its clients."""
    lines = Path("apiserver.log").read_text().splitlines()
    return any('reflector="storage/cacher.go:/configmaps"' in line and "no leader" in line for line in lines)


def replayed(count: int) -> list[str]:
    """Watches the store from the revision of the first watch, and returns the names of at least `count` events."""
    prefix = "/registry/configmaps/default/"
    replay = start(f"{CLIENT} watch {prefix} --prefix --rev={int(revision) + 1} -w json", "replay")

    def names() -> list[str]:
        responses = map(json.loads, Path("replay.log").read_text().split("\n")[:-1])
        keys = (event["kv"]["key"] for response in responses for event in response["Events"])
        return [base64.b64decode(key).decode().removeprefix(prefix) for key in keys]

    until("the history", lambda: len(names()) >= count)
    stop(replay)
    return names()


def ballast() -> str:
    return sh(f"{CLIENT} --command-timeout=100s get /ballast/ --prefix --print-value-only | sha256sum")


def assert_equal_hashes() -> None:
    hashes = json.loads(sh(f"{CLIENT} --command-timeout=100s endpoint hashkv --rev={revision} -w json"))
    assert len(hashes) == 3 and len({each["HashKV"]["hash"] for each in hashes}) == 1, hashes


def longest_pause(since: float) -> tuple[float, float]:
    """Returns the length of the longest time without an acknowledged write, and its start."""
    times = sorted(moment - since for moment in list(acknowledged.values()) if moment > since - 1)
    return max((later - earlier, earlier) for earlier, later in itertools.pairwise(times))


sh(f"{CAIRN} cert init; {CAIRN} cert issue peer peer --hosts={','.join(ADDRESSES)},127.0.0.1")
sh(f"{CAIRN} cert issue client client")
members = [run_member(ETCD, number) for number in range(3)]
for each in ADDRESSES:
    until("etcd", lambda: get(f"http://{each}:2381/health"))  # noqa: B023
fill()
before = ballast()
server = ApiServer(f"{KUBERNETES}/kube-apiserver", ENDPOINTS, "certs")
until("the namespace", lambda: '"Active"' in sh(f"{CURL}/api/v1/namespaces/default"))
revision = json.loads(sh(f"{CURL}{CONFIG_MAPS}"))["metadata"]["resourceVersion"]
watch = start(f"{CURL}'{CONFIG_MAPS}?watch=true&resourceVersion={revision}' -N -m1000", "watch")
threads = [threading.Thread(target=write_without_end, args=[number], daemon=True) for number in range(WRITERS)]
for thread in threads:
    thread.start()
wait_for_writes()
began = time.monotonic()
for number, each in enumerate(ADDRESSES):
    stopping = time.monotonic()
    if number < 2:
        stop(members[number])
    else:
        # As the manual says. Without a quorum, a graceful stop would wait until its requests have timed out.
        members[number].kill()
        members[number].wait()
    started = time.monotonic()
    members[number] = run_member(CAIRN, number)
    until("readiness", lambda: get(f"http://{each}:2381/readyz"))  # noqa: B023
    print(f"m{number}: at {stopping - began:.1f} s etcd took {started - stopping:.1f} s to stop,", end=" ")
    print(f"and Cairn {time.monotonic() - started:.1f} s to be ready")
    if number != 1:
        wait_for_writes()
pause, at = longest_pause(began)
says("ls m?/member/CAIRN | wc -l", "3")
assert_equal_hashes()
assert ballast() == before
taken_over = set(acknowledged)
until("the events of the takeover", lambda: watch.poll() is not None or taken_over <= set(watched()))
assert watch.poll() is None, sh("grep cacher.go apiserver.log", None)

going_back = time.monotonic()
print(sh(f"{CLIENT} migrate to-etcd back"))
print(f"the command took {time.monotonic() - going_back:.1f} s")
for process in members:
    stop(process)
sh("rm -r m0 m1 m2; mv back/* .")
members = [run_member(ETCD, number) for number in range(3)]
wait_for_writes()
ends.set()
for thread in threads:
    thread.join()

objects = [item["metadata"] for item in json.loads(sh(f"{CURL}{CONFIG_MAPS}"))["items"]]
created = [each["name"] for each in sorted(objects, key=lambda each: int(each["resourceVersion"]))]
stored = set(created)
in_store = {
    key.rpartition("/")[2] for key in sh(f"{CLIENT} get /registry/configmaps/default/ --prefix --keys-only").split()
}
assert acknowledged.keys() <= stored and stored == in_store, (acknowledged.keys() - stored, stored ^ in_store)
assert replayed(len(created)) == created
# The way back loses the quorum, and etcd's own stops during the takeover may already have caused a first `no leader`.
until("all events", lambda: watch.poll() is not None or len(watched()) >= len(created))
seen = watched()
assert seen == created[: len(seen)]
if watch.poll() is None:
    assert seen == created
else:
    assert has_listed_again(), sh("grep cacher.go apiserver.log", None)
assert server.process.poll() is None
assert ballast() == before
assert_equal_hashes()
print(f"{sh(f'{ETCD} --version').splitlines()[0]}: {len(acknowledged)} acknowledged writes are stored,", end=" ")
print(f"and the longest pause of the takeover took {pause:.2f} s, at {at:.1f} s")
print(f"one watch saw {len(seen)} of {len(created)} objects, each once and in order")
print(f"on the way back, writes paused for {longest_pause(going_back)[0]:.1f} s")
assert pause < PAUSE_S_MAX
