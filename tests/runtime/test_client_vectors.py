"""The Python client agrees with `spec/vectors/client.json`, as the clients in other languages must."""

import pytest

from openmessaging.model.keys import partition_of_key
from openmessaging.model.message import Record
from openmessaging.model.spi import Capability, Timing
from openmessaging.runtime.lease import MessageReceipt
from openmessaging.runtime.timing import timing_of
from tests.model.vectors import load

VECTORS = load("client")


def test_partitions_of_keys() -> None:
    found = [partition_of_key(each["key"], each["partitions"]) for each in VECTORS["partitions"]]
    assert found == [each["partition"] for each in VECTORS["partitions"]]


@pytest.mark.parametrize("vector", VECTORS["timing"])
def test_timing(vector: dict) -> None:
    record = Record(b"", None, None, {name: vector[name] for name in ("delayTime", "expireTime")})
    timing = timing_of([record], vector["born_ms"], set(Capability)) or Timing()
    assert (timing.dues and timing.dues.hex(), timing.expires) == (vector["dues"], vector["expires"])


@pytest.mark.parametrize("vector", VECTORS["receipts"])
def test_receipts(vector: dict) -> None:
    receipt = MessageReceipt(*vector["fields"])
    assert (str(receipt), MessageReceipt.parse(vector["text"])) == (vector["text"], receipt)
