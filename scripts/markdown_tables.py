"""Rows of Markdown tables whose cells come from docstrings."""

import re

_CODE_WITH_BAR = re.compile(r"`([^`|]*\|[^`]*)`|(`[^`]*`)")


def row(*cells: str) -> str:
    """Return a row of a table. Line breaks and vertical bars in a cell do not end it."""
    return f"| {' | '.join(map(_cell, cells))} |"


def _cell(text: str) -> str:
    # GitHub and the site disagree about `\|` between backticks, but both read an entity in <code>.
    text = _CODE_WITH_BAR.sub(lambda code: code[2] or f"<code>{code[1]}</code>", text)
    return " ".join(text.split()).replace("|", "&#124;")
