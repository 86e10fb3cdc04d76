import random

import msgspec
import pytest

from openmessaging.broker.receiving.waiting import CHUNK_SPANS, Waiting


def spans(waiting: Waiting) -> list[tuple[int, int, int, int]]:
    return [(span.start, span.end, span.attempt, span.visible_ms) for span in waiting]


def by_offset(rows) -> dict[int, tuple[int, int]]:
    return {offset: (attempt, visible_ms) for start, end, attempt, visible_ms in rows for offset in range(start, end)}


def change(waiting: Waiting, model: dict, chance: random.Random) -> dict:
    """Make a random change, and return the model after it."""
    start = chance.randrange(120)
    end = start + chance.choice([1, 1, 1, 2, 9])
    kind = chance.choices(["add", "remove", "trim", "set back"], [60, 15, 1, 2])[0]
    if kind == "remove":
        waiting.remove(start, end)
        return {offset: value for offset, value in model.items() if not start <= offset < end}
    if kind == "trim":
        waiting.trim(start)
        return {offset: value for offset, value in model.items() if offset >= start}
    if kind == "set back":
        waiting.set_back(10)
        return {offset: (attempt, max(visible_ms - 10, 0)) for offset, (attempt, visible_ms) in model.items()}
    if model.keys() & range(start, end):
        return model

    value = chance.randrange(2), chance.choice([0, 990, 1_000, 1_010])
    waiting.add(start, end, *value)
    return model | dict.fromkeys(range(start, end), value)


@pytest.mark.parametrize("seed", range(6))
def test_against_a_dictionary(seed, monkeypatch):
    monkeypatch.setattr("openmessaging.broker.receiving.waiting.CHUNK_SPANS", 6)
    waiting, model, chance = Waiting(), {}, random.Random(seed)
    captured, model_then = [], {}
    for step in range(300):
        model = change(waiting, model, chance)

        assert by_offset(waiting) == model
        assert (waiting.size, waiting.retries) == (len(model), sum(map(any, model.values())))
        assert {offset: span[2:] for offset in range(130) if (span := waiting.at(offset))} == model

        due = sorted((span for span in waiting if span.visible_ms <= 1_000), key=lambda span: span.visible_ms)
        assert (waiting.due(1_000, 999), waiting.has_due(1_000)) == (due, bool(due))

        if step % 10 == 0:
            assert by_offset(row for _, data in captured for row in msgspec.msgpack.decode(data)) == model_then
            captured, model_then = waiting.capture(msgspec.msgpack.encode), model


def test_neighbours_that_are_alike_become_one():
    waiting = Waiting()
    for start in (4, 0, 2):
        waiting.add(start, start + 2, 1, 5)
    waiting.add(6, 7, 2, 5)
    waiting.add(7, 8, 2, 6)
    assert spans(waiting) == [(0, 6, 1, 5), (6, 7, 2, 5), (7, 8, 2, 6)]
    waiting.add(8, 9, 2, 6)
    waiting.add(20, 21, 1, 5)
    waiting.add(9, 10, 2, 6)
    assert spans(waiting)[2:] == [(7, 10, 2, 6), (20, 21, 1, 5)]


def test_due_comes_in_order_of_time_and_stops_when_there_is_enough():
    waiting = Waiting()
    waiting.add(0, 2, 1, 30)
    waiting.add(2, 4, 1, 10)
    waiting.add(4, 6, 1, 20)
    waiting.add(6, 8, 1, 40)
    assert [span.start for span in waiting.due(30, 3)] == [2, 4]
    assert [span.start for span in waiting.due(30, 100)] == [2, 4, 0]
    assert [span.start for span in waiting.due(9, 100)] == []
    assert [span.start for span in waiting.due(30, 0)] == []


def test_only_changed_chunks_are_encoded_again():
    waiting = Waiting()
    waiting.load([(offset, offset + 1, 1, offset) for offset in range(4 * CHUNK_SPANS)])
    list(waiting.capture(msgspec.msgpack.encode))

    waiting.remove(5, 6)
    encoded = []
    list(waiting.capture(encoded.extend))
    assert len(encoded) == CHUNK_SPANS - 1


def test_a_due_time_of_64_bits_is_never_due():
    waiting = Waiting()
    waiting.load([(0, 1, 1, 2**64 - 1)])
    waiting.add(5, 6, 1, 2**64 - 1)
    assert (waiting.size, waiting.has_due(2**60)) == (2, False)
