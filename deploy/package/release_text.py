"""release_text.py PAGE URL: prints a page of the manual as the text of a GitHub release. URL is the page's address."""

import re
import sys
from pathlib import Path
from urllib.parse import urljoin

FENCE = re.compile(r"(^ *```.*?^ *```)", re.MULTILINE | re.DOTALL)
LINK_TARGET = re.compile(r"(?<=\]\()[^)\s]+")
# A line break inside a paragraph or a list item: the next line starts no block.
SOFT_BREAK = re.compile(r"^([^#|\n].*)\n *(?![-*] |\d+\. |[#|<>])(?=\S)", re.MULTILINE)


def convert_prose(text: str, url: str) -> str:
    """A release has no directory for links to be relative to, and shows every line break."""
    while SOFT_BREAK.search(text):
        text = SOFT_BREAK.sub(r"\1 ", text)
    return LINK_TARGET.sub(lambda target: urljoin(url, target[0]), text)


def main(page: Path, url: str) -> None:
    # The release has its own title.
    text = re.sub(r"\A# .*\n+", "", page.read_text(encoding="utf-8"))
    for part in FENCE.split(text):
        print(part if FENCE.fullmatch(part) else convert_prose(part, url), end="")


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
