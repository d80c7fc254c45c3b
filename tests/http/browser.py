# SPDX-License-Identifier: Apache-2.0
"""Lets a page in Chromium try to write to members on another origin.

Owns      the server of the page, and the browser.
Holds     the same page succeeds with a member whose --cors names it, so a missing key is the work of the guard.
Never     lets the browser resolve a name.

Arguments: the address for the page, then the URLs of a member without --cors, then those of a member with it.
"""

import base64
import http.server
import json
import os
import queue
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

from support import CHROMIUM_FLAGS, PATIENCE_S, b64, call, running

# The test has made the authority of the members.
FLAGS = ["--headless", *CHROMIUM_FLAGS, "--ignore-certificate-errors"]
reports: "queue.Queue[list[str]]" = queue.Queue()


class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.end_headers()
        self.wfile.write(Path(__file__).with_suffix(".html").read_bytes())

    def do_POST(self) -> None:
        reports.put(json.loads(self.rfile.read(int(self.headers["content-length"]))))
        self.send_response(204)
        self.end_headers()


def ways_that_work(page: str, urls: str) -> set[str]:
    as_root = ["--no-sandbox"] if os.geteuid() == 0 else []
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        command = ["chromium", *FLAGS, *as_root, f"--user-data-dir={profile}", f"http://{page}/?members={urls}"]
        with running(command, stdout=subprocess.DEVNULL):
            opened = reports.get(timeout=PATIENCE_S)
    found = call(urls.split(",")[0].removeprefix("http://"), "kv/range", key=b64("\0"), range_end=b64("\0"))
    return {*opened, *(base64.b64decode(pair["key"]).decode() for pair in found.get("kvs", []))}


page_address, guarded, open_to_page = sys.argv[1:]
host, port = page_address.split(":")
with http.server.ThreadingHTTPServer((host, int(port)), Page) as server:
    threading.Thread(target=server.serve_forever, daemon=True).start()

    worked = ways_that_work(page_address, guarded)
    assert not worked, sorted(worked)
    print("ok refused")

    worked = ways_that_work(page_address, open_to_page)
    ways = ["json", "text", "redirect", "plain", "form", "socket"]
    # A browser speaks HTTP/2, and so gRPC, only under TLS.
    expected = {"https-grpc", *(f"{scheme}-{way}" for scheme in ["http", "https"] for way in ways)}
    assert worked == expected, sorted(worked ^ expected)
    print("ok allowed")
    server.shutdown()
