# SPDX-License-Identifier: Apache-2.0
"""Gives the alerts to promtool, and evaluates them and the dashboard with Prometheus on three members.

Holds     each alert fires on its fault and not before. Each expression has a value on real members.
Never     draws the dashboard.
"""

import json
import re
import sys
import urllib.parse
from pathlib import Path

import yaml
from pods import MEMBERS, Image, etcdctl
from support import ROOT, get, sh, start, until

ALERTS, DASHBOARD = (ROOT / "tools/dist/monitoring" / name for name in ("alerts.yaml", "dashboard.json"))


def slowing(name: str) -> dict[str, str]:
    every = "0+9x60"
    return {f'{name}_bucket{{le="{le}"}}': n for le, n in [(0.01, "0+9x30 270x30"), (2, every), ("+Inf", every)]}


# Series with a value for each minute: sound for half an hour, and then with the fault.
FAULTS = {
    "CairnMemberDown": {'up{job="cairn"}': "1x30 0x30"},
    "CairnNoLeader": {"etcd_server_has_leader": "1x30 0x30"},
    "CairnLeaderChanges": {"etcd_server_leader_changes_seen_total": "1x20 2x9 2+1x30"},
    "CairnWritesFail": {"etcd_server_proposals_failed_total": "0+1x30 30+200x30"},
    "CairnSlowDisk": slowing("etcd_disk_wal_fsync_duration_seconds"),
    "CairnSlowStage": slowing("cairn_request_stage_seconds"),
    "CairnQuotaNear": {
        "etcd_mvcc_db_total_size_in_use_in_bytes": "7x30 8x30",
        "etcd_server_quota_backend_bytes": "9x60",
    },
    "CairnDiskFull": {"cairn_store_disk_full": "0x30 1x30"},
    "CairnStoreDamaged": {"cairn_scrub_damage_total": "0x30 1x30"},
    "CairnMembersDiffer": {"cairn_compare_different_total": "0x30 1x30"},
    "CairnOldReader": {"cairn_store_oldest_reader_seconds": "5x30 5+60x30"},
}


def case(alert: str) -> dict[str, object]:
    firing = f'count(ALERTS{{alertname="{alert}", alertstate="firing"}}) or vector(0)'
    return {
        "interval": "1m",
        "input_series": [{"series": series, "values": values} for series, values in FAULTS[alert].items()],
        "promql_expr_test": [
            {"expr": firing, "eval_time": time, "exp_samples": [{"labels": "{}", "value": count}]}
            for time, count in (("30m", 0), ("60m", 1))
        ],
    }


def has_value(expression: str) -> bool:
    sh(f"{etcdctl('cairn-0.cairn-peers.test.svc')} put k v", None)
    answer = json.loads(get("http://127.0.0.1:9090/api/v1/query?query=" + urllib.parse.quote(expression)))
    return any(series["value"][1] != "NaN" for series in answer["data"]["result"])


rules = yaml.safe_load(ALERTS.read_text())["groups"][0]["rules"]
Path("cases").write_text(yaml.dump({"rule_files": [str(ALERTS)], "tests": [case(rule["alert"]) for rule in rules]}))
sh(f"promtool check rules {ALERTS}; promtool test rules cases")

Image(sys.argv[1]).run_cluster()
targets = [{"targets": [f"{address}:2381" for address in MEMBERS.values()]}]
job = {"job_name": "cairn", "scrape_interval": "1s", "static_configs": targets}
Path("jobs.yaml").write_text(yaml.dump({"scrape_configs": [job]}))
start("prometheus --config.file=jobs.yaml --storage.tsdb.path=series --web.listen-address=127.0.0.1:9090", "prometheus")
panels = json.loads(DASHBOARD.read_text().replace("$job", "cairn").replace("$__rate_interval", "1m"))["panels"]
queries = [target["expr"] for panel in panels for target in panel["targets"]]
for query in queries + [re.sub(r" (>|==) [\d.]+$", "", rule["expr"]) for rule in rules]:
    until(query, lambda: has_value(query))
print(f"{len(rules)} alerts fire on their faults; they and {len(queries)} queries of the dashboard have values")
