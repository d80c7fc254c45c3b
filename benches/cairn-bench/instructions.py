# SPDX-License-Identifier: Apache-2.0
"""Counts what a lone request costs a member alone, a leader, a follower, and three members with mTLS together.

Owns      members with and without valgrind's callgrind, the windows in which they are counted, and the page.
Holds     a count leaves out the kernel, and what an idle member does in the same time.
Never     measures time, so a busy machine hardly changes a count that is checked.
"""

import argparse
import json
import re
import socket
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import reduce
from operator import add
from pathlib import Path
from typing import Any

OPERATIONS = ["get", "put", "txn"]
MTLS_OPERATIONS = ["get", "txn"]
WINDOW_S = 2
# Members without valgrind serve more requests in less time.
NATIVE_WINDOW_S = 0.6
WARM_UP_S = 0.5
# The least count of this many rounds stands, because a checkpoint or a new WAL segment may fall into a window. Those
# come after the same number of writes in each round, so the rounds take the writes in different orders.
ROUNDS = 3
WRITE_ORDERS = [["put", "txn"], ["txn", "put"]]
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
    "TLS": r"rustls|aws_lc",
    "protobuf": r"\bprost::|cairn_proto",
    "tokio": r"\btokio|\bmio::",
    "std, libc": r"",
}
VOLUNTARY_SWITCHES = re.compile(r"^voluntary_ctxt_switches:\s+(\d+)", re.MULTILINE)
ALLOCATION = re.compile(r"^mi_(malloc|zalloc|realloc)_aligned$")

# The rows that `--check` compares, and by how many percent each may exceed the page: alone, and in a cluster. There the
# messages of peers sometimes share a wake-up and sometimes do not.
TOLERANCES = {
    "instructions": (10, 15),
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

    def __add__(self, other: "Window") -> "Window":
        """Returns what two members have done together."""
        return Window(self.seconds + other.seconds, self.sums + other.sums, self.runs + other.runs)

    def per_request(self, idle: "Window", requests: int) -> Column:
        idle_share = self.seconds / idle.seconds
        column = {name: max(0, total - idle.sums[name] * idle_share) / requests for name, total in self.sums.items()}
        usual = [place for place, runs in self.runs.items() if runs - idle.runs[place] * idle_share >= requests / 2]
        if usual:
            column["cache lines"] = len({(file, address // CACHE_LINE_BYTES) for file, address in usual})
            column["code pages"] = len({(file, address // PAGE_BYTES) for file, address in usual})
        return column


class Certificate:
    """One certificate for 127.0.0.1, which the members and their clients present."""

    def __init__(self, home: Path) -> None:
        self.ca, self.cert, self.key = (home / name for name in ["ca.pem", "cert.pem", "cert.key"])
        new = ["openssl", "req", "-x509", "-noenc", "-newkey=ec", "-pkeyopt=ec_paramgen_curve:P-256"]
        ca = ["-subj=/CN=CA", "-addext=keyUsage=keyCertSign", f"-out={self.ca}", f"-keyout={home}/ca.key"]
        leaf = ["-subj=/CN=bench", "-addext=subjectAltName=IP:127.0.0.1", "-addext=basicConstraints=CA:FALSE"]
        leaf += [f"-CA={self.ca}", f"-CAkey={home}/ca.key", f"-out={self.cert}", f"-keyout={self.key}"]
        for flags in [ca, leaf]:
            subprocess.run([*new, *flags], check=True, capture_output=True)

    def member_flags(self) -> list[str]:
        flags = [f"trusted-ca-file={self.ca}", f"cert-file={self.cert}", f"key-file={self.key}", "client-cert-auth"]
        return [f"--{port}{flag}" for port in ["", "peer-"] for flag in flags]

    def client_flags(self) -> list[str]:
        return [f"--cacert={self.ca}", f"--cert={self.cert}", f"--key={self.key}"]

    def handler(self) -> urllib.request.HTTPSHandler:
        context = ssl.create_default_context(cafile=self.ca)
        context.load_cert_chain(self.cert, self.key)
        return urllib.request.HTTPSHandler(context=context)


def free_urls(scheme: str, count: int) -> list[str]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"{scheme}://127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


class Member:
    """A member whose wake-ups are counted. valgrind would add its own, and a disk one or more for each fsync."""

    window_s = NATIVE_WINDOW_S

    def __init__(self, command: list[str], home: Path, url: str, certificate: Certificate | None) -> None:
        self.home = home
        self.url = url
        self.certificate = certificate
        self.window_began = time.monotonic()
        self.sleeps: Counter[str] = Counter()
        home.mkdir()
        command += [f"--data-dir={home}/data", f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        command += ["--log-level=error", *(certificate.member_flags() if certificate else [])]
        self.process = self.start(command)

    def start(self, command: list[str]) -> subprocess.Popen[bytes]:
        return subprocess.Popen([*command, "--unsafe-no-fsync"])

    def call(self, path: str, body: object = None) -> Any:
        """Calls the member until it answers."""
        handlers = [self.certificate.handler()] if self.certificate else []
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), *handlers)
        deadline = time.monotonic() + START_TIMEOUT_S
        while self.process.poll() is None and time.monotonic() < deadline:
            try:
                with opener.open(f"{self.url}{path}", json.dumps(body or {}).encode(), timeout=30) as response:
                    return json.load(response)
            except OSError:
                time.sleep(0.2)
        sys.exit(f"a member did not answer {path}")

    def count_sleeps(self) -> Counter[str]:
        """Returns how often each thread has slept, by its id."""
        sleeps: Counter[str] = Counter()
        for status in Path(f"/proc/{self.process.pid}/task").glob("*/status"):
            # A thread may end at any time.
            with suppress(OSError):
                sleeps[status.parent.name] = sum(map(int, VOLUNTARY_SWITCHES.findall(status.read_text())))
        return sleeps

    def begin_window(self) -> None:
        self.sleeps = self.count_sleeps()
        self.window_began = time.monotonic()

    def end_window(self) -> Window:
        wake_ups = (self.count_sleeps() - self.sleeps).total()
        return Window(time.monotonic() - self.window_began, Counter({"wake-ups": wake_ups}))


class CallgrindMember(Member):
    """A member whose instructions, allocations and system calls are counted."""

    window_s = WINDOW_S
    dumps = 0

    def start(self, command: list[str]) -> subprocess.Popen[bytes]:
        library = self.home / "smaller_maps.so"
        compile_library = ["cc", "-shared", "-fPIC", "-xc", "-", f"-o{library}"]
        subprocess.run(compile_library, input=SMALLER_MAPS.encode(), check=True)
        callgrind = [*CALLGRIND, f"--callgrind-out-file={self.home}/counts", f"--vgdb-prefix={self.home}/vgdb"]
        return subprocess.Popen([*WITHOUT_PRCTL, f"-ELD_PRELOAD={library}", f"-E{WITHOUT_REP}", *callgrind, *command])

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
def cluster(cairn: str, kinds: list[type[Member]], has_mtls: bool = False) -> Iterator[list[Member]]:
    """Runs a cluster whose first member leads."""
    size = len(kinds)
    urls = free_urls("https" if has_mtls else "http", 2 * size)
    founders = ",".join(f"m{number}={url}" for number, url in enumerate(urls[size:]))
    with tempfile.TemporaryDirectory() as home, ExitStack() as stack:
        certificate = Certificate(Path(home)) if has_mtls else None
        members = []
        for number, (kind, url, peer_url) in enumerate(zip(kinds, urls[:size], urls[size:], strict=True)):
            command = [cairn, f"--name=m{number}", f"--initial-cluster={founders}", *TIMERS]
            command += [f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}"]
            member = kind(command, Path(home, f"m{number}"), url, certificate)
            stack.callback(member.process.wait)
            stack.callback(member.process.kill)
            members.append(member)
        headers = [member.call("/v3/kv/range", {"key": "AA=="})["header"] for member in members]
        ids = [header["member_id"] for header in headers]
        leader = members[ids.index(members[0].call("/v3/maintenance/status")["leader"])]
        leader.call("/v3/maintenance/transfer-leadership", {"targetID": ids[0]})
        yield members


def send(bench: str, member: Member, operation: str, seconds: float, *flags: str) -> int:
    """Returns the number of requests that the member has answered."""
    command = [bench, operation, f"--endpoint={member.url}", "--in-flight=1", "--connections=1", "--warmup=0"]
    command += [f"--keys={KEYS}", f"--rate={REQUESTS_PER_SECOND}", f"--seconds={seconds}", "--json", *flags]
    command += member.certificate.client_flags() if member.certificate else []
    report = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
    return int(report["answered"])


def warm_up(bench: str, members: list[Member]) -> list[Window]:
    """The first requests of each kind make buffers grow. Returns what each member then does while it is idle."""
    send(bench, members[0], "put", WARM_UP_S, "--load")
    send(bench, members[0], "txn", WARM_UP_S)
    for member in members:
        send(bench, member, "get", WARM_UP_S)
    # A follower's get is work for the leader too, so no window begins before the last of them.
    for member in members:
        member.begin_window()
    time.sleep(members[0].window_s)
    return [member.end_window() for member in members]


def count_roles(bench: str, roles: dict[str, Member], writes: list[str]) -> dict[str, Column]:
    """Writes go to the leader. Each member gets its own gets."""
    leader = next(iter(roles.values()))
    idle = dict(zip(roles, warm_up(bench, list(roles.values())), strict=True))
    columns = {}
    runs = [("get", member, [role]) for role, member in roles.items()]
    runs += [(operation, leader, list(roles)) for operation in writes]
    for operation, target, counted in runs:
        for role in counted:
            roles[role].begin_window()
        requests = send(bench, target, operation, target.window_s)
        for role in counted:
            columns[f"{role} {operation}"] = roles[role].end_window().per_request(idle[role], requests)
    return {name: columns[name] for name in (f"{role} {operation}" for role in roles for operation in OPERATIONS)}


def count_together(bench: str, members: list[Member]) -> dict[str, Column]:
    """Each member gets the same share of the requests, and the counts are those of all members."""
    idle = reduce(add, warm_up(bench, members))
    columns = {}
    for operation in MTLS_OPERATIONS:
        for member in members:
            member.begin_window()
        requests = sum(send(bench, member, operation, member.window_s / 2) for member in members)
        columns[f"mTLS {operation}"] = reduce(add, [member.end_window() for member in members]).per_request(
            idle, requests
        )
    return columns


def count_with(kind: type[Member], bench: str, cairn: str, round_number: int) -> dict[str, Column]:
    writes = WRITE_ORDERS[round_number % len(WRITE_ORDERS)]
    with cluster(cairn, [kind]) as (alone,):
        columns = count_roles(bench, {"alone": alone}, writes)
    with cluster(cairn, [kind, kind, Member]) as (leader, follower, _):
        columns |= count_roles(bench, {"leader": leader, "follower": follower}, writes)
    with cluster(cairn, [kind] * 3, has_mtls=True) as members:
        return columns | count_together(bench, members)


def least_counts(kind: type[Member], bench: str, cairn: str, page: str | None) -> dict[str, Column]:
    """Returns the least counts of several rounds. Ends early once they are within the tolerances of `page`."""
    columns = count_with(kind, bench, cairn, 0)
    for round_number in range(1, ROUNDS):
        if page and not excesses(columns, page):
            break
        for title, column in count_with(kind, bench, cairn, round_number).items():
            columns[title] = {name: min(value, column.get(name, 0)) for name, value in columns[title].items()}
    return columns


def table(columns: dict[str, Column]) -> str:
    def row(name: str, digits: int) -> list[str]:
        return [name, *(f"{column.get(name, 0):,.{digits}f}" for column in columns.values())]

    rows = [["", *columns], ["---", *("--:" for _ in columns)]]
    rows += [row(name, int(name in ("allocations", "system calls"))) for name in TOLERANCES]
    rows += [row("wake-ups", 1)] if all("wake-ups" in column for column in columns.values()) else []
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
    page = args.check.read_text() if args.check else None
    columns = least_counts(CallgrindMember, args.bench, args.cairn, page)
    # Wake-ups depend on timing, so a busy machine cannot check them.
    if args.write or not args.check:
        wake_ups = least_counts(Member, args.bench, args.cairn, None)
        columns = {title: column | wake_ups[title] for title, column in columns.items()}
    print(table(columns), end="")
    if args.write:
        args.write.write_text(args.write.read_text().partition("\n|")[0] + "\n" + table(columns))
    if page and (found := excesses(columns, page)):
        sys.exit("\n".join([*found, "Make the request cheaper, or state the new counts with --write."]))


if __name__ == "__main__":
    main()
