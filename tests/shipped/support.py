# SPDX-License-Identifier: Apache-2.0
"""What the programs of this folder share.

Owns      shell lines, waits, and the environment of both.
Holds     a program is the first process of its namespaces, so all that it starts ends with it.
Never     runs outside them: tests/tests/shipped.rs makes them.
"""

import contextlib
import os
import subprocess
import sys
import time
import traceback
import urllib.request
from collections.abc import Callable
from pathlib import Path
from types import TracebackType

ROOT = Path(__file__).parents[2]
PATIENCE_S = 120


def sh(line: str, status: int | None = 0) -> str:
    """Returns the output and the errors of a line, which must end with `status`."""
    done = subprocess.run(
        ["bash", "-ec", line], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    )
    said = done.stdout.decode(errors="replace").strip()
    assert status in (None, done.returncode), f"$ {line}\n{said}\nstatus {done.returncode}"
    return said


def says(line: str, wanted: str, status: int = 0) -> None:
    said = sh(line, status)
    assert wanted in said, f"$ {line}\n{said}\nlacks {wanted!r}"


def start(line: str, log: str) -> "subprocess.Popen[bytes]":
    Path(f"{log}.log").touch()
    return subprocess.Popen(["bash", "-c", f"exec {line} >>{log}.log 2>&1"], stdin=subprocess.DEVNULL)


def stop(process: "subprocess.Popen[bytes]") -> None:
    process.terminate()
    process.wait(PATIENCE_S)


def until(what: str, ask: Callable[[], object], patience_s: int = PATIENCE_S, interval_s: float = 0.1) -> None:
    end = time.monotonic() + patience_s
    while time.monotonic() < end:
        with contextlib.suppress(OSError):
            if ask():
                return
        time.sleep(interval_s)
    raise TimeoutError(f"waited {patience_s} s for {what}\n{sh('tail -n 8 *.log', None)}")


def get(url: str) -> bytes:
    return bytes(urllib.request.urlopen(url, timeout=30).read())


def member(program: str, name: str, port: int = 2379, flags: str = "") -> "subprocess.Popen[bytes]":
    """Starts a member with its data in the directory `name`, and waits until it is ready."""
    url = f"http://127.0.0.1:{port}"
    urls = f"--listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls=http://127.0.0.1:{port + 1}"
    process = start(f"{program} --data-dir={name} {urls} {flags}", name)
    until(name, lambda: get(f"{url}/readyz") and b'"storage":"3' in get(f"{url}/version"))
    return process


def print_cause_first(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
    """A log of CI may keep only the first lines of a failure."""
    print(f"{kind.__name__}: {error}", file=sys.stderr)
    traceback.print_tb(trace)


sys.excepthook = print_cause_first
assert os.getpid() == 1, "start this through tests/tests/shipped.rs"
os.environ.clear()
os.environ.update(PATH=f"{Path.cwd()}/bin:/usr/sbin:/usr/bin:/sbin:/bin", HOME=str(Path.cwd()))
os.umask(0o022)
sh("ip link set lo up; mkdir bin")
