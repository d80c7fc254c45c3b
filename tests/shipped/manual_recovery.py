# SPDX-License-Identifier: Apache-2.0
"""The manual's procedures for a cluster of `cairn init` that has lost keys, members or its quorum."""

import re

from clusters import findings, is_healthy, join, revision, secure_cluster, token_in
from reader import Shell, destroy, machines
from support import until
from typist import section

m1, m2, m3 = secure_cluster()
CONFIRM = {r"\[y/N\]": "y"}


def old_store(shell: Shell) -> str:
    """Returns the timestamp of the store that was moved aside last."""
    return str(max(re.findall(r"member\.before-(\S+)", shell.run("sudo ls /var/lib/cairn"))))


with section("recovery.md#recover-deleted-or-overwritten-keys") as steps:
    m1.run("sudo cairnctl put /app/host db1; sudo cairnctl put /app/port 5432; sudo cairnctl del --prefix /app/")
    m1.says(steps.take("sudo cairnctl history"), "deleted")
    m1.run(steps.take("sudo cairnctl undo"), {'"10 min ago"': "3"}, answers=CONFIRM)
    m1.says("sudo cairnctl get --prefix /app/", "5432")

with section("recovery.md#database-space-exceeded-nospace-or-disk-full") as steps:
    m1.run("sudo cairnctl setting set quota-backend-bytes 4MB")
    m1.until("head -c 1000000 /dev/urandom | sudo cairnctl put /large/k", "database space exceeded")
    status, usage = steps.take("sudo cairnctl status").lines()
    assert "of 4.0 MB" in m1.run(status, status=None)
    m1.says(usage, "/large/")
    m1.run(steps.take("sudo cairnctl setting set"))
    m1.until("sudo cairnctl put /large/k small", "OK")
    read, compaction = steps.take("sudo cairnctl get").lines()
    m1.run(compaction, {"15": re.findall(r'"Revision" : (\d+)', m1.run(read))[0]})
    assert "NOSPACE" not in m1.run("sudo cairnctl alarm list")

with section("recovery.md#replace-a-failed-member") as steps:
    destroy(m3)
    (m3,) = machines(3)
    m3.run(steps.take("sudo cairn join"), token_in(m1.run(steps.take("sudo cairnctl member remove"))))
    is_healthy(m1)

with section("recovery.md#recover-from-quorum-loss") as steps:
    backup = m1.start("sudo cairnctl backup /mnt/backup --continuous")
    m1.until("sudo cairnctl backup verify /mnt/backup", "as in the cluster")
    backup.interrupt()
    last = {"46413": revision(m1)}
    for lost in m2, m3:
        lost.host.cut_power()
    m1.run(steps.take("sudo systemctl stop"))
    m1.run(steps.take("sudo cairn init"), last, status=1)
    in_directory = {"cairnctl": "sudo cairnctl", "s3://BUCKET/PREFIX": "/mnt/backup"}
    m1.says(steps.take("cairnctl backup list"), f" to {last['46413']} ", in_directory)
    output = m1.run(steps.take("sudo cairn init"))
    m4, m5 = machines(4, 5)
    join(m5, m4.run(steps.take("sudo cairn join"), token_in(output)))
    is_healthy(m1)
    m5.says("sudo cairnctl get --prefix /app/", "5432")

with section("recovery.md#members-of-a-replaced-cluster") as steps:
    for lost in m2, m3:
        lost.host.switch_on()
    withdrawal, lifting = steps.take("sudo systemctl disable"), steps.take("sudo rm -f")
    until("a stop", lambda: any(lost.path("/var/lib/cairn/member/replaced").exists() for lost in (m2, m3)))
    m4.run("sudo cairnctl put /app/late only-in-the-new-cluster")
    for new in m1, m4, m5:
        new.run(withdrawal)
    for job in [old.start(lifting) for old in (m2, m3)]:
        job.ends()
    m2.until("sudo cairnctl member remove m1", "removed from")
    join(m1, m2.run("sudo cairn token"))
    is_healthy(m2)
    assert "only-in-the-new-cluster" not in m1.run("sudo cairnctl get --prefix /app/")

with section("recovery.md#writes-in-an-old-store") as steps:
    m1.run(steps.take("sudo engine backup"), {"TIMESTAMP": old_store(m1)})
    m1.run(steps.take("sudo cairnctl undo"), answers=CONFIRM)
    m2.says("sudo cairnctl get /app/late", "only-in-the-new-cluster")

with section("recovery.md#two-clusters-meet") as steps:
    for lost in m2, m3:
        lost.host.cut_power()
    m1.run("sudo systemctl stop cairn")
    m1.run("sudo cairn init --from /var/lib/cairn --accept-loss missing-voters,old-store,older-users,newer-users")
    # Without the statement the old members go on, as after a restore on a machine that was no member.
    m1.run("sudo rm /var/lib/cairn-pki/replaces.json")
    for lost in m2, m3:
        lost.host.switch_on()
    m1.until("sudo cairnctl doctor --json", "other-cluster")
    stop = steps.take("sudo systemctl disable")
    for old in m2, m3:
        old.run(stop)
    for old in m2, m3:
        join(old, m1.run("sudo cairn token"))
    until("the end of the finding", lambda: "other-cluster" not in findings(m1))
    m3.says("sudo cairnctl get /app/late", "only-in-the-new-cluster")
