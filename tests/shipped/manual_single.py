# SPDX-License-Identifier: Apache-2.0
"""The manual's commands for a single member: installation, HTTP and its files. The last argument is the archive."""

from clusters import bare_machines, findings
from reader import MORE, PACKAGE, Shell
from support import sh, until
from typist import section

(m1,) = bare_machines(1)
root = Shell(m1.host, "root")
sh(f"cp {PACKAGE} {MORE[0]} {m1.path('.')}")
root.run("apt purge -y cairn; rm /usr/local/bin/etcd*")

with section("installing.md#install-the-binaries-from-the-archive") as steps:
    member = m1.start(steps.take("tar"))
    m1.until("curl -s localhost:2379/readyz", "ok")

with section("http.md#the-json-gateway") as steps:
    calls = m1.start(steps.take("curl"))
    calls.prints(r'"value":"YmFy"(?s:.*)"created":true')
    calls.interrupt()
    member.interrupt()

m1.run("PATH=$PWD/$(ls -d cairn-*/)bin:$PATH")
member = m1.start("cairn --rest-prefix=/kv")
m1.until("curl -s localhost:2379/readyz", "ok")

with section("http.md#rest-api-for-plain-values") as steps:
    calls = m1.start(steps.take("curl"))
    calls.prints("fast")
    # The watch may begin after the first put.
    until("an event", lambda: m1.run("cairnctl put app/mode slow") and '"value":"slow"' in calls.output())
    calls.interrupt()

with section("http.md#authentication-and-cors") as steps:
    m1.run("cairnctl user add root:secret; cairnctl auth enable")
    m1.says(steps.take("curl"), '"token"')
    m1.run("cairnctl --user root:secret auth disable")
    member.interrupt()

with section("files.md#dump-the-wal") as steps:
    m1.says(steps.take("engine wal dump"), "app/mode")

with section("files.md#export-and-import-as-json") as steps:
    m1.run(steps.take("engine export"))
    m1.says("engine get imported.etcd app/mode", "slow")

with section("upgrading.md#downgrade-from-030") as steps:
    m1.run(steps.take("engine defrag"), {"DIR": "default.etcd"})
    m1.says("engine get default.etcd app/mode", "slow")

with section("embedding.md#turn-a-database-into-a-cluster") as steps:
    m1.run("mkdir data; cp imported.etcd/member/engine.db data; cp -r imported.etcd/member/wal data")
    m1.run(steps.take("engine backup"))
    m1.run(steps.take("engine restore"))
    member = m1.start(steps.take("cairn --name"))
    m1.until('cairnctl get --prefix "" --keys-only', "app/mode")

with section("upgrading.md#snapshots-and-data-directories") as steps:
    m1.run("cairnctl snapshot save saved.db")
    m1.run(steps.take("cairnctl snapshot convert"))
    m1.run("cairnctl snapshot status fixed.db")
    member.interrupt()

with section("installing.md#install-the-debian-package") as steps:
    m1 = Shell(m1.host)
    m1.run(steps.take("sudo apt install"))
    m1.says(steps.take("sudo systemctl enable"), "Healthy")

with section("operating.md#disable-copy-on-write-on-btrfs") as steps:
    sh("truncate -s 512M btrfs; mkfs.btrfs -q btrfs")
    device = sh("losetup --find --show btrfs")
    numbers = sh(f"stat -c '%Hr %Lr' {device}")
    root.run(f"systemctl stop cairn; mknod /dev/btrfs b {numbers}")
    root.run("mount /dev/btrfs /var/lib/cairn; chown cairn: /var/lib/cairn")
    # The device then goes with its last user.
    sh(f"losetup --detach {device}")
    root.run("systemctl start cairn; cairnctl put k kept")
    root.run(steps.take("systemctl stop"))
    root.run("cd /var/lib/cairn/member; chattr -C .; cp -p --reflink=never engine.db plain; mv plain engine.db; cd")
    assert "C" not in root.run("lsattr /var/lib/cairn/member/engine.db").split()[0]
    root.run(steps.take("cd /var/lib/cairn/member"))
    assert "C" in root.run("lsattr engine.new").split()[0]
    root.run(steps.take("sync engine.new"))
    root.says("cairnctl get k", "kept")
    assert "copy-on-write" not in findings(root)
