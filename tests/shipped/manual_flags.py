# SPDX-License-Identifier: Apache-2.0
"""The manual's procedures for a cluster that is configured with etcd's flags."""

import re
import time

from clusters import HEALTHY_BUT_OPEN, bare_machines, flags_of, start_members, stop_members
from reader import Shell
from typist import Job, section

m1, m2, m3, m4, m5 = bare_machines(1, 2, 3, 4, 5)
jobs = start_members("cairn", [m1, m2, m3])
m1.run("cairnctl put /app/host db1")
PROXY = "etcdctl --endpoints 127.0.0.1:23790 get /app/host"

with section("proxies.md#the-tcp-gateway") as steps:
    proxy = m4.start(steps.take("cairn gateway"))
    m4.until(PROXY, "db1")
    proxy.interrupt()

with section("proxies.md#the-grpc-proxy") as steps:
    proxy = m4.start(steps.take("cairn grpc-proxy"))
    m4.until(PROXY, "db1")
    proxy.interrupt()

with section("cluster.md#replace-a-member") as steps:
    m1.run("cairnctl ctx set main --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379; cairnctl ctx use main")
    replacement = m1.start(steps.take("cairnctl member replace"))
    replacement.prints_its_page()
    flags = replacement.prints(r"empty data directory with: (.*)\n.*or your own: (.*)\n")
    newcomer = m4.start(f"cairn {flags[1]} {flags[2]}")
    endpoints = re.findall(r"these endpoints: (\S+)", replacement.ends())[0]
    m1.until(steps.take("cairnctl ctx set"), HEALTHY_BUT_OPEN, {"NAME": "main", "ENDPOINTS": endpoints})
    jobs.pop().ends(None)

with section("recovery.md#restore-a-cluster-with-etcds-flags") as steps:
    stop_members([*jobs, newcomer])
    m1.run("rm -r .config; cp -a m1.etcd survivor")
    # The page's new members m2 and m3 are on the fourth and the fifth machine.
    chosen = {"SOURCE": "survivor --accept-loss missing-voters", "UNIX_TIME": str(int(time.time()))}
    restore = steps.take("cairnctl restore")
    m1.run(restore, chosen)
    survivors = {"m1": m1, "m2": m4, "m3": m5}
    for name, shell in survivors.items():
        if shell is not m1:
            m1.copy_to(shell, "survivor")
            shell.run("rm -rf m?.etcd")
            own = {"--in-place --name m1 --data-dir m1.etcd": f"--name {name} --data-dir {name}.etcd"}
            shell.run(restore, {**chosen, **own})
    jobs = [
        shell.start(f"cairn {flags_of(shell, [shell])} --name={name} --data-dir={name}.etcd")
        for name, shell in survivors.items()
    ]
    m5.until("cairnctl status", HEALTHY_BUT_OPEN)
    m5.says("cairnctl get /app/host", "db1")
    stop_members(jobs)


def restart_with(shell: Shell, job: Job, flags: str) -> Job:
    job.interrupt()
    job = shell.start(f"cairn {flags_of(shell, cluster)} {flags}")
    shell.until(f"cairnctl --endpoints https://{shell.host.address}:2479 $AS_ROOT endpoint health", "is healthy")
    return job


with section("security-setup.md#change-an-existing-cluster-from-http-to-https") as steps:
    cluster = [m1, m2, m3]
    m1.run("cairn cert init; cairn cert issue client root; cairn cert issue client alice")
    m1.run("cairn cert issue client bob --days=20; cairn cert issue peer members --hosts=10.0.0.1,10.0.0.2,10.0.0.3")
    for shell in cluster:
        shell.run('rm -r m?.etcd; AS_ROOT="--cacert certs/ca.pem --cert certs/root.pem --key certs/root.key"')
        if shell is not m1:
            m1.copy_to(shell, "certs")
    tls = " ".join(
        f"--{side}cert-file=certs/members.pem --{side}key-file=certs/members.key"
        f" --{side}trusted-ca-file=certs/ca.pem --{side}client-cert-auth"
        for side in ("", "peer-")
    )
    jobs = start_members("cairn", cluster)
    for place, shell in enumerate(cluster):
        old, new = f"http://{shell.host.address}", f"https://{shell.host.address}"
        urls = f"--listen-peer-urls={old}:2380,{new}:2480 --listen-client-urls={old}:2379,{new}:2479"
        jobs[place] = restart_with(shell, jobs[place], f"{tls} {urls} --advertise-client-urls={new}:2479")
    update = steps.take("cairnctl --endpoints")
    for shell in cluster:
        m1.run(update, {"m1": shell.host.name, "10.0.0.1:2480": f"{shell.host.address}:2480"})
    for place, shell in enumerate(cluster):
        new = f"https://{shell.host.address}"
        urls = f"--listen-peer-urls={new}:2480 --initial-advertise-peer-urls={new}:2480"
        urls += f" --listen-client-urls={new}:2479 --advertise-client-urls={new}:2479"
        jobs[place] = restart_with(shell, jobs[place], f"{tls} {urls}")

with section("security-setup.md#renewing-and-revoking-certificates") as steps:
    before = m1.path("certs/bob.pem").read_text()
    m1.run(steps.take("cairn cert renew"))
    assert m1.path("certs/bob.pem").read_text() != before
    as_alice = "etcdctl --endpoints https://10.0.0.1:2479 --command-timeout=1s ${AS_ROOT//root/alice} put k v"
    m1.until(as_alice, "OK")
    m1.run(steps.take("cairn cert revoke"))
    m1.until(as_alice, "Error")
