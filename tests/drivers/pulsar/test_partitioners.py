import pytest

pytest.importorskip("pulsar")

from openmessaging.drivers.pulsar.partitioners import partitioner, recognised
from openmessaging.model.keys import partition_of_key

WHOLE = 1 << 31
KEYS = [f"customer-{number}" for number in range(20)]


def placed(name, keys=KEYS):
    return {(key, partitioner(name)(key, 4)) for key in keys}


def test_hashes_are_those_of_the_other_clients():
    java, murmur3 = partitioner("java"), partitioner("murmur3")
    assert [java(key, WHOLE) for key in ("hello", "polygenelubricants", "😀")] == [99162322, 0, 0xD83D * 31 + 0xDE00]
    assert [murmur3(key, WHOLE) for key in ("k1", "k2", "test")] == [2110152746, 1479966664, 0x3A6BD213]
    assert java("\0\0\0\7", WHOLE) == java("AAAABw==", WHOLE)
    assert placed("crc32c") == {(key, partition_of_key(key, 4)) for key in KEYS}


def test_stored_messages_show_their_partitioner():
    for name in ("java", "murmur3", "boost"):
        assert recognised([], placed(name), 4) == recognised(placed(name), [], 4) == name
    assert recognised(placed("crc32c"), placed("java"), 4) == "crc32c", "the order that a release has kept goes on"
    assert recognised([], [], 4) is None
    assert recognised([], {(key, 0) for key in KEYS}, 4) is None
    assert recognised([], placed("boost", KEYS[:7]), 4) is None, "it may be chance"
