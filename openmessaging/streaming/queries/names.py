"""The tables that DuckDB cannot find by their names: `changes(q)`, `q at (timestamp => x)`, `q.table`, and files.

They are found among the tokens, since DuckDB gives no tree for COPY or PIVOT. Each becomes a view in a schema of its
own, so that the statement still knows it by its name.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise, takewhile
from typing import NamedTuple

from openmessaging.model.errors import bad_argument
from openmessaging.streaming.queries.database import quoted
from openmessaging.streaming.queries.syntax import Edit, Token, closing, edited, tokens_of

_BEFORE_A_TABLE = {"join", "table", "describe", "summarize", "pivot", "unpivot", "pivot_wider", "pivot_longer"}
_FIRST_BEFORE_A_TABLE = {"copy", "show", "desc"}
_ENDS_FROM = {"select", "where", "group", "having", "window", "qualify", "order", "limit", "offset", "with", "values"}
_TAKES_FROM = {"extract", "trim", "substring", "overlay"}
_EXCERPT = re.compile(r"^LINE (\d+): (.*)(\n *\^+)?", re.MULTILINE)


class Named(NamedTuple):
    """A place where a statement names a table."""

    path: list[str]
    """The names between its dots."""
    span: tuple[int, int]
    is_changes: bool = False
    at: str | None = None
    """The expression of its time."""
    at_span: tuple[int, int] | None = None

    @property
    def name(self) -> str:
        """The whole name, without quotes."""
        return ".".join(self.path)

    def edits(self, schema: str, view: str) -> list[Edit]:
        """The edits that make the statement read a view here."""
        return [(*self.span, f" {quoted(schema)}.{quoted(view)} "), *([(*self.at_span, " ")] if self.at_span else [])]


def named_tables(sql: str) -> list[Named]:
    """The tables that a statement names, also those of its own WITH.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`).
    """
    tokens, found = [*tokens_of(sql), Token(0, 0, "")], []
    for at in _table_places(tokens):
        first, last = tokens[at], at
        while tokens[last + 1].text == "." and tokens[last + 2].name:
            last += 2
        if tokens[last + 1].text not in ("(", ":"):
            path = [each.name or "" for each in tokens[at : last + 1 : 2]]
            found.append(_with_time(Named(path, (first.start, tokens[last].end)), sql, tokens, last))
        elif first.word == "changes" and tokens[at + 1].text == "(":
            if not (queue := tokens[at + 2].name) or tokens[at + 3].text != ")":
                step = 'Write changes(orders), or changes("shop.orders") for a name with . or -'
                raise bad_argument("changes(...) takes the name of one queue", next_step=step, field="query")
            found.append(Named([queue], (first.start, tokens[at + 3].end), is_changes=True))
    return found


def _table_places(tokens: Sequence[Token]) -> Iterator[int]:
    """Yield the indexes of the names that stand where a table does."""
    words = ["", "", *(each.word for each in tokens)]
    # Both lists have an item for each level of brackets: whether it is inside a FROM clause, and the word before it.
    in_from = [False]
    openers = [""]
    expects_table = False

    for at, token in enumerate(tokens):
        earlier, before, word = words[at : at + 3]
        was_expected = expects_table
        expects_table = False

        if word in ("(", "[", "{"):
            in_from.append(False)
            openers.append(before)
            expects_table = was_expected
        elif word in (")", "]", "}") and len(openers) > 1:
            in_from.pop()
            openers.pop()
        elif before == "." or (before == "as" and words[2] != "create"):  # There a keyword is a name.
            continue
        elif word == "from":
            if _begins_from_clause(openers[-1], earlier, before):
                in_from[-1] = True
                expects_table = True
        elif word in _BEFORE_A_TABLE or (word in _FIRST_BEFORE_A_TABLE and before in ("", "(")):
            expects_table = True
        elif word in (",", ":"):
            expects_table = in_from[-1]
        elif word in _ENDS_FROM and words[at + 3] != "ordinality":
            in_from[-1] = False
        elif was_expected and token.name:
            yield at


def _begins_from_clause(function: str, earlier: str, before: str) -> bool:
    """Return whether a FROM is neither part of a function such as `extract`, nor of IS DISTINCT FROM."""
    is_comparison = before == "distinct" and earlier in ("is", "not")
    return function not in _TAKES_FROM and not is_comparison


def _with_time(named: Named, sql: str, tokens: Sequence[Token], last: int) -> Named:
    """A table with the AT that follows its name, which ends at an index, or its alias."""
    after = last + 1
    if tokens[after].word != "at" and tokens[after].name and tokens[after].word not in _BEFORE_A_TABLE:
        after += len(list(takewhile(lambda each: each.name, tokens[after : after + 1 + (tokens[after].word == "as")])))
        if tokens[after].text == "(":
            after = (closing(tokens, after) or after) + 1
    words = [each.word for each in tokens[after : after + 4]]
    if words[:2] != ["at", "("] or not (end := closing(tokens, after + 1)):
        return named
    if words[2:] != ["timestamp", "=>"]:
        step = f"Write {named.name} at (timestamp => now() - interval 1 hour)"
        raise bad_argument(f"{named.name} can only be read at a timestamp", next_step=step, field="query")
    time = sql.encode()[tokens[after + 3].end : tokens[end].start].decode()
    return named._replace(at=time.strip(" "), at_span=(tokens[after].start, tokens[end].end))


def numbered(sql: str) -> str:
    """SQL with `$1`, `$2` and so on for its `?`, so that a part of it can be taken out."""
    edits, highest = [], 0
    for token, after in pairwise([*tokens_of(sql), Token(0, 0, "")]):
        if token.text in ("?", "$") and after.text.isdecimal():
            highest = max(highest, int(after.text))
        elif token.text == "?":
            edits.append((token.start, token.end, f" ${(highest := highest + 1)} "))
    return edited(sql, edits)


def as_written(message: str, sql: str) -> str:
    """DuckDB's message about a statement. Where it quotes a line that was edited, the original takes its place."""
    lines = dict(enumerate(re.split(r"\r\n?|\n", sql), 1))

    def original(found: re.Match[str]) -> str:
        line = lines.get(int(found[1]), "")
        return found[0] if found[2].strip(".") in line else f"LINE {found[1]}: {line}"

    return _EXCERPT.sub(original, message)
