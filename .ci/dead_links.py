"""Lists the links in a directory of rustdoc's output that lead to no file or anchor. It follows no URL.

rustdoc itself checks neither relative links nor anchors, nor whether a linked item is hidden.
"""

import re
import sys
from functools import cache
from pathlib import Path
from urllib.parse import unquote


@cache
def anchors(page: Path) -> set[str]:
    text = page.read_text()
    if redirect := re.search(r'http-equiv="refresh" content="0;URL=([^"]+)"', text):
        return anchors(page.parent / redirect[1])
    return {unquote(name) for name in re.findall(r' id="([^"]+)"', text)}


def resolves(page: Path, link: str) -> bool:
    file, _, anchor = unquote(link).partition("#")
    target = (page.parent / file).resolve() if file else page
    # In a page of source code, the anchor is a range of lines.
    return target.is_file() and (not anchor or file.endswith(".rs.html") or anchor in anchors(target))


def links(root: Path, page: Path) -> set[str]:
    # The blanket implementations, which end a page, have the documentation of other projects.
    text = page.read_text().partition('id="blanket-implementations-list"')[0]
    text = re.sub(r"https://docs\.rs/openconsensus[\w-]*/latest", root.as_posix(), text)
    # A link to a hidden item keeps its brackets.
    hidden = re.findall(r"\[<code>[^<]*</code>\]", text)
    return set(hidden + re.findall(r'<(?:a|img)\b[^>]* (?:href|src)="(?!https?://)([^"]*)"', text))


def main() -> None:
    root = Path(sys.argv[1]).resolve()
    pages = list(root.glob("openconsensus*/**/*.html"))
    dead = [f"{page}: {link}" for page in pages for link in links(root, page) if not resolves(page, link)]
    print(*sorted(dead), f"{len(dead)} dead links in {len(pages)} pages", sep="\n")
    sys.exit(1 if dead or not pages else 0)


if __name__ == "__main__":
    main()
