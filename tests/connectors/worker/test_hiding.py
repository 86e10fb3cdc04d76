"""Hidden values stay out of dead letters, errors and logs, and a file's renamed column does not reveal them."""

import json

import pytest

from openmessaging.connectors.interface import BadRecord, ConnectException
from openmessaging.connectors.worker.dead_letters import INCOMPLETE
from openmessaging.records.record import Record
from tests.connectors.records.test_hiding import NO_KEY, SECRET, case_id, exclude, include, mask, observes

from .support import Collected, Connect, in_memory, pipeline, run, stored

ALL = {"tolerance": "all"}
KEEPS_VALUES = "keep values that a transform hides"


def source_of(tmp_path, name, text, **settings):
    (tmp_path / name).write_text(text)
    return {"type": "file", "path": str(tmp_path), **settings}


def quotes(record):
    raise ValueError(f"cannot handle {record.data}")


async def only_letter(mq):
    (letter,) = await stored(mq, "p.dead-letter")
    assert SECRET not in repr([letter.body, letter.key, dict(letter.properties)])
    return letter


async def fail_and_replay(source, *transforms):
    """Return the dead letter of a record whose cast has failed, and the data that its replay delivers."""
    sink = Collected()

    def casting_to(kind):
        cast = {"type": "cast", "fields": {"n": kind}}
        return pipeline(source=source, transforms=[cast, *transforms], sink=sink, errors=ALL)

    async with in_memory() as mq:
        await run(mq, casting_to("int32"))
        (letter,) = await stored(mq, "p.dead-letter")
        await Connect(mq).replay(casting_to("float64"))
        await run(mq, casting_to("float64"))
    return repr([letter.body, letter.key, dict(letter.properties)]), sink.data


@pytest.mark.parametrize(
    ("name", "text"), [("a.jsonl", '{"n": 2.5, "card": 4111411141}\n'), ("a.csv", "n,card\n2.5,4111411141\n")]
)
@pytest.mark.parametrize(
    ("hiding", "expected"),
    [
        (mask("card"), {"n": 2.5, "card": 0}),
        (mask("card", replacement=7), {"n": 2.5, "card": 7}),
        (exclude("card"), {"n": 2.5}),
        (include("n"), {"n": 2.5}),
    ],
)
async def test_a_dead_letter_lacks_the_hidden_value_and_is_replayed(tmp_path, caplog, name, text, hiding, expected):
    letter, data = await fail_and_replay(source_of(tmp_path, name, text), hiding)
    assert "4111411141" not in letter
    assert data == [expected]
    assert KEEPS_VALUES not in caplog.text


async def test_a_dead_letter_lacks_a_hidden_value_of_the_key():
    def source(context):
        if not context.offsets:
            yield Record({"n": 2.5, "tax": SECRET}, key={"tax": SECRET}, offset=1)

    letter, data = await fail_and_replay(source, exclude("tax"), NO_KEY)
    assert SECRET not in letter
    assert data == [{"n": 2.5}]


@pytest.mark.parametrize(
    ("transforms", "expected"),
    [
        ([mask("card", when="data.card")], {"card": ""}),
        ([mask("card", when="data.n > `5`")], {"card": "4111"}),
        ([observes, mask("card")], {"card": ""}),
        ([{"type": "insert_field", "expressions": {"size": "length(data.card)"}}, exclude("card")], {"size": 4}),
    ],
    ids=case_id,
)
async def test_a_dead_letter_keeps_only_the_hidden_values_that_a_replay_needs(tmp_path, caplog, transforms, expected):
    source = source_of(tmp_path, "a.jsonl", json.dumps({"n": 2.5, "card": "4111", "pin": SECRET}) + "\n")
    letter, data = await fail_and_replay(source, exclude("pin"), *transforms)
    assert SECRET not in letter
    assert data == [{"n": 2.5, **expected}]
    assert KEEPS_VALUES in caplog.text


async def test_input_that_cannot_be_read_again_stays_in_its_dead_letter(caplog):
    lines = [b'{"card": "1', b'{"card": "2']

    def source(context):
        yield [BadRecord(line, ValueError("not JSON")) for line in lines]

    async with in_memory() as mq:
        await run(mq, pipeline(source=source, transforms=[mask("card")], errors=ALL))
        assert [letter.body for letter in await stored(mq, "p.dead-letter")] == lines
    assert caplog.text.count(KEEPS_VALUES) == 1


async def test_a_dead_letter_keeps_a_value_that_the_condition_does_not_hide(tmp_path):
    source = source_of(tmp_path, "a.jsonl", '{"n": 2.5, "card": "4111", "country": "US"}\n')
    transforms = [{"type": "cast", "fields": {"n": "int32"}}, mask("card", when="data.country == 'DE'")]
    async with in_memory() as mq:
        await run(mq, pipeline(source=source, transforms=transforms, errors=ALL))
        assert (await only_letter(mq)).json()["card"] == "4111"


@pytest.mark.parametrize(
    ("data", "transforms"),
    [
        ({"card": SECRET}, [quotes, mask("card")]),
        ({"cards": [{"n": SECRET}]}, [quotes, mask("cards.n")]),
        ({"doc": f'{{"card": "{SECRET}"'}, [{"type": "parse_json", "fields": ["doc"]}, mask("doc.card")]),
    ],
)
async def test_the_error_of_a_transform_shows_no_hidden_value(tmp_path, caplog, data, transforms):
    source = source_of(tmp_path, "a.jsonl", json.dumps(data) + "\n")
    async with in_memory() as mq:
        await run(mq, pipeline(source=source, transforms=transforms, errors=ALL))
        (letter,) = await stored(mq, "p.dead-letter")
        with pytest.raises(ConnectException) as caught:
            await run(mq, pipeline("strict", source=source, transforms=transforms))

    assert letter.json() == data
    assert SECRET not in f"{dict(letter.properties)} {caught.value} {caplog.text}"


@pytest.mark.parametrize(
    ("name", "text", "settings", "transforms"),
    [
        ("a.jsonl", f'{{"card": "{SECRET}"', {}, [mask("card")]),
        ("a.csv", f"id,card\n1,2\n2,{SECRET}", {"columns": {"card": "int64"}}, [exclude("card")]),
        ("a.csv", f"id,card\n1,2\n2,{SECRET}", {"columns": {"card": "int64"}}, [include("id")]),
    ],
)
async def test_a_bad_line_of_a_file_shows_no_hidden_value(tmp_path, caplog, name, text, settings, transforms):
    source = source_of(tmp_path, name, text + "\n", **settings)
    async with in_memory() as mq:
        await run(mq, pipeline(source=source, transforms=transforms, errors=ALL))
        assert INCOMPLETE in (await only_letter(mq)).properties

        with pytest.raises(ConnectException) as caught:
            await run(mq, pipeline("strict", source=source, transforms=transforms))
    assert SECRET not in f"{caught.value} {caplog.text}"


async def test_a_renamed_column_is_noticed_at_the_first_row_that_meets_the_condition(tmp_path):
    source = source_of(tmp_path, "1.csv", f"land,email\nDE,{SECRET}\n")
    source_of(tmp_path, "2.csv", f"land,contact\nUS,public\nDE,{SECRET}\n")
    async with in_memory() as mq:
        with pytest.raises(ConnectException, match="has gained the column 'contact'"):
            await run(mq, pipeline(source=source, transforms=[mask("email", when="data.land == 'DE'")]))
        assert SECRET not in repr([each.body for each in await stored(mq, "p")])


async def test_a_condition_lets_a_file_of_another_kind_pass(tmp_path):
    sink = Collected()
    source = source_of(tmp_path, "1.csv", f"id,email\n1,{SECRET}\n")
    source_of(tmp_path, "2.csv", "id,price\n1,9\n2,8\n")
    transforms = [{"type": "change_case", "to": "snake"}, mask("email", when="data.email")]
    async with in_memory() as mq:
        await run(mq, pipeline(source=source, transforms=transforms, sink=sink))
    assert sink.data == [{"id": 1, "email": ""}, {"id": 1, "price": 9}, {"id": 2, "price": 8}]


async def test_a_column_that_the_next_file_has_renamed_stops_the_next_run(tmp_path):
    sink = Collected()
    source = source_of(tmp_path, "1.csv", f"id,name,email\n1,Ann,{SECRET}\n")
    source_of(tmp_path, "2.csv", "id,item,price\n1,tea,9\n")
    async with in_memory() as mq:
        await run(mq, pipeline(source=source, transforms=[mask("email")], sink=sink))

        source_of(tmp_path, "3.csv", f"id,name,contact\n2,Bob,{SECRET}\n")
        with pytest.raises(ConnectException, match="has gained the column 'contact'"):
            await run(mq, pipeline(source=source, transforms=[mask("email")], sink=sink))
        await run(mq, pipeline(source=source, transforms=[mask("email", "contact")], sink=sink))

    assert len(sink.data) == 3
    assert SECRET not in repr(sink.data)
