"""Wildcards, compared with the subjects that they match."""

from itertools import product

import pytest

from openmessaging.drivers.nats.subjects import covers, is_literal, is_subject, overlap

SUBJECTS = [".".join(tokens) for length in range(1, 5) for tokens in product("abc", repeat=length)]
PATTERNS = ["a", "b", "*", ">", "a.b", "a.*", "*.b", "*.*", "a.>", "*.>", "a.b.>", "a.*.b"]


def matched(pattern: str) -> set[str]:
    return {subject for subject in SUBJECTS if covers(pattern, subject)}


def test_patterns_relate_as_their_subjects_do() -> None:
    assert matched("a.*") == {"a.a", "a.b", "a.c"}
    assert matched("a.>") == {each for each in SUBJECTS if each.startswith("a.")}
    for one, other in product(PATTERNS, repeat=2):
        assert covers(one, other) == (matched(one) >= matched(other)), (one, other)
        assert overlap(one, other) == bool(matched(one) & matched(other)), (one, other)


@pytest.mark.parametrize("text", ["", "a b", "a..b", ".a", "a.", ">.a", "a\r\nPUB b", "a" * 2_000])
def test_what_would_break_the_protocol_is_no_subject(text: str) -> None:
    assert not is_subject(text)
    assert not is_literal(text)
