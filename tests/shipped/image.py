# SPDX-License-Identifier: Apache-2.0
"""Runs the StatefulSet, its backup and the static pod on the image, as an ordinary user with a read-only root.

Holds     the probes of the manifests pass, and the daemon ends on SIGTERM although it is the first process of its pod.
Never     needs Kubernetes: kubernetes.py asks it.
"""

import sys

from pods import Image, etcdctl, manifests, probe
from support import PATIENCE_S, get, says, sh, until

image = Image(sys.argv[1])
image.run_cluster()
until("a put", lambda: sh(f"{etcdctl('cairn-0.cairn-peers.test.svc')} put k v", None) == "OK")
says(f"{etcdctl('cairn-2.cairn-peers.test.svc')} get k", "k\nv")

# A volume stands in for the bucket.
spec = manifests("backup.yaml")[0]["spec"]["template"]["spec"]
spec["containers"][0]["env"].append({"name": "TARGET", "value": "/bucket"})
spec["containers"][0]["volumeMounts"].append({"name": "bucket", "mountPath": "/bucket"})
sh("mkdir backup-tls; cp certs/{ca.pem,root.pem,root.key} backup-tls")
image.run("backup", spec, {"tls": "backup-tls", "bucket": "bucket"}, image.user)
until("a backup", lambda: b"cairn_backup_point_revision 2" in get("http://127.0.2.1:2381/metrics"))
sh("cairnctl backup verify bucket --offline")

spec = manifests("static-pod.yaml")[0]["spec"]
sh("cp -r tls pki; for name in ca server peer; do mv pki/$name.pem pki/$name.crt; done")
for line, answer in ("put pod static", "OK"), ("get pod", "static"):
    pod = image.run("etcd", spec, {"etcd-data": "etcd.data", "etcd-certs": "pki"}, image.user)
    probe(spec, "127.0.0.1")
    says(f"{etcdctl('127.0.0.1')} {line}", answer)
    daemon = sh(f"pgrep -P {pod.pid}")
    says(f"cat /proc/{daemon}/status", f"Uid:\t{image.user}")
    says(f"touch /proc/{daemon}/root/tmp/file", "Read-only file system", 1)
    sh(f"kill {daemon}")
    assert pod.wait(PATIENCE_S) in (0, 143), f"status {pod.returncode}"
