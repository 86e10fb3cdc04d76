"""Build the documentation site into build/site. `make site` runs this with the packages that it needs.

The pages are those of docs/. Files elsewhere in the repository that they link to come along: pages and data as they
are, source files as pages that show them.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parent.parent
PAGES = ROOT / "build" / "pages"
UNSEARCHED = ROOT / "docs" / "design"
"""These pages use the words of the guides for the inside, and would crowd the guides out of the results."""
SEARCH_INDEX = ROOT / "build" / "site" / "search.json"
GUIDES = ("how-to/", "tutorial/", "explanation/")
"""The folders whose pages come first in the results of a search."""
WORD_START = re.compile(r"(<[^>]*>|&#?\w+;)|(?<![^\W_])(?=[^\W_])")
"""The place before a word. Tags and entities are captured, so that they can be kept whole."""
WORD_JOINER = "\N{WORD JOINER}"
LINK = re.compile(r"(\]\(|src=\")([^)\s\"#]+)")
FENCE = re.compile(r"\s*(```|~~~)")
ITEM = re.compile(r"\s*([-*]|\d+\.) ")
SHOWN = {".py": "python", ".mjs": "javascript", ".toml": "toml", ".service": "ini", "": "dockerfile"}
"""Languages of source files by suffix."""
STYLE = """
.md-typeset table:not([class]) :is(th, td) { min-width: 0; padding: 0.5em 0.7em; line-height: 1.5; }
.md-typeset table code { word-break: normal; }
"""
"""Compact tables, so that all systems fit side by side."""


def target(path: Path) -> Path:
    """Where a file of the repository is in the site, relative to its root."""
    inner = path.relative_to(ROOT)
    if inner.parts[0] == "docs":
        return Path(*inner.parts[1:])
    return inner.with_name(f"{inner.name}.md") if path.suffix in SHOWN else inner


def page(path: Path, text: str) -> tuple[str, set[Path]]:
    """A page converted for the site, and the files it links to."""
    linked = set()

    def moved(match: re.Match[str]) -> str:
        if re.match(r"\w+:", match[2]):
            return match[0]
        destination = (path.parent / match[2]).resolve()
        linked.add(destination)
        return match[1] + os.path.relpath(target(destination), target(path).parent)

    lines: list[str] = []
    fenced = False
    for line in text.split("\n"):
        if FENCE.match(line):
            fenced = not fenced
        elif not fenced:
            line = LINK.sub(moved, line)
            before = lines[-1] if lines else ""
            # Markdown in Python wants an empty line before a list and a table, GitHub does not.
            begins_list = ITEM.match(line) and not ITEM.match(before) and not before.startswith(" ")
            begins_table = line.startswith("|") and not before.startswith("|")
            if before and (begins_list or begins_table):
                lines.append("")
        lines.append(line)
    return "\n".join(lines), linked


def front_matter(path: Path, text: str) -> str:
    """A page's settings: no table of contents without sections, and no place in the search for a design page."""
    settings = "" if re.search(r"^(##|:::)", text, re.MULTILINE) else "hide: [toc]\n"
    if path.is_relative_to(UNSEARCHED):
        settings += "search:\n  exclude: true\n"
    return settings and f"---\n{settings}---\n"


def collect_pages() -> None:
    """Write all pages, and what they link to, into build/pages."""
    shutil.rmtree(PAGES, ignore_errors=True)
    waiting = set((ROOT / "docs").rglob("*.md"))
    done: set[Path] = set()
    while waiting:
        path = waiting.pop()
        done.add(path)
        destination = PAGES / target(path)
        destination.parent.mkdir(parents=True, exist_ok=True)
        if path.suffix == ".md":
            text, linked = page(path, path.read_text())
            destination.write_text(front_matter(path, text) + text)
            waiting |= linked - done
        elif path.suffix in SHOWN:
            text = f"# {path.relative_to(ROOT)}\n\n````{SHOWN[path.suffix]}\n{path.read_text()}````\n"
            destination.write_text(front_matter(path, text) + text)
        else:
            shutil.copy(path, destination)
    (PAGES / "site.css").write_text(STYLE)


def guides_first(entries: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the entries of the search index, changed so that guides rank above the reference.

    The site's search has no weights for pages. It ranks a match in a title above every match in a text, and breaks ties
    by the order of the index. So the guides go to the front, and the other entries are found through their text alone.
    """
    guides = [entry for entry in entries if entry["location"].startswith(GUIDES)]
    others = [entry for entry in entries if not entry["location"].startswith(GUIDES)]
    return guides + [_found_by_text(entry) for entry in others]


def _found_by_text(entry: dict[str, Any]) -> dict[str, Any]:
    """Return an entry whose headings look the same but match no search, and whose text has the title instead."""
    return {
        **entry,
        "title": _unsearchable(entry["title"]),
        "path": [_unsearchable(heading) for heading in entry["path"]],
        "text": f"{entry['text']} {entry['title']}",
    }


def _unsearchable(heading: str) -> str:
    """Put an invisible character before each word. A search matches words by their beginning."""
    return WORD_START.sub(lambda found: found[1] or WORD_JOINER, heading)


def rank_search_results() -> None:
    """Rewrite the search index of the built site."""
    index = json.loads(SEARCH_INDEX.read_text())
    index["items"] = guides_first(index["items"])
    SEARCH_INDEX.write_text(json.dumps(index))


if __name__ == "__main__":
    collect_pages()
    built = subprocess.run([sys.executable, "-m", "zensical", "build", "--clean", "--strict"], cwd=ROOT, check=False)
    if built.returncode:
        sys.exit(built.returncode)

    rank_search_results()
    print("To read it with search: python3 -m http.server --bind 127.0.0.1 --directory build/site")
