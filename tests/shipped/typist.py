# SPDX-License-Identifier: Apache-2.0
"""Types the commands of the manual, and compares what they print with the page.

Owns      the process and the terminal of a typed command, and the ways in which an output may differ from its page.
Holds     1. only a placeholder that the caller names is replaced;
          2. every `sh` block of a section is taken;
          3. a line `...` on a page stands for any lines, and `...` inside a line for any text;
          4. an id on a page stands for any id. In `console` blocks it stands for the one that the server first prints
             in its place, also in later commands.
Never     decides where a command runs: guides.py, reader.py and helm_release.py do.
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
from pathlib import Path

from blocks import ROOT, Block, all_sections, console_commands
from support import PATIENCE_S, until

SECTIONS = all_sections()
TERMINAL_CODES = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\r")
# The id of a lease, a member or a cluster. etcdctl pads a short one with spaces.
ID = re.compile(r" *\b([0-9a-f]{15,16})\b")
# Bash prints this line beside any later command, once it notices that a job has ended.
JOB_NOTICE = re.compile(r"^bash: line \d+: +\d+ (Killed|Terminated) .*\n", re.MULTILINE)
# The time for one command of a `console` block, with all its repetitions.
COMMAND_TIMEOUT_S = 60
POLL_INTERVAL_S = 0.02

Fill = dict[str, str]


def pattern(output: str) -> str:
    """Turns an output of a page into a regular expression with one group for each id."""

    def line_pattern(line: str) -> str:
        if line == "...":
            return r"(?:.*\n)*"
        between_ids = [re.escape(text).replace(r"\.\.\.", ".*") for text in ID.split(line)[::2]]
        return " *([0-9a-f]+)".join(between_ids) + r"\n"

    return "".join(map(line_pattern, output.splitlines()))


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


class Console:
    """One bash for `console` blocks, which keeps its variables and jobs from command to command."""

    def __init__(self, line: str, directory: Path) -> None:
        """`line` starts the shell. `directory` is its working directory, as this program sees it."""
        self.shell = subprocess.Popen(shlex.split(line), stdin=subprocess.PIPE, text=True, bufsize=1)
        self.directory = directory
        self.runs = 0
        # The output that was last compared with the page.
        self.printed = ""
        # The server's id for each id of the pages.
        self.ids: dict[str, str] = {}

    def send(self, line: str) -> None:
        print(line, file=self.shell.stdin)

    def close(self) -> None:
        self.shell.communicate()

    def type_page(self, page: str, commands_min: int) -> None:
        blocks = console_commands(ROOT / page)
        assert len(blocks) >= commands_min, f"{page} has shrunk to {len(blocks)} commands"
        # A reader is slower than this program, and finds the members ready that the page has started.
        may_repeat = any(block.commands.startswith("cairn --") for block in blocks)
        for block in blocks:
            self.type(block, may_repeat)
        print(f"{len(blocks)} commands of {page} printed what the page says")

    def type(self, block: Block, may_repeat: bool) -> None:
        """Types a command, and waits until its output matches the page."""
        is_job = block.commands.endswith("&\n")

        def has_ended() -> bool:
            if not (self.directory / f".done-{self.runs}").exists():
                return False
            if self.matches(block):
                return True
            assert is_job or may_repeat, self.difference(block)
            if not is_job:
                self.begin(block)
            return False

        self.printed = ""
        self.begin(block)
        try:
            until(block.commands, has_ended, COMMAND_TIMEOUT_S, POLL_INTERVAL_S)
        except TimeoutError as error:
            raise AssertionError(f"{self.difference(block)}{error}") from None

    def begin(self, block: Block) -> None:
        """Each run has a file of its own, because a job keeps writing to the file with which it began."""
        self.runs += 1
        command = block.commands
        for on_page, real in self.ids.items():
            command = command.replace(on_page, real)
        (self.directory / ".input").write_text(block.answers)
        self.send(f"{{ {command}}} <.input >.output-{self.runs} 2>&1; : >.done-{self.runs}")

    def difference(self, block: Block) -> str:
        return f"$ {block.commands}printed:\n{self.printed}The page says:\n{block.output}"

    def matches(self, block: Block) -> bool:
        """Returns whether the output matches the page. If it does, remembers the ids in it."""
        self.printed = JOB_NOTICE.sub("", (self.directory / f".output-{self.runs}").read_text(errors="replace"))
        wanted, output = block.output or "", self.printed
        if "member list" in block.commands:
            wanted, output = sorted_by_name(wanted), sorted_by_name(output)
        found = re.fullmatch(pattern(wanted), output)
        if not found:
            return False
        ids = dict(self.ids)
        for on_page, real in zip(ID.findall(wanted), found.groups(), strict=True):
            if ids.setdefault(on_page, real) != real:
                return False
        self.ids = ids
        return True


def sorted_by_name(members: str) -> str:
    """`member list` prints the members in the order of their ids, and the id of an added member is random."""
    return "".join(sorted(members.splitlines(keepends=True), key=lambda line: line.split(", ")[2:3]))
