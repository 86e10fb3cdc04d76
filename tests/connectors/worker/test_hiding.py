"""Hidden values stay out of dead letters, errors and logs, and a file's renamed column does not reveal them."""

import json

import pytest

from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.worker.dead_letters import INCOMPLETE
from tests.connectors.records.test_hiding import SECRET, exclude, include, mask

from .support import Collected, Connect, in_memory, pipeline, run, stored

ALL = {"tolerance": "all"}


def source_of(tmp_path, name, text, **settings):
    (tmp_path / name).write_text(text)
    return {"type": "file", "path": str(tmp_path), **settings}


def quotes(record):
    raise ValueError(f"cannot handle {record.data}")


async def only_letter(mq):
    (letter,) = await stored(mq, "p.dead-letter")
    assert SECRET not in repr([letter.body, letter.key, dict(letter.properties)])
    return letter


@pytest.mark.parametrize(
    ("hiding", "expected"),
    [
        (mask("card"), {"n": 2.5, "card": ""}),
        (mask("card", when="data.card"), None),
        (exclude("card"), {"n": 2.5}),
        (include("n"), {"n": 2.5}),
    ],
)
async def test_a_dead_letter_lacks_the_hidden_value_and_is_replayed_unless_that_is_needed(tmp_path, hiding, expected):
    source = source_of(tmp_path, "a.jsonl", json.dumps({"n": 2.5, "card": SECRET}) + "\n")
    sink = Collected()

    def casting_to(kind):
        transforms = [{"type": "cast", "fields": {"n": kind}}, hiding]
        return pipeline(source=source, transforms=transforms, sink=sink, errors=ALL)

    async with in_memory() as mq:
        await run(mq, casting_to("int32"))
        assert (INCOMPLETE in (await only_letter(mq)).properties) == (expected is None)

        await Connect(mq).replay(casting_to("float64"))
        await run(mq, casting_to("float64"))
    assert sink.data == ([expected] if expected else [])


async def test_a_dead_letter_keeps_a_value_that_the_condition_does_not_hide(tmp_path):
    source = source_of(tmp_path, "a.jsonl", '{"n": 2.5, "card": "4111", "country": "US"}\n')
    transforms = [{"type": "cast", "fields": {"n": "int32"}}, mask("card", when="data.country == 'DE'")]
    async with in_memory() as mq:
        await run(mq, pipeline(source=source, transforms=transforms, errors=ALL))
        assert (await only_letter(mq)).json()["card"] == "4111"


@pytest.mark.parametrize(
    ("name", "text", "settings", "transforms"),
    [
        ("a.jsonl", json.dumps({"card": SECRET}), {}, [quotes, mask("card")]),
        ("a.jsonl", json.dumps({"cards": [{"n": SECRET}]}), {}, [quotes, mask("cards.n")]),
        (
            "a.jsonl",
            json.dumps({"doc": f'{{"card": "{SECRET}"'}),
            {},
            [{"type": "parse_json", "fields": ["doc"]}, mask("doc.card")],
        ),
        ("a.jsonl", f'{{"card": "{SECRET}"', {}, [mask("card")]),
        ("a.csv", f"id,card\n1,2\n2,{SECRET}", {"columns": {"card": "int64"}}, [exclude("card")]),
        ("a.csv", f"id,card\n1,2\n2,{SECRET}", {"columns": {"card": "int64"}}, [include("id")]),
    ],
)
async def test_a_bad_record_shows_no_hidden_value(tmp_path, caplog, name, text, settings, transforms):
    source = source_of(tmp_path, name, text + "\n", **settings)
    async with in_memory() as mq:
        await run(mq, pipeline(source=source, transforms=transforms, errors=ALL))
        assert INCOMPLETE in (await only_letter(mq)).properties

        with pytest.raises(ConnectException) as caught:
            await run(mq, pipeline("strict", source=source, transforms=transforms))
    assert SECRET not in f"{caught.value} {caplog.text}"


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
