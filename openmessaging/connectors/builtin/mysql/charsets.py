"""Text in the server's character sets, decoded as the server converts it for a client.

Python's codecs of the same names differ from the server's in many characters, and some sets have none. So all but the
Unicode sets are decoded by a table that the server gives. Like the server, it reads bytes without a character as "?".
"""

from __future__ import annotations

import codecs
import re
from collections import defaultdict
from collections.abc import Callable, Mapping
from functools import partial

Decode = Callable[[bytes], str]

UNICODE: dict[str, Decode] = {
    **dict.fromkeys(("utf8", "utf8mb3", "utf8mb4"), bytes.decode),
    **dict.fromkeys(("ucs2", "utf16"), partial(bytes.decode, encoding="utf-16-be")),
    "utf16le": partial(bytes.decode, encoding="utf-16-le"),
    "utf32": partial(bytes.decode, encoding="utf-32-be"),
}
_SEQUENCES = {
    1: ["00-FF"],
    2: ["00-FF", "81-FE 40-FE"],
    3: ["00-FF", "81-FE 40-FE", "8F-8F A1-FE A1-FE"],  # EUC-JP
    4: ["00-FF", "81-FE 40-FE", "81-84 30-39 81-FE 30-39"],  # GB 18030, as far as no formula gives its characters
}
"""The ranges of the bytes that may be a character, by the length of a set's longest one."""


def table_query(charset: str, longest: int) -> str:
    """The query for each character of a set: its bytes and those of its UTF-8, both in hex."""
    digits = " UNION ALL ".join(f"SELECT {digit} AS n" for digit in range(16))
    selects = []
    for sequence in _SEQUENCES[longest]:
        ranges = [[int(end, 16) for end in each.split("-")] for each in sequence.split()]
        tables = [f"b{number}" for number in range(len(ranges))]
        within = (f"{name}.n BETWEEN {low} AND {high}" for name, (low, high) in zip(tables, ranges, strict=True))
        selects.append(
            f"SELECT CHAR({', '.join(f'{name}.n' for name in tables)}) AS code "  # noqa: S608 - constants
            f"FROM {', '.join(f'bytes {name}' for name in tables)} WHERE {' AND '.join(within)}"
        )
    text = f"CONVERT(code USING `{charset}`)"
    return f"""WITH digits AS ({digits}), bytes AS (SELECT DISTINCT 16 * a.n + b.n AS n FROM digits a, digits b)
        SELECT HEX(code), HEX(CONVERT({text} USING utf8mb4)) FROM ({" UNION ALL ".join(selects)}) codes
        WHERE CHAR_LENGTH({text}) = 1 AND HEX({text}) = HEX(code) LIMIT 1000000"""  # noqa: S608 - the server's name


class _Characters(dict[bytes, str]):
    def __missing__(self, code: bytes) -> str:
        return code.decode("gb18030") if len(code) == 4 and b"\x90" <= code <= b"\xe3\x32\x9a\x35" else "?"


def decoder(table: Mapping[bytes, str]) -> Decode:
    """The function that decodes text by a table of its characters."""
    characters, lengths = _Characters(table), set(map(len, table))
    if lengths == {1}:
        single = "".join(characters[bytes([byte])] for byte in range(256))
        return lambda text: codecs.charmap_decode(text, "strict", single)[0]
    trails: dict[int, set[int]] = defaultdict(set)
    for code in table:
        if len(code) == 2:
            trails[code[0]].add(code[1])
    leads: dict[bytes, bytes] = defaultdict(bytes)
    for lead, following in trails.items():
        leads[bytes(sorted(following))] += bytes([lead])
    forms = [b"[%b][%b]" % (re.escape(first), re.escape(second)) for second, first in leads.items()]
    forms += (
        [rb"[\x81-\xfe][0-9][\x81-\xfe][0-9]"] * (4 in lengths) + [rb"\x8f[\xa1-\xfe]{2}"] * (3 in lengths) + [b"."]
    )
    split = re.compile(b"|".join(forms), re.DOTALL).findall
    keeps_ascii = all(characters[bytes([byte])] == chr(byte) for byte in range(128))

    def decode(text: bytes) -> str:
        return text.decode() if keeps_ascii and text.isascii() else "".join(map(characters.__getitem__, split(text)))

    return decode
