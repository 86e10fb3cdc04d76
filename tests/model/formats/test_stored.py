"""Finding the number of a stored format. `tests/releases/test_later_formats.py` shows what its readers do with it."""

import msgspec
import pytest

from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.formats import stored
from openmessaging.model.formats.stored import StoredFormat
from openmessaging.model.message import Record
from tests.released import ROOT

PRICES = StoredFormat("prices", newest=2)


@pytest.mark.parametrize(
    "document",
    [{}, {"format": 2}, [3], "format", {"format": "csv"}, {"format": {"format": 3}}, {"inner": {"format": 3}}],
    ids=str,
)
def test_a_document_passes_unless_it_states_a_later_number(document):
    PRICES.check_json(msgspec.json.encode(document), "here")
    PRICES.check_msgpack(msgspec.msgpack.encode(document), "here")


@pytest.mark.parametrize("data", [b"", b"12 34", b'{"\xff": 1', b'{"a":' + b"[" * 100_000], ids=len)
def test_damage_is_left_to_the_reader(data):
    PRICES.check_json(data, "here")
    PRICES.check_msgpack(data, "here")


@pytest.mark.parametrize("properties", [None, {"format": 3}, {"oms.format": 2}, {"oms.format": "csv"}], ids=str)
def test_a_message_passes_whatever_its_body_says(properties):
    PRICES.check_message(Record(b'{"format": 3}', None, properties), "here")


@pytest.mark.parametrize(
    ("check", "data"),
    [
        (PRICES.check_json, '{"rows": [1], "format": 3}'),
        (PRICES.check_msgpack, msgspec.msgpack.encode({"rows": [1], "format": 3})),
        (PRICES.check_message, Record(b"", None, {"oms.format": 3})),
    ],
    ids=["json", "msgpack", "message"],
)
def test_a_later_number_is_refused_with_its_place_and_the_next_step(check, data):
    with pytest.raises(OMSRuntimeException, match=r"shop\.db has prices in format 3.*up to format 2") as refused:
        check(data, "shop.db")

    assert refused.value.kind is ErrorKind.UNSUPPORTED
    assert "Upgrade openmessaging" in refused.value.next_step


def test_the_specification_lists_each_format_with_its_number():
    page = (ROOT / "spec" / "stored-formats.md").read_text()
    formats = [each for each in vars(stored).values() if isinstance(each, StoredFormat)]
    assert [each.name for each in formats if f"| {each.name} | {each.newest} |" not in page] == []
