# SPDX-License-Identifier: Apache-2.0
"""The procedures of docs/cluster.md, as an operator types them.

Owns      one function for each. It makes its own preconditions, so any procedure can follow any other.
Never     uses a file or a command that the manual does not name.
"""

import json
from collections.abc import Callable

from hosts import OWN_ADDRESS, Host
from living import Cluster
from record import PREFIX, flags_of
from support import get, says, sh, start, stop, until

MEMBERS_MAX = 4
ROOT = "--cacert=/var/lib/cairn-pki/ca.pem --cert=/var/lib/cairn-pki/root.pem --key=/var/lib/cairn-pki/root.key"
# A wrong clock may come on top of any finding.
CLOCK = ("clock-off",)


def join(cluster: Cluster) -> None:
    if len(cluster.hosts) == MEMBERS_MAX:
        remove(cluster)
    cluster.join(Host())


def remove(cluster: Cluster) -> None:
    host = cluster.any()
    others = [other for other in cluster.hosts if other is not host]
    if cluster.backup and cluster.backup[0] is host:
        cluster.start_backup(others[0])
    cluster.steal(host)
    if cluster.rng.random() < 0.5:
        host.cut_power()
        cluster.follow(cluster.expect("member-down", also=CLOCK)["member-down"])
    else:
        until("the removal", lambda: "removed from" in cluster.any().ctl(f"member remove {host.name}", None))
    cluster.hosts = others
    host.destroy()
    cluster.fill_up()


def move(cluster: Cluster) -> None:
    host = cluster.any()
    host.renumber()
    cluster.join(host, f"--address {host.address}")


def upgrade(cluster: Cluster) -> None:
    for host in cluster.hosts:
        host.run("dpkg --force-unsafe-io -i cairn.deb; sync -f /usr")
        cluster.expect(also=CLOCK)


def back_up(cluster: Cluster) -> None:
    cluster.start_backup(cluster.any())


def undo(cluster: Cluster) -> None:
    with cluster.record.is_writing:
        revision = cluster.record.revision()
        cluster.any().ctl(f"del --prefix {PREFIX}")
        cluster.any().ctl(f"undo --prefix {PREFIX} --to {revision} --yes")


def set_limits(cluster: Cluster) -> None:
    prefix, gigabytes = f"/team-{next(cluster.names)}/", cluster.rng.randrange(1, 4)
    cluster.any().ctl(f"setting set quota-backend-bytes {gigabytes}GB")
    host, command = cluster.any(), f"limit set prefix {prefix} --keys 2"
    # A member sets a limit only while all others are connected to it. After its restart that can take a second.
    until("all members to be connected", lambda: "is down" not in host.ctl(command, None))
    host.ctl(command)
    cluster.any().ctl(f"put {prefix}a v")
    cluster.any().ctl(f"put {prefix}b v")
    cluster.any().ctl(f"put {prefix}c v", 1)
    cluster.follow(cluster.expect("prefix-full", also=CLOCK)["prefix-full"])
    cluster.any().ctl(f"put {prefix}c v")
    cluster.lasting["setting list"] = f"{gigabytes}GB"
    cluster.lasting["limit list"] = prefix


def lose_quorum(cluster: Cluster) -> None:
    survivor, mark = cluster.any(), cluster.record.mark()
    survivor.ctl(f"--endpoints={survivor.address}:2379 {ROOT} get k")
    lost = [host for host in cluster.hosts if host is not survivor]
    for host in lost:
        cluster.steal(host)
    for host in lost:
        host.cut_power()
    cluster.expect("no-quorum", also=(*CLOCK, "backup-behind"))
    cluster.record.forgive_after(mark)
    cluster.hosts = [survivor]
    cluster.found(survivor, "--from /var/lib/cairn")
    # One machine comes back with the data of the old cluster.
    returning = lost.pop()
    for host in lost:
        host.destroy()
    returning.switch_on()
    returning.run("systemctl disable --now cairn-backup")
    cluster.join(returning)
    cluster.fill_up()
    if cluster.backup:
        cluster.start_backup(cluster.any())


def lose_everything(cluster: Cluster) -> None:
    if not cluster.backup:
        back_up(cluster)
    assert cluster.backup
    cluster.steal(cluster.any())
    mark = cluster.record.mark()
    cluster.wait_for_backup()
    for host in cluster.hosts:
        host.destroy()
    cluster.record.forgive_after(mark)
    cluster.hosts = [Host()]
    cluster.found(cluster.hosts[0], f"--from {cluster.backup[1]} --identity-file age.key")
    cluster.fill_up()
    cluster.start_backup(cluster.any())


def migrate_in(cluster: Cluster) -> None:
    """The record moves to an etcd, and from there into new machines."""
    url, name = f"http://{OWN_ADDRESS}:2379", f"etcd-{next(cluster.names)}"
    etcd = start(f"{cluster.etcd} --data-dir={name} --listen-client-urls={url} --advertise-client-urls={url}", name)
    until("etcd", lambda: b"true" in get(f"{url}/health"))
    with cluster.record.is_writing:
        pairs = json.loads(sh(f"cairnctl {cluster.target()} --command-timeout=60s get --prefix {PREFIX} -w json"))[
            "kvs"
        ]
        for first in range(0, len(pairs), 100):
            puts = [{"requestPut": {"key": pair["key"], "value": pair["value"]}} for pair in pairs[first : first + 100]]
            sh(f"curl -sf {url}/v3/kv/txn -d '{json.dumps({'success': puts})}'")
        cluster.record.target = f"--endpoints={url}"
    for host in cluster.hosts:
        host.destroy()
    founder = Host()
    cluster.hosts, cluster.backup, cluster.lasting = [founder], None, {}
    follower = start(founder.line(f"cairn init --from {url}"), f"{name}-follower")
    until("the copy", lambda: "following:" in sh(f"cat {name}-follower.log"))
    cluster.fill_up()
    cluster.expect("closed", also=CLOCK)
    sh("rm -r srv/app.certs")
    cluster.add_user("app")
    founder.run(sh(f"grep -o 'cairnctl migrate live .* --cut-over' {name}-follower.log"))
    assert follower.wait() == 0, sh(f"tail {name}-follower.log")
    stop(etcd)


def revoke(cluster: Cluster) -> None:
    name = f"user{next(cluster.names)}"
    cluster.add_user(name)
    flags = flags_of(f"{name}.certs")
    says(f"cairnctl {flags} --endpoints={cluster.any().address}:2379 --command-timeout=60s put k v", "OK")
    if cluster.rng.random() < 0.5:
        cluster.any().ctl(f"user delete {name}")
    else:
        keys = cluster.any().ask("certificate list --json")["keys"]
        cluster.any().ctl(f"certificate revoke {next(key['id'] for key in keys if key['name'] == name)}")
    cluster.shut_out.append(flags.replace(f"{name}.certs/ca", "app.certs/ca"))


def rotate(cluster: Cluster) -> None:
    said = cluster.persist(cluster.any(), "cairnctl certificate rotate", 8)
    finding = cluster.expect("rotation-unfinished", also=CLOCK)["rotation-unfinished"]
    old = f"old-{next(cluster.names)}"
    sh(f"cp -r srv/app.certs srv/{old}")
    cluster.any().run(next(line for line in said.splitlines() if line.startswith("  cairnctl user add app ")))
    cluster.follow(finding)
    cluster.shut_out.append(flags_of(old).replace(f"{old}/ca", "app.certs/ca"))


PROCEDURES: dict[str, Callable[[Cluster], None]] = {
    "join": join,
    "remove": remove,
    "move": move,
    "upgrade": upgrade,
    "backup": back_up,
    "undo": undo,
    "limits": set_limits,
    "quorum": lose_quorum,
    "total-loss": lose_everything,
    "migrate": migrate_in,
    "revoke": revoke,
    "rotate": rotate,
}
