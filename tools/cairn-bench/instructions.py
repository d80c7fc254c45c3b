# SPDX-License-Identifier: Apache-2.0
"""Counts what a lone get, put and transaction cost a member: alone, as a leader and as a follower.

Owns      members under valgrind's callgrind, the windows in which they are counted, and the page of the counts.
Holds     a count leaves out the kernel, and what an idle member does in the same time.
Never     measures time, so a busy machine hardly changes the result.
"""

import argparse
import json
import re
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

OPERATIONS = ["get", "put", "txn"]
WINDOW_S = 2
WARM_UP_S = 0.5
# A checkpoint may fall into a window, so the least count of this many rounds stands.
ROUNDS = 3
REQUESTS_PER_SECOND = 150
KEYS = 100
START_TIMEOUT_S = 300
CACHE_LINE_BYTES = 64
PAGE_BYTES = 4096
# No election must come between two counts, however slowly valgrind runs.
TIMERS = ["--heartbeat-interval=1000", "--election-timeout=10000"]

# A function belongs to the first layer whose pattern its name has. Inlined code counts for its caller.
LAYERS = {
    "allocator": r"^_?mi_|__rust_\w*alloc",
    "engine": r"cairn_engine|crc32",
    "Raft": r"cairn_core::replica|\braft(_proto)?::|\bprotobuf::",
    "state, MVCC": r"cairn_core|cairn_mvcc",
    "member": r"cairn_member|cairn_scheduler",
    "API": r"\bcairn::",
    "HTTP/2": r"cairn_http2|cairn_host|\bh2::|\bhyper|\bhttp::",
    "protobuf": r"\bprost::|cairn_proto",
    "tokio": r"\btokio|\bmio::",
    "std, libc": r"",
}
ALLOCATION = re.compile(r"^mi_(malloc|zalloc|realloc)_aligned$")

# The rows that `--check` compares, and by how many percent each may exceed the page: alone, and in a cluster. There the
# messages of peers sometimes share a wake-up and sometimes do not.
TOLERANCES = {
    "instructions": (10, 25),
    "allocations": (8, 20),
    "system calls": (30, 50),
    "cache lines": (8, 8),
    "code pages": (20, 20),
}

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
# callgrind counts `rep movsb` and `rep stosb` once for each byte, so glibc must copy and fill in loops.
WITHOUT_REP = "GLIBC_TUNABLES=" + ":".join(f"glibc.cpu.x86_rep_{op}_threshold=0x7fffffff" for op in ["movsb", "stosb"])
CALLGRIND = ["valgrind", "--quiet", "--tool=callgrind", "--dump-instr=yes", "--dump-line=no", "--collect-systime=yes"]
CALLGRIND += ["--compress-pos=no", "--compress-strings=no"]

# The counts of one request, by the name of their row.
Column = dict[str, float]


@dataclass
class Window:
    """What a member has done in some time."""

    seconds: float
    sums: Counter[str] = field(default_factory=Counter)
    # How often each instruction has run, by its file and its address.
    runs: Counter[tuple[str, int]] = field(default_factory=Counter)

    def read(self, dump: Path) -> None:
        file = ""
        function = ""
        layer = ""
        callee = ""
        lines = iter(dump.read_text().splitlines())
        for line in lines:
            key, _, value = line.partition("=")
            if line.startswith("0x"):
                self.add_instruction(file, function, layer, line.split())
            elif key == "ob":
                file = value
            elif key == "fn":
                function = value
                layer = next(name for name, pattern in LAYERS.items() if re.search(pattern, function))
            elif key == "cfn":
                callee = value
            elif key == "calls":
                if ALLOCATION.match(callee):
                    self.sums["allocations"] += int(value.split()[0])
                # The next line has the cost of the callee, which counts where that is listed.
                next(lines)

    def add_instruction(self, file: str, function: str, layer: str, words: list[str]) -> None:
        address, runs, system_calls = [int(word, 0) for word in [*words, "0", "0"][:3]]
        self.runs[file, address] += runs
        self.sums["instructions"] += runs
        self.sums[layer] += runs
        # Without valgrind the vDSO answers these.
        if "clock_gettime" not in function:
            self.sums["system calls"] += system_calls

    def per_request(self, idle: "Window", requests: int) -> Column:
        idle_share = self.seconds / idle.seconds
        column = {name: max(0, total - idle.sums[name] * idle_share) / requests for name, total in self.sums.items()}
        usual = [place for place, runs in self.runs.items() if runs - idle.runs[place] * idle_share >= requests / 2]
        column["cache lines"] = len({(file, address // CACHE_LINE_BYTES) for file, address in usual})
        column["code pages"] = len({(file, address // PAGE_BYTES) for file, address in usual})
        return column


def free_urls(count: int) -> list[str]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"http://127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


class Member:
    def __init__(self, command: list[str], home: Path, url: str, is_counted: bool) -> None:
        self.home = home
        self.url = url
        self.dumps = 0
        self.window_began = time.monotonic()
        home.mkdir()
        if is_counted:
            library = home / "smaller_maps.so"
            compile_library = ["cc", "-shared", "-fPIC", "-xc", "-", f"-o{library}"]
            subprocess.run(compile_library, input=SMALLER_MAPS.encode(), check=True)
            callgrind = [*CALLGRIND, f"--callgrind-out-file={home}/counts", f"--vgdb-prefix={home}/vgdb"]
            command = [*WITHOUT_PRCTL, f"-ELD_PRELOAD={library}", f"-E{WITHOUT_REP}", *callgrind, *command]
        command += [f"--data-dir={home}/data", f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        self.process = subprocess.Popen([*command, "--log-level=error"])

    def call(self, path: str, body: object = None) -> Any:
        """Calls the member until it answers."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        deadline = time.monotonic() + START_TIMEOUT_S
        while self.process.poll() is None and time.monotonic() < deadline:
            try:
                with opener.open(f"{self.url}{path}", json.dumps(body or {}).encode(), timeout=30) as response:
                    return json.load(response)
            except OSError:
                time.sleep(0.2)
        sys.exit(f"a member did not answer {path}")

    def dump(self) -> Path:
        """Returns a file with the counts since the last call."""
        vgdb = ["vgdb", f"--pid={self.process.pid}", f"--vgdb-prefix={self.home}/vgdb", "--max-invoke-ms=0", "dump"]
        subprocess.run(vgdb, check=True, capture_output=True)
        self.dumps += 1
        return self.home / f"counts.{self.dumps}"

    def begin_window(self) -> None:
        # callgrind's command "zero" would keep the system calls.
        self.dump().unlink()
        self.window_began = time.monotonic()

    def end_window(self) -> Window:
        window = Window(time.monotonic() - self.window_began)
        window.read(self.dump())
        return window


@contextmanager
def cluster(cairn: str, size: int) -> Iterator[list[Member]]:
    """Runs a cluster whose first member leads. At most two members are counted."""
    urls = free_urls(2 * size)
    founders = ",".join(f"m{number}={url}" for number, url in enumerate(urls[size:]))
    with tempfile.TemporaryDirectory() as home, ExitStack() as stack:
        members = []
        for number, (url, peer_url) in enumerate(zip(urls[:size], urls[size:], strict=True)):
            command = [cairn, f"--name=m{number}", f"--initial-cluster={founders}", *TIMERS]
            command += [f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}"]
            member = Member(command, Path(home, f"m{number}"), url, is_counted=number < 2)
            stack.callback(member.process.wait)
            stack.callback(member.process.kill)
            members.append(member)
        headers = [member.call("/v3/kv/range", {"key": "AA=="})["header"] for member in members]
        ids = [header["member_id"] for header in headers]
        leader = members[ids.index(members[0].call("/v3/maintenance/status")["leader"])]
        leader.call("/v3/maintenance/transfer-leadership", {"targetID": ids[0]})
        yield members[:2]


def send(bench: str, member: Member, operation: str, seconds: float, *flags: str) -> int:
    """Returns the number of requests that the member has answered."""
    command = [bench, operation, f"--endpoint={member.url}", "--in-flight=1", "--connections=1", "--warmup=0"]
    command += [f"--keys={KEYS}", f"--rate={REQUESTS_PER_SECOND}", f"--seconds={seconds}", "--json", *flags]
    report = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
    return int(report["answered"])


def count_cluster(bench: str, roles: dict[str, Member]) -> dict[str, Column]:
    """Writes go to the leader. Each member gets its own gets."""
    leader = next(iter(roles.values()))
    # The first requests of each kind make buffers grow.
    send(bench, leader, "put", WARM_UP_S, "--load")
    send(bench, leader, "txn", WARM_UP_S)
    for member in roles.values():
        send(bench, member, "get", WARM_UP_S)
        member.begin_window()
    time.sleep(WINDOW_S)
    idle = {role: member.end_window() for role, member in roles.items()}

    columns = {}
    runs = [("get", member, [role]) for role, member in roles.items()]
    runs += [("put", leader, list(roles)), ("txn", leader, list(roles))]
    for operation, target, counted in runs:
        for role in counted:
            roles[role].begin_window()
        requests = send(bench, target, operation, WINDOW_S)
        for role in counted:
            columns[f"{role} {operation}"] = roles[role].end_window().per_request(idle[role], requests)
    return {name: columns[name] for name in (f"{role} {operation}" for role in roles for operation in OPERATIONS)}


def count(bench: str, cairn: str) -> dict[str, Column]:
    with cluster(cairn, 1) as (alone,):
        columns = count_cluster(bench, {"alone": alone})
    with cluster(cairn, 3) as (leader, follower):
        return columns | count_cluster(bench, {"leader": leader, "follower": follower})


def table(columns: dict[str, Column]) -> str:
    def row(name: str, digits: int) -> list[str]:
        return [name, *(f"{column.get(name, 0):,.{digits}f}" for column in columns.values())]

    rows = [["", *columns], ["---", *("--:" for _ in columns)]]
    rows += [row(name, int(name in ("allocations", "system calls"))) for name in TOLERANCES]
    rows += [row(layer, 0) for layer in reversed(LAYERS)]
    return "".join(f"| {' | '.join(cells)} |\n" for cells in rows)


def excesses(columns: dict[str, Column], page: str) -> list[str]:
    """Returns a line for each count that is further above the page than its tolerance."""
    rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in page.splitlines() if line.startswith("|")]
    stated = {name: dict(zip(rows[0][1:], cells, strict=True)) for name, *cells in rows[2:]}
    found = []
    for name, (alone, in_cluster) in TOLERANCES.items():
        for title, column in columns.items():
            percent = alone if title.startswith("alone") else in_cluster
            limit = float(stated[name][title].replace(",", "")) * (1 + percent / 100) + 1
            if not 0 < column[name] <= limit:
                found.append(f"{title}: {column[name]:,.1f} {name}, and the page has {stated[name][title]}")
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("bench", help="the program cairn-bench")
    parser.add_argument("cairn", help="a release build of the daemon")
    parser.add_argument("--check", type=Path, metavar="PAGE", help="fail if a count is well above that on this page")
    parser.add_argument("--write", type=Path, metavar="PAGE", help="replace the table at the end of this page")
    args = parser.parse_args()
    columns = count(args.bench, args.cairn)
    for _ in range(ROUNDS - 1):
        if args.check and not excesses(columns, args.check.read_text()):
            break
        for title, column in count(args.bench, args.cairn).items():
            columns[title] = {name: min(value, column.get(name, 0)) for name, value in columns[title].items()}
    print(table(columns), end="")
    if args.write:
        args.write.write_text(args.write.read_text().partition("\n|")[0] + "\n" + table(columns))
    if args.check and (found := excesses(columns, args.check.read_text())):
        sys.exit("\n".join([*found, "Make the request cheaper, or state the new counts with --write."]))


if __name__ == "__main__":
    main()
