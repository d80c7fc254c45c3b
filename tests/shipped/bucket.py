# SPDX-License-Identifier: Apache-2.0
"""Starts SeaweedFS as an S3 server with one bucket.

Owns      its flags and its credentials.
Never     listens on another address than the given one.
"""

import json
import random
from pathlib import Path

from support import sh, start, until

TARGET = "s3://backups/cluster"
SERVICES = ["master", "volume", "filer", "s3"]


def start_bucket(weed: str, address: str) -> dict[str, str]:
    """Returns the environment of a client."""
    url = f"http://{address}:8333"
    credentials = {"accessKey": "test-access", "secretKey": "test-secret"}
    identity = {"name": "test", "credentials": [credentials], "actions": ["Admin", "Read", "Write", "List"]}
    Path("s3.json").write_text(json.dumps({"identities": [identity]}))
    sh("mkdir weed")
    flags = f"-ip={address} -ip.bind={address} -master.telemetry=false -master.peers=none -volume.minFreeSpace=0"
    flags += " -master.volumeSizeLimitMB=1024 -volume.max=32 -filer.localSocket=filer.sock -s3.localSocket=s3.sock"
    # SeaweedFS names a socket in /tmp after each gRPC port, and tests in other network namespaces share that directory.
    ports = random.sample(range(20_000, 32_000), len(SERVICES))
    flags += "".join(f" -{service}.port.grpc={port}" for service, port in zip(SERVICES, ports, strict=True))
    start(f"{weed} server -dir=weed -filer -s3 -s3.config=s3.json -s3.iam=false -s3.port.iceberg=0 {flags}", "weed")
    put = "curl -sf --aws-sigv4 aws:amz:us-east-1:s3 -utest-access:test-secret -XPUT"
    put += f" -H'x-amz-content-sha256: UNSIGNED-PAYLOAD' -H'Content-Type: a/b' {url}/backups"
    until("the bucket", lambda: sh(f"{put} || true; {put}/probe -d probe; echo stored", None).endswith("stored"))
    return {
        "AWS_ENDPOINT_URL": url,
        "AWS_ALLOW_HTTP": "true",
        "AWS_ACCESS_KEY_ID": credentials["accessKey"],
        "AWS_SECRET_ACCESS_KEY": credentials["secretKey"],
    }
