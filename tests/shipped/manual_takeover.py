# SPDX-License-Identifier: Apache-2.0
"""The manual's takeover of a real etcd, its undo, the way back, and the conversion to `cairn init`."""

from clusters import (
    HEALTHY,
    HEALTHY_BUT_OPEN,
    bare_machines,
    flags_of,
    join,
    revision,
    start_members,
    stop_members,
    token_in,
)
from reader import Shell
from typist import Fill, section

m1, m2, m3 = cluster = bare_machines(1, 2, 3)
DATA = "--data-dir=/var/lib/etcd"
for shell in cluster:
    # The page's user `etcd` is another name of the user who runs the members.
    shell.run("sudo groupadd -og $(id -g) etcd; sudo useradd -ou $UID -g etcd etcd")
    shell.run("sudo install -d -m 700 -o etcd -g etcd /var/lib/etcd")


def own_flags(shell: Shell) -> Fill:
    return {"ETCD_FLAGS": f"{flags_of(shell, cluster)} {DATA}"}


jobs = start_members("etcd", cluster, DATA)
m1.run("etcdctl put /app/host db1")

with section("replacing.md#the-procedure") as steps:
    rehearsal = steps.take("cairn takeover rehearse")
    for shell in cluster:
        shell.says(rehearsal, "\nGO.", own_flags(shell))
    m1.run(steps.take("etcdctl --endpoints"), {**own_flags(m1), "THIS_MEMBER": m1.host.address + ":2379"})
    m1.run(steps.take("etcdctl --endpoints"), {"THIS_MEMBER": m1.host.address + ":2379"})
    start, readiness = steps.take("cairn ETCD_FLAGS"), steps.take("curl")

    def take_over() -> None:
        for place, shell in enumerate(cluster):
            jobs[place].interrupt()
            jobs[place] = shell.start(start, own_flags(shell))
            shell.until(readiness, "ok\n", {"10.0.0.1": shell.host.address})
        for job in jobs:
            job.prints("takeover from etcd is complete: its files may be removed")
        m1.until("cairnctl status", HEALTHY_BUT_OPEN)
        m3.says("etcdctl get /app/host", "db1")

    take_over()

with section("replacing.md#undo-a-takeover") as steps:
    stop_members(jobs)
    undo = steps.take("cairn takeover undo")
    for job in [shell.start(undo, own_flags(shell)) for shell in cluster]:
        job.prints_its_page()
        job.ends()
    jobs = start_members("etcd", cluster, DATA)
    m1.run("etcdctl endpoint health --cluster")

with section("migrating.md#roll-back-to-etcd") as steps:
    take_over()
    m1.run("etcdctl put /app/host db2")
    m1.run(steps.take("cairnctl migrate to-etcd"), {"46413": revision(m1, "etcdctl")})
    for shell in m2, m3:
        m1.copy_to(shell, "back")
    stop_members(jobs)
    stop, move = steps.take("sudo systemctl disable"), steps.take("sudo mv")
    for shell in cluster:
        shell.run(stop)
        shell.run(move, {"m1": shell.host.name})
    jobs = start_members("etcd", cluster, DATA)
    assert m1.run("etcdctl endpoint status --cluster").count(", true, false") == 1
    m3.says("etcdctl get /app/host", "db2")

with section("recovery.md#convert-a-cluster-to-cairn-init") as steps:
    m1.run("etcdctl put /app/host db1")
    take_over()
    m1.run("etcdctl put /app/port 5432")
    stop_members(jobs)
    for shell in m2, m3:
        shell.run(f"sudo cp -r /var/lib/etcd {shell.host.name}.etcd")
        shell.copy_to(m1, f"{shell.host.name}.etcd")
    output = m1.run(steps.take("sudo cairn init"))
    join(m3, m2.run(steps.take("sudo cairn join"), token_in(output)))
    m1.until("sudo cairnctl status", HEALTHY)
    m3.says("sudo cairnctl get /app/port", "5432")
    m3.run("sudo cairnctl user add app --with-certificate")
    m3.says("sudo cairnctl certificate list", "user app")
