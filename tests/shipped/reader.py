# SPDX-License-Identifier: Apache-2.0
"""Types the `sh` blocks of the manual on machines with the Debian package, as an ordinary user who may use sudo.

Owns      the shells, and the ways in which a command may differ from its page. The arguments of each program that
          imports this are Debian, the package, and the directory of etcd and its tools.
Holds     1. 10.0.0.N becomes an address reserved for tests. Any other placeholder is one that the caller names;
          2. a block prints what the page says.
Never     prepares a procedure or verifies its effect: the programs manual_*.py do.
"""

import atexit
import contextlib
import itertools
import shlex
import sys
from pathlib import Path

import hosts
from blocks import Block
from hosts import NETWORK, Host
from support import sh, until
from typist import Fill, Job, filled

DEBIAN, PACKAGE, ETCD_DIR, *MORE = sys.argv[1:]
USER = "admin"
PATHS = {USER: "/usr/local/bin:/usr/bin:/bin", "root": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
HOST_NUMBERS = range(1, 10)
SHELL_NUMBERS = itertools.count(1)


class Shell:
    """It keeps its directory and its variables from one command to the next. That of root stands for `sudo -i`."""

    def __init__(self, host: Host, user: str = USER) -> None:
        self.host, self.user = host, user
        self.home = "/root" if user == "root" else f"/home/{user}"
        self.state = f"{self.home}/.shell-{next(SHELL_NUMBERS)}"

    def start(self, block: Block | str, fill: Fill | None = None, has_terminal: bool = False) -> Job:
        assert self.host.inside, f"{self.host.name} has no power"
        block = filled(Block(block) if isinstance(block, str) else block, fill or {}, {"10.0.0.": f"{NETWORK}."})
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
        return job.ends_as_printed(status)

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
    """Boots new machines, and starts the package's single member on each."""
    shells = [Shell(Host(number)) for number in numbers]
    for shell in shells:
        shell.run("sudo systemctl enable --now cairn")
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
