# SPDX-License-Identifier: Apache-2.0
"""Types the `sh` blocks of the manual on machines with the Debian package, as an ordinary user who may use sudo.

Owns      the shells, and the ways in which a command may differ from its page. The arguments of each program that
          imports this are Debian, the package, and the directory of etcd and its tools.
Holds     1. only a placeholder that the caller names is replaced, and 10.0.0.N becomes an address reserved for tests;
          2. every block of a section is taken, and prints what the page says.
Never     prepares a procedure or verifies its effect: the programs manual_*.py do.
"""

import atexit
import contextlib
import itertools
import os
import pty
import re
import shlex
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import hosts
from blocks import Block, all_sections
from hosts import NETWORK, Host
from pages import pattern
from support import PATIENCE_S, sh, until

DEBIAN, PACKAGE, ETCD_DIR, *MORE = sys.argv[1:]
USER = "admin"
PATHS = {USER: "/usr/local/bin:/usr/bin:/bin", "root": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
HOST_NUMBERS = range(1, 10)
SECTIONS = all_sections()
SHELL_NUMBERS = itertools.count(1)
TERMINAL_CODES = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\r")

Fill = dict[str, str]


class Section:
    def __init__(self, name: str) -> None:
        self.name, self.left = name, list(SECTIONS[name])

    def take(self, start: str) -> Block:
        """Returns the first of the remaining blocks that begins with these words."""
        found = [block for block in self.left if block.commands.startswith(start)]
        assert found, f"{self.name} has no further block that begins with {start!r}"
        self.left.remove(found[0])
        return found[0]


@contextlib.contextmanager
def section(name: str) -> Iterator[Section]:
    print(name)
    steps = Section(name)
    yield steps
    assert not steps.left, f"{name} has blocks that were not typed: {steps.left}"


def filled(block: Block, fill: Fill) -> Block:
    for placeholder in fill:
        assert placeholder in block.commands + (block.output or ""), f"{block} has no {placeholder}"
    values = {**fill, "10.0.0.": f"{NETWORK}."}
    placeholders = re.compile("|".join(map(re.escape, sorted(values, key=len, reverse=True))))

    def replace(text: str) -> str:
        return placeholders.sub(lambda found: values[found[0]], text)

    result = Block(replace(block.commands), block.output and replace(block.output))
    assert "…" not in result.commands, f"{result.commands} still has a placeholder"
    return result


class Job:
    """A running command. Only one that prompts needs a terminal."""

    def __init__(self, line: str, block: Block, has_terminal: bool) -> None:
        self.block, self.bytes = block, b""
        self.ours, theirs = pty.openpty() if has_terminal else os.pipe()
        stdin = theirs if has_terminal else subprocess.DEVNULL
        # nsenter must outlive Ctrl-C. Nobody else would reap the command, and the machine could not shut down.
        command = ["setsid", *["--ctty"] * has_terminal, "env", "--ignore-signal=INT", *shlex.split(line)]
        self.process = subprocess.Popen(command, stdin=stdin, stdout=theirs, stderr=theirs)
        os.close(theirs)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self) -> None:
        # A terminal reports its end as an error.
        with contextlib.suppress(OSError):
            while data := os.read(self.ours, 1 << 16):
                self.bytes += data
        os.close(self.ours)

    def output(self) -> str:
        return TERMINAL_CODES.sub("", self.bytes.decode(errors="replace"))

    def transcript(self) -> str:
        return f"$ {self.block.commands}\n{self.output()}"

    def prints(self, wanted: str) -> "re.Match[str]":
        """Waits for a regular expression."""
        with contextlib.suppress(TimeoutError):
            until(wanted, lambda: re.search(wanted, self.output()) or not self.reader.is_alive())
        found = re.search(wanted, self.output())
        assert found, f"{self.transcript()}\nlacks {wanted!r}"
        return found

    def answer(self, prompt: str, text: str) -> None:
        self.prints(prompt)
        os.write(self.ours, f"{text}\n".encode())

    def prints_its_page(self) -> None:
        assert self.block.output, "the page shows no output"
        self.prints(rf"\A{pattern(self.block.output)}")

    def ends(self, status: int | None = 0) -> str:
        until(self.block.commands, lambda: self.process.poll() is not None)
        self.reader.join(PATIENCE_S)
        assert status in (None, self.process.returncode), f"{self.transcript()}\nstatus {self.process.returncode}"
        return self.output()

    def interrupt(self) -> None:
        """Presses Ctrl-C."""
        assert self.process.poll() is None, f"{self.transcript()}\nhas ended by itself"
        os.killpg(self.process.pid, signal.SIGINT)
        self.ends(None)


class Shell:
    """It keeps its directory and its variables from one command to the next. That of root stands for `sudo -i`."""

    def __init__(self, host: Host, user: str = USER) -> None:
        self.host, self.user = host, user
        self.home = "/root" if user == "root" else f"/home/{user}"
        self.state = f"{self.home}/.shell-{next(SHELL_NUMBERS)}"

    def start(self, block: Block | str, fill: Fill | None = None, has_terminal: bool = False) -> Job:
        assert self.host.inside, f"{self.host.name} has no power"
        block = filled(Block(block) if isinstance(block, str) else block, fill or {})
        save = f'{{ export -p; echo "cd $PWD"; }} >{self.state}.$$; mv {self.state}.$$ {self.state}'
        load = f"cd; [ ! -e {self.state} ] || . {self.state}; set -a"
        # `bash -e` ignores a failure before `&&`.
        script = f"{load}\n{block.commands}\n(($? == 0)) || exit 1; {save}"
        login = f"setpriv --reuid={self.user} --regid={self.user} --init-groups"
        variables = f"HOME={self.home} USER={self.user} PATH={PATHS[self.user]} TERM=xterm"
        line = self.host.inside(f"exec {login} env -i --default-signal {variables} bash -ec {shlex.quote(script)}")
        return Job(line, block, has_terminal)

    def run(
        self, block: Block | str, fill: Fill | None = None, status: int | None = 0, answers: Fill | None = None
    ) -> str:
        """Returns the output. `answers` has what the user types at each prompt."""
        job = self.start(block, fill, has_terminal=bool(answers))
        for prompt, text in (answers or {}).items():
            job.answer(prompt, text)
        output = job.ends(status)
        wanted = job.block.output
        assert not wanted or re.fullmatch(pattern(wanted), output), f"{job.transcript()}\nThe page says:\n{wanted}"
        return output

    def says(self, block: Block | str, wanted: str, fill: Fill | None = None) -> None:
        output = self.run(block, fill)
        assert wanted in output, f"$ {block}\n{output}\nlacks {wanted!r}"

    def until(self, block: Block | str, wanted: str, fill: Fill | None = None) -> None:
        """Repeats a command until it prints these words."""
        with contextlib.suppress(TimeoutError):
            return until(wanted, lambda: wanted in self.start(block, fill).ends(None))
        raise AssertionError(f"$ {block}\n{self.start(block, fill).ends(None)}\nlacks {wanted!r}")

    def path(self, name: str) -> Path:
        """Returns the place of one of the machine's files, as this program sees it."""
        return self.host.home / "root" / Path(self.home, name).relative_to("/")

    def copy_to(self, other: "Shell", name: str, new_name: str = "") -> None:
        """The other shell's user owns the copy."""
        target = Path(other.home, new_name or name)
        sh(f"cp -rT {self.path(name)} {other.path(str(target))}")
        other.host.run(f"chown -R {other.user}: {target}")


def machines(*numbers: int) -> list[Shell]:
    """Boots new machines, on which the package runs a single member."""
    shells = [Shell(Host(number)) for number in numbers]
    for shell in shells:
        shell.until("cairnctl endpoint health", "is healthy")
    return shells


def destroy(*shells: Shell) -> None:
    for shell in shells:
        shell.host.destroy()


def switch_off_all() -> None:
    """The control groups would outlive the namespaces."""
    for host in Host.all:
        host.power.close()


atexit.register(switch_off_all)
hosts.prepare(DEBIAN, PACKAGE)
sh(f"chroot base/root useradd --create-home {USER}; echo '{USER} ALL=NOPASSWD: ALL' >base/root/etc/sudoers.d/{USER}")
sh(f"cp {ETCD_DIR}/etcd{{,ctl,utl}} base/root/usr/local/bin")
host_lines = [f"{NETWORK}.{number} m{number} etcd{number}\n" for number in HOST_NUMBERS]
host_lines += [f"{NETWORK}.{number + 3} cairn{number}\n" for number in (1, 2, 3)]
Path("base/root/etc/hosts").write_text("127.0.0.1 localhost\n" + "".join(host_lines))
