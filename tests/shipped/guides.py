# SPDX-License-Identifier: Apache-2.0
"""Types the `console` blocks of the manual as they are printed, with the programs of the release archive.

The arguments are the archive, a key of `TOURS`, and optionally another program to run as `etcdctl`.
"""

import sys
from pathlib import Path

from blocks import ROOT, all_pages, console_commands
from support import member, sh
from typist import Console

ARCHIVE, TOUR, *ETCDCTL = sys.argv[1:]
# The pages of a tour share one server, in a newcomer's order. Each page has at least this many commands.
TOURS = {
    "guides": {
        "README.md": 2,
        "docs/tutorial.md": 28,
        "docs/cairnctl.md": 13,
        "docs/cluster.md": 25,
        "docs/security-setup.md": 26,
        "docs/files.md": 9,
    },
    "backups": {"docs/backups.md": 6},
    "limits": {"docs/limits.md": 15},
}

with_commands = {str(page.relative_to(ROOT)) for page in all_pages() if console_commands(page)}
untyped = with_commands.difference(*TOURS.values())
assert not untyped, f"no tour types the `console` blocks of {untyped}"

# The pages listen on ports up to 52390, which no outgoing connection may take. The range is that of this namespace.
sh("echo 55000 65000 >/proc/sys/net/ipv4/ip_local_port_range")
sh(f"tar --strip-components=1 -xf {ARCHIVE} --wildcards '*/bin/*'")
for program in ETCDCTL:
    sh(f"rm bin/etcdctl; ln -s {program} bin/etcdctl")
member("cairn", "default.etcd")
console = Console("bash", Path())
for page, commands_min in TOURS[TOUR].items():
    console.type_page(page, commands_min)
console.close()
