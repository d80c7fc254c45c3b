# SPDX-License-Identifier: Apache-2.0
"""A PostgreSQL server under Patroni, with Patroni's default timeouts.

Owns      its directory below /mnt, and its ports.
Never     runs as root, because PostgreSQL refuses that.
"""

import glob
import itertools
import json
from pathlib import Path

from support import get, sh, start, until

NUMBERS = itertools.count()
NOBODY = 65534


class Patroni:
    def __init__(self, packages: str, scope: str) -> None:
        number = next(NUMBERS)
        self.scope, self.home = scope, Path("/mnt") / scope
        self.api, self.address = f"127.0.0.1:{8008 + number}", f"127.0.0.1:{5432 + number}"
        if number == 0:
            # `nobody` may not be able to read the test's directories.
            sh(f"mount -t tmpfs tmpfs /mnt; cp -a {packages} /mnt/packages")
        sh(f"install -d -o {NOBODY} {self.home}")

    def start(self, etcd3: dict[str, object]) -> None:
        settings = {
            "scope": self.scope,
            "name": "primary",
            "etcd3": etcd3,
            "restapi": {"listen": self.api, "connect_address": self.api},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {"ttl": 30}, "initdb": ["no-sync"]},
            "postgresql": {
                "listen": self.address,
                "connect_address": self.address,
                "bin_dir": max(glob.glob("/usr/lib/postgresql/*/bin")),
                "data_dir": f"{self.home}/data",
                "pgpass": f"{self.home}/pgpass",
                "authentication": {"superuser": {"username": "admin"}, "replication": {"username": "copier"}},
                "parameters": {"unix_socket_directories": str(self.home), "dynamic_shared_memory_type": "mmap"},
            },
        }
        (self.home / "patroni.yml").write_text(json.dumps(settings))
        start(f"{self.python()} -m patroni patroni.yml", self.scope)
        until("a primary", lambda: get(f"http://{self.api}/primary"))

    def python(self) -> str:
        user = f"unshare --ipc --setuid={NOBODY} --setgid={NOBODY}"
        return f"{user} env -C {self.home} HOME={self.home} PYTHONPATH=/mnt/packages /usr/bin/python3"

    def ctl(self, line: str) -> str:
        return sh(f"{self.python()} /mnt/packages/bin/patronictl -c patroni.yml {line}")

    def log(self) -> str:
        return Path(f"{self.scope}.log").read_text()

    def has_stayed_primary(self) -> bool:
        is_primary = sh(f"curl -so /dev/null -w %{{http_code}} {self.api}/primary", None) == "200"
        return is_primary and "demot" not in self.log().lower()
