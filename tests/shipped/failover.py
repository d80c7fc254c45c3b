# SPDX-License-Identifier: Apache-2.0
"""Measures one fault in one cluster of Cairn or etcd, and prints the client's result as JSON.

Owns      the members, each with a network namespace and a disk, and the faults. The arguments are the server, cairn,
          cairnctl, the program of tests/clients/failover, a setup and a fault.
Holds     it freezes only file systems on its own loop devices, and thaws them before it ends.
Never     judges the result.
"""

import contextlib
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator

from support import get, sh, start, until

SERVER, CAIRN, CAIRNCTL, CLIENT, SETUP, FAULT = sys.argv[1:]
# These addresses are reserved for tests.
ADDRESSES = [f"198.18.0.{number + 1}" for number in range(5 if SETUP == "five-members" else 3)]
IS_SECURE = SETUP == "mtls-and-auth"
SCHEME = "https" if IS_SECURE else "http"
# A repeated fault lets the member work for this long in between.
RELIEF_S = 0.05
CLIENT_TIME_MAX_S = 60
# A heartbeat fits into such a packet, and an entry of the client does not.
PACKET_BYTES_MAX = 500


class Member:
    def __init__(self, number: int) -> None:
        self.name, self.address = f"m{number}", ADDRESSES[number]
        self.url = f"{SCHEME}://{self.address}:2379"
        name = self.name
        self.enter = f"nsenter --net={name}.net"
        sh(f"touch {name}.net; unshare --net={name}.net true")
        sh(f"ip link add {name} master lan up type veth peer name eth0 netns ./{name}.net")
        for words in f"address add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up":
            sh(f"{self.enter} ip {words}")
        sh(f"truncate -s 1G {name}.image; mkfs.ext4 -q -E lazy_journal_init=1 {name}.image")
        sh(f"mkdir {name}; mount -o loop,noinit_itable {name}.image {name}")
        self.process = start(f"{self.enter} {SERVER} {' '.join(self.flags())}", name)

    def flags(self) -> Iterator[str]:
        peer_url = f"{SCHEME}://{self.address}:2380"
        peers = (f"m{number}={SCHEME}://{address}:2380" for number, address in enumerate(ADDRESSES))
        yield f"--name={self.name} --data-dir={self.name}/data --initial-cluster={','.join(peers)}"
        yield f"--listen-client-urls={self.url} --advertise-client-urls={self.url}"
        yield f"--listen-peer-urls={peer_url} --initial-advertise-peer-urls={peer_url}"
        yield f"--listen-metrics-urls=http://{self.address}:2381"
        for prefix in ["", "peer-"] if IS_SECURE else []:
            yield f"--{prefix}cert-file=certs/member.pem --{prefix}key-file=certs/member.key"
            yield f"--{prefix}trusted-ca-file=certs/ca.pem --{prefix}client-cert-auth"

    def page(self, path: str) -> bytes:
        return get(f"http://{self.address}:2381/{path}")

    def drop_packets(self, peers: list["Member"], condition: str = "") -> None:
        """Drops at the receiver, so that the sender's kernel learns nothing."""
        for sender, receiver in [(self, peer) for peer in peers] + [(peer, self) for peer in peers]:
            rule = f"type filter hook input priority 0; ip saddr {sender.address} {condition} drop;"
            sh(f"{receiver.enter} nft 'table ip fault {{ chain {sender.name} {{ {rule} }}; }}'")


@contextlib.contextmanager
def frozen(disks: list[Member]) -> Iterator[None]:
    with contextlib.ExitStack() as thaw:
        for member in disks:
            sh(f"mountpoint {member.name}; fsfreeze --freeze {member.name}")
            thaw.callback(sh, f"fsfreeze --unfreeze {member.name}")
        yield


@contextlib.contextmanager
def stopped(member: Member) -> Iterator[None]:
    member.process.send_signal(signal.SIGSTOP)
    yield
    member.process.send_signal(signal.SIGCONT)


def repeat(fault: Callable[[], contextlib.AbstractContextManager[None]], seconds: float) -> None:
    end = time.monotonic() + CLIENT_TIME_MAX_S
    while client.poll() is None and time.monotonic() < end:
        with fault(), contextlib.suppress(subprocess.TimeoutExpired):
            client.wait(seconds)
        time.sleep(RELIEF_S)


sh("ip link add lan up type bridge; ip address add 198.18.0.254/24 dev lan")
sh(f"{CAIRN} cert init; {CAIRN} cert issue peer member --hosts={','.join(ADDRESSES)}; {CAIRN} cert issue client root")
members = [Member(number) for number in range(len(ADDRESSES))]
until("the members", lambda: all(member.page("readyz") for member in members))
if IS_SECURE:
    ctl = f"{CAIRNCTL} --endpoints={members[0].url} --cacert=certs/ca.pem --cert=certs/root.pem --key=certs/root.key"
    sh(f"{ctl} user add root --no-password; {ctl} auth enable")
leader, follower, *_ = sorted(members, key=lambda member: b"\netcd_server_is_leader 1" not in member.page("metrics"))
who, _separator, kind = FAULT.partition("-")
sick = follower if who == "follower" else leader
others = [member for member in members if member is not sick]
FAULTS: dict[str, Callable[[], None]] = {
    "killed": sick.process.kill,
    "disk-hangs": lambda: repeat(lambda: frozen([sick]), CLIENT_TIME_MAX_S),
    "disk-stalls": lambda: repeat(lambda: frozen([sick]), 0.6),
    "disks-stall": lambda: repeat(lambda: frozen(members), 1.2),
    "throttled": lambda: repeat(lambda: stopped(sick), 9 * RELIEF_S),
    "link-cut": lambda: sick.drop_packets([leader]),
    "cut-off": lambda: sick.drop_packets(others),
    "wrong-mtu": lambda: sick.drop_packets(others, f"meta length gt {PACKET_BYTES_MAX}"),
}

endpoints = ",".join(member.url for member in ([sick] if SETUP == "one-endpoint" else members))
arguments = [CLIENT, f"--endpoints={endpoints}", f"--certificates={'certs' if IS_SECURE else ''}"]
client = subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True)
assert client.stdout and client.stdout.readline(), "the client did not start"
FAULTS[kind]()
assert client.wait(CLIENT_TIME_MAX_S) == 0, "the client has failed"
print(client.stdout.read().strip())
