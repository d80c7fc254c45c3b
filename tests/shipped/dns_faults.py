# SPDX-License-Identifier: Apache-2.0
"""Three members with the chart's host names and flags keep serving while DNS is silent, slow or partly down.

Owns      the members, a DNS server for each, and the clients. The arguments are cairn and the length of a fault in
          seconds.
Holds     each member has the `resolv.conf` of a pod, so a lookup walks through its search list.
Never     runs an API server, so the members file alone decides the number of members.
"""

import base64
import http.client
import json
import os
import socket
import ssl
import struct
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from support import get, sh, start, until

CAIRN = sys.argv[1]
FAULT_S = int(sys.argv[2])
HOSTS = {f"store-{number}.store-peers.test.svc": f"127.0.1.{number + 1}" for number in range(3)}
DEAD_SERVER = "127.0.53.99"
SLOW_QUERY_S = 0.3
IDLE_QUERIES_PER_S_MAX = 5
IDLE_PERIODS_MAX = 3
FAILED_WRITES_SHARE_MAX = 0.01
LEASE_TTL_S = 10
REQUEST_TIMEOUT_S = 5
WRITE_PAUSE_S = 0.1


def bind_dns(address: str) -> socket.socket:
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((address, 53))
    return server


def dns_response(query: bytes) -> bytes:
    """Only the members' full names exist, and they have no IPv6 address."""
    question = query[12 : query.index(0, 12) + 5]
    code, record = 3, b""
    for host, address in HOSTS.items():
        name = b"".join(bytes([len(label)]) + label.encode() for label in f"{host}.cluster.local.".split("."))
        if question[:-4].lower() == name:
            code = 0
            if question[-4:-2] == b"\0\1":
                record = struct.pack("!3HIH", 0xC00C, 1, 1, 5, 4) + socket.inet_aton(address)
    return query[:2] + struct.pack("!5H", 0x8580 | code, 1, bool(record), 0, 0) + question + record


class DnsServer:
    def __init__(self, address: str) -> None:
        self.address = address
        self.queries = 0
        # With `None` it is silent.
        self.delay_s: float | None = 0
        self.socket = bind_dns(address)
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        while True:
            query, sender = self.socket.recvfrom(1500)
            self.queries += 1
            if (delay_s := self.delay_s) is not None:
                threading.Timer(delay_s, self.socket.sendto, [dns_response(query), sender]).start()


class Member:
    def __init__(self, number: int, host: str) -> None:
        self.name, self.host, self.address = f"store-{number}", host, HOSTS[host]
        self.dns = DnsServer(f"127.0.53.{number + 1}")
        self.set_dns_servers([self.dns.address])
        self.process = self.launch()

    def set_dns_servers(self, addresses: list[str]) -> None:
        servers = "".join(f"nameserver {address}\n" for address in addresses)
        search = "search test.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n"
        Path(f"{self.name}.resolv").write_text(servers + search)

    def launch(self) -> "subprocess.Popen[bytes]":
        flags = [
            f"--name={self.name} --data-dir={self.name} --members-file=members --members-statefulset=store",
            f"--listen-client-urls=https://{self.address}:2379 --advertise-client-urls=https://{self.host}:2379",
            f"--listen-peer-urls=https://{self.address}:2380 --initial-advertise-peer-urls=https://{self.host}:2380",
            f"--listen-metrics-urls=http://{self.address}:2381",
            # The clients here use JSON without a password.
            "--enable-auth=false",
            "--peer-cert-allowed-cn=peer --peer-skip-client-san-verification --max-learners=3",
        ]
        for prefix in "", "peer-":
            flags.append(f"--{prefix}cert-file=certs/peer.pem --{prefix}key-file=certs/peer.key")
            flags.append(f"--{prefix}trusted-ca-file=certs/ca.pem --{prefix}client-cert-auth")
        line = f"mount --bind {self.name}.resolv /etc/resolv.conf; exec {CAIRN} {' '.join(flags)}"
        return start(f"unshare --mount sh -ec '{line}'", self.name)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def is_ready(self) -> bool:
        return bool(get(f"http://{self.address}:2381/readyz"))

    def call(self, method: str, **request: object) -> Any:
        """Returns `None` if the call fails."""
        connection = http.client.HTTPSConnection(self.address, 2379, timeout=REQUEST_TIMEOUT_S, context=tls)
        try:
            connection.request("POST", f"/v3/{method}", json.dumps(request))
            response = connection.getresponse()
            return json.load(response) if response.status == 200 else None
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()

    def term(self) -> str:
        return str(self.call("maintenance/status")["raftTerm"])


def write_and_renew(member: Member) -> list[bool]:
    """Returns for each write whether it has succeeded."""
    key = base64.b64encode(member.name.encode()).decode()
    lease = member.call("lease/grant", TTL=LEASE_TTL_S)["ID"]
    results = []
    end = time.monotonic() + FAULT_S
    while time.monotonic() < end:
        results.append(member.call("kv/put", key=key, lease=lease) is not None)
        member.call("lease/keepalive", ID=lease)
        time.sleep(WRITE_PAUSE_S)
    assert member.call("lease/revoke", ID=lease), f"the client of {member.name} has lost its lease"
    return results


def idle_queries_per_s() -> float:
    """Returns the highest rate of any member."""
    before = [member.dns.queries for member in members]
    time.sleep(FAULT_S)
    rates = [(member.dns.queries - count) / FAULT_S for member, count in zip(members, before, strict=True)]
    print(f"idle for {FAULT_S} s: queries per second of each member:", *(f"{rate:.1f}" for rate in rates))
    return max(rates)


def an_idle_member_sends_few_queries() -> None:
    # A short period may still have the lookups of the start.
    assert any(idle_queries_per_s() < IDLE_QUERIES_PER_S_MAX for _ in range(IDLE_PERIODS_MAX))


def clients_do_not_notice(fault: str, delay_s: float | None) -> None:
    terms = [member.term() for member in members]
    for member in members:
        member.dns.delay_s = delay_s
    with ThreadPoolExecutor(len(members)) as clients:
        results = [result for results in clients.map(write_and_renew, members) for result in results]
    for member in members:
        member.dns.delay_s = 0
    new_terms = [member.term() for member in members]
    print(f"{fault} for {FAULT_S} s: {results.count(False)} of {len(results)} writes failed, terms {terms} {new_terms}")
    assert results.count(False) < FAILED_WRITES_SHARE_MAX * len(results)
    assert new_terms == terms


def a_member_returns_with_a_dead_first_server(damage: str, line: str) -> None:
    for member in members:
        member.set_dns_servers([DEAD_SERVER, member.dns.address])
    sick = members[-1]
    sick.kill()
    sh(line)
    began = time.monotonic()
    sick.process = sick.launch()
    until(f"the member with {damage}", sick.is_ready)
    print(f"dead first DNS server: a member with {damage} is ready after {time.monotonic() - began:.1f} s")


sh("echo 'hosts: files dns' >nsswitch.conf; mount --bind nsswitch.conf /etc/nsswitch.conf")
# On a real disk, the members would stall whenever another test syncs.
sh("mkdir memory; mount -t tmpfs tmpfs memory")
os.chdir("memory")
sh(f"{CAIRN} cert init; {CAIRN} cert issue client root")
sh(f"{CAIRN} cert issue peer peer --hosts={','.join([*HOSTS, *HOSTS.values()])}")
tls = ssl.create_default_context(cafile="certs/ca.pem")
tls.load_cert_chain("certs/root.pem", "certs/root.key")
Path("members").write_text("".join(f"{host.split('.')[0]}=https://{host}:2380\n" for host in HOSTS))
dead_server = bind_dns(DEAD_SERVER)
members = [Member(number, host) for number, host in enumerate(HOSTS)]
until("the members", lambda: all(member.is_ready() for member in members))

an_idle_member_sends_few_queries()
clients_do_not_notice("silent DNS", None)
clients_do_not_notice(f"{SLOW_QUERY_S} s for each query", SLOW_QUERY_S)
a_member_returns_with_a_dead_first_server("a corrupt store", "shred --iterations=1 --exact store-2/member/engine.db")
a_member_returns_with_a_dead_first_server("no data", "rm -r store-2")
