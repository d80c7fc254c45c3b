# SPDX-License-Identifier: Apache-2.0
"""Takes the `sh` blocks of a section of the manual, fills in their placeholders, and runs them.

Owns      the process and the terminal of a typed command.
Holds     1. only a placeholder that the caller names is replaced;
          2. every block of a section is taken.
Never     decides where a command runs: reader.py and helm_release.py do.
"""

import contextlib
import os
import pty
import re
import shlex
import signal
import subprocess
import threading
from collections.abc import Iterator

from blocks import Block, all_sections
from pages import pattern
from support import PATIENCE_S, until

SECTIONS = all_sections()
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


def filled(block: Block, fill: Fill, optional: Fill | None = None) -> Block:
    """The block must have each placeholder of `fill`, but may lack those of `optional`."""
    for placeholder in fill:
        assert placeholder in block.commands + (block.output or ""), f"{block} has no {placeholder}"
    values = {**fill, **(optional or {})}
    placeholders = re.compile("|".join(map(re.escape, sorted(values, key=len, reverse=True))))

    def replace(text: str) -> str:
        return placeholders.sub(lambda found: values[found[0]], text) if values else text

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

    def ends(self, status: int | None = 0, patience_s: int = PATIENCE_S) -> str:
        until(self.block.commands, lambda: self.process.poll() is not None, patience_s)
        self.reader.join(PATIENCE_S)
        assert status in (None, self.process.returncode), f"{self.transcript()}\nstatus {self.process.returncode}"
        return self.output()

    def ends_as_printed(self, status: int | None = 0, patience_s: int = PATIENCE_S) -> str:
        """Like `ends`, and compares the output with that of the page, if it shows one."""
        output, wanted = self.ends(status, patience_s), self.block.output
        assert not wanted or re.fullmatch(pattern(wanted), output), f"{self.transcript()}\nThe page says:\n{wanted}"
        return output

    def interrupt(self) -> None:
        """Presses Ctrl-C."""
        assert self.process.poll() is None, f"{self.transcript()}\nhas ended by itself"
        os.killpg(self.process.pid, signal.SIGINT)
        self.ends(None)
