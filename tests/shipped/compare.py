# SPDX-License-Identifier: Apache-2.0
"""Types compare.txt with etcd's tools and with `cairnctl` under their names, and compares the results.

Owns      what varies from run to run, such as times and new ids.
Holds     both get the same server in the same state: it begins anew with the same address and flags.
Never     accepts a difference without a reason in compare.txt, or a reason without a difference.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

from support import member, sh, stop

CAIRN, CAIRNCTL, ETCD, THEIRS = sys.argv[1:]
FORMATS = ["simple", "json", "fields", "protobuf", "table", "simple --hex", "json --hex", "fields --hex"]
Result = tuple[str, str, int]
# Lines can use these: `new` hides ids, times and sizes, and `first` ends a command after its first output.
HELPERS = r"""
set -o pipefail
new() { sed -E 's/[0-9.]+(µs|ms|s)\b/T/g; s/ *\b[0-9a-f]{12,}\b/ ID/g; s/(─)+/─/g; s/ +/ /g' | tr -s 0-9. 0; }
first() { rm -f out; "$@" >out & while [ ! -s out ] && kill -0 $! 2>&-; do sleep .02; done
          sleep .1; kill $! 2>&-; wait $!; echo "status $?"; cat out; }
grant() { curl -so /dev/null 127.0.0.1:2379/v3/lease/grant -d "{\"ID\":$1,\"TTL\":9000}"; }
other() { etcdctl member list | grep -v default | cut -d, -f1; }
"""


def lines() -> list[tuple[str, str]]:
    """Returns each line to type, with the reason for which its results may differ."""
    found = []
    for text in Path(__file__).with_suffix(".txt").read_text().splitlines():
        line, _, reason = text.partition("  # ")
        if line and not line.startswith("#"):
            found += [(line.replace("-W", f"-w {name}"), reason) for name in FORMATS[: None if "-W" in line else 1]]
    return found


def typed(line: str) -> Result:
    done = subprocess.run(["bash", "-c", HELPERS + line], input=b"", capture_output=True, timeout=120)
    out, errors = (part.decode(errors="backslashreplace") for part in (done.stdout, done.stderr))
    # Log lines and pages of help have Cairn's own words. Lines that care for a log line search for it.
    errors = re.sub(r'(?m)^(\{"level"|\d{4}-\S+\t).*\n', "", errors).split("Usage:")[0]
    return out, errors, done.returncode


def flags_of(command: str) -> set[str]:
    """Returns the commands and flags that the help shows at and below a command."""
    page = sh(f"{command} --help") + (sh("etcdctl options") if command == "etcdctl" else "")
    flags = set(re.findall(r"(?m)^ +((?:-\w, )?--[\w-]+)", page.split("Global Flags:")[0])) - {"-h, --help"}
    found = {command} | {f"{command} {flag}" for flag in flags}
    for group in re.findall(r"(?im)commands:?\n((?:  .*\n?)+)", page):
        for name in re.findall(r"(?m)^  ([a-z-]+) +[A-Za-z]", group):
            found |= flags_of(f"{command} {name}")
    return found


def session(name: str, etcdctl: str, etcdutl: str) -> tuple[list[Result], set[str]]:
    sh(f"ln -sf {etcdctl} bin/etcdctl; ln -sf {etcdutl} bin/etcdutl; mkdir {name}; cp -a etcd s.db {name}")
    os.chdir(name)
    server = member(CAIRN, "data", flags="--bcrypt-cost=4")
    results = [typed(line) for line, _ in lines()]
    stop(server)
    # etcd itself must start on the directory that the lines have changed.
    server = member(ETCD, "etcd")
    assert sh("etcdctl get k") == "k\n9"
    stop(server)
    os.chdir("..")
    return results, flags_of("etcdctl") | flags_of("etcdutl")


os.environ["THEIRS"] = THEIRS
etcd = member(ETCD, "etcd")
sh("PATH=$THEIRS; for n in {1..9}; do etcdctl put k $n; done; etcdctl compact --physical 4; etcdctl snapshot save s.db")
stop(etcd)
theirs, their_flags = session("theirs", f"{THEIRS}/etcdctl", f"{THEIRS}/etcdutl")
ours, our_flags = session("ours", CAIRNCTL, CAIRNCTL)
wrong = [
    f"$ {line}\n  etcd's  {a}\n  Cairn's {b}"
    for (line, why), a, b in zip(lines(), theirs, ours)
    if (a != b) != bool(why)
]
equal = sum(a == b for a, b in zip(theirs, ours))
print(f"{len(ours)} lines, {equal} equal; {len(their_flags)} commands and flags")
# Cairn's help shows --cluster at the commands of the group.
missing = their_flags - our_flags - {"etcdctl endpoint --cluster"}
assert not wrong and not missing and len(their_flags) > 150, "\n".join([*wrong, *missing])
