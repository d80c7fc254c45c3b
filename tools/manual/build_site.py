# SPDX-License-Identifier: Apache-2.0
"""Builds the manual into a site with search. Usage: build_site.py NEW_DIRECTORY

Owns      mdBook's source: the pages that docs/README.md lists, and every file that their links reach.
Holds     1. each file keeps its path in the repository, so one link works there and on the site;
          2. a page of `docs` that the index leaves out is an error.
Never     changes the text of a page.
"""

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from search_index import rerank_search

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
INDEX = ROOT / "docs/README.md"
FRONT_PAGE = ROOT / "README.md"
LOCAL_LINK = re.compile(r"\]\(([^):#\s]+)[^):\s]*\)")
INDEX_ENTRY = re.compile(r"- \[(.+?)\]\((.+?)\)")


def linked_files() -> set[Path]:
    found = {INDEX, FRONT_PAGE}
    unread = list(found)
    while unread:
        page = unread.pop()
        targets = {(page.parent / link).resolve() for link in LOCAL_LINK.findall(page.read_text("utf-8"))}
        new = {target for target in targets - found if target.exists()}
        found |= new
        unread += [target for target in new if target.suffix == ".md"]
    return found


def table_of_contents(files: set[Path]) -> str:
    lines = ["[Cairn](README.md)", "[Contents](docs/README.md)"]
    listed = {INDEX, FRONT_PAGE}
    for line in INDEX.read_text("utf-8").splitlines():
        if line.startswith("## "):
            lines.append(f"\n{line[1:]}\n")
        elif entry := INDEX_ENTRY.match(line):
            page = (INDEX.parent / entry[2]).resolve()
            listed.add(page)
            lines.append(f"- [{entry[1]}]({page.relative_to(ROOT)})")

    if unlisted := sorted(set(INDEX.parent.rglob("*.md")) - listed):
        sys.exit(f"docs/README.md does not list {', '.join(page.name for page in unlisted)}")

    # mdBook renders only the pages of its table. The others describe parts of the source, and go below the last entry.
    for page in sorted(file for file in files - listed if file.suffix == ".md"):
        title = page.read_text("utf-8").splitlines()[0].lstrip("# ")
        lines.append(f"  - [{title}]({page.relative_to(ROOT)})")
    return "\n".join(lines) + "\n"


def build(site: Path, book: Path) -> None:
    files = linked_files()
    for file in files:
        copy = book / "src" / file.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if file.is_dir():
            shutil.copytree(file, copy, dirs_exist_ok=True)
        else:
            shutil.copy(file, copy)
    (book / "src/SUMMARY.md").write_text(table_of_contents(files), "utf-8")
    shutil.copy(HERE / "book.toml", book)
    subprocess.run(["mdbook", "build", "--dest-dir", site, book], check=True)


def main() -> None:
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        sys.exit("Usage: build_site.py NEW_DIRECTORY")
    site = Path(sys.argv[1]).resolve()
    # mdBook would empty it.
    if site.exists():
        sys.exit(f"{site} exists: remove it, or name a new directory")
    if not shutil.which("mdbook"):
        sys.exit("mdbook is not on the PATH: install it with `cargo install mdbook`")
    with tempfile.TemporaryDirectory() as book:
        build(site, Path(book))
    rerank_search(site)
    print(f"Open {site / 'index.html'}")


if __name__ == "__main__":
    main()
