# SPDX-License-Identifier: Apache-2.0
"""`cairn init --from` and `cairn join` with a source or a token that is older than what the machines know.

Owns      a cluster with etcd's flags, its snapshot, and the clusters that follow from them.
Holds     no command starts a second cluster, and no key that a store on the machine has revoked works again.
Never     uses a continuous backup: recovering.py does.
"""

import json
import socket
import subprocess

from machines import Machine
from support import PATIENCE_S, says, sh, start, stop, until

# The store of an earlier cluster has higher revisions, or later writes.
OVER_OLD_STORE = "--accept-loss old-store"


def a_conversion_refuses_or_reports_running_members(scheme: str) -> Machine:
    converted, *others = old = [Machine() for _ in range(3)]
    members = ",".join(f"{each.name}={scheme}://{each.address}:2380" for each in old)

    def start_old(member: Machine) -> "subprocess.Popen[bytes]":
        flags = f"--name={member.name} --data-dir={member.name}.etcd --initial-cluster={members}"
        flags += f" --{{listen,advertise}}-client-urls=http://{member.address}:2379"
        flags += f" --{{listen,initial-advertise}}-peer-urls={scheme}://{member.address}:2380"
        return start(f"cairn {flags} --peer-auto-tls={str(scheme == 'https').lower()}", member.name)

    processes = [start_old(each) for each in old]
    client = f"cairnctl --endpoints={converted.address}:2379"
    until("a quorum", lambda: sh(f"{client} put kept v", None) == "OK")
    sh(f"{client} snapshot save without-ca.db")
    stop(processes.pop(0))
    source = f"--from {converted.name}.etcd --accept-loss missing-voters"
    says(converted.init_line(source), f"{scheme}://{others[0].address}:2380", 1)
    for process in processes:
        stop(process)
    says(converted.init_line(source), "max-request-bytes")
    returned = start_old(others[0])
    until("the finding", lambda: "other-cluster" in converted.findings())
    stop(returned)
    return converted


def a_restore_with_a_new_ca_reports_its_running_source() -> None:
    source, restored = Machine().init(), Machine()
    source.at("snapshot save running.db")
    says(restored.init_line("--from running.db"), f"may still run, at\n  https://{source.address}:2380")
    until("the finding", lambda: "other-cluster" in restored.findings())
    source.kill()
    until("the end of the finding", lambda: "other-cluster" not in restored.findings())
    restored.kill()


def an_old_source_brings_no_revoked_key_back(member: Machine) -> None:
    eve = f"cairnctl {member.add_user('eve')} --endpoints={member.address}:2379 get kept"
    member.at("snapshot save with-ca.db")
    keys = json.loads(member.at("certificate list --json"))["keys"]
    member.at(f"certificate revoke {next(key['id'] for key in keys if key['name'] == 'eve')}")
    # The revocation is only in the WAL.
    member.kill()
    sh("cairnctl restore with-ca.db --data-dir two-steps.etcd")
    for source in "without-ca.db", "with-ca.db", "two-steps.etcd":
        give_up_store(member)
        says(member.init_line(f"--from {source} --copy"), "a copy needs its own", 1)
        says(member.init_line(f"--from {source} {OVER_OLD_STORE},newer-users"), "of eve. It stays revoked")
        says(eve, "revoked", 1)


def give_up_store(member: Machine) -> None:
    member.power_off()
    sh(f"mv {member.dir}/data/member $(mktemp -u {member.dir}/data/member.old-XXXX)")


def members_that_joined_after_the_source_are_shut_out_and_reported(snapshot: str) -> None:
    """With an empty name, the source is the cluster's own snapshot, which records its CA."""
    first, later = Machine().init(snapshot and f"--from {snapshot}"), Machine()
    if not snapshot:
        snapshot = "before-the-join.db"
        first.at(f"snapshot save {snapshot}")
    later.join(first).at("put later v")
    until("the write", lambda: "later" in first.ctl("get later"))
    later.kill()
    give_up_store(first)
    says(first.init_line(f"--from {snapshot}"), "may have later writes", 1)
    first.init(f"--from {snapshot} {OVER_OLD_STORE},newer-users")
    says(f"cairnctl {later.as_root()} --endpoints={first.address}:2379 put k v", "revoked", 1)
    later.power_on()
    until("the finding", lambda: "other-cluster" in first.findings())
    later.power_off()
    first.at("certificate rotate-ca --force")
    until("the end of the finding", lambda: "other-cluster" not in first.findings())
    later.power_on()
    until("the finding after a rotation", lambda: "other-cluster" in first.findings())
    later.power_off()
    later.join(first)
    assert len(first.voters()) == 2
    for member in first, later:
        member.kill()


def no_later_restore_brings_a_dropped_ca_back() -> None:
    member = Machine().init()
    sh(f"mkdir dropped; cp {member.dir}/pki/ca.{{pem,key}} dropped")
    member.at("snapshot save before-the-rotation.db")
    member.at("certificate rotate-ca --force")
    restore = member.init_line(f"--from before-the-rotation.db {OVER_OLD_STORE}")
    for _ in range(2):
        give_up_store(member)
        says(restore, "this CA is newer than the source")
        sh(f"rm -r {member.dir}/data/member.old-*")
    give_up_store(member)
    sh(f"cp dropped/* {member.dir}/pki")
    says(restore, "a rotation has dropped the CA", 1)


def a_new_ca_forgets_no_rotation_but_a_forgotten_ca_can_return() -> None:
    source, restored = Machine().init(), Machine()
    sh(f"mkdir rotated-out; cp {source.dir}/pki/ca.{{pem,key}} rotated-out")
    source.at("snapshot save first-ca.db")
    source.at("certificate rotate-ca --force")
    app = f"cairnctl {source.add_user('current')} --endpoints={restored.address}:2379 put k v"
    source.at("snapshot save second-ca.db")
    source.kill()
    says(restored.init_line("--from second-ca.db"), "each client needs new certificates")
    give_up_store(restored)
    sh(f"cp rotated-out/* {restored.dir}/pki")
    says(restored.init_line(f"--from first-ca.db {OVER_OLD_STORE}"), "a rotation has dropped the CA", 1)
    sh(f"cp {source.dir}/pki/ca.{{pem,key}} {restored.dir}/pki")
    restored.init(f"--from second-ca.db {OVER_OLD_STORE}")
    sh(app)
    restored.kill()


def a_member_with_an_unknown_ca_joins_and_keeps_its_store() -> None:
    former = Machine().init()
    former.at("snapshot save outrotated.db")
    former.at("certificate rotate-ca --force")
    former.at("put only here")
    former.kill()
    restored = Machine().init("--from outrotated.db")
    says(former.join_line(restored), "Keep the old store", 1)
    sh(f"cd {former.dir}; mv pki pki.old; mv data/member data/member.old")
    former.join(restored)
    sh(f"cairnctl recover {former.dir}/data/member.old")
    for member in former, restored:
        member.kill()


def a_resumed_restore_warns_that_its_source_may_have_changed() -> None:
    source, restored = Machine().init(), Machine()
    source.at("snapshot save changing.db")
    restore = restored.init_line("--from changing.db")
    with socket.create_server((restored.address, 2379)):
        sh(restore, 1)
    source.at("put later v")
    source.at("snapshot save changing.db")
    said = sh(restore)
    source.kill()
    for text in "An earlier run has read the source", "the source is not read again", "may still run":
        assert text in said, said
    give_up_store(restored)
    sh(f"{restore} {OVER_OLD_STORE}")
    assert "later" in restored.ctl("get later")
    restored.kill()


def the_stores_beside_a_survivor_count_too() -> None:
    member = Machine().init()
    eve = member.add_user("beside")
    member.stop()
    sh(f"cp -a {member.dir}/data/member rolled-back")
    member.init()
    keys = json.loads(member.at("certificate list --json"))["keys"]
    member.at(f"certificate revoke {next(key['id'] for key in keys if key['name'] == 'beside')}")
    member.at("put later v")
    give_up_store(member)
    sh(f"mv rolled-back {member.dir}/data/member")
    recovered = Machine()
    says(recovered.init_line(f"--from {member.dir}/data"), "has later writes", 1)
    recovered.init(f"--from {member.dir}/data {OVER_OLD_STORE}")
    says(f"cairnctl {eve} --endpoints={recovered.address}:2379 get later", "revoked", 1)
    recovered.kill()


def a_member_that_never_got_data_is_no_source() -> None:
    leader, joiner = Machine(), Machine()

    def flags(member: Machine) -> str:
        clients = f"--{{listen,advertise}}-client-urls=http://{member.address}:2379"
        own = f"--name={member.name} --data-dir={member.name}.etcd {clients}"
        return f"{own} --initial-advertise-peer-urls=http://{member.address}:2380"

    running = start(f"cairn {flags(leader)} --listen-peer-urls=http://{leader.address}:2380", leader.name)
    client = f"cairnctl --endpoints={leader.address}:2379"
    until("a leader", lambda: sh(f"{client} put precious v", None) == "OK")
    sh(f"{client} member add {joiner.name} --learner --peer-urls=http://{joiner.address}:2380")
    members = ",".join(f"{each.name}=http://{each.address}:2380" for each in (leader, joiner))
    # The leader cannot reach a learner that listens elsewhere than it has announced.
    joins = f"--initial-cluster={members} --initial-cluster-state=existing"
    joins += f" --listen-peer-urls=http://{joiner.address}:2381"
    unreached = start(f"cairn {flags(joiner)} {joins}", joiner.name)
    until("its start", lambda: "initialized peer connections" in sh(f"cat {joiner.name}.log"))
    for process in running, unreached:
        stop(process)
    says(f"cairnctl recover {joiner.name}.etcd", "has never received data", None)
    says(joiner.init_line(f"--from {joiner.name}.etcd"), "has never received data", 1)


def a_used_ca_founds_no_empty_cluster_and_a_new_copy_keeps_its_revocations() -> None:
    source = Machine().init()
    source.add_user("shared")
    source.at("snapshot save copied.db")
    give_up_store(source)
    sh(f"rm {source.dir}/cairn.yml")
    says(source.init_line(), "has the CA of an earlier cluster", 1)
    other = Machine()
    sh(f"mkdir -p {other.dir}/pki; cp {source.dir}/pki/ca.pem {source.dir}/pki/ca.key {other.dir}/pki")
    said = sh(other.init_line())
    assert "also any that an earlier cluster has revoked" in said, said
    other.kill()

    staging = Machine().init("--from copied.db --copy")
    staging.at("user add shared --with-certificate")
    files = "--cacert=shared.certs/ca.pem --cert=shared.certs/client.pem --key=shared.certs/client.key"
    read = f"cairnctl {files} --endpoints={staging.address}:2379 get k"
    sh(read)
    keys = json.loads(staging.at("certificate list --json"))["keys"]
    # The list also has the key that the source's CA has signed, which this one has replaced.
    (current,) = (key["id"] for key in keys if key["name"] == "shared" and not key.get("successor_id"))
    staging.at(f"certificate revoke {current}")
    give_up_store(staging)
    staging.init("--from copied.db --copy")
    says(read, "revoked", 1)
    assert "other-cluster" not in staging.findings()
    staging.kill()


def a_restore_keeps_the_rotation_and_the_revocations_that_came_later() -> None:
    member = Machine().init()
    app = f"cairnctl {member.add_user('app')} --endpoints={member.address}:2379 put k v"
    member.at("snapshot save early.db")
    leaked = f"cairnctl {member.add_user('leaked')} --endpoints={member.address}:2379 put k v"
    leaked = leaked.replace("leaked.certs", "stolen.certs")
    sh("cp -r leaked.certs stolen.certs")
    member.at("user delete leaked")
    member.at("certificate rotate-ca", None)
    member.add_user("app")
    member.at("snapshot save rotating.db")
    give_up_store(member)
    says(member.init_line("--from early.db"), "A CA rotation was under way")
    sh(app)
    member.add_user("leaked")
    says(leaked, "revoked", 1)

    member.at("certificate rotate-ca --abort --force")
    member.add_user("app")
    give_up_store(member)
    member.init(f"--from rotating.db {OVER_OLD_STORE},newer-users")
    sh(app)
    assert "rotation-unfinished" not in member.findings()
    member.kill()


def a_refused_token_starts_no_member_of_an_old_cluster(survivor: Machine) -> None:
    lost = Machine()
    first_join = lost.join_line(survivor)
    sh(first_join)
    lost.stop()
    sh(first_join)
    lost.stop()
    survivor.stop()
    # After a reboot of all machines, the member that has made the token is down, or has no quorum yet.
    for is_first in False, True:
        if is_first:
            survivor.power_on()
            until("its peer port", lambda: sh(f"ss -Hltn src {survivor.address}:2380"))
        joining = start(first_join, "join")
        until("the start", lost.is_running)
        survivor.power_on()
        assert joining.wait(PATIENCE_S) == 0, sh("cat join.log")
        lost.stop()
        survivor.stop()
    survivor.init(f"--from {survivor.dir}/data")
    says(first_join, "leave the token out", 1)
    new_join = lost.join_line(survivor)
    survivor.stop()
    says(new_join, "leave the token out", 1)
    survivor.init()
    assert not lost.is_running()
    lost.join(survivor)
    assert len(survivor.voters()) == 2


a_restore_with_a_new_ca_reports_its_running_source()
a_conversion_refuses_or_reports_running_members("https").kill()
first = a_conversion_refuses_or_reports_running_members("http")
an_old_source_brings_no_revoked_key_back(first)
a_refused_token_starts_no_member_of_an_old_cluster(first)
members_that_joined_after_the_source_are_shut_out_and_reported("")
members_that_joined_after_the_source_are_shut_out_and_reported("without-ca.db")
no_later_restore_brings_a_dropped_ca_back()
a_new_ca_forgets_no_rotation_but_a_forgotten_ca_can_return()
a_member_with_an_unknown_ca_joins_and_keeps_its_store()
a_resumed_restore_warns_that_its_source_may_have_changed()
the_stores_beside_a_survivor_count_too()
a_member_that_never_got_data_is_no_source()
a_used_ca_founds_no_empty_cluster_and_a_new_copy_keeps_its_revocations()
a_restore_keeps_the_rotation_and_the_revocations_that_came_later()
