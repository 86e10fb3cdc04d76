"""The fields of a whole batch are those of its messages."""

from random import Random

from openmessaging.model.batch import encode_own
from openmessaging.model.formats.field_columns import field_columns, origins_of
from openmessaging.model.formats.text_fields import NOT_BESIDE_ORIGIN, header_fields, property_fields
from openmessaging.model.message import Record
from tests.model.batches import ROUNDS, random_records


def test_each_row_has_the_fields_of_its_message() -> None:
    random = Random(1)
    converted = 0
    for _ in range(ROUNDS):
        records = random_records(random)
        columns = field_columns(records, ["key"])
        if columns is None:
            continue

        converted += 1
        for row, record in enumerate(records):
            expected = header_fields(record.headers or {}, NOT_BESIDE_ORIGIN)
            expected += property_fields(record.properties or {}, ["key"])
            assert [(name, texts[row]) for name, texts in columns] == expected

    assert converted > ROUNDS / 3


def test_traced_messages_with_numbers_are_converted_together() -> None:
    records = [
        Record(b"", None, {"traceparent": f"00-{n}", "n": n, "is_odd": n % 2 == 1}, {"traceId": f"t{n}"})
        for n in range(4)
    ]
    assert field_columns(records, ()) == [
        ("oms-traceId", ["t0", "t1", "t2", "t3"]),
        ("traceparent", ["00-0", "00-1", "00-2", "00-3"]),
        ("n", ["0", "1", "2", "3"]),
        ("is_odd", ["false", "true", "false", "true"]),
        ("oms-types", ["n=long,is_odd=boolean"] * 4),
    ]


def test_moved_messages_do_not_get_the_origin_of_their_batch() -> None:
    header, _, _ = encode_own([Record(b"", None, None, {"messageId": "m", "bornTimestamp": 5})], 9).decoded()
    assert origins_of(header, {"bornHost": "mover"}) is None
