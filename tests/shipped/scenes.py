# SPDX-License-Identifier: Apache-2.0
"""Real members under a real Prometheus, for the test of the alerts.

Owns      Prometheus, the shortened rules, and for each scene its directory, its processes and its job.
Holds     the rules differ from the shipped ones only in their times, which one formula shortens.
Never     gives Prometheus a series that no program of Cairn has served.
"""

import base64
import http.client
import itertools
import json
import re
import subprocess
import time
import urllib.parse
from collections.abc import Callable
from pathlib import Path
from typing import Any

import yaml
from support import PATIENCE_S, ROOT, get, sh, start, until

MONITORING = ROOT / "tools/dist/monitoring"
PROMETHEUS = "127.0.0.1:9090"
UNITS_S = {"s": 1, "m": 60, "h": 3600, "d": 86400}
PORTS = itertools.count(10_000, 10)
BEGAN = time.time()


def shortened_s(count: str, unit_s: int) -> int:
    """Keeps the order of times: 5 minutes become 6 s, a day 30 s, and 30 days 84 s."""
    return int(round((int(count) * unit_s) ** 0.3))


def shortened(text: str) -> str:
    text = re.sub(r"(for: |\[)(\d+)([smhd])\b", lambda at: f"{at[1]}{shortened_s(at[2], UNITS_S[at[3]])}s", text)
    return re.sub(r"(\d+) \* (60|3600)\b", lambda at: str(shortened_s(at[1], int(at[2]))), text)


RULES_TEXT = shortened((MONITORING / "alerts.yaml").read_text())
RULES = {rule["alert"]: rule for group in yaml.safe_load(RULES_TEXT)["groups"] for rule in group["rules"]}


def start_prometheus() -> None:
    Path("rules.yaml").write_text(RULES_TEXT)
    job = {"job_name": "scenes", "file_sd_configs": [{"files": ["*.targets.json"], "refresh_interval": "1s"}]}
    every = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    settings = {"global": every, "rule_files": ["rules.yaml"], "scrape_configs": [job]}
    Path("prometheus.yml").write_text(yaml.dump(settings))
    files = "--config.file=prometheus.yml --storage.tsdb.path=series"
    start(f"prometheus {files} --web.listen-address={PROMETHEUS}", "prometheus")
    until("Prometheus", lambda: get(f"http://{PROMETHEUS}/-/ready"))


def query(expression: str, kind: str = "query", **more: float) -> Any:
    asked = urllib.parse.urlencode({"query": expression, **more})
    return json.loads(get(f"http://{PROMETHEUS}/api/v1/{kind}?{asked}"))["data"]["result"]


def had_value(expression: str) -> bool:
    found = query(expression, "query_range", start=BEGAN, end=time.time(), step=2)
    return any(value != "NaN" for series in found for _, value in series["values"])


class Member:
    def __init__(self, scene: "Scene", name: str, scheme: str) -> None:
        self.scene, self.name, self.port = scene, name, next(PORTS)
        self.dir = Path(scene.name, name)
        self.url, self.peer_url = f"{scheme}://127.0.0.1:{self.port}", f"http://127.0.0.1:{self.port + 1}"
        self.metrics = f"127.0.0.1:{self.port + 2}"

    def identity(self) -> str:
        """Returns the flags that a start and a restore share."""
        cluster = ",".join(f"{member.name}={member.peer_url}" for member in self.scene.members)
        peers = f"--initial-cluster={cluster} --initial-advertise-peer-urls={self.peer_url}"
        return f"--name={self.name} --data-dir={self.dir} {peers}"

    def start(self) -> None:
        clients = f"--listen-client-urls={self.url} --advertise-client-urls={self.url}"
        others = f"--listen-peer-urls={self.peer_url} --listen-metrics-urls=http://{self.metrics}"
        self.process = self.scene.spawn(f"cairn {self.identity()} {clients} {others} {self.scene.flags}", self.name)

    def wait_ready(self) -> None:
        until(f"{self.dir}", lambda: get(f"http://{self.metrics}/readyz"))

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def ctl(self, line: str, status: int | None = 0) -> str:
        return sh(f"cairnctl --endpoints={self.url} --command-timeout=60s {line}", status)

    def send(self, path: str, body: dict[str, str]) -> http.client.HTTPConnection:
        """Sends a request to the JSON gateway, and does not read the response."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE_S)
        connection.request("POST", path, json.dumps(body))
        return connection

    def send_put(self, key: str, value: bytes = b"v") -> http.client.HTTPConnection:
        fields = {"key": key.encode(), "value": value}
        return self.send("/v3/kv/put", {name: base64.b64encode(data).decode() for name, data in fields.items()})

    def put(self, key: str = "k", value: bytes = b"v") -> bool:
        return self.send_put(key, value).getresponse().status == 200


class Scene:
    """The members and the other processes that show some alerts."""

    def __init__(self, name: str, alerts: tuple[str, ...]) -> None:
        self.name, self.alerts, self.job, self.flags = name, alerts, f"cairn-{name}", ""
        self.members: list[Member] = []
        self.processes: list[subprocess.Popen[bytes]] = []
        self.targets = Path(f"{name}.targets.json")
        self.silent: set[str] = set()
        self.fired: set[str] = set()
        Path(name).mkdir()

    def spawn(self, line: str, log: str) -> "subprocess.Popen[bytes]":
        self.processes.append(start(line, f"{self.name}-{log}"))
        return self.processes[-1]

    def plan(self, count: int, scheme: str = "http") -> list[Member]:
        self.members = [Member(self, f"m{n}", scheme) for n in range(count)]
        return self.members

    def start(self, flags: str = "") -> None:
        self.flags = flags
        for member in self.members:
            member.start()
        for member in self.members:
            member.wait_ready()
        self.scrape([member.metrics for member in self.members])

    def cluster(self, count: int, flags: str = "") -> list[Member]:
        self.plan(count)
        self.start(flags)
        return self.members

    def scrape(self, addresses: list[str]) -> None:
        part = self.targets.with_suffix(".part")
        part.write_text(json.dumps([{"targets": addresses, "labels": {"job": self.job}}]))
        part.rename(self.targets)
        all_up = f'sum(up{{job="{self.job}", instance=~"{"|".join(addresses)}"}}) == {len(addresses)}'
        until(f"the first scrapes of {self.name}", lambda: query(all_up))

    def firing(self, alert: str, labels: str = "") -> str:
        return f'ALERTS{{alertname="{alert}", alertstate="firing", job="{self.job}", {labels}}}'

    def is_silent(self, *alerts: str, work: Callable[[], object] = lambda: None) -> None:
        """Lets Prometheus watch for longer than the alerts wait, and checks that they have never fired."""
        alerts = alerts or self.alerts
        end = time.time() + 3 + max(int(RULES[alert].get("for", "0s")[:-1]) for alert in alerts)
        self.wait("the silence", f'timestamp(up{{job="{self.job}"}}) > {end}', work)
        for alert in alerts:
            assert not had_value(self.firing(alert)), f"{alert} fired before its cause"
        self.silent.update(alerts)

    def fires(self, alert: str, labels: str = "", work: Callable[[], object] = lambda: None) -> None:
        assert alert in self.silent, f"{alert} was not shown to be silent before"
        self.wait(alert, self.firing(alert, labels), work)
        self.fired.add(alert)
        print(f"{time.time() - BEGAN:3.0f} s  {alert} fires: {self.name}")

    def resolves(self, alert: str) -> None:
        self.wait(f"the end of {alert}", f"absent({self.firing(alert)})", lambda: None)

    def wait(self, what: str, expression: str, work: Callable[[], object]) -> None:
        until(f"{what} in {self.name}", lambda: (work(), time.sleep(0.1), query(expression))[-1])

    def end(self) -> None:
        self.targets.unlink(missing_ok=True)
        for process in self.processes:
            process.kill()
            process.wait()
