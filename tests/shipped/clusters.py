# SPDX-License-Identifier: Apache-2.0
"""The clusters on which the programs manual_*.py type their procedures.

Owns      the set-up that a procedure takes for granted, and the values that a reader copies from an output.
Never     takes a block of a page.
"""

import json
import re

from reader import Shell, machines
from typist import Fill, Job

HEALTHY = "Healthy: all 3 members are up, and 1 voter may fail."
# The verdict on a cluster with http peer URLs. Any other finding would come before it.
HEALTHY_BUT_OPEN = "Warning: every caller has full access at the"


def token_in(output: str) -> Fill:
    return {"cairn1-…": re.findall(r"cairn1-\S+", output)[-1]}


def join(new: Shell, output: str) -> str:
    """Runs the join command that ends the output."""
    return new.run(re.findall(r"sudo cairn join .*", output)[-1])


def secure_cluster() -> list[Shell]:
    m1, m2, m3 = machines(1, 2, 3)
    join(m3, join(m2, m1.run("sudo cairn init")))
    return [m1, m2, m3]


def is_healthy(shell: Shell) -> None:
    shell.until("sudo cairnctl status", HEALTHY)


def findings(shell: Shell) -> set[str]:
    """Returns their ids. The exit code depends on them, so only the JSON shows that `doctor` has worked."""
    report = json.loads(shell.run("sudo cairnctl doctor --json 2>/dev/null", status=None))
    return {finding["id"] for finding in report["findings"]}


def revision(shell: Shell, ctl: str = "sudo cairnctl") -> str:
    return str(json.loads(shell.run(f"{ctl} get / -w json"))["header"]["revision"])


def bare_machines(*numbers: int) -> list[Shell]:
    """Boots machines on which no member runs."""
    shells = machines(*numbers)
    for shell in shells:
        shell.run("sudo systemctl disable --now cairn")
    return shells


def flags_of(shell: Shell, cluster: list[Shell], scheme: str = "http") -> str:
    """Returns etcd's flags for a member with its data in NAME.etcd. Only the client URLs have the scheme."""
    name, address = shell.host.name, shell.host.address
    peers = ",".join(f"{each.host.name}=http://{each.host.address}:2380" for each in cluster)
    return (
        f"--name={name} --data-dir={name}.etcd --initial-cluster={peers}"
        f" --listen-peer-urls=http://{address}:2380 --initial-advertise-peer-urls=http://{address}:2380"
        f" --listen-client-urls={scheme}://{address}:2379,http://127.0.0.1:2379"
        f" --advertise-client-urls={scheme}://{address}:2379"
    )


def start_members(program: str, cluster: list[Shell], flags: str = "", scheme: str = "http") -> list[Job]:
    jobs = [shell.start(f"{program} {flags_of(shell, cluster, scheme)} {flags}") for shell in cluster]
    for shell in cluster:
        shell.until("etcdctl endpoint health", "is healthy")
    return jobs


def stop_members(jobs: list[Job]) -> None:
    for job in jobs:
        job.interrupt()
