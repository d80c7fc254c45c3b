# SPDX-License-Identifier: Apache-2.0
"""Counts the instructions that a member spends on a lone put and on a lone get.

Usage: python3 tools/cairn-bench/instructions.py CAIRN_BENCH CAIRN [CAIRN...]

Owns      a member under valgrind's callgrind, and the windows in which it is counted.
Holds     a count leaves out the kernel, and what an idle member does in the same time.
Never     measures time, so a busy machine hardly changes the result.
"""

import json
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

REQUESTS_PER_SECOND = 200
WINDOW_S = 20
KEYS = 1000
START_TIMEOUT_S = 300
# By prctl the library rustix would learn the address of a vDSO that valgrind has removed, and crash there.
WITHOUT_PRCTL = ["strace", "-Dfqq", "--seccomp-bpf", "-o/dev/null", "-etrace=prctl", "-einject=prctl:error=EINVAL"]
# valgrind refuses a map of 1 TiB with EINVAL. After ENOMEM the engine tries smaller ones, so this library gives that.
SMALLER_MAPS = """
#include <errno.h>
#include <sys/syscall.h>
#include <unistd.h>
long mmap64(long at, long bytes, int access, int flags, int file, long offset) {
    if (bytes > 1L << 33) {
        errno = ENOMEM;
        return -1;
    }
    return syscall(SYS_mmap, at, bytes, access, flags, file, offset);
}
"""


def free_url() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"http://127.0.0.1:{listener.getsockname()[1]}"


class CountedMember:
    def __init__(self, cairn: str, home: Path) -> None:
        self.home = home
        self.url = free_url()
        self.dumps = 0
        library = home / "smaller_maps.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", f"-o{library}"], input=SMALLER_MAPS.encode(), check=True)
        command = [*WITHOUT_PRCTL, f"-ELD_PRELOAD={library}"]
        command += ["valgrind", "--quiet", "--tool=callgrind", f"--callgrind-out-file={home}/counts"]
        command += [cairn, f"--data-dir={home}/data", "--log-level=error", f"--listen-peer-urls={free_url()}"]
        command += [f"--listen-client-urls={self.url}", f"--advertise-client-urls={self.url}"]
        self.process = subprocess.Popen(command)

    def wait_until_ready(self) -> None:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        deadline = time.monotonic() + START_TIMEOUT_S
        while self.process.poll() is None and time.monotonic() < deadline:
            try:
                opener.open(f"{self.url}/readyz", timeout=10).close()
            except OSError:
                time.sleep(0.5)
            else:
                return
        sys.exit("the member did not start")

    def take_count(self) -> int:
        """Returns the instructions since the last call."""
        subprocess.run(["callgrind_control", "--dump", str(self.process.pid)], check=True, capture_output=True)
        self.dumps += 1
        lines = (self.home / f"counts.{self.dumps}").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith("summary:"))


def send(bench: str, member: CountedMember, operation: str, *flags: str) -> int:
    """Returns the number of requests that the member has answered."""
    command = [bench, operation, f"--endpoint={member.url}", "--in-flight=1", "--connections=1", "--warmup=0"]
    command += [f"--keys={KEYS}", f"--rate={REQUESTS_PER_SECOND}", "--json", *flags]
    report = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
    return int(report["answered"])


def count(bench: str, member: CountedMember) -> dict[str, float]:
    member.wait_until_ready()
    send(bench, member, "get", "--load", "--seconds=1")
    time.sleep(WINDOW_S)

    member.take_count()
    began = time.monotonic()
    time.sleep(WINDOW_S)
    idle_per_second = member.take_count() / (time.monotonic() - began)

    counts = {}
    # The gets come first, because the puts leave work for a checkpoint.
    for operation in ["get", "put"]:
        began = time.monotonic()
        requests = send(bench, member, operation, f"--seconds={WINDOW_S}")
        instructions = member.take_count()
        counts[operation] = (instructions - idle_per_second * (time.monotonic() - began)) / requests
    return counts


def main(bench: str, programs: list[str]) -> None:
    print(f"{'get':>9}  {'put':>9}  program")
    for program in programs:
        with tempfile.TemporaryDirectory() as home:
            member = CountedMember(program, Path(home))
            try:
                counts = count(bench, member)
            finally:
                member.process.kill()
                member.process.wait()
        print(f"{counts['get']:9,.0f}  {counts['put']:9,.0f}  {program}", flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(sys.argv[1], sys.argv[2:])
