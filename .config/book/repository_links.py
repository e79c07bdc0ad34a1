"""An mdBook preprocessor for links to files outside docs/.

They lead to REF at REPOSITORY_URL, or without that variable to the checkout that holds bin/site.
"""

import json
import os
import posixpath
import re
import sys
from typing import Any

PARENT_LINK = re.compile(r"(?<=\]\()\.\./[^)\s]+")


def rewrite(link: str, page: str) -> str:
    target = posixpath.normpath(posixpath.join("docs", posixpath.dirname(page), link))
    if target.startswith("docs/"):
        return link
    if repository := os.environ.get("REPOSITORY_URL"):
        return f"{repository}/blob/{os.environ.get('REF') or 'main'}/{target}"
    # The escape keeps mdBook from changing the extension to .html.
    return "../" + link.replace(".md", "%2Emd")


def rewrite_chapter(item: dict[str, Any]) -> dict[str, Any]:
    if "content" in item:
        item["content"] = PARENT_LINK.sub(lambda link: rewrite(link[0], item["path"]), item["content"])
    return item


# mdBook first runs the program with the arguments `supports RENDERER`.
if __name__ == "__main__" and len(sys.argv) == 1:
    _context, book = json.load(sys.stdin, object_hook=rewrite_chapter)
    json.dump(book, sys.stdout)
