# SPDX-License-Identifier: Apache-2.0
"""Draws the README's two charts from the tables of docs/performance.md and docs/cluster.md.

Owns      the layouts. Performance has a bar for each ratio, on a logarithmic scale whose middle line is etcd.
          Failover has a bar for each server, on a linear scale.
Holds     1. a ratio points to the right if Cairn is better, whether the figure is a rate or a cost;
          2. a row that the table marks as having no winner gets no bar;
          3. the failover chart has every fault of its table.
Never     measures.
"""

import argparse
import math
import sys
from html import escape
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
NO_WINNER = "no winner"
WIDTH, TOP, ROW, ETCD_X, DOUBLING = 860, 56, 36, 570, 78
CAIRN_COLOUR, ETCD_COLOUR = "#3b82d6", "#d97a2b"
FAILOVER_COLUMNS = ("Failed requests, %", "Slow requests, %", "Longest write pause, s")
FIRST_PANEL_X, PANEL, LONGEST_BAR = 370, 162, 112


def read_table(page: str, first_heading: str) -> list[dict[str, str]]:
    text = (DOCS / page).read_text(encoding="utf-8")
    table = next(block for block in text.split("\n\n") if block.startswith(f"| {first_heading} |"))
    headings, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines())
    return [dict(zip(headings, row, strict=True)) for row in rows]


def read_gains() -> list[tuple[str, str, float | None]]:
    """Returns the workload, the figure, and how many times better Cairn is, or None if neither server wins."""
    rows = []
    for row in read_table("performance.md", "Workload"):
        workload, figure, ratio = row["Workload"], row["Metric"], row["Ratio"]
        gain: float | None = None
        if NO_WINNER not in ratio:
            gain = float(ratio) if figure.startswith("throughput") else 1 / float(ratio)
        rows.append((workload.split(": ", 1)[1], figure.split(",")[0], gain))
    return rows


def draw_text(x: float, y: float, text: str, anchor: str, colour: str = "#222") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" fill="{colour}">{escape(text)}</text>'


def draw_bar(x: float, y: float, width: float, height: float, colour: str) -> str:
    return f'<rect x="{x:.0f}" y="{y:.0f}" width="{width:.0f}" height="{height:.0f}" fill="{colour}"/>'


def draw_page(height: int, parts: list[str]) -> str:
    start = f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" font-family="sans-serif" font-size="13">'
    return "\n".join([start, '<rect width="100%" height="100%" fill="#fff"/>', *parts, "</svg>\n"])


def draw_performance(rows: list[tuple[str, str, float | None]]) -> str:
    height = TOP + ROW * len(rows) + 12
    parts = [
        draw_text(ETCD_X - 14, 20, "← etcd is better", "end"),
        draw_text(ETCD_X + 14, 20, "Cairn is better →", "start"),
    ]
    for step in range(-2, 4):
        x: float = ETCD_X + step * DOUBLING
        parts.append(f'<path d="M{x:.0f} {TOP - 6}V{height - 8}" stroke="{"#e4e4e4" if step else "#222"}"/>')
        parts.append(draw_text(x, TOP - 12, f"{2 ** abs(step)}×", "middle", "#666"))
    for at, (workload, figure, gain) in enumerate(rows):
        y = TOP + at * ROW
        parts += [draw_text(12, y + 14, workload, "start"), draw_text(12, y + 29, figure, "start", "#666")]
        if gain is None:
            parts.append(draw_text(ETCD_X - 8, y + 23, NO_WINNER, "end", "#666"))
            continue
        length = abs(math.log2(gain)) * DOUBLING
        x, colour, side, anchor = (ETCD_X, CAIRN_COLOUR, -8, "end") if gain >= 1 else (ETCD_X - length, ETCD_COLOUR, 8, "start")
        parts.append(draw_bar(x, y + 8, length, 20, colour))
        parts.append(draw_text(ETCD_X + side, y + 23, f"{max(gain, 1 / gain):.1f}×", anchor))
    return draw_page(height, parts)


def draw_panel(x: int, heading: str, cells: list[str]) -> list[str]:
    """Draws one column of the failover table, whose cells read `Cairn / etcd`."""
    pairs = [cell.split(" / ") for cell in cells]
    largest = max(float(figure) for pair in pairs for figure in pair)
    parts = [draw_text(x, TOP - 12, heading, "start"), f'<path d="M{x} {TOP}v{ROW * len(cells)}" stroke="#e4e4e4"/>']
    for at, pair in enumerate(pairs):
        for offset, colour, figure in zip((5, 19), (CAIRN_COLOUR, ETCD_COLOUR), pair, strict=True):
            y = TOP + at * ROW + offset
            length = float(figure) / largest * LONGEST_BAR
            parts += [draw_bar(x, y, length, 12, colour), draw_text(x + length + 5, y + 11, figure, "start", colour)]
    return parts


def draw_failover(rows: list[dict[str, str]]) -> str:
    parts = [draw_text(FIRST_PANEL_X, 20, "Shorter is better", "start", "#666")]
    for x, colour, server in ((12, CAIRN_COLOUR, "Cairn"), (90, ETCD_COLOUR, "etcd")):
        parts += [draw_bar(x, TOP - 23, 12, 12, colour), draw_text(x + 18, TOP - 12, server, "start")]
    parts += [draw_text(12, TOP + at * ROW + 23, row["Fault"], "start") for at, row in enumerate(rows)]
    for at, column in enumerate(FAILOVER_COLUMNS):
        parts += draw_panel(FIRST_PANEL_X + at * PANEL, column, [row[column] for row in rows])
    return draw_page(TOP + ROW * len(rows) + 12, parts)


def main() -> None:
    parser = argparse.ArgumentParser(description="Draws the charts in docs from the manual's tables.")
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if a chart is out of date")
    arguments = parser.parse_args()
    charts = {
        "performance.svg": draw_performance(read_gains()),
        "failover.svg": draw_failover(read_table("cluster.md", "Fault")),
    }
    for name, text in charts.items():
        if not arguments.check:
            (DOCS / name).write_text(text, encoding="utf-8")
        elif (DOCS / name).read_text(encoding="utf-8") != text:
            sys.exit(f"docs/{name} differs from its table: run benches/cairn-bench/chart.py without --check")


if __name__ == "__main__":
    main()
