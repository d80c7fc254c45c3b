# SPDX-License-Identifier: Apache-2.0
"""Runs the checks of chart_releases.py and chart_members.py against a real kube-apiserver.

Owns      the API server and its store.
Never     runs a pod or a controller: manual_kubernetes.py does. The Prometheus Operator's objects are only rendered.
"""

import sys

from apiserver import ApiServer
from chart_members import check_members
from chart_releases import check_releases
from support import member, says, sh

CAIRN, CAIRNCTL, CHART, HELM, TOOLS = sys.argv[1:]
HELM += " --kube-apiserver=https://127.0.0.1:6443 --kube-token=test --kube-insecure-skip-tls-verify"

sh(f"{CAIRN} cert init; {CAIRN} cert issue server server --hosts=localhost; {CAIRN} cert issue client client")
tls = "--cert-file=certs/server.pem --key-file=certs/server.key"
member(CAIRN, "store", 3379, f"{tls} --listen-client-urls=http://127.0.0.1:3379,https://127.0.0.1:3381")
ApiServer(f"{TOOLS}/kube-apiserver", "https://localhost:3381", "certs", "--authorization-mode=RBAC")
check_releases(HELM, CHART)
check_members(HELM, CHART, CAIRN, CAIRNCTL)

render = f"{HELM} template store {CHART} --set monitors.enabled=true,certManager.enabled=true"
for line in "kind: PodMonitor", "kind: PrometheusRule", *(f"secretName: store-{kind}\n" for kind in ("server", "peer")):
    says(render, line)
