"""Matching the rows of sources and copies on disk, so that neither their number nor their order matters."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Generator, Iterable, Iterator
from hashlib import blake2b
from typing import Any, Literal, NamedTuple

import msgspec

SOURCE, COPY = 0, 1
Texts = dict[str, str]
"""The canonical text of each column of a row that is not null."""
_LOOKUPS = 200
"""The suspects to look up with one statement."""
_SHOWN = 200
"""The characters of a value that a difference shows."""
# A pass leaves its rows in `seen`. A key whose rows differ is a suspect until a later pass finds them equal.
_TABLES = """
    PRAGMA journal_mode = OFF;
    PRAGMA temp_store = FILE;
    CREATE TABLE seen (copy INT, identity BLOB, side INT, digest BLOB, lookup TEXT, shown TEXT);
    CREATE TABLE suspects (
        copy INT, identity BLOB, in_source INT, in_copy INT, copy_digest BLOB, source_lookup TEXT, copy_lookup TEXT,
        source_row TEXT, copy_row TEXT, moved_at REAL, PRIMARY KEY (copy, identity)
    );
"""
_DIFFERING = """
    CREATE TABLE differing AS
    SELECT copy, identity, sum(side = 0) AS in_source, sum(side = 1) AS in_copy,
        min(CASE side WHEN 1 THEN digest END) AS copy_digest,
        min(CASE side WHEN 0 THEN lookup END) AS source_lookup, min(CASE side WHEN 1 THEN lookup END) AS copy_lookup,
        min(CASE side WHEN 0 THEN shown END) AS source_row, min(CASE side WHEN 1 THEN shown END) AS copy_row,
        NULL AS moved_at
    FROM seen GROUP BY copy, identity HAVING in_source <> in_copy OR min(digest) <> max(digest);
    DELETE FROM seen;
"""
_KIND = "CASE WHEN in_source > in_copy THEN 'missing' WHEN in_source < in_copy THEN 'extra' ELSE 'changed' END"
_ROWS = "max(abs(in_source - in_copy), 1)"


class Entry(NamedTuple):
    """A row on one side."""

    key: Texts | None
    """None if its table has no key. Equal rows are then counted."""
    values: Texts
    lookup: list[Any] | None
    """Its key as JSON values by which it can be found again."""


class Values(msgspec.Struct):
    """The values of one column in the source and in the copy, as text; None is NULL."""

    source: str | None
    copy: str | None


class Difference(msgspec.Struct):
    """A row that the copy lacks (`missing`), has in excess (`extra`) or has with other values (`changed`)."""

    kind: Literal["missing", "extra", "changed"]
    key: Texts
    """Without a key, the whole row but its nulls."""
    columns: dict[str, Values]
    count: int
    """The number of such rows."""


class Ledger:
    """The rows of any number of copies and their sources, in a temporary file. Copies are known by a number."""

    def __init__(self) -> None:
        self._file = sqlite3.connect("")
        self._file.executescript(_TABLES)
        self._is_first_pass = True
        self._wanted: set[bytes] | None = None

    def close(self) -> None:
        """Delete the file."""
        self._file.close()

    def add(self, copy: int, side: int, entries: Iterable[Entry]) -> None:
        """Note rows of this pass. After the first pass, only suspects count."""
        rows = []
        for key, values, lookup in entries:
            digest = _digest(values)
            identity, shown = digest if key is None else _digest(key), None
            if not self._is_first_pass:
                if not self._is_wanted(copy, identity):
                    continue
                shown = json.dumps([_shortened(values if key is None else key), _shortened(values)])
            rows.append((copy, identity, side, digest, lookup and json.dumps(lookup), shown))
        self._file.executemany("INSERT INTO seen VALUES (?, ?, ?, ?, ?, ?)", rows)

    def end_pass(self, now: float) -> int:
        """Compare the rows of this pass, and return the number of suspects."""
        self._file.executescript(_DIFFERING)
        self._file.execute(
            """UPDATE differing SET moved_at = (
                SELECT CASE WHEN old.in_copy = differing.in_copy AND old.copy_digest IS differing.copy_digest
                    THEN old.moved_at ELSE ? END
                FROM suspects old WHERE old.copy = differing.copy AND old.identity = differing.identity)""",
            [now],
        )
        self._file.executescript(
            "DELETE FROM suspects; INSERT INTO suspects SELECT * FROM differing; DROP TABLE differing"
        )
        self._is_first_pass = False
        return self._one("SELECT count(*) FROM suspects")

    def suspects(self, copy: int) -> int:
        """The number of a copy's keys that have differed in every pass."""
        return self._one("SELECT count(*) FROM suspects WHERE copy = ?", copy)

    def lookups(self, copy: int) -> Generator[list[list[Any]]]:
        """Yield the keys of some of a copy's suspects at a time, in each form that they were seen in.

        Meanwhile `add` takes only those, since a collation may find a row under several keys.
        """
        statement = """SELECT identity, source_lookup, copy_lookup FROM suspects
            WHERE copy = ? AND identity > ? ORDER BY identity LIMIT ?"""
        last = b""
        try:
            while found := self._file.execute(statement, [copy, last, _LOOKUPS]).fetchall():
                self._wanted, last = {row[0] for row in found}, found[-1][0]
                yield [json.loads(form) for form in {form for row in found for form in row[1:] if form}]
        finally:
            self._wanted = None

    def forget(self, copy: int) -> None:
        """Drop what this pass has noted of a copy."""
        self._file.execute("DELETE FROM seen WHERE copy = ?", [copy])

    def counts(self, copy: int, calm_since: float) -> dict[str, int]:
        """The number of rows of each kind of difference. Those whose copy has changed since a time are `changing`."""
        statement = f"""SELECT CASE WHEN moved_at >= ? THEN 'changing' ELSE {_KIND} END, sum({_ROWS})
            FROM suspects WHERE copy = ? GROUP BY 1"""  # noqa: S608 - constants
        return dict(self._file.execute(statement, [calm_since, copy]).fetchall())

    def differences(self, copy: int, calm_since: float, limit: int) -> Iterator[Difference]:
        """The first differences, without those that are `changing`."""
        statement = f"""SELECT {_KIND}, {_ROWS}, source_row, copy_row FROM suspects
            WHERE copy = ? AND (moved_at IS NULL OR moved_at < ?)
            ORDER BY length(coalesce(source_lookup, copy_lookup)), coalesce(source_row, copy_row)
            LIMIT ?"""  # noqa: S608 - constants
        for kind, count, source_row, copy_row in self._file.execute(statement, [copy, calm_since, limit]):
            (key, source), (_, copied) = json.loads(source_row or copy_row), json.loads(copy_row or source_row)
            names = [name for name in source | copied if source.get(name) != copied.get(name)]
            yield Difference(kind, key, {name: Values(source.get(name), copied.get(name)) for name in names}, count)

    def _is_wanted(self, copy: int, identity: bytes) -> bool:
        if self._wanted is not None:
            return identity in self._wanted
        return bool(self._one("SELECT count(*) FROM suspects WHERE copy = ? AND identity = ?", copy, identity))

    def _one(self, statement: str, *values: Any) -> int:
        return int(self._file.execute(statement, values).fetchone()[0])


def _digest(texts: Texts) -> bytes:
    return blake2b(json.dumps(sorted(texts.items())).encode(), digest_size=12).digest()


def _shortened(texts: Texts) -> Texts:
    """Long values end in a digest, so that those that differ still do."""
    return {
        name: text if len(text) <= _SHOWN else f"{text[:_SHOWN]}... ({_digest({'': text}).hex()[:12]})"
        for name, text in texts.items()
    }
