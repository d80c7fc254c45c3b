# SPDX-License-Identifier: Apache-2.0
"""Evaluates the alerts and dashboards of etcd's mixin with Prometheus, on a loaded etcd and a loaded Cairn.

Owns      one Prometheus for each cluster, and the load.
Holds     an expression with a value on etcd has one on Cairn. So has each series that an expression selects, because
          an alert that does not fire is empty on both.
Never     compares the values.
"""

import contextlib
import json
import re
import subprocess
import sys
import tempfile
import urllib.parse
from collections.abc import Iterator
from pathlib import Path

from support import b64, call, free_address, running, send, until

SCRAPES_MIN = 12
PARTS = """
local mixin = (import 'config.libsonnet') + (import 'alerts/alerts.libsonnet')
  + (import 'dashboards/etcd-grafana7x.libsonnet') + { _config+:: { grafana7x: true } };
[mixin.prometheusAlerts, mixin.grafanaDashboards,
 (import 'targets.libsonnet')({ datasource: { name: '' } }, mixin._config)]
"""
# The newer dashboard builds its queries with Grafana's library. This stands in for the two functions that it calls.
GRAFANA = "{ query: { prometheus: { new(source, expr): { expr: expr }, withLegendFormat(text): {} } } }"


def expressions_of(mixin: Path) -> set[str]:
    with tempfile.TemporaryDirectory() as home:
        Path(home, "g.libsonnet").write_text(GRAFANA)
        Path(home, "targets.libsonnet").write_text((mixin / "dashboards/targets.libsonnet").read_text())
        text = subprocess.check_output(["jsonnet", "-J", str(mixin), "-J", home, "-e", PARTS], text=True)
    text = text.replace("$cluster", "etcd").replace("$__rate_interval", "1m")
    return {" ".join(json.loads(found).split()) for found in re.findall(r'"expr": (".*")', text)}


@contextlib.contextmanager
def prometheus(members: list[str]) -> Iterator[str]:
    job = {"job_name": "etcd", "scrape_interval": "1s", "static_configs": [{"targets": members}]}
    address = free_address()
    with tempfile.TemporaryDirectory() as home:
        Path(home, "jobs.yml").write_text(json.dumps({"scrape_configs": [job]}))
        flags = ["--config.file=jobs.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}"]
        with running(["prometheus", "--log.level=warn", *flags], cwd=home):
            until("Prometheus", lambda: send(address, "GET", "/-/ready").status == 200)
            yield address


def has_value(address: str, expression: str) -> bool:
    answer = json.load(send(address, "GET", "/api/v1/query?query=" + urllib.parse.quote(expression)))
    return any(series["value"][1] != "NaN" for series in answer["data"]["result"])


def with_values(members: list[str], expressions: set[str]) -> set[str]:
    create = json.dumps({"create_request": {"key": b64("k")}})
    watches = [send(member, "POST", "/v3/watch", create) for member in members]
    # etcd measures a round trip only every 30 s, and Cairn makes a checkpoint only now and then.
    enough = [
        f"count(sum_over_time(up[5m]) >= {SCRAPES_MIN}) == {len(members)}",
        "rate(etcd_network_peer_round_trip_time_seconds_count[50s]) > 0",
        "rate(etcd_disk_backend_commit_duration_seconds_count[50s]) > 0",
    ]

    def load(address: str) -> bool:
        for member, watch in zip(members, watches):
            lease = call(member, "lease/grant", TTL=60)["ID"]
            call(member, "kv/put", key=b64("k"), value=b64("v" * 1000), lease=lease)
            call(member, "lease/keepalive", ID=lease)
            call(member, "kv/range", key=b64("k"))
            watch.read1()
        return all(has_value(address, expression) for expression in enough)

    with prometheus(members) as address:
        until("enough scrapes", lambda: load(address))
        return {expression for expression in expressions if has_value(address, expression)}


whole = expressions_of(Path(sys.argv[1]))
# Whether an alert fires depends on the machine, so its threshold is left out.
asked = {re.sub(r" (>=?|==) [\d.]+$", "", expression) for expression in whole if "predict_linear" not in expression}
asked |= {expression.split(" > ")[0] for expression in whole if "predict_linear" in expression}
asked |= {series for expression in whole for series in re.findall(r"\w+\{[^}]*\}", expression)}
on_etcd, on_cairn = (with_values(members.split(","), asked) for members in sys.argv[2:])
print(f"{len(whole)} expressions, {len(asked)} queries: {len(on_etcd)} have a value on etcd, {len(on_cairn)} on Cairn")
assert len(on_etcd) >= 50
assert on_etcd <= on_cairn, "empty on Cairn:\n" + "\n".join(sorted(on_etcd - on_cairn))
print("ok mixin")
