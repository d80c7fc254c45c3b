# SPDX-License-Identifier: Apache-2.0
"""Builds the manual into a site with search. Usage: build_site.py NEW_DIRECTORY

Owns      mdBook's source: the pages that docs/README.md lists, and every file that their links reach;
          and the weights in mdBook's search index.
Holds     1. each file keeps its path in the repository, so one link works there and on the site;
          2. a page of `docs` that the index leaves out is an error;
          3. a search index in a format that this file does not know is an error.
Never     changes the text of a page, or adds a script to the site.
"""

import json
import math
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
INDEX = ROOT / "docs/README.md"
FRONT_PAGE = ROOT / "README.md"
LOCAL_LINK = re.compile(r"\]\(([^):#\s]+)[^):\s]*\)")
INDEX_ENTRY = re.compile(r"- \[(.+?)\]\((.+?)\)")

SEARCH_SCRIPT = re.compile(r"(window\.search = Object\.assign\(window\.search, JSON\.parse\(')(.*)('\)\);\s*)")
SEARCH_FORMAT = {
    "version": "0.9.5",
    "fields": ["title", "body", "breadcrumbs"],
    "pipeline": ["trimmer", "stopWordFilter", "stemmer"],
}

# BM25's k1 and b: how slowly the repeats of a word stop counting, and how much a long section is discounted.
SATURATION = 4
LENGTH_DISCOUNT = 0.7
# A word in a heading counts as this many in the text.
HEADING_REPEATS = 3
# elasticlunr multiplies a score by the number of words that match, so a weaker match would only add noise.
WEIGHT_MIN = 0.2
# The breadcrumbs keep mdBook's weights. They break ties, and answer a search that has only stop words.
FIELD_BOOSTS = {"title": 0.9, "body": 1, "breadcrumbs": 0.001}
# These pages mention most topics in passing, or for one special case, so they rank below the page that explains one.
PAGE_WEIGHTS = {
    **dict.fromkeys(["COMPATIBILITY", "chart-values", "embedding", "flags", "metrics", "upgrading"], 0.6),
    **dict.fromkeys(["README", "SECURITY", "audit", "kubernetes", "migrating", "replacing"], 0.75),
}
# The top of any page has its title, so a search for the page's topic leads there.
PAGE_TOP_WEIGHT = 1.1

# The words below are stems, as `elasticlunr.stemmer("word")` prints them in the console of the site.
# Questions are full of these words, which say nothing about their topic.
STOP_WORDS = {
    "alway", "bug", "cairn", "can't", "caus", "doc", "document", "doesn't", "don't", "etcd", "featur", "help",
    "issu", "need", "non", "out", "possibl", "problem", "question", "re", "support", "us", "v3", "way", "work",
}
# A search for the word on the left also finds the manual's word on the right.
SYNONYMS = {
    "auth": "authent",
    "cert": "certif",
    "config": "configur",
    "datacent": "region",
    "dc": "region",
    "db": "databas",
    "dir": "directori",
    "etcdctl": "cairnctl",
    "instanc": "member",
    "k8": "kubernet",
    "max": "maximum",
    "membership": "member",
    "node": "member",
    "revers": "revis",
    "ssl": "tl",
    "ssl/tl": "tl",
    "take": "took",
    "tls/ssl": "tl",
    "txn": "transact",
    "view": "list",
}
SYNONYM_WEIGHT = 0.7

# For each stem, a number for each section that has it: first a count, and later a weight.
Postings = dict[str, dict[str, float]]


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


def rerank_search(site: Path) -> None:
    """Replaces the index's weights, which favor tiny sections and chance words, with those of BM25."""
    try:
        [script] = site.glob("searchindex*.js")
        parts = SEARCH_SCRIPT.fullmatch(script.read_text("utf-8"))
        if not parts:
            raise ValueError("the script is not one call of JSON.parse")
        search = json.loads(re.sub(r"\\(.)", r"\1", parts[2]))
        reweigh_index(search)
    except (LookupError, TypeError, ValueError) as error:
        sys.exit(f"cannot read mdBook's search index ({error!r}): use mdBook 0.5.2, or update build_site.py")
    literal = re.sub(r"['\\]", r"\\\g<0>", json.dumps(search, separators=(",", ":")))
    script.write_text(parts[1] + literal + parts[3], "utf-8")


def reweigh_index(search: dict[str, Any]) -> None:
    index = search["index"]
    for key, expected in SEARCH_FORMAT.items():
        if index[key] != expected:
            raise ValueError(f"{key} is {index[key]}, not {expected}")

    lengths = index["documentStore"]["docInfo"]
    length_mean = sum(length["body"] for length in lengths.values()) / len(lengths)
    importance = weigh_sections(search["doc_urls"])
    title_counts = dict(read_trie(index["index"]["title"]["root"]))
    body_counts = dict(read_trie(index["index"]["body"]["root"]))
    stems = title_counts.keys() | body_counts.keys()
    if unused := sorted(set(SYNONYMS.values()) - stems):
        sys.exit(f"SYNONYMS names stems that are not in the search index: {', '.join(unused)}")

    title_weights: Postings = {}
    body_weights: Postings = {}
    for stem in sorted((stems | SYNONYMS.keys()) - STOP_WORDS):
        in_title = count_with_synonym(title_counts, stem)
        in_body = count_with_synonym(body_counts, stem)
        sections = sorted(in_title.keys() | in_body.keys())
        rarity = math.log((len(lengths) + 1) / (len(sections) + 0.5))
        for section in sections:
            length = lengths[section]
            title_count = min(in_title.get(section, 0), 1)
            length_factor = 1 - LENGTH_DISCOUNT + LENGTH_DISCOUNT * length["body"] / length_mean
            count = in_body.get(section, 0) / length_factor + HEADING_REPEATS * title_count
            weight = rarity * count / (count + SATURATION)
            if weight > WEIGHT_MIN:
                body_weights.setdefault(stem, {})[section] = weight * importance[section]
            # Headings are scored again by themselves, so that a pasted error message finds its own section.
            if title_count:
                weight = rarity * title_count / math.sqrt(length["title"])
                title_weights.setdefault(stem, {})[section] = weight * importance[section]

    # elasticlunr divides a weight by the square root of the field's length, which is already accounted for.
    for length in lengths.values():
        length.update(title=1, body=1)
    index["index"]["title"]["root"] = build_trie(title_weights, len(lengths))
    index["index"]["body"]["root"] = build_trie(body_weights, len(lengths))
    for field, boost in FIELD_BOOSTS.items():
        search["search_options"]["fields"][field]["boost"] = boost


def weigh_sections(urls: list[str]) -> dict[str, float]:
    importance = {}
    previous_page = None
    for section, url in enumerate(urls):
        page = Path(url.partition("#")[0])
        is_page_top = page != previous_page
        importance[str(section)] = PAGE_TOP_WEIGHT if is_page_top else PAGE_WEIGHTS.get(page.stem, 1)
        previous_page = page
    return importance


def read_trie(node: dict[str, Any], stem: str = "") -> Iterator[tuple[str, dict[str, float]]]:
    """Yields each stem with its counts. A node has a child for each next letter, and `tf` is the root of a count."""
    if node["docs"]:
        counts = {section: posting["tf"] ** 2 for section, posting in node["docs"].items()}
        if not all(math.isclose(count, round(count)) for count in counts.values()):
            raise ValueError(f"tf of {stem} is not the square root of a count")
        yield stem, counts
    for letter in node.keys() - {"docs", "df"}:
        yield from read_trie(node[letter], stem + letter)


def count_with_synonym(counts: Postings, stem: str) -> dict[str, float]:
    total = dict(counts.get(stem, {}))
    if stem in SYNONYMS:
        for section, count in counts.get(SYNONYMS[stem], {}).items():
            total[section] = total.get(section, 0) + SYNONYM_WEIGHT * count
    return total


def build_trie(weights: Postings, section_count: int) -> dict[str, Any]:
    root: dict[str, Any] = {"docs": {}, "df": 0}
    for stem, sections in weights.items():
        node = root
        for letter in stem:
            node = node.setdefault(letter, {"docs": {}, "df": 0})
        node["docs"] = {section: {"tf": round(weight, 3)} for section, weight in sections.items()}
        # elasticlunr multiplies a weight by 1 + ln(sections / (df + 1)), which this makes 1.
        node["df"] = section_count - 1
    return root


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
