"""The documentation site has every page and every public name, and its links lead to headings that exist.

Building it, with `make site`, takes packages that tests do without.
"""

from __future__ import annotations

import inspect
import re
import runpy
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import yaml

import openmessaging
from openmessaging.jobs import Module
from tests.test_docs import BLOCK, PROSE, ROOT, page_id

DOCS = ROOT / "docs"
PARTS = [name for name in dir(openmessaging) if inspect.ismodule(getattr(openmessaging, name))]
INHERITED_BY_APP = [name for name in dir(Module) if not name.startswith("_") and name not in vars(Module)]
"""The methods that `App` shares with `Module`. The pages group them by purpose."""


class _Loader(yaml.SafeLoader):
    """Reads `mkdocs.yml` without making the Python objects that it names."""


_Loader.add_multi_constructor("tag:yaml.org,2002:python/", lambda loader, tag, node: None)


def navigation(entry: Any) -> Iterator[str]:
    """The pages below an entry of the navigation."""
    if isinstance(entry, str):
        yield entry
    else:
        for inner in entry.values() if isinstance(entry, dict) else entry:
            yield from navigation(inner)


def headings(page: Path) -> set[str]:
    """The anchors of a page, made from its headings as GitHub and the site make them."""
    found: list[str] = []
    for title in re.findall(r"^#+ (.*)", BLOCK.sub("", page.read_text()), re.MULTILINE):
        text = re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", title)
        slug = re.sub(r"[^\w\- ]", "", text.lower()).strip().replace(" ", "-")
        found.append(f"{slug}-{found.count(slug)}" if slug in found else slug)
    return set(found)


def test_every_page_is_in_the_navigation() -> None:
    listed = list(navigation(yaml.load((ROOT / "mkdocs.yml").read_text(), _Loader)["nav"]))
    pages = {str(path.relative_to(DOCS)) for path in DOCS.rglob("*.md")}
    assert pages - set(listed) == set(), "add them to `nav` in mkdocs.yml"
    assert {name for name in listed if not (DOCS / name).exists() and not (ROOT / name).exists()} == set()
    assert len(listed) == len(set(listed))


def test_links_lead_to_headings() -> None:
    broken = [
        f"{page_id(page)}: {name}#{anchor}"
        for page in (*PROSE, *sorted((ROOT / "spec").rglob("*.md")))
        for name, anchor in re.findall(r"\]\(([^)\s:]*\.md)?#([^)\s]+)\)", BLOCK.sub("", page.read_text()))
        if not (target := page.parent / name if name else page).exists() or anchor not in headings(target)
    ]
    assert not broken, "\n".join(broken)


def test_every_public_name_is_in_the_reference() -> None:
    """Once. A page has `::: openmessaging.NAME` where the site shows its docstring."""
    text = "\n".join(path.read_text() for path in (DOCS / "reference" / "python").glob("*.md"))
    shown = re.findall(r"^::: openmessaging\.([\w.]+)", text, re.MULTILINE)
    public = [name for name in dir(openmessaging) if name not in PARTS]
    public += [f"{part}.{name}" for part in PARTS for name in getattr(openmessaging, part).__all__]
    connectors = ("connectors", "connectors.omci", "connectors.testing", "connectors.worker")
    for package in (*connectors, "schemas", "ledger", "benchmark", "streaming", "dashboard"):
        public += [f"{package}.{name}" for name in import_module(f"openmessaging.{package}").__all__]
    public += ["connectors.converters.Converter", "connectors.lint.lint", "streaming.spark.register"]
    public += ["django.testing.enqueued", "django.testing.run_jobs"]
    public += [f"App.{name}" for name in INHERITED_BY_APP]
    for shown_elsewhere in ("FieldType", "KeyValue"):
        public.remove(f"connectors.omci.{shown_elsewhere}")
    assert sorted(shown) == sorted(public)


def test_only_guides_are_found_by_their_headings() -> None:
    """The search ranks a match in a heading above one in a text, and matches words by their beginning."""
    guides_first = runpy.run_path(str(ROOT / "scripts" / "build_site.py"))["guides_first"]
    member = {"location": "reference/python/jobs.html", "title": "<code>max_retry</code>", "path": ["Jobs"], "text": ""}
    guide = {"location": "how-to/retry-jobs.html", "title": "Retry failed jobs", "path": ["Jobs"], "text": ""}

    first, second = guides_first([member, guide])

    assert first == guide
    assert second["title"] == "<code>\N{WORD JOINER}max_\N{WORD JOINER}retry</code>"
    assert second["path"] == ["\N{WORD JOINER}Jobs"]
    assert "max_retry" in second["text"]


def test_the_package_page_has_no_relative_links() -> None:
    convert = runpy.run_path(str(ROOT / "scripts" / "readme.py"))["for_package_page"]
    readme = (ROOT / "README.md").read_text()
    for source in (None, "https://example.org/repo"):
        assert not re.findall(r"\]\((?!https://)[^)]*", convert(readme, source))
    assert "(https://example.org/repo/blob/main/LICENSE)" in convert(readme, "https://example.org/repo")
    assert convert("![a](b.png)", "https://example.org/repo") == "![a](https://example.org/repo/raw/main/b.png)"
    assert convert("![a](b.png)", None) == ""
