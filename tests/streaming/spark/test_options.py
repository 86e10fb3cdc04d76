import time

import pytest

from openmessaging.errors import OMSRuntimeException
from openmessaging.streaming.spark.options import Options

GIVEN = {"url": "store", "path": "q"}


def test_names_count_in_any_case():
    given = {"URL": "store", "Queue": "q", "MAXOFFSETSPERTRIGGER": "5", "minPartitions": "3", "checkpointLocation": "c"}
    assert Options.parse(given, "readStream") == Options("store", "q", max_offsets=5, min_partitions=3)


@pytest.mark.parametrize(
    ("text", "position"),
    [
        (" LATEST", "latest"),
        ("2001-09-09 02:46:40+01:00", "ts:1000000000000"),
        ("key:A-1", "key:A-1"),
        ('{"0": 23, "1": -2}', {0: 23, 1: -2}),
        ('{"q": {"1": 4}}', {1: 4}),
    ],
)
def test_offsets_are_written_as_for_kafka(text, position):
    assert Options.parse(GIVEN | {"startingOffsets": text}, "read").start == position


def test_a_stream_may_start_at_the_present_of_a_clock_that_is_ahead():
    start = f"ts:{time.time_ns() // 1_000_000 + 5_000}"
    assert Options.parse(GIVEN | {"startingOffsets": start}, "readStream").start == start


@pytest.mark.parametrize(
    ("use", "given", "said"),
    [
        ("read", {"url": ""}, "url: the option is missing"),
        ("read", {"path": ""}, "queue: the option is missing"),
        ("write", {"queue": "other"}, "names 'other', and the call 'q'"),
        ("read", {"url": "memory://"}, "cannot share a store in memory"),
        ("read", {"maxOffsetsPerTrigger": "5"}, "read has no such option"),
        ("readStream", {"endingOffsets": "latest"}, "readStream has no such option"),
        ("readStream", {"subscribe": "q"}, "Write queue"),
        ("readStream", {"failOnDataLoss": "false"}, "always an error"),
        ("readStream", {"maxOffsetsPerTrigger": "0"}, "not a valid count"),
        ("readStream", {"minPartitions": "-1"}, "not a valid count"),
        ("readStream", {"startingOffsets": "ts:1700000000000000"}, "in the future"),
        ("read", {"startingOffsets": "{0: 1"}, "does not give offsets"),
        ("read", {"startingOffsets": '{"other": {"0": 1}}'}, "does not give offsets"),
    ],
)
def test_a_wrong_option_is_named(use, given, said):
    with pytest.raises(OMSRuntimeException, match=said) as failure:
        Options.parse(GIVEN | given, use)
    assert failure.value.code == 1418
