# SPDX-License-Identifier: Apache-2.0
"""docs/cluster.md: `cairn dev` leaves nothing behind.

Holds     Ctrl-C removes the members and their data, and `kill -9` ends the members.
"""

import json
import signal
import subprocess
from pathlib import Path

import machines  # noqa: F401
from support import PATIENCE_S, get, says, sh, until

sh("mkdir tmp")
for ending in signal.SIGINT, signal.SIGHUP, signal.SIGKILL:
    line = "env TMPDIR=tmp ETCD_DATA_DIR=mine cairn dev --members 3 --json"
    dev = subprocess.Popen(line.split(), stdout=subprocess.PIPE)
    assert dev.stdout
    cluster = json.loads(dev.stdout.readline())
    says(f"cairnctl --endpoints={cluster['endpoints']} put k v", "OK")
    assert len(sh(f"cairnctl --endpoints={cluster['endpoints']} member list").splitlines()) == 3
    assert b"m3" in get(cluster["console"] + "/members")
    dev.send_signal(ending)
    assert dev.wait(PATIENCE_S) == 0 or ending == signal.SIGKILL
    until("the end of the members", lambda: not sh("pgrep --runstates=R,S,D cairn", None))
    assert ending == signal.SIGKILL or not Path(cluster["dir"]).exists()
