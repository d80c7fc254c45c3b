# SPDX-License-Identifier: Apache-2.0
"""Starts a cluster of Cairn or etcd, and makes one of its members sick.

Owns      the members, each with a network namespace and a disk, and the faults. The first arguments of the program
          are the server, cairn, cairnctl, a setup and a fault.
Holds     it freezes only file systems on its own loop devices, and thaws them before it ends.
Never     sends a load, or judges a result.
"""

import contextlib
import os
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from support import get, sh, start, until

SERVER, CAIRN, CAIRNCTL, SETUP, FAULT = sys.argv[1:6]
ROLE, KIND = FAULT.split("-", 1)
# These addresses are reserved for tests.
ADDRESSES = [f"198.18.0.{number + 1}" for number in range(5 if SETUP == "five-members" else 3)]
OWN_ADDRESS = "198.18.0.254"
DEAD_NAME_SERVER = "198.18.0.253"
NAMES = [f"m{number}.cairn.test" for number in range(len(ADDRESSES))]
PEER_HOSTS = NAMES if KIND == "name-server-dead" else ADDRESSES
IS_SECURE = SETUP == "mtls-and-auth"
SCHEME = "https" if IS_SECURE else "http"
PEERS = ",".join(f"m{number}={SCHEME}://{host}:2380" for number, host in enumerate(PEER_HOSTS))
# A repeated fault lets the member work for this long in between.
RELIEF_S = 0.05
FAULT_MAX_S = 600
# A heartbeat fits into such a packet, and an entry of the client does not.
PACKET_BYTES_MAX = 500


class Member:
    def __init__(self, number: int) -> None:
        self.name, self.address = f"m{number}", ADDRESSES[number]
        self.url = f"{SCHEME}://{self.address}:2379"
        self.peer_url = f"{SCHEME}://{PEER_HOSTS[number]}:2380"
        name = self.name
        self.enter = f"nsenter --net={name}.net"
        sh(f"touch {name}.net; unshare --net={name}.net true")
        sh(f"ip link add {name} master lan up type veth peer name eth0 netns ./{name}.net")
        for words in f"address add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up":
            sh(f"{self.enter} ip {words}")
        sh(f"truncate -s 1G disks/{name}; mkfs.ext4 -q -E lazy_journal_init=1 disks/{name}")
        sh(f"mkdir {name}; mount -o loop,noinit_itable disks/{name} {name}")
        sh(f"mkfifo {name}.pipe")
        self.log_reader = start(f"cat <>{name}.pipe", name)
        self.process = self.launch()

    def launch(self) -> "subprocess.Popen[bytes]":
        with open(f"{self.name}.pipe", "wb") as log:
            return subprocess.Popen(f"{self.enter} {SERVER} {' '.join(self.flags())}".split(), stdout=log, stderr=log)

    def flags(self) -> Iterator[str]:
        yield f"--name={self.name} --data-dir={self.name}/data"
        yield "--members-file=members" if SETUP == "members-file" and SERVER == CAIRN else f"--initial-cluster={PEERS}"
        yield f"--listen-client-urls={self.url} --advertise-client-urls={self.url}"
        yield f"--listen-peer-urls={SCHEME}://{self.address}:2380 --initial-advertise-peer-urls={self.peer_url}"
        yield f"--listen-metrics-urls=http://{self.address}:2381"
        for prefix in ["", "peer-"] if IS_SECURE else []:
            yield f"--{prefix}cert-file=certs/member.pem --{prefix}key-file=certs/member.key"
            yield f"--{prefix}trusted-ca-file=certs/ca.pem --{prefix}client-cert-auth"

    def page(self, path: str) -> bytes:
        return get(f"http://{self.address}:2381/{path}")

    def drop_packets(self, peers: list["Member"], condition: str = "") -> None:
        for sender, receiver in [(self, peer) for peer in peers] + [(peer, self) for peer in peers]:
            receiver.drop_packets_from(sender, condition)

    def drop_packets_from(self, sender: "Member", condition: str = "") -> None:
        """Drops at the receiver, so that the sender's kernel learns nothing."""
        rule = f"type filter hook input priority 0; ip saddr {sender.address} {condition} drop;"
        sh(f"{self.enter} nft 'table ip fault {{ chain {sender.name} {{ {rule} }}; }}'")

    def accept_packets(self) -> None:
        sh(f"{self.enter} nft delete table ip fault")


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


def block_log(member: Member) -> None:
    member.log_reader.send_signal(signal.SIGSTOP)
    pipe = os.open(f"{member.name}.pipe", os.O_WRONLY | os.O_NONBLOCK)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(pipe, b"\n" * 64)
    # Both servers log a request that has taken this long.
    with frozen(members):
        time.sleep(0.4)


def name_server(address: str) -> socket.socket:
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((address, 53))
    return server


def serve_names(server: socket.socket) -> None:
    """Answers a query for the IPv4 address of a member, and any other one with no record."""
    records = {}
    for name, address in zip(NAMES, ADDRESSES, strict=True):
        question = b"".join(bytes([len(label)]) + label.encode() for label in name.split(".")) + b"\0\0\1\0\1"
        records[question] = question + struct.pack("!IH", 0, 4) + socket.inet_aton(address)
    while True:
        query, sender = server.recvfrom(1024)
        question = query[12 : query.index(0, 12) + 5]
        record = records.get(question, b"")
        server.sendto(query[:2] + struct.pack("!5H", 0x8180, 1, bool(record), 0, 0) + question + record, sender)


def restart_with_dead_name_server(member: Member) -> None:
    Path("resolv.conf").write_text(f"nameserver {DEAD_NAME_SERVER}\nnameserver {OWN_ADDRESS}\n")
    member.process.kill()
    member.process.wait()
    member.process = member.launch()


def find_leader() -> Member:
    return next(member for member in members if b"\netcd_server_is_leader 1" in member.page("metrics"))


def others_than(member: Member) -> list[Member]:
    return [other for other in members if other is not member]


def suffer(sick: Member, leader: Member, observer: "subprocess.Popen[str]") -> None:
    """Causes the fault, and keeps it up until the observer has ended."""

    def repeat(fault: Callable[[], contextlib.AbstractContextManager[None]], seconds: float) -> None:
        end = time.monotonic() + FAULT_MAX_S
        while observer.poll() is None and time.monotonic() < end:
            with fault(), contextlib.suppress(subprocess.TimeoutExpired):
                observer.wait(seconds)
            time.sleep(RELIEF_S)

    faults: dict[str, Callable[[], None]] = {
        "killed": sick.process.kill,
        "disk-hangs": lambda: repeat(lambda: frozen([sick]), FAULT_MAX_S),
        "disk-stalls": lambda: repeat(lambda: frozen([sick]), 0.6),
        "disks-stall": lambda: repeat(lambda: frozen(members), 1.2),
        "throttled": lambda: repeat(lambda: stopped(sick), 9 * RELIEF_S),
        "link-cut": lambda: sick.drop_packets([leader]),
        "cut-off": lambda: sick.drop_packets(others_than(sick)),
        "wrong-mtu": lambda: sick.drop_packets(others_than(sick), f"meta length gt {PACKET_BYTES_MAX}"),
        "log-unread": lambda: block_log(sick),
        "name-server-dead": lambda: restart_with_dead_name_server(sick),
    }
    faults[KIND]()
    observer.wait(FAULT_MAX_S)


# On one real disk, all members would stall together whenever another program syncs.
sh("mkdir disks; mount -t tmpfs tmpfs disks")
sh("ip link add lan up address 02:00:00:00:00:01 type bridge")
sh(f"ip address add {OWN_ADDRESS}/24 dev lan; ip address add {DEAD_NAME_SERVER}/24 dev lan")
sh(f"echo nameserver {OWN_ADDRESS} >resolv.conf; mount --bind resolv.conf /etc/resolv.conf")
dead_name_server = name_server(DEAD_NAME_SERVER)
threading.Thread(target=serve_names, args=[name_server(OWN_ADDRESS)], daemon=True).start()
sh(f"{CAIRN} cert init; {CAIRN} cert issue client root")
sh(f"{CAIRN} cert issue peer member --hosts={','.join(ADDRESSES + NAMES)}")
Path("members").write_text(PEERS)
members = [Member(number) for number in range(len(ADDRESSES))]
until("the members", lambda: all(member.page("readyz") for member in members))
if IS_SECURE:
    ctl = f"{CAIRNCTL} --endpoints={members[0].url} --cacert=certs/ca.pem --cert=certs/root.pem --key=certs/root.key"
    sh(f"{ctl} user add root --no-password; {ctl} auth enable")
