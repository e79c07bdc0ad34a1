"""Checks the built manual: every page is in it, its links work, and no table cell holds a paragraph."""

import html
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote, urlsplit

DOCS = Path("docs")
SITE = Path("bin/site")
MAX_CELL_WORDS = 30


def problems(source: Path) -> Iterator[str]:
    page = SITE / source.relative_to(DOCS).with_suffix(".html")
    if not page.exists():
        yield "is not listed in docs/SUMMARY.md"
        return
    content = page.read_text(encoding="utf-8").partition("<main>")[2].partition("</main>")[0]
    for link in re.findall(r'<(?:a|img) [^>]*?(?:href|src)="([^"]+)"', content):
        url = urlsplit(html.unescape(link))
        if url.scheme:
            continue
        target = page.parent / unquote(url.path) if url.path else page
        if not target.exists():
            yield f"{link} leads nowhere"
        elif url.fragment and target.suffix == ".html" and f'id="{url.fragment}"' not in target.read_text("utf-8"):
            yield f"{link} names no heading"
    for cell in re.findall(r"<td[^>]*>(.*?)</td>", content, re.DOTALL):
        words = re.sub(r"<[^>]+>", "", cell).split()
        if len(words) > MAX_CELL_WORDS:
            yield f"a table cell has {len(words)} words, more than {MAX_CELL_WORDS}: {' '.join(words[:8])} ..."


if __name__ == "__main__":
    sources = sorted(set(DOCS.rglob("*.md")) - {DOCS / "SUMMARY.md"})
    if found := [f"{source}: {problem}" for source in sources for problem in problems(source)]:
        sys.exit("\n".join(found))
    print(f"{len(sources)} pages: open {SITE}/index.html")
