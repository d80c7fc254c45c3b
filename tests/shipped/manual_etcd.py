# SPDX-License-Identifier: Apache-2.0
"""The manual's procedures that move data from a real etcd to Cairn, and back."""

import re

from clusters import HEALTHY_BUT_OPEN, bare_machines, flags_of, join, revision, start_members, stop_members
from reader import Shell, destroy, machines
from typist import Job, section

m1, m2, m3 = old = bare_machines(1, 2, 3)
new = bare_machines(4, 5, 6)
ON_NEW_MACHINES = {f"10.0.0.{number}": shell.host.address for number, shell in enumerate(new, 1)}


def start_on_new_machines(source: Shell) -> list[Job]:
    """Copies m1.etcd to m3.etcd to the other three machines, and starts Cairn on them."""
    jobs = []
    for number, shell in enumerate(new, 1):
        shell.run("rm -rf moved.etcd")
        source.copy_to(shell, f"m{number}.etcd", "moved.etcd")
        jobs.append(shell.start(f"cairn {flags_of(shell, [shell])} --name=m{number} --data-dir=moved.etcd"))
    new[0].until("cairnctl status", HEALTHY_BUT_OPEN)
    new[0].says("cairnctl get /app/host", "db1")
    return jobs


etcds = start_members("etcd", old)
m1.run("etcdctl put /app/host db1")
# Root's home keeps the new directories apart from etcd's.
desk = Shell(m1.host, "root")

with section("migrating.md#migrate-from-an-etcd-snapshot") as steps:
    desk.run(steps.take("etcdctl snapshot save"))
    desk.run(steps.take("CLUSTER="), ON_NEW_MACHINES)
    cairns = start_on_new_machines(desk)

with section("migrating.md#compare-two-clusters") as steps:
    comparison = steps.take("cairnctl migrate verify")
    m1.run(comparison)
    new[0].run("cairnctl put only/in cairn")
    m1.run(comparison, status=7)
    stop_members(cairns)

with section("migrating.md#migrate-from-etcd-data-directories") as steps:
    stop_members(etcds)
    desk.run("rm -r m?.etcd")
    for number, shell in enumerate(old, 1):
        shell.copy_to(desk, f"m{number}.etcd", f"etcd{number}")
    output = desk.run(steps.take("CLUSTER="), ON_NEW_MACHINES)
    assert output.count("nothing: these directories have every answered write") == 3, output
    assert len(set(re.findall(r"new cluster +(\w+)", output))) == 1, output
    cairns = start_on_new_machines(desk)

with section("migrating.md#move-to-etcd-on-other-machines") as steps:
    new[0].run(steps.take("cairnctl snapshot save"))
    restore = steps.take("CLUSTER=")
    for number, shell in enumerate(old, 1):
        shell.run(f"rm -r m{number}.etcd")
        new[0].copy_to(shell, "cairn.db")
        own = {
            "m1.etcd --name m1": f"m{number}.etcd --name m{number}",
            "urls http://10.0.1.1": f"urls http://{shell.host.address}",
        }
        shell.run(restore, {**own, "10.0.1.": m1.host.address[:-1]})
    etcds = start_members("etcd", old)
    m1.run(comparison)
    stop_members(cairns)

with section("migrating.md#live-migration-with-etcds-flags") as steps:
    cairns = start_members("cairn", new)
    replication = m1.start(steps.take("cairnctl migrate live"))
    replication.prints("following")
    replication.interrupt()

with section("migrating.md#resume-or-abort-a-migration") as steps:
    new[0].run("cairnctl put k v", status=1)
    m1.run(steps.take("cairnctl --endpoints"))
    new[0].says("cairnctl put k v; cairnctl get /app/host", "db1")
    stop_members(cairns)

with section("migrating.md#live-migration-from-a-running-etcd") as steps:
    stop_members(etcds)
    destroy(*new)
    new = machines(4, 5, 6)
    m1.run("cairn cert init; cairn cert issue client app")
    m1.run("cairn cert issue peer etcd --hosts=etcd1,etcd2,etcd3,10.0.0.1,10.0.0.2,10.0.0.3")
    for shell in m2, m3:
        m1.copy_to(shell, "certs")
    tls = "--cert-file=certs/etcd.pem --key-file=certs/etcd.key --trusted-ca-file=certs/ca.pem --client-cert-auth"
    etcds = start_members("etcd", old, tls, "https")
    first, second = Shell(new[0].host, "root"), Shell(new[0].host, "root")
    for ours, theirs in ("ca.pem", "etcd-ca.pem"), ("app.pem", "etcd-client.pem"), ("app.key", "etcd-client.key"):
        m1.copy_to(first, f"certs/{ours}", theirs)
    last = {"46413": revision(m1, "etcdctl")}
    replication = first.start(steps.take("cairn init"), last)
    replication.prints_its_page()
    join(new[2], join(new[1], replication.output()))
    second.run(steps.take("cairnctl user add"), {"NAME": "app"})
    second.run(steps.take("cairnctl migrate live"), last)
    replication.ends()
    m1.run("etcdctl put k v", status=1)
    new[2].says("sudo cairnctl put k v; sudo cairnctl get /app/host", "db1")
