# SPDX-License-Identifier: Apache-2.0
"""The procedures of docs/cluster.md and docs/recovery.md, as a tired operator types them.

Owns      one function for each, with its mistakes. It makes its own preconditions, so any can follow any other.
Holds     a CA rotation may stay open across steps, so others run in the middle of it.
Never     restores a source that ends before a revocation. The manual says to repeat such a revocation.
"""

import itertools
import json
import re
from collections.abc import Callable

from hosts import OWN_ADDRESS, Host
from living import MEMBERS, Cluster, Command, flags_of, note, run, run_accepting
from support import get, says, sh, start, stop, until
from witness import APP, PREFIX, accepts, check_findings, served_cluster

MEMBERS_MAX = 4
ROTATIONS_MAX = 4
CTL = "cairnctl --command-timeout=60s"
FROM_OWN_STORE = "--from /var/lib/cairn"
# With this flag from the start, a slip hits the recovery itself instead of its refusal.
RECOVERY = f"{FROM_OWN_STORE} --accept-loss missing-voters"
# A wrong clock may come on top of any finding.
CLOCK = ("clock-off",)


def join(cluster: Cluster) -> None:
    if len(cluster.hosts) == MEMBERS_MAX:
        remove(cluster)
    cluster.join(Host())


def remove(cluster: Cluster) -> None:
    """Removes a member that runs, has failed or has lost its data. Its own machine may take its place."""
    host = cluster.any()
    others = [other for other in cluster.hosts if other is not host]
    if cluster.backup and cluster.backup[0] is host:
        cluster.start_backup(others[0])
    cluster.witness.revoke(f"{host.pki}/root")
    state = cluster.rng.choice(["running", "failed", "emptied"])
    asked = cluster.any() if state == "running" else cluster.rng.choice(others)
    cluster.set_hosts(others)
    if state == "emptied":
        cluster.empty(host)
        # Neither command may bring the member back without its data.
        run(host, "cairn init")
        run(host, f"cairn join {host.address}")
        meet(cluster, [host])
        host.kill_member()
    if state == "failed":
        host.cut_power()
        cluster.follow(cluster.expect("member-down", also=CLOCK)["member-down"])
    else:
        until("the removal", lambda: "removed from" in asked.ctl(f"member remove {host.name}", None))
    cluster.witness.held.pop(host, None)
    if len(others) < MEMBERS and cluster.rng.random() < 0.5:
        if not host.inside:
            host.switch_on()
        cluster.join(host)
    else:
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
    with cluster.witness.is_writing:
        revision = cluster.any().ask("get k -w json")["header"]["revision"]
        cluster.any().ctl(f"del --prefix {PREFIX}")
        cluster.any().ctl(f"undo --prefix {PREFIX} --to {revision} --yes")


def set_limits(cluster: Cluster) -> None:
    prefix, gigabytes = f"/team-{next(cluster.names)}/", cluster.rng.randrange(1, 4)
    cluster.any().ctl(f"setting set quota-backend-bytes {gigabytes}GB")
    cluster.any().ctl(f"limit set prefix {prefix} --keys 2")
    cluster.any().ctl(f"put {prefix}a v")
    cluster.any().ctl(f"put {prefix}b v")
    cluster.any().ctl(f"put {prefix}c v", 1)
    cluster.follow(cluster.expect("prefix-full", also=CLOCK)["prefix-full"])
    cluster.any().ctl(f"put {prefix}c v")
    cluster.lasting["setting list"] = f"{gigabytes}GB"
    cluster.lasting["limit list"] = prefix


def lose_quorum(cluster: Cluster) -> None:
    lost = recover_quorum(cluster)
    if cluster.rng.random() < 0.5:
        # One machine comes back with the data of the old cluster.
        returning = lost.pop()
        for host in lost:
            host.destroy()
        returning.switch_on()
        cluster.stop_backup(returning)
        cluster.join(returning)
    else:
        cluster.lost.append(lost)
    cluster.finish_recovery()


def recover_quorum(cluster: Cluster) -> list[Host]:
    """Leaves a cluster of one member. Returns the lost machines."""
    survivor, kept = cluster.any(), cluster.witness.write(cluster.hosts)
    is_behind = cluster.rng.random() < 0.5
    if is_behind:
        survivor.kill_member()
        cluster.witness.write([host for host in cluster.hosts if host is not survivor])
    lost = cluster.give_up_production(survivor)
    if not is_behind:
        cluster.expect("no-quorum", also=(*CLOCK, "backup-behind"))
    if cluster.rng.random() < 0.5:
        survivor.kill_member()
    else:
        survivor.start_member()
    said = found(cluster, survivor, f"{RECOVERY} {cluster.rng.choice(['', '--replace'])}")
    cluster.take_as_production(survivor, said, kept)
    return lost


def revert_disks(cluster: Cluster) -> None:
    """All members but one return to snapshots of their data, and the operator recovers from the one that is named."""
    hosts = cluster.hosts
    intact = cluster.any()
    reverted = [host for host in hosts if host is not intact]
    if cluster.backup:
        cluster.stop_backup(cluster.backup[0])
    for host in reverted:
        host.kill_member()
        host.run("cp -a /var/lib/cairn/member /var/lib/member.snapshot")
        host.start_member()
    cluster.witness.write(hosts)
    # The load pauses, because the recovery gives up what the reverted members acknowledge.
    cluster.set_hosts([])
    kept = cluster.witness.write(hosts)
    for host in hosts:
        host.kill_member()
    for host in reverted:
        host.run("rm -r /var/lib/cairn/member; mv /var/lib/member.snapshot /var/lib/cairn/member")
        host.start_member()
    until("a quorum of the reverted members", lambda: served_cluster(reverted[0]))
    cluster.witness.write_to_rival(reverted)
    intact.start_member()
    findings = check_findings(reverted[0], ["disks-reverted"], (*CLOCK, "backup-behind", "rotation-unfinished"))
    assert f"only {intact.name} is intact" in findings["disks-reverted"]["cause"], findings
    assert not served_cluster(reverted[0]), "the reverted members still serve"
    note("reverted disks stop the cluster")
    cluster.hosts = hosts
    for host in cluster.give_up_production(intact):
        host.destroy()
    intact.kill_member()
    cluster.take_as_production(intact, found(cluster, intact, RECOVERY), kept)
    cluster.finish_recovery()


def clone_machines(cluster: Cluster) -> None:
    """All machines are cloned into another network. Both copies take writes, and back up to one target."""
    cluster.start_backup(cluster.any())
    for host in cluster.hosts:
        host.cut_power()
    clones = [Host(original=host) for host in cluster.hosts]
    for host in cluster.hosts:
        host.switch_on()
    copies = {"original": cluster.any(), "clone": clones[0]}
    prefix = f"/fork-{next(cluster.names)}/"

    def write_to_both(name: str) -> None:
        def write(copy: str) -> None:
            until(f"a write to the {copy}", lambda: copies[copy].ctl(f"put {prefix}{copy}-{name} v", None) == "OK")

        for copy in cluster.rng.sample(sorted(copies), len(copies)):
            write(copy)

    def has_forked() -> bool:
        write_to_both(str(next(cluster.names)))
        return len(cluster.timelines()) > 1

    until("a second timeline", has_forked, interval_s=1)
    write_to_both("last")
    until("a backup of the original", lambda: "original-last" in restored_keys(cluster, prefix), interval_s=1)
    note("clones write to one backup")
    for clone in clones:
        clone.destroy()
    # The timelines of the clones have the cluster's ID, by which the operator chooses one.
    cluster.start_backup(cluster.any())


def restored_keys(cluster: Cluster, prefix: str) -> set[str]:
    """Restores the end of each timeline, which must have the keys of only one copy, or else be refused."""
    assert cluster.backup
    host = cluster.any()
    restored: set[str] = set()
    # A new timeline has no span while its first base is written.
    for timeline in [timeline for timeline in cluster.timelines() if timeline["spans"]]:
        source = f"{cluster.backup[1]} --line={timeline['line']} --identity-file=age.key"
        status, said = run_accepting(host, f"cairnctl restore {source} --data-dir=/var/tmp/trial")
        if status != 0:
            assert "has two histories" in said, said
            note("a timeline with two histories is refused")
            continue
        keys = set(re.findall(rf"{prefix}(\S+)", host.run(f"engine dump /var/tmp/trial --prefix {prefix}")))
        host.run("rm -r /var/tmp/trial")
        assert len({key.split("-")[0] for key in keys}) <= 1, f"a restore has mixed two histories: {sorted(keys)}"
        restored |= keys
    return restored


def found(cluster: Cluster, host: Host, flags: str, between: Callable[[], None] = lambda: None) -> str:
    """Types `cairn init` with a slip, and returns all that it printed."""
    status, said = cluster.type(host, f"cairn init {flags}", between)
    # The command may refuse to run again if the interruption came after its work was done.
    had_finished = "is a voter at" in said and "the cluster of this machine still runs" in said
    assert status == 0 or had_finished or "--copy" in flags or "--replace" in flags, said
    return said


def abandon_recovery(cluster: Cluster) -> None:
    """The lost members return while `init` runs, so the operator interrupts it. Later they fail for good."""
    survivor, kept = cluster.any(), cluster.witness.write(cluster.hosts)
    for host in cluster.hosts:
        host.kill_member()
    line = f"cairn init {RECOVERY} {cluster.rng.choice(['', '--replace'])}"
    store = survivor.home / "root/var/lib/cairn/member"
    inode = store.stat().st_ino
    # `init` replaces the survivor's key, if it gets that far.
    sh(f"cp {survivor.pki}/root.pem {survivor.pki}/root.key .")
    step = cluster.rng.choice(["Reading", "Using"])
    said = Command(survivor, line).interrupt(lambda printed: printed.startswith(step))
    if store.exists() and store.stat().st_ino == inode:
        note("a recovery is abandoned")
        for host in cluster.hosts:
            host.start_member()
        cluster.check(also=CLOCK)
        said, kept = "", cluster.restore_points[-1]
        lost = cluster.give_up_production(survivor)
    else:
        cluster.witness.revoke("root")
        cluster.hosts.remove(survivor)
        lost = cluster.give_up_production(None)
    cluster.lost.append(lost)
    cluster.take_as_production(survivor, said + run_accepting(survivor, line)[1], kept)
    cluster.finish_recovery()


def lose_everything(cluster: Cluster) -> None:
    rng = cluster.rng
    source = cluster.wait_for_backup()
    assert cluster.backup
    kept = cluster.restore_points[-1]
    if rng.random() < 0.5:
        timeline = next(line for line in cluster.timelines() if source.endswith(line["line"]))
        first = timeline["spans"][-1]["from_revision"]
        kept = rng.choice([write for write in cluster.restore_points if write.revision >= first])
        source += f" --to={kept.revision}"
        # Settings and limits go back with the keys.
        cluster.lasting.clear()
    cluster.stop_backup(cluster.backup[0])
    cluster.witness.write(cluster.hosts)
    old_machine = cluster.any() if rng.random() < 0.5 else None
    if old_machine:
        old_machine.kill_member()
    cluster.lost.append(cluster.give_up_production(old_machine))
    founder = old_machine or Host()
    if old_machine:
        source += rng.choice(["", " --replace"])
        # With `--to`, the operator has given up the later writes of that store.
        if "--to" not in source:
            status, said = run(founder, f"cairn init {source}")
            assert status != 0, f"a backup has replaced a newer store\n{said}"
        if rng.random() < 0.5:
            cluster.empty(founder)
    # Without `--line`, the command must refuse or take the only timeline.
    status, said = run(founder, f"cairn init {cluster.from_backup()}") if rng.random() < 0.3 else (1, "")
    if status != 0:
        said = found(cluster, founder, source, lambda: start_afresh(cluster, founder))
    cluster.take_as_production(founder, said, kept)
    cluster.finish_recovery()


def start_afresh(cluster: Cluster, host: Host) -> None:
    if cluster.rng.random() < 0.5:
        return
    cluster.empty(host)
    has_begun = (host.pki / "source").exists()
    status, _ = run(host, "cairn init")
    # A restore that has changed nothing yet leaves a new machine, on which `init` does what it always does.
    if status == 0:
        assert not has_begun, "an unfinished restore has become an empty cluster"
        cluster.empty(host)
        sh(f"rm {host.pki}/ca.pem {host.pki}/ca.key")


def copy_for_staging(cluster: Cluster) -> None:
    source = cluster.wait_for_backup()
    assert cluster.backup
    host = Host()
    if cluster.rng.random() < 0.3:
        note("--copy is forgotten")
        status, said = run_accepting(host, f"cairn init {source}")
        assert status != 0 and "add --copy" in said, said
        host.destroy()
        return
    said = found(cluster, host, f"{source} --copy", lambda: start_afresh(cluster, host))
    assert host.is_running(), said
    note("a staging copy is made")
    assert not accepts(host, APP), "the application can write to the copy"
    # The copy has production's backup target too, and its root key must not work in production.
    cluster.run_backup(host, cluster.backup[1])
    cluster.wait_for_timeline(host, host.ask("put staging v -w json")["header"]["revision"])
    cluster.stop_backup(host)
    cluster.witness.revoke(f"{host.pki}/root")
    if cluster.staging:
        cluster.staging.destroy()
    cluster.staging = host


def bring_back(cluster: Cluster) -> None:
    if not cluster.lost:
        cluster.lost.append(recover_quorum(cluster))
        cluster.finish_recovery()
    returning = cluster.lost.pop(cluster.rng.randrange(len(cluster.lost)))
    for host in returning:
        host.switch_on()
        cluster.stop_backup(host)
    until("a quorum or a stop", lambda: any(not one.is_running() or served_cluster(one) for one in returning))
    cluster.witness.write_to_rival(returning)
    meet(cluster, returning)
    for host in returning:
        host.kill_member()
    host = returning.pop(cluster.rng.randrange(len(returning)))
    for other in returning:
        other.destroy()
    status, said = cluster.try_join(host)
    if status != 0:
        assert "has the authority of another cluster" in said, said
        note("join refuses a machine with another CA")
        host.destroy()
    if len(cluster.hosts) > MEMBERS_MAX:
        remove(cluster)


def use_wrong_machine(cluster: Cluster) -> None:
    """Types commands of other procedures on a member, on a lost machine or on the staging copy."""
    rng = cluster.rng
    source = cluster.wait_for_backup()
    group = rng.choice([cluster.hosts, *cluster.lost[-1:], *([[cluster.staging]] if cluster.staging else [])])
    host = rng.choice(group)
    lines = [f"cairn init {data} {flag}" for data in (FROM_OWN_STORE, source) for flag in ("", "--replace", "--copy")]
    is_lost = group in cluster.lost
    if is_lost:
        host.switch_on()
        cluster.stop_backup(host)
        host.kill_member()
    else:
        # On a lost founder, these would only wait for a quorum.
        lines += ["cairn init", "cairn init --keep-data"]
    if cluster.staging and not is_lost:
        lines.append(cluster.join_line(cluster.any() if host is cluster.staging else cluster.staging))
    if group is cluster.hosts and rng.random() < 0.5:
        host.kill_member()
    for line in rng.sample(lines, 3):
        status, _ = run(host, line)
        note(f"a command on the wrong machine {'is refused' if status else 'succeeds'}")
    if group is cluster.hosts:
        host.start_member()
        return
    meet(cluster, [host])
    if is_lost:
        cluster.lost.remove(group)
        for other in group:
            other.destroy()


def meet(cluster: Cluster, rivals: list[Host]) -> None:
    for rival in rivals:
        # One member that has stopped may leave the others without a quorum.
        if all(other.is_running() for other in rivals) or served_cluster(rival, APP):
            note(f"a second cluster meets {cluster.witness.check_rival(cluster.hosts[0], rival)}")
        elif not rival.is_running():
            note("a second cluster meets a stop")


def migrate_in(cluster: Cluster) -> None:
    """The record moves to an etcd, and from there into new machines."""
    url, name = f"http://{OWN_ADDRESS}:2379", f"etcd-{next(cluster.names)}"
    etcd = start(f"{cluster.etcd} --data-dir={name} --listen-client-urls={url} --advertise-client-urls={url}", name)
    until("etcd", lambda: b"true" in get(f"{url}/health"))
    with cluster.witness.is_writing:
        pairs = json.loads(sh(f"cairnctl {cluster.target()} --command-timeout=60s get --prefix {PREFIX} -w json"))[
            "kvs"
        ]
        for first in range(0, len(pairs), 100):
            puts = [{"requestPut": {"key": pair["key"], "value": pair["value"]}} for pair in pairs[first : first + 100]]
            sh(f"curl -sf {url}/v3/kv/txn -d '{json.dumps({'success': puts})}'")
        cluster.witness.target = f"--endpoints={url}"
    for host in itertools.chain(cluster.hosts, *cluster.lost):
        host.destroy()
    founder = Host()
    cluster.hosts, cluster.backup, cluster.lasting = [founder], None, {}
    cluster.lost.clear()
    cluster.restore_points.clear()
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
    # A restore to this write has the user and the key.
    cluster.restore_points.append(cluster.witness.write(cluster.hosts))
    key = next(key["id"] for key in cluster.certificates()["keys"] if key["name"] == name)
    command = cluster.rng.choice([f"user delete {name}", f"certificate revoke {key}"])
    cluster.type(cluster.any(), f"{CTL} {command}")
    cluster.witness.revoke(f"srv/{name}.certs/client")


def rotate(cluster: Cluster) -> None:
    """Begins a rotation and perhaps leaves it open, or finishes or aborts the one that is open."""
    if cluster.is_rotating:
        end_rotation(cluster, is_abort=cluster.rng.random() < 0.4)
        return
    sh("cp -rT srv/app.certs before-rotation")
    status, said = cluster.type(cluster.any(), f"{CTL} certificate rotate-ca")
    assert status == 8, said
    finding = cluster.expect("rotation-unfinished", also=CLOCK)["rotation-unfinished"]
    steps = cluster.rng.choice(["none", "renewal", "all"])
    if steps != "none":
        cluster.any().run(next(line for line in said.splitlines() if line.startswith("  cairnctl user add app ")))
    if steps == "all":
        cluster.follow(finding)
        cluster.witness.revoke("before-rotation/client")
    cluster.is_rotating = steps != "all"


def end_rotation(cluster: Cluster, is_abort: bool) -> None:
    listed = cluster.certificates()
    dropped_id = listed["authority"]["next_id" if is_abort else "id"]
    if any(key["name"] == "app" and key["authority_id"] == dropped_id for key in listed["keys"]):
        cluster.witness.revoke(APP)
    if not is_abort:
        cluster.witness.revoke("before-rotation/client")
    line = f"{CTL} certificate rotate-ca {'--abort' if is_abort else ''}"
    # A repeated `rotate-ca` would begin the next rotation.
    if is_abort:
        cluster.type(cluster.any(), line)
    for _ in range(ROTATIONS_MAX):
        cluster.any().ctl("user add app --with-certificate")
        run(cluster.any(), line)
        if not cluster.certificates()["authority"]["next_id"]:
            note("a rotation is aborted" if is_abort else "a rotation ends")
            cluster.any().ctl("user add app --with-certificate")
            return
    raise AssertionError("the rotation does not end")


# CI plays the even rows in one life, and the odd ones in another. So neighbours take about equally long.
PROCEDURES: dict[str, Callable[[Cluster], None]] = {
    "join": join,
    "remove": remove,
    "move": move,
    "upgrade": upgrade,
    "backup": back_up,
    "undo": undo,
    "limits": set_limits,
    "revoke": revoke,
    "quorum": lose_quorum,
    "total-loss": lose_everything,
    "abandon": abandon_recovery,
    "return": bring_back,
    "staging": copy_for_staging,
    "wrong-machine": use_wrong_machine,
    "rotate": rotate,
    "migrate": migrate_in,
}
