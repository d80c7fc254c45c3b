# SPDX-License-Identifier: Apache-2.0
"""The manual's rolling upgrade and its rollback. The last argument is the daemon of 0.4.0, with cairnctl beside it.

Holds     the old package is today's, with the old version number and the old daemon and cairnctl.
"""

from pathlib import Path

from clusters import HEALTHY, is_healthy, join
from reader import MORE, PACKAGE, machines
from support import sh
from typist import section

OLD = "cairn_0.4.0-1_amd64.deb"
sh(f"dpkg-deb --raw-extract {PACKAGE} old; cp {Path(MORE[0]).parent}/{{cairn,cairnctl}} old/usr/bin")
sh(f"sed -i 's/^Version: .*/Version: 0.4.0-1/' old/DEBIAN/control; dpkg-deb -Znone --build old {OLD}")
m1, m2, m3 = cluster = machines(1, 2, 3)
for shell in cluster:
    sh(f"cp {OLD} {PACKAGE} {shell.path('.')}")
    shell.run(f"sudo systemctl stop cairn; sudo rm -r /var/lib/cairn/member; sudo dpkg -i {OLD}")
join(m3, join(m2, m1.run("sudo cairn init")))
m1.run("sudo cairnctl put /app/host db1")


def all_run(version: str) -> None:
    is_healthy(m1)
    m1.until(f"sudo cairnctl status | grep -cF ' {version}'", "3")
    m1.says("sudo cairnctl get /app/host", "db1")


with section("upgrading.md#steps") as steps:
    all_run("0.4.0")
    m1.run(steps.take("sudo cairnctl snapshot save"))
    installation, check = steps.take("sudo apt install"), steps.take("sudo cairnctl status")
    for shell in cluster:
        shell.run(installation)
        shell.until(check, HEALTHY)
        shell.run(check)
    all_run("0.5.0")

with section("upgrading.md#roll-back") as steps:
    stop, installation = steps.take("sudo systemctl stop"), steps.take("sudo apt install")
    for shell in cluster:
        shell.run(stop)
        shell.run(installation, answers={r"\[Y/n\]": "y"})
        is_healthy(shell)
    all_run("0.4.0")
