"""Recognises a column's name when it is spelt differently, has a typo, or has the table's name in front of it."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Collection, Iterator
from functools import lru_cache
from pathlib import PurePath

from openmessaging.connectors.captured import table_of
from openmessaging.connectors.pipeline.copies import Ends
from openmessaging.records.record import Record

_NON_LETTERS = re.compile(r"[\W_]+")
_SEPARATORS = re.compile(r"(?<=[^\W_])[\W_]+(?=[^\W_])")
"""Matches the separators within a name. Those at its ends are kept, because a record often has both `_id` and `id`."""
_QUOTES = re.compile(r'["`\[\]]')
_SHORTEST_TYPO = 5
"""The minimum length of a name in which one different letter counts as a typo. `pin` and `pan` are two words."""
_SHORTEST_SWAP = 3
"""The minimum length of a name in which two swapped letters count as a typo, as in `sns` for `ssn`."""
_ANY_TABLE = "*"
_IN_DEFAULT_SCHEMAS = ("public.*", "dbo.*")
"""These stand for any table in the default schema of PostgreSQL or SQL Server."""


@lru_cache(4096)
def folded(name: str) -> str:
    """Return the form that all spellings of a name share. `E-Mail` and `email` have the same."""
    plain = unicodedata.normalize("NFKC", name).casefold().strip().lstrip("\ufeff")
    return _SEPARATORS.sub("", plain)


@lru_cache(4096)
def is_typo(name: str, other: str) -> bool:
    """Return whether one name looks like a typo of the other.

    A typo is a swap of two adjacent letters, or one letter that is wrong, missing or added. A digit, a plural, or a
    different first or last letter does not count, because `phone2`, `emails` and `user_ip` are usually separate fields.
    """
    shorter, longer = sorted((folded(name), folded(other)), key=len)
    if len(longer) < _SHORTEST_SWAP or longer in (shorter, f"{shorter}s"):
        return False

    is_long = len(longer) >= _SHORTEST_TYPO
    for at, letter in enumerate(longer):
        before, after = longer[:at], longer[at + 1 :]
        is_swapped = shorter == before + after[:1] + letter + after[1:]
        is_missing = is_long and shorter == before + after
        is_wrong = is_long and bool(before and after) and shorter == before + shorter[at : at + 1] + after
        if letter.isalpha() and (is_swapped or is_missing or is_wrong):
            return True
    return False


def is_mistyped_path(path: str, other: str) -> bool:
    """Return whether one field path looks like a typo of the other, such as `profile.sns` for `profile.ssn`."""
    names, other_names = path.split("."), other.split(".")
    if len(names) != len(other_names):
        return False

    different = [pair for pair in zip(names, other_names, strict=True) if folded(pair[0]) != folded(pair[1])]
    return len(different) == 1 and is_typo(*different[0])


def letters_of(text: str) -> str:
    """Return only the letters and digits of a text, in lower case."""
    return _NON_LETTERS.sub("", unicodedata.normalize("NFKC", text).casefold())


def beginnings(name: str) -> set[str]:
    """Return the `letters_of` a name, and of each part of it that ends before a separator or a capital letter."""
    ends = [at for at, letter in enumerate(name) if at and not letter.islower()]
    return {letters_of(name[:end]) for end in (*ends, len(name))}


def table_names(record: Record, ends: Ends) -> tuple[str, ...]:
    """Return the names by which a user may call the table that a record comes from.

    For a record without a table, these are the names of its file and its queues, or the words of the source's query.
    """
    if table := table_of(record.extensions):
        return (table.rpartition(".")[2],)
    if ends.has_one_layout and record.schema is not None:
        return (_ANY_TABLE,)  # no other record can have a nested field that this schema lacks

    file = _stem(record.partition) if ends.source == "file" else ""
    queue = (record.queue or "").rpartition("/")[2].rpartition(".")[2]
    return tuple(filter(None, (file, queue, *ends.source_names, *_IN_DEFAULT_SCHEMAS)))


def without_table(path: str, tables: Collection[str]) -> Iterator[str]:
    """Yield the rest of a path after a wildcard or one of the `table_names`: `email` for `public.users.email`."""
    parts = _QUOTES.sub("", path).split(".")
    known = {letters_of(name) for name in tables if "*" not in name}
    for at, part in enumerate(parts[:-1]):
        may_be_any = _ANY_TABLE in tables or (at > 0 and f"{parts[at - 1]}.*" in tables)
        if may_be_any or "*" in part or letters_of(part) in known:
            yield ".".join(parts[at + 1 :])


@lru_cache(256)
def _stem(file: str) -> str:
    return PurePath(file).name.partition(".")[0]
