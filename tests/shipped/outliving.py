# SPDX-License-Identifier: Apache-2.0
"""docs/cluster.md: clients work on through a change of the authority, and after the loss of all machines.

Owns      the arguments after the programs: etcd's etcdctl, a public key of age, the file of its secret key and, in a
          full run, kube-apiserver and SeaweedFS.
Holds     no request fails during the change, and no client gets new files after the loss.
"""

import fcntl
import json
import os
import shutil
import signal
import sys
from pathlib import Path

from apiserver import ApiServer
from bucket import TARGET, start_bucket
from machines import Machine, Writer, endpoints_of, three
from support import PATIENCE_S, says, sh, start, until

ETCDCTL, RECIPIENT, IDENTITY, *FULL = sys.argv[3:]


def a_frozen_member_holds_the_change_up() -> None:
    frozen = next(member for member in members[1:] if not member.leads())
    frozen.send_signal(signal.SIGSTOP)
    assert f"{frozen.name} did not take up" in first.at("certificate rotate --force --wait-for=3s", 1)
    frozen.send_signal(signal.SIGCONT)
    first.at("certificate rotate", 8)
    first.at("user add app --with-certificate")


def the_change_ends_only_after_the_files_have_changed() -> None:
    """The lock keeps the second member from its files, as a slow disk would."""
    old_token = second.token()
    lock = os.open(second.dir / "pki", os.O_RDONLY)
    fcntl.flock(lock, fcntl.LOCK_EX)
    rotating = start(f"{first.env} cairnctl certificate rotate", "rotate")
    until("the wait", lambda: f"{second.name} to drop the old authority" in Path("rotate.log").read_text())
    says(Machine().join_line(second, old_token), "withdrawn", 1)
    assert rotating.poll() is None
    os.close(lock)
    assert rotating.wait(PATIENCE_S) == 0
    for member in members:
        assert (member.dir / "pki/ca.pem").read_text().count("BEGIN CERTIFICATE") == 1


def change_the_authority() -> None:
    revision = json.loads(first.ctl("put begin v -w json"))["header"]["revision"]
    writer = Writer(members, app)
    start(f"{ETCDCTL} {app} --endpoints={endpoints} watch --prefix {writer.prefix} --rev={revision}", "watch")
    until("the watcher", lambda: "PUT" in Path("watch.log").read_text())
    if apiserver:
        apiserver.thread.start()
    sh("cp -r app.certs old.certs")
    said = second.at("certificate rotate", 8)
    print(said)
    assert "is connected from" in said and "rotation-unfinished" in second.findings()
    sh(f"{second.env} {next(line for line in said.splitlines() if line.startswith('  cairnctl'))}")
    assert Path("app.certs/client.key").read_text() != Path("old.certs/client.key").read_text()
    says(f"{ETCDCTL} {app.replace('app.certs', 'old.certs')} --endpoints={endpoints} put k v", "OK")
    assert "replaced" in first.at("certificate list")
    print(members[2].at("certificate rotate"))
    # These connections are new, and the clients still have the first ca.pem in memory.
    with_old_trust = app.replace("app.certs/ca", "old.certs/ca")
    for member in members:
        says(f"{ETCDCTL} {with_old_trust} --endpoints={endpoints_of([member])} put k v", "OK")
    writer.end()
    until("all events", lambda: Path("watch.log").read_text().count("\nv\n") >= len(writer.acknowledged))
    events = Path("watch.log").read_text().split()[1::3]
    assert sorted(events) == sorted(writer.acknowledged), events
    print(f"the Go watcher has seen each of {len(events)} events once")
    if apiserver:
        apiserver.end_load()


def the_removed_disk_opens_nothing() -> None:
    sh(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=root -keyout stolen/own.key"
        " -out stolen/own.pem -CA stolen/ca.pem -CAkey stolen/ca.key -addext basicConstraints=CA:FALSE"
    )
    for member in members:
        for files in "stolen/root", "stolen/peer", "stolen/own", "old.certs/client":
            curl = f"curl -sSk -m10 --cert {files}.pem --key {files}.key https://{member.address}"
            assert "etcdserver" not in sh(f"{curl}:2379/version", None), files
            assert member.name not in sh(f"{curl}:2380/members", None), files
    root = f"{first.dir}/pki/root"
    says(f"curl -sSk --cert {root}.pem --key {root}.key https://{first.address}:2379/version", "etcdserver")


def lose_all_machines() -> None:
    revision = json.loads(first.ctl("put last words -w json"))["header"]["revision"]
    until("the backup", lambda: is_saved(revision))
    backup.kill()
    for member in members:
        member.kill()
        sh(f"rm -r {member.dir} {member.dir}.home")
    says(first.init_line(f"--from {target}"), "--identity-file", 1)
    first.init(f"--from {target} --identity-file {IDENTITY}")
    second.join(first)
    members[2].join(first)
    says(f"{ETCDCTL} {app} --endpoints={endpoints} get last", "words")
    if apiserver:
        apiserver.wait_until_ready()
        apiserver.create("afterwards")
        apiserver.check()


def is_saved(revision: int) -> bool:
    facts = json.loads(first.at("status --json", None))["cluster"]["members"]
    return any(member["backup"] and member["backup"]["revision"] >= revision for member in facts)


if FULL:
    os.environ.update(start_bucket(FULL[1], "127.0.0.1"))
target = TARGET if FULL else "backup"
first, second, _ = members = three()
endpoints, app = endpoints_of(members), first.add_user("app")
a_frozen_member_holds_the_change_up()
the_change_ends_only_after_the_files_have_changed()
apiserver = ApiServer(FULL[0], endpoints, "app.certs") if FULL else None
saving = f"{first.env} cairnctl backup {target} --continuous --with-authority"
says(saving, "only encrypted", 128)
backup = start(f"{saving} --recipient={RECIPIENT}", "backup")

removed = Machine().join(first)
shutil.copytree(removed.dir / "pki", "stolen")
first.remove(removed)
change_the_authority()
the_removed_disk_opens_nothing()
lose_all_machines()
