# SPDX-License-Identifier: Apache-2.0
"""One cluster lives through a seeded sequence of procedures under load, each with a trouble and with slips.

Owns      the sequence and the troubles. The arguments are Debian, the package, etcd, a public key of age, the file of
          its secret key, the seed, and the number of steps, or `half` for every second procedure.
Holds     1. any 14 consecutive seeds with 20 steps have every pair of procedures;
          2. any two consecutive seeds with `half` have each procedure.
Never     judges a step: witness.py does.
"""

import contextlib
import os
import random
import sys
import time
import traceback
from collections.abc import Iterator

import hosts
from hosts import Host
from living import Cluster, note
from procedures import PROCEDURES, clone_machines, revert_disks
from support import sh, until

DEBIAN, PACKAGE, ETCD, RECIPIENT, IDENTITY, SEED, LENGTH = sys.argv[1:]
CLOCK_OFFSETS_S = [-25 * 86_400, -3600, 3600, 20 * 86_400]
TROUBLES = ["none", "none", "power-midway", "slow-link", "clock", "cut-link", "power", "blackout"]
# The short lives have no time for these.
if LENGTH != "half":
    TROUBLES += ["reverted-disks", "clones"]


def sequence(seed: int) -> list[str]:
    names = list(PROCEDURES)
    if LENGTH == "half":
        half = names[seed % 2 :: 2]
        return random.Random(seed).sample(half, len(half))
    # A cycle of de Bruijn has each pair once, and each life goes on where the one before it has ended.
    cycle = []
    for at, name in enumerate(names):
        cycle.append(name)
        for later in names[at + 1 :]:
            cycle += [name, later]
    length = int(LENGTH)
    return [cycle[(seed * (length - 1) + step) % len(cycle)] for step in range(length)]


def steps() -> Iterator[str]:
    yield from sequence(int(SEED))
    # Every rotation that has begun also ends.
    if cluster.is_rotating:
        yield "rotate"


@contextlib.contextmanager
def during(trouble: str) -> Iterator[None]:
    host = cluster.any()
    cluster.trouble = trouble
    if trouble == "slow-link":
        sh(f"tc qdisc add dev {host.name} root tbf rate 2mbit burst 16kb latency 400ms")
    if trouble == "clock":
        host.set_clock(rng.choice(CLOCK_OFFSETS_S))
        # libfaketime shows the step to new commands at once, and to the running member up to two seconds later.
        until("the member's clock", lambda: f"the clock of {host.name} is" in cluster.any().ctl("doctor", None))
        cluster.expect("clock-off")
    yield
    if trouble == "slow-link" and host.home.exists():
        sh(f"tc qdisc delete dev {host.name} root")
    host.set_clock(0)


def afterwards(trouble: str) -> None:
    one, other = rng.sample(cluster.hosts, 2)
    if trouble == "cut-link":
        cluster.expect()
        one.ip(f"route add blackhole {other.address}")
        cluster.expect("link-cut", also=("member-lags", "backup-behind"))
        one.ip(f"route delete blackhole {other.address}")
    if trouble == "power":
        one.cut_power()
        cluster.expect("member-down", also=("backup-behind",))
        one.switch_on()
    if trouble == "blackout":
        for host in cluster.hosts:
            host.cut_power()
        for host in cluster.hosts:
            host.switch_on()
    if trouble == "reverted-disks":
        revert_disks(cluster)
    if trouble == "clones":
        clone_machines(cluster)


def print_logs() -> None:
    print(f"seed {SEED} fails. The terminal ends with:\n{sh('tail -n 60 terminal.log')}")
    for host in cluster.hosts:
        if host.inside:
            print(f"--- {host.name}\n{host.run('journalctl -ocat -u cairn -u cairn-backup -n12 | cut -c-260', None)}")


def end(status: int) -> None:
    """Frees the control groups, which outlive the namespaces. Does not wait for the writer."""
    for host in Host.all:
        host.power.close()
    os._exit(status)


print(f"life of seed {SEED}")
rng = random.Random(int(SEED))
hosts.prepare(DEBIAN, PACKAGE)
sh(f"ln -s ../base/root/usr/bin/cairnctl bin; cp {IDENTITY} srv/age.key; ln -s srv/app.certs .")
cluster = Cluster(rng, RECIPIENT, ETCD)
cluster.check()
for number, name in enumerate(steps(), 1):
    trouble, began = rng.choice(TROUBLES), time.monotonic()
    print(f"step {number} {name} with {trouble}")
    if name != "rotate" and cluster.is_rotating:
        note("a procedure runs during a rotation")
    try:
        with during(trouble):
            PROCEDURES[name](cluster)
        afterwards(trouble)
        cluster.check()
    except (AssertionError, TimeoutError):
        print_logs()
        traceback.print_exc()
        end(1)
    print(f"    {time.monotonic() - began:.0f} s")
witness = cluster.witness
writes = f"{len(witness.acknowledged)} writes are there, {witness.announced_losses} were announced as lost"
print(f"seed {SEED}: {writes}, {witness.failures} failed, {len(witness.revoked)} keys are refused")
end(0)
