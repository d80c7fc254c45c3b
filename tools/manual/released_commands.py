# SPDX-License-Identifier: Apache-2.0
"""Checks that the programs still have each command and flag that the released docs show, or writes their list."""

import argparse
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

from references import ROOT, commands_below, help_of

LIST = ROOT / "tests/rules/released-commands.txt"
HEADER = """\
# The commands and flags that the user docs of the last release show. A test checks that each still exists.
# A flag is listed for a command if its help has the flag, and one page shows both.
# At a release, and at no other time, write this file again from that release's tag and programs:
#   python3 tools/manual/released_commands.py --write TAG CAIRN CAIRNCTL ENGINE CAIRN_BENCH
"""
PROGRAMS = ["cairn", "cairnctl", "engine", "cairn-bench"]
FLAGS_WIDTH = 90
USER_PAGE = re.compile(r"docs/.*\.md|(README|SECURITY|COMPATIBILITY)\.md|.*/cairn-bench/README\.md")
FLAG = re.compile(r"(?<![\w-])--[a-z][\w.-]*\w|(?<![\w-])--?[a-z](?![\w-])")
# A help defines flags at the start of an indented line, and separates several with commas.
DEFINITION = re.compile(r"^ {1,8}((?:--?[\w.-]+, ?)*--?[\w.-]+)", re.MULTILINE)


def commands_of(program: Path) -> list[str]:
    """Returns the commands of a program, and the empty one for the program itself."""
    commands = [""]
    for path, _ in commands_below(program):
        # `cairn cert` shows its subcommands only as lines of its usage.
        in_usage = re.findall(rf"^(?:Usage:)? +cairn ({path} [a-z]+) ", help_of(program, path), re.MULTILINE)
        commands += in_usage or [path]
    return commands


def flags_of(program: Path, command: str) -> set[str]:
    """Returns the flags that the help of a command defines, or shows in its usage."""
    text = help_of(program, command)
    usage = re.findall(rf"^(?:Usage:)? +cairn {command} (.*(?:\n {{20,}}.*)*)", text, re.MULTILINE)
    return set(FLAG.findall(" ".join(usage + DEFINITION.findall(text))))


def released_pages(tag: str) -> list[str]:
    def git(*words: str) -> str:
        return subprocess.check_output(["git", *words], cwd=ROOT, text=True)

    paths = git("ls-tree", "-r", "--name-only", tag).splitlines()
    return [git("show", f"{tag}:{path}") for path in paths if USER_PAGE.fullmatch(path)]


def documented_lines(name: str, program: Path, pages: list[str]) -> Iterator[str]:
    # cairnctl also stands in for etcdctl.
    typed = "(cairnctl|etcdctl)" if name == "cairnctl" else name
    for command in commands_of(program):
        mention = re.compile(rf"(\b{typed} (\S+ )*?|`){command}(?![\w-])" if command else typed)
        own_pages = [page for page in pages if re.search(typed, page) and mention.search(page)]
        if not own_pages:
            continue
        shown = set(FLAG.findall(" ".join(own_pages))) - {"--help"}
        flags = " ".join(sorted(shown & flags_of(program, command)))
        for some_flags in textwrap.wrap(flags, FLAGS_WIDTH, break_on_hyphens=False) or [""]:
            yield " ".join([name, *command.split(), *some_flags.split()])


def faults(programs: dict[str, Path]) -> Iterator[str]:
    commands = {name: commands_of(program) for name, program in programs.items()}
    for line in LIST.read_text().splitlines():
        if line.startswith("#"):
            continue
        name, *words = line.split()
        command = " ".join(word for word in words if not word.startswith("-"))
        if command not in commands[name]:
            yield f"`{name} {command}` is gone"
            continue
        flags = flags_of(programs[name], command)
        yield from (f"`{name} {command}` lacks {word}" for word in words if word.startswith("-") and word not in flags)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", metavar="TAG", help="write the list from the docs of this release")
    parser.add_argument("programs", nargs=len(PROGRAMS), type=Path, help=", ".join(PROGRAMS))
    arguments = parser.parse_args()
    programs = dict(zip(PROGRAMS, arguments.programs, strict=True))
    if not arguments.write:
        sys.exit("\n".join(faults(programs)) or None)
    pages = released_pages(arguments.write)
    lines = [line for name, program in programs.items() for line in documented_lines(name, program, pages)]
    LIST.write_text(HEADER + "\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
