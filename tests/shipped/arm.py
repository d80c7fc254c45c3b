# SPDX-License-Identifier: Apache-2.0
"""Runs the programs of the Arm image under qemu, with the libraries of that image.

Holds     the tutorial prints what its page says, kills lose no write, the stores of released builds open, and a member
          for Arm has the same data as its peers for amd64.
Never     runs on an Arm processor, whose order of memory accesses is weaker than the one that qemu shows here.
"""

import json
import random
import sys
from pathlib import Path

from pods import Image
from support import get, member, sh, start, stop, until
from typist import Console
from writers import Writer

CAIRN, CAIRNCTL, *RELEASED = sys.argv[2:]
SEED = 1
KILLS = 10
TUTORIAL_COMMANDS_MIN = 28


def install() -> None:
    Image(sys.argv[1])
    root = Path("image/rootfs").resolve()
    assert (
        json.loads(Path("image/config.json").read_text())["annotations"]["org.opencontainers.image.architecture"]
        == "arm64"
    )
    for program in list(Path("bin").iterdir()):
        program.unlink()
        program.write_text(f'#!/bin/sh\nexec qemu-aarch64 -L {root} {root}/usr/local/bin/{program.name} "$@"\n')
        program.chmod(0o755)


def tutorial() -> None:
    process = member("cairn", "tutorial")
    sh("etcdctl put greeting hello")
    console = Console("bash", Path())
    console.type_page("docs/tutorial.md", TUTORIAL_COMMANDS_MIN)
    console.close()
    stop(process)


def kill_test() -> None:
    rng = random.Random(SEED)
    writer = Writer(CAIRNCTL)
    for _ in range(KILLS):
        process = member("cairn", "killed")
        for _ in range(rng.randint(1, 3)):
            writer.wait_for_more()
        process.kill()
        process.wait()
    writer.stop()
    # A build for the other processor opens the same files.
    for program in "cairn", CAIRN:
        process = member(program, "killed")
        count = writer.check(CAIRNCTL)
        stop(process)
    print(f"{KILLS} kills with the seed {SEED} lost none of {count} writes")


def open_released(samples: Path) -> None:
    for kind, facts in json.loads((samples / "facts.json").read_text()).items():
        folder = f"{samples.name}-{kind}"
        sh(f"mkdir {folder}; tar -xf {samples}/{kind}.tar.xz -C {folder}")
        processes, ports = ([], [int(urls[0].rpartition(":")[2]) - 1 for _, _, urls in facts["members"]])
        for (name, _, [peer]), port in zip(facts["members"], ports, strict=True):
            url = f"http://127.0.0.1:{port}"
            urls = f"--listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls={peer}"
            processes.append(start(f"cairn --name={name} --data-dir={folder}/{name} {urls}", folder))
        for port in ports:
            until(folder, lambda: get(f"http://127.0.0.1:{port}/readyz"))  # noqa: B023
        for process in processes:
            stop(process)
        # The samples have authentication on, so the tool reads what the members have left.
        hashes = {fact.split()[-1]: wanted for fact, wanted in facts.items() if fact.startswith("hash at ")}
        assert str(facts["revision"]) in hashes
        for name, _, _ in facts["members"]:
            for revision, wanted in hashes.items():
                found = json.loads(sh(f"cairnctl hashkv {folder}/{name} --rev={revision} -w json"))
                assert found["hash"] == wanted, (folder, name, revision, found)
    print(f"the stores of {samples.name} have their hashes")


def share_a_cluster() -> None:
    """The member for Arm leads for a while, and later catches up after a stop."""
    peers = [f"http://127.0.1.{number + 1}:2380" for number in range(3)]
    urls = [peer.replace(":2380", ":2379") for peer in peers]
    cluster = ",".join(f"m{number}={peer}" for number, peer in enumerate(peers))
    client = f"{CAIRNCTL} --endpoints={','.join(urls)}"

    def line(program: str, number: int) -> str:
        flags = f"--name=m{number} --data-dir=m{number} --initial-cluster={cluster}"
        flags += f" --listen-client-urls={urls[number]} --advertise-client-urls={urls[number]}"
        flags += f" --listen-peer-urls={peers[number]} --initial-advertise-peer-urls={peers[number]}"
        return f"{program} {flags}"

    arm, *_ = [start(line(program, number), f"m{number}") for number, program in enumerate(["cairn", CAIRN, CAIRN])]
    for url in urls:
        until(url, lambda: get(f"{url}/readyz"))  # noqa: B023
    writer = Writer(client)
    [status] = json.loads(sh(f"{CAIRNCTL} --endpoints={urls[0]} endpoint status -w json"))
    sh(f"{client} move-leader {status['Status']['header']['member_id']:x}")
    writer.wait_for_more()
    arm.kill()
    arm.wait()
    writer.wait_for_more()
    start(line("cairn", 0), "m0")
    until("its return", lambda: get(f"{urls[0]}/readyz"))
    writer.stop()
    counts = [writer.check(f"{CAIRNCTL} --endpoints={url}") for url in urls]
    revision = json.loads(sh(f"{client} get key -w json"))["header"]["revision"]
    hashes = json.loads(sh(f"{client} endpoint hashkv --rev={revision} -w json"))
    assert len(hashes) == 3 and len({each["HashKV"]["hash"] for each in hashes}) == 1, hashes
    print(f"one member for Arm and two for amd64 have the same hash of {counts[0]} writes")


install()
tutorial()
kill_test()
for directory in RELEASED:
    for facts_file in sorted(Path(directory).glob("*/facts.json")):
        open_released(facts_file.parent)
share_a_cluster()
