# SPDX-License-Identifier: Apache-2.0
"""The manual's procedures for corrupted files and a lost root password."""

import re
from pathlib import Path

from clusters import bare_machines, is_healthy, join, secure_cluster, start_members, stop_members
from reader import Shell
from support import sh
from typist import section

m1, m2, m3 = members = secure_cluster()
PASSWORD_PROMPTS = ["[Pp]assword of root", "again"]


def spoil(directory: Path, value: str) -> None:
    """Changes a bit in each stored copy of a value."""
    files = [path for path in directory.rglob("*") if path.is_file() and value.encode() in path.read_bytes()]
    assert files, f"no file has {value}"
    for path in files:
        with path.open("r+b") as file:
            for found in re.finditer(value.encode(), file.read()):
                file.seek(found.start())
                file.write(bytes([found[0][0] ^ 1]))


def put_random(shell: Shell, key: str) -> str:
    """Returns a part of the value, which fills pages of its own. An erasure moves it from the WAL to the store."""
    shell.run(f"head -c 100000 /dev/urandom >value; sudo cairnctl put {key} <value")
    assert "Finished erasing" in shell.run("sudo cairnctl defrag --erase --cluster --through=1")
    return bytes(re.findall(rb"[A-Za-z0-9]{5}", shell.path("value").read_bytes()[40_000:])[0]).decode()


with section("recovery.md#recover-when-every-member-is-corrupted") as steps:
    m1.run("sudo cairnctl user add app --no-password; sudo cairnctl role add reader")
    markers = [put_random(m1, f"/app/{number}") for number in range(3)]
    wanted = m1.run("sudo cairnctl get --prefix /app/ | sha256sum")
    for shell in members:
        shell.until("sudo cairnctl get --prefix /app/ --consistency=s | sha256sum", wanted)
    for shell in members:
        shell.run("sudo systemctl stop cairn")
    for shell, marker in zip(members, markers, strict=True):
        spoil(shell.path("/var/lib/cairn/member"), marker)

    with section("recovery.md#repair-data-corruption-or-inconsistency") as diagnosis:
        assert "damage" in m1.run(diagnosis.take("sudo engine check"), status=1)
        alarm_list = diagnosis.take("sudo cairnctl alarm list")

    for shell in m2, m3:
        sh(f"cp -a {shell.path('/var/lib/cairn')} srv/{shell.host.name}.etcd")
    m1.run(steps.take("sudo cairnctl recover"), status=None)
    join(m3, join(m2, m1.run("sudo cairn init --from /var/lib/cairn /srv/m2.etcd /srv/m3.etcd")))
    m1.run(steps.take("sudo cairnctl alarm disarm"))
    assert "CORRUPT" not in m1.run(alarm_list)
    m1.run(steps.take("sudo cairnctl user grant-role"), {"USER": "app", "ROLE": "reader"})
    is_healthy(m1)
    m3.says("sudo cairnctl get --prefix /app/ | sha256sum", wanted)

(lone,) = bare_machines(4)
AS_M1 = {"m1": "m4"}

with section("recovery.md#reset-a-forgotten-root-password") as steps:
    m1.run(steps.take("sudo cairnctl user passwd"), answers=dict.fromkeys(PASSWORD_PROMPTS, "new-secret"))
    m1.says("sudo cairnctl --user root:new-secret user list", "app")

    jobs = start_members("cairn", [lone])
    lone.run("cairnctl put /app/kept v; cairnctl user add root:forgotten; cairnctl auth enable")
    stop_members(jobs)
    fill = {**AS_M1, "10.0.0.1": lone.host.address}
    lone.run(steps.take("cairnctl recover"), fill, answers=dict.fromkeys(PASSWORD_PROMPTS, "new-secret"))
    lone.run(steps.take("mv m1.etcd"), AS_M1)
    member = lone.start("cairn --data-dir m4.etcd")
    lone.until("cairnctl --user root:new-secret get /app/kept", "/app/kept")
    member.interrupt()

with section("recovery.md#salvage-a-corrupted-database-without-a-backup") as steps:
    # The other members of this store may have had later writes, so its users lose their roles.
    check, salvage = steps.take("engine check"), steps.take("engine surgery")
    lone.run("sudo cp -r /srv/m2.etcd m1.etcd; sudo chown -R $USER m1.etcd")
    lone.run(check, status=1)
    assert "A lost record may have restricted access" in lone.run(salvage, status=1)
    member = lone.start("cairn --data-dir new.etcd")
    lone.until(steps.take("cairnctl --user"), "is granted to user app", {"USER": "app", "ROLE": "reader"})
    member.interrupt()

    root = Shell(lone.host, "root")
    root.run("cairn init; cairnctl put /app/kept v")
    marker = put_random(root, "/app/lost")
    root.run("systemctl stop cairn")
    spoil(root.path("/var/lib/cairn/member"), marker)
    for block in check, salvage:
        root.run(block, {"m1.etcd": "/var/lib/cairn"}, status=1)
    root.run(steps.take("sudo cairn init"))
    root.says("cairnctl get /app/kept", "/app/kept")
