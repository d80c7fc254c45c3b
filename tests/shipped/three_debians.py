# SPDX-License-Identifier: Apache-2.0
"""The README's first screen: three machines with the package become a secure cluster, with one command on each.

Owns      their networks. The arguments are Debian, the package, etcd's etcdctl and, in a full run, kube-apiserver.
Holds     each machine types the line that the one before has printed.
Never     fails for a time: it prints whether the goal is met.
"""

import contextlib
import os
import sys
import time
from collections.abc import Callable

from apiserver import ApiServer
from support import says, sh
from systems import booted

DEBIAN, PACKAGE, ETCDCTL, *APISERVER = sys.argv[1:]
# These addresses are reserved for tests.
ADDRESSES = [f"198.18.0.{number}" for number in (1, 2, 3)]
ENDPOINTS = ",".join(f"https://{address}:2379" for address in ADDRESSES)
NETWORK_DELAY_S = 13
CERTS = "m3/root/srv/kubernetes.certs"


def install(stack: contextlib.ExitStack, number: int, address: str) -> Callable[[str], str]:
    network = f"{os.getcwd()}/net{number}"
    sh(f"touch {network}; unshare --net={network} true")
    sh(f"ip link add v{number} master lan up type veth peer name eth0 netns {network}")
    sh(f"nsenter --net={network} sh -ec 'ip address add {address}/24 dev eth0; ip link set eth0 up; ip link set lo up'")
    inside = stack.enter_context(booted(DEBIAN, f"m{number}", network))
    sh(f"cp {PACKAGE} m{number}/root/srv")
    sh(inside(f"hostname m{number}; apt install /srv/*.deb"))
    return inside


def delay_network(inside: Callable[[str], str]) -> None:
    """As on a machine that still boots, the member's start then waits longer than a process usually takes to appear."""
    unit = "--property=Type=oneshot --property=Before=cairn.service --no-block"
    sh(inside(f"systemd-run {unit} sleep {NETWORK_DELAY_S}"))


def run_kubernetes(program: str) -> None:
    ApiServer(program, ENDPOINTS, CERTS).create("joined")
    says(machines[0]("cairnctl get /registry/namespaces/joined --keys-only"), "joined")
    print("kube-apiserver has stored a namespace")


sh("ip link add lan up type bridge; ip address add 198.18.0.254/24 dev lan")
with contextlib.ExitStack() as stack:
    machines = [install(stack, number, address) for number, address in enumerate(ADDRESSES, 1)]
    delay_network(machines[0])
    line, began = "sudo cairn init", time.monotonic()
    for inside in machines:
        said = sh(inside(line.removeprefix("sudo ")))
        print(f"$ {line}\n{said}\n")
        line = said.splitlines()[-1].strip()
    took_s = time.monotonic() - began
    print(f"score: three-voters-s {took_s:.1f} <=60 {'ok' if took_s <= 60 else 'miss'}")
    assert "The cluster has 3 voters, and outlives 1 failure." in said
    assert "cairn1-" not in said and "`sudo cairn token`" in said
    says(machines[2]("cairn token --list"), "This member has no tokens.")

    for inside in machines:
        sh(inside("systemctl restart cairn; systemctl is-enabled cairn"))
        says(inside("cairnctl --command-timeout=60s auth status"), "Authentication Status: true")
        sh(inside("journalctl | grep cairn1-"), 1)
        assert sh(inside("stat -c '%U %a' /var/lib/cairn-pki/* | sort -u")) == "cairn 600"
    add = "cd /srv; cairnctl user add kubernetes --with-certificate; cairnctl user grant-role kubernetes root"
    print(sh(machines[2](add)))
    etcdctl = f"{ETCDCTL} --endpoints={ENDPOINTS} --cacert={CERTS}/ca.pem"
    says(f"{etcdctl} --cert={CERTS}/client.pem --key={CERTS}/client.key --command-timeout=60s put k v", "OK")
    sh(f"{etcdctl} --command-timeout=1s get k", 1)
    for program in APISERVER:
        run_kubernetes(program)
