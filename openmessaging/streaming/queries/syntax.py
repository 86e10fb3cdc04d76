"""SQL as DuckDB's own parser sees it: tokens and syntax trees, in one form for all supported versions."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Any, NamedTuple

import duckdb

Node = dict[str, Any]
"""A part of a syntax tree, as `json_serialize_sql` gives it. An expression has a `class`, and most parts a `type`."""
Edit = tuple[int, int, str]
"""The positions in a text from and up to which it is replaced, and by what."""
SELECT = "SELECT_NODE"
_TOKEN = re.compile(rb"""--|/\*|"(?:[^"]|"")*"|'(?:[^']|'')*'|[\w\x80-\xff][\w$\x80-\xff]*|=>|::|.""", re.DOTALL)
_NAME = re.compile(r"""["'A-Za-z_]|[^\0-\x7f]""")


class Token(NamedTuple):
    """A word, a quoted name or text, or the beginning of anything else. Positions count the bytes of UTF-8."""

    start: int
    end: int
    text: str

    @property
    def word(self) -> str:
        """The text in lower case, for comparing it with a keyword."""
        return self.text.lower()

    @property
    def name(self) -> str | None:
        """The text without its quotes; None for a number or a sign."""
        if not _NAME.match(self.text):
            return None
        mark = self.text[0]
        return self.text[1:-1].replace(2 * mark, mark) if mark in "\"'" else self.text


def tokens_of(sql: str) -> list[Token]:
    """The tokens of SQL, without comments."""
    data = sql.encode()
    starts = [start for start, _ in duckdb.tokenize(sql)]
    found = (_TOKEN.match(data, start, end) for start, end in pairwise([*starts, len(data)]))
    return [Token(*each.span(), each[0].decode()) for each in found if each and each[0] not in (b"--", b"/*")]


def reads_device(sql: str) -> bool:
    """Return whether a statement names a file such as `/dev/stdin`, which can be read only once."""
    return any(token.text.startswith("'/dev/") for token in tokens_of(sql))


def closing(tokens: Sequence[Token], opening: int) -> int | None:
    """The index of the parenthesis that closes the one at an index."""
    depth = 0
    for at in range(opening, len(tokens)):
        depth += (tokens[at].text == "(") - (tokens[at].text == ")")
        if depth == 0:
            return at
    return None


def edited(sql: str, edits: Iterable[Edit]) -> str:
    """SQL with some parts replaced, which must not overlap. All else stays on its line."""
    data = bytearray(sql.encode())
    for start, end, text in sorted(edits, reverse=True):
        data[start:end] = text.encode() + b"\n" * data.count(b"\n", start, end)
    return data.decode()


def parsed(database: Any, sql: str) -> Node | None:
    """The tree of one SELECT; None for anything else."""
    try:
        text = database.execute("select json_serialize_sql(?)", [sql]).fetchall()[0][0]
        statements = json.loads(text, object_hook=_without_position).get("statements", ())
    except RecursionError:
        return None
    return statements[0]["node"] if len(statements) == 1 else None


def selecting(database: Any, expression: Node) -> str | None:
    """A SELECT of one expression; None unless DuckDB parses it back to the very same tree."""
    tree = (parsed(database, "select 1") or {}) | {"select_list": [expression]}
    sql = to_sql(database, tree)
    return sql if parsed(database, sql) == tree else None


def to_sql(database: Any, tree: Node) -> str:
    """Return the text of a SELECT's tree."""
    whole = json.dumps({"error": False, "statements": [{"node": tree}]})
    sql: str = database.execute("select json_deserialize_sql(?)", [whole]).fetchall()[0][0]
    return sql


def changed_sql(database: Any, tree: Node, names: Sequence[str]) -> str:
    """Return the SQL text for the edited syntax tree of a SELECT.

    The result columns keep their original names, and numbers such as `1e-3` keep their types.
    `names` are the column names of the original query, or empty if they are unknown. This function changes the tree.
    """
    _restore_names(tree, names)
    for node in list(walk(tree)):
        _keep_double(database, node)

    return to_sql(database, tree)


def _restore_names(tree: Node, names: Sequence[str]) -> None:
    """Give the result columns their original names, which DuckDB 1.5 could spell differently after an edit."""
    results = tree.get("select_list", ())
    if len(results) != len(names):
        return

    for result, name in zip(results, names, strict=True):
        if "(" in name or kind_of(result) == "CONSTANT":
            result["alias"] = name


def _keep_double(database: Any, node: Node) -> None:
    """Cast a number such as `1e-3` to DOUBLE. DuckDB 1.5 would write it as `0.001`, and read that as a DECIMAL."""
    constant = node.get("value") if kind_of(node) == "CONSTANT" else None
    if constant is None or constant["type"]["id"] != "DOUBLE":
        return

    query = parsed(database, f"select '{constant['value']}'::double")
    assert query

    overwrite(node, query["select_list"][0])


def _without_position(node: Node) -> Node:
    return {key: value for key, value in node.items() if not key.startswith("query_location")}


def parts(value: Any) -> Iterator[Node]:
    """The nodes directly below a node, or in a list. The insides of constants and of types are none."""
    if isinstance(value, dict):
        if value.get("class") == "CONSTANT":
            return
        value = [each for key, each in value.items() if key not in ("cast_type", "type_expr", "qualified_name")]
    for each in value:
        if isinstance(each, dict):
            yield each
        elif isinstance(each, list):
            yield from parts(each)


def walk(top: Node, skips: Callable[[Node], bool] = lambda _: False) -> Iterator[Node]:
    """A node and all below it, except those that are skipped and all below them."""
    waiting = [top]
    while waiting:
        yield (node := waiting.pop())
        waiting += [each for each in parts(node) if not skips(each)]


def overwrite(node: Node, new: Node) -> None:
    """Replace an expression in a syntax tree with a copy of `new`. The name given to it with `AS` stays."""
    content = copy_of(new) | {"alias": node["alias"]}
    node.clear()
    node.update(content)


def copy_of(value: Any, without: tuple[str, ...] = ()) -> Any:
    """Return a copy of a syntax tree that leaves out the keys in `without`. Only dicts and lists are copied."""
    if isinstance(value, dict):
        return {key: copy_of(each, without) for key, each in value.items() if key not in without}
    if isinstance(value, list):
        return [copy_of(each, without) for each in value]
    return value


def kind_of(node: Node) -> str:
    """The class of an expression, the type of another node, or nothing for one that only holds others."""
    kind = node.get("class") or node.get("type")
    return kind if isinstance(kind, str) else ""


def function_of(node: Node) -> str:
    """The name of the function that a node calls, in lower case; empty if it calls none."""
    return str(node.get("function_name", "")).lower()


def arguments_of(node: Node) -> list[Node]:
    """Return the arguments of a function or operator."""
    return list(node.get("children") or (each["expression"] for each in node.get("arguments", ())))


def qualifiers_of(node: Node) -> list[str]:
    """The names before that of a table or function, in lower case. In `name.upper()` that is a column."""
    path = node.get("qualified_name", {}).get("path", [])[:-1]
    older = [node.get(key) for key in ("catalog", "catalog_name", "schema", "schema_name")]
    return [each.lower() for each in path or older if each]
