"""Writes results into `PAGE`: the table after each `<!-- results: NAME -->`, and a chart."""

import math
import re
import statistics
from html import escape
from typing import Any

from brokers import BENCHES
from rows import PARTS, SCALING

DOCS = BENCHES.parent / "docs"
PAGE = DOCS / "reference/benchmarks.md"
PEERS = {"nats": "nats-server", "mqtt": "Mosquitto", "amqp": "RabbitMQ", "kafka": "Kafka"}
# The peers of tables without a chart.
OTHER_PEERS = {"share": "Kafka"}
Results = dict[str, Any]


def median(samples: list[dict[str, float]], key: str) -> float:
    return statistics.median(sample.get(key) or 0 for sample in samples)


def pair(result: Results, key: str) -> str:
    """Mainstem's median and the peer's, or nothing if the load does not measure it."""
    medians = (median(result[broker], key) for broker in ("mainstem", "peer"))
    return " / ".join(rounded(value) for value in medians if value)


def rounded(value: float) -> str:
    return f"{float(f'{value:.3g}'):,.10g}"


def table(header: list[str], rows: list[list[str]]) -> str:
    rule = ["---"] + ["---:"] * (len(header) - 1)
    return "".join(f"| {' | '.join(cells)} |\n" for cells in [header, rule, *rows])


def chart(peer: str, ratios: dict[str, float]) -> str:
    """Bars on a logarithmic scale, from a line at parity."""
    parity, height = 440, 22 * len(ratios) + 44
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="780" height="{height}" style="font: 13px sans-serif">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="10" y="20" font-weight="bold">Throughput relative to {peer} (logarithmic)</text>',
    ]
    for index, (title, ratio) in enumerate(ratios.items()):
        y, width, color = 34 + 22 * index, round(40 * math.log2(ratio)), "#1f6feb" if ratio >= 1 else "#d1571a"
        parts += [
            f'<text x="10" y="{y + 12}">{escape(title.replace("`", ""))}</text>',
            f'<rect x="{parity + min(width, 0)}" y="{y}" width="{abs(width)}" height="15" fill="{color}"/>',
            f'<text x="{parity + max(width, 0) + 6}" y="{y + 12}">{ratio:.2f}x</text>',
        ]
    return "\n".join([*parts, f'<path d="M{parity} 30V{height - 10}" stroke="black"/>', "</svg>\n"])


def comparison(name: str, results: Results) -> str:
    rows, ratios = [], {}
    for row in (row for part in PARTS.values() if part.table == name for row in part.rows):
        result = results[row.title]
        both = result["mainstem"], result["peer"]
        ours, theirs = (median(samples, "rate") for samples in both)
        if row.figure == "rate":
            ratios[row.title] = ours / theirs
        pairs = [pair(result, key) for key in ("p99_ms", "cpu_us")]
        disk = ours * row.stored_kib * 1024 * result["written"] / result["disk"]
        writes = [f"{result['written']:.2f}", f"{disk:.0%}"] if disk else ["", ""]
        ratio = f"{ours / theirs:.2f}" if row.figure == "rate" else ""
        rows.append([row.title, rounded(ours), rounded(theirs), ratio, *pairs, *writes])
    if name in PEERS:
        (DOCS / f"images/benchmark-{name}.svg").write_text(chart(PEERS[name], ratios))
    header = ["Messages/s", "Mainstem", (PEERS | OTHER_PEERS)[name], "Ratio", "p99, ms", "CPU, us", "Written", "Disk"]
    used = [column for column in range(len(header)) if any(cells[column] for cells in rows)]
    return table([header[column] for column in used], [[cells[column] for column in used] for cells in rows])


def summary(results: Results, other: str) -> str:
    """One aligned line for each measured row. Pairs are Mainstem / `other`."""
    lines = [[f"Mainstem / {other}", "Figure", "Medians", "Ratio", "p99, ms", "CPU, us", "Written"]]
    for row in (row for part in PARTS.values() for row in part.rows):
        if result := results.get(row.title):
            ours, theirs = (median(result[broker], row.figure) for broker in ("mainstem", "peer"))
            pairs = ["" if row.is_single else pair(result, key) for key in ("p99_ms", "cpu_us")]
            written = " / ".join(f"{result[key]:.2f}" for key in ("written", "peer_written") if result.get(key))
            ratio = f"{ours / theirs:.2f}" if theirs else ""
            lines.append([row.title, row.figure, pair(result, row.figure), ratio, *pairs, written])
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return "\n".join("  ".join(map(str.ljust, line, widths, strict=True)).rstrip() for line in lines)


def scaling(results: Results) -> str:
    rows = []
    for title in SCALING:
        result = results[title]
        name, share, _ = result["threads"][0]
        wait = max(wait for _, _, wait in result["threads"])
        bound = result["rate"] / result["cores"] / share
        rows.append([title, rounded(result["rate"]), f"`{name}`", f"{share:.0%}", f"{wait:.1%}", rounded(bound)])
    return table(["Load", "Messages/s", "Busiest thread", "CPU share", "Lock wait", "Projected bound"], rows)


def update(results: Results) -> None:
    def replace(marker: re.Match[str]) -> str:
        try:
            return marker[1] + (scaling(results) if marker[2] == "scaling" else comparison(marker[2], results))
        except KeyError as title:
            print(f"the {marker[2]} table stays as it is: no result for {title}")
            return marker[0]

    PAGE.write_text(re.sub(r"(<!-- results: (\w+) -->\n+)(?:\|.*\n)*", replace, PAGE.read_text()))
