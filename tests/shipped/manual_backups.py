# SPDX-License-Identifier: Apache-2.0
"""The manual's procedures that make a backup and restore it. The last argument is SeaweedFS."""

import re

from bucket import TARGET, start_bucket
from clusters import bare_machines, is_healthy, join, revision, secure_cluster, token_in
from hosts import OWN_ADDRESS
from reader import MORE, Shell, destroy, machines
from typist import Fill, section

AWS = start_bucket(MORE[0], OWN_ADDRESS)
BUCKET = {"s3://BUCKET/PREFIX": TARGET}


def credentials(separator: str) -> Fill:
    """The server is not Amazon's, so its endpoint follows the region."""
    endpoint = [f"{name}={AWS[name]}" for name in ("AWS_ENDPOINT_URL", "AWS_ALLOW_HTTP")]
    fill = {f"{name}=…": f"{name}={AWS[name]}" for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")}
    return {**fill, "AWS_REGION=…": separator.join(["AWS_REGION=us-east-1", *endpoint])}


def root_with_bucket(shell: Shell, source: Shell | None = None) -> Shell:
    """Returns a root shell with the credentials, and with the identity file of `source`."""
    root = Shell(shell.host, "root")
    root.run("export " + " ".join(credentials(" ").values()))
    if source:
        source.copy_to(root, "key.txt")
    return root


m1, m2, m3 = secure_cluster()
(safe,) = bare_machines(4)
m1.run("sudo cairnctl put /app/host db1; sudo cairnctl put /app/port 5432")
m1.run("echo secret | sudo cairnctl user passwd root --interactive=false")

with section("backups.md#continuous-backup-to-s3-or-a-directory") as steps:
    in_s3 = f"{TARGET}-by-hand"
    to_s3 = {**credentials(" "), "s3://BUCKET/PREFIX": in_s3, "--recipient age1…": "--unencrypted"}
    for start, fill, target in ("export", to_s3, in_s3), ("cairnctl backup", {}, "/mnt/backup/cairn"):
        backup = Shell(m1.host, "root").start(steps.take(start), fill)
        root_with_bucket(m1).until(f"cairnctl backup verify {target}", "as in the cluster")
        backup.interrupt()
    m1.run("sudo cairnctl backup --forget")

with section("backups.md#scheduled-snapshots") as steps:
    backup = Shell(m1.host, "root").start(steps.take("cairnctl backup"), {"DIRECTORY": "snapshots"})
    m1.until("sudo cairnctl backup verify /root/snapshots", "as in the cluster")
    backup.interrupt()
    m1.run("sudo sh -c 'cp /root/snapshots/*.db /srv/snapshot.db'")

with section("backups.md#run-the-backup-with-systemd") as steps:
    public_key = re.findall(r"age1\w+", safe.run(steps.take("age-keygen")))[0]
    m1.run(steps.take("sudo install"), {**BUCKET, **credentials("\n"), "age1…": public_key})
    m1.run(steps.take("sudo systemctl enable"))
    m1.until("sudo journalctl -u cairn-backup", "saved a base")

with section("backups.md#verify-and-monitor-a-backup") as steps:
    root = root_with_bucket(m1, safe)
    root.until(f"cairnctl backup verify {TARGET} --identity-file key.txt", "as in the cluster")
    root.run(steps.take("cairnctl backup list"), {**BUCKET, "46413": revision(m1)})

with section("backups.md#restore-individual-keys-from-a-backup") as steps:
    before = revision(m1)
    root.run("cairnctl del /app/host")
    root.run(f"cairnctl compact {revision(m1)}")
    root.run(steps.take("cairnctl undo"), {**BUCKET, '"10 min ago"': before}, answers={r"\[y/N\]": "y"})
    root.says("cairnctl get /app/host", "db1")

with section("recovery.md#restore-a-cluster-from-a-backup-or-snapshot") as steps:
    last = {"46413": revision(m1)}
    line = re.findall(r"Line (\S+),", root.run(f"cairnctl backup list {TARGET}"))[0]
    root.until(f"cairnctl backup verify {TARGET} --identity-file key.txt", f"revision {last['46413']} restores")
    root = Shell(m1.host, "root")
    root.says(steps.take("export"), f" to {last['46413']} ", {**BUCKET, **credentials(" ")})
    stop = steps.take("sudo systemctl stop")
    for shell in m1, m2, m3:
        shell.run(stop)
    output = root.run(steps.take("cairn init --from s3"), {**BUCKET, **last})
    join(m3, m2.run(steps.take("sudo cairn join"), token_in(output)))
    is_healthy(m1)
    m3.says("sudo cairnctl get /app/host", "db1")

    destroy(m1, m2, m3)
    m1, m2, m3 = machines(1, 2, 3)
    roots = [root_with_bucket(shell, safe) for shell in (m1, m2, m3)]
    roots[0].run("cp /srv/snapshot.db .")
    roots[0].run(steps.take("cairn init --from snapshot.db"))
    roots[0].says("cairnctl get /app/host", "db1")

with section("recovery.md#clone-a-cluster-for-staging") as steps:
    roots[2].run(steps.take("cairn init"), {**BUCKET, "--copy": f"--copy --line {line}"})
    roots[2].says("cairnctl get /app/host", "db1")
