"""Formatting and rate limiting of failures."""

from openmessaging.runtime.failures import SHOWN, LogLimiter, storable, text_of
from openmessaging.runtime.intervals import INTERVALS


def test_every_exception_has_a_text() -> None:
    class Mute(BaseException):
        def __str__(self) -> str:
            raise SystemExit(1)

    assert text_of(ValueError("burnt")) == "ValueError: burnt"
    assert text_of(ValueError()) == "ValueError"
    assert text_of(Mute()) == "Mute, whose text raises SystemExit"


def test_a_reason_can_be_stored_everywhere() -> None:
    assert storable("plain") == "plain"
    assert storable("a\udcff").encode() == b"a\\udcff"
    assert len(storable("x" * 10_000)) == 1_000


def test_a_flood_is_counted_once_its_interval_is_over() -> None:
    flood = LogLimiter()
    assert [flood.passes("a", 0.0) for _ in range(SHOWN + 5)] == [True] * SHOWN + [False] * 5
    assert flood.passes("b", INTERVALS.log_summary / 2)
    assert flood.suppressed(INTERVALS.log_summary / 2) == []
    assert flood.suppressed(INTERVALS.log_summary) == [("a", 5)]
    assert flood.suppressed(INTERVALS.log_summary) == []
    assert flood.passes("a", INTERVALS.log_summary)


def test_endless_kinds_are_one_in_the_end() -> None:
    flood = LogLimiter()
    shown = sum(flood.passes(number, 0.0) for number in range(1_000))
    assert shown == 100 + SHOWN
    assert flood.suppressed(INTERVALS.log_summary) == [(None, 900 - SHOWN)]
