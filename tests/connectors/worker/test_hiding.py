"""Hidden values stay out of dead letters, errors and logs, and a file's renamed column does not reveal them."""

import json

import pytest

from openmessaging.connectors.interface import BadRecord, ConnectException
from openmessaging.connectors.worker.dead_letters import INCOMPLETE
from openmessaging.endpoint.security.grants import Action, allowed, parse_grant
from openmessaging.records.record import Record
from tests.connectors.records.test_hiding import NO_KEY, SECRET, case_id, exclude, include, mask, observes

from .support import Collected, Connect, in_memory, pipeline, run, stored

ALL = {"tolerance": "all"}
FAILING_CAST = {"type": "cast", "fields": {"n": "int32"}}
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


@pytest.mark.parametrize(
    ("data", "key", "transforms"),
    [
        ({}, {"tax": SECRET}, [mask("tax", part="key")]),
        ({"tax": SECRET}, json.dumps({"tax": SECRET}), [mask("tax"), NO_KEY]),
        ({"p": json.dumps({"tax": SECRET})}, None, [mask("p.tax")]),
    ],
    ids=case_id,
)
async def test_a_dead_letter_never_keeps_a_hidden_value_without_a_warning(caplog, data, key, transforms):
    def source(context):
        yield Record({"n": 2.5, **data}, key=key)

    async with in_memory() as mq:
        await run(mq, pipeline(source=source, transforms=[FAILING_CAST, *transforms], errors=ALL))
    assert KEEPS_VALUES in caplog.text


@pytest.mark.parametrize("queue", ["p-bad", "p*"])
async def test_a_pipeline_cannot_deliver_its_own_dead_letters(tmp_path, queue):
    source = source_of(tmp_path, "a.jsonl", "{}\n")
    errors = {**ALL, "dead_letter_queue": "p-bad"}
    async with in_memory() as mq:
        with pytest.raises(ConnectException, match="would read its own dead letters"):
            await run(mq, pipeline(source=source, queue=["p", queue], sink=Collected(), errors=errors))


async def test_the_dead_letter_queue_that_the_warning_advises_is_closed_to_wildcards(tmp_path, caplog):
    advised = "oms-connect-p.dead-letter"
    source = source_of(tmp_path, "a.jsonl", json.dumps({"n": 2.5, "card": SECRET}) + "\n")
    sink = Collected()

    def defined(*transforms):
        errors = {**ALL, "dead_letter_queue": advised}
        return pipeline(source=source, transforms=[observes, *transforms, mask("card")], sink=sink, errors=errors)

    async with in_memory() as mq:
        await run(mq, defined(FAILING_CAST))
        await Connect(mq).replay(defined())
        await run(mq, defined())

    assert f"dead_letter_queue: {advised}" in caplog.text
    assert sink.data == [{"n": 2.5, "card": ""}]
    assert allowed([parse_grant("receive,browse default://*")], f"default://{advised}") == Action.LOOK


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
    transforms = [FAILING_CAST, mask("card", when="data.country == 'DE'")]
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


async def test_a_name_with_its_table_is_refused_for_a_file(tmp_path):
    source = source_of(tmp_path, "users.jsonl", json.dumps({"email": SECRET}) + "\n")
    async with in_memory() as mq:
        with pytest.raises(ConnectException, match="without its table"):
            await run(mq, pipeline(source=source, transforms=[mask("users.email")]))
        assert not await stored(mq, "p")


async def test_a_single_file_of_json_may_have_a_nested_field_in_later_records(tmp_path):
    sink = Collected()
    lines = [{"email": "public"}, {"email": "public", "billing": {"email": SECRET}}]
    source_of(tmp_path, "a.jsonl", "".join(json.dumps(line) + "\n" for line in lines))
    source = {"type": "file", "path": str(tmp_path / "a.jsonl")}
    async with in_memory() as mq:
        await run(mq, pipeline(source=source, transforms=[mask("billing.email")], sink=sink))
    assert len(sink.data) == 2
    assert SECRET not in repr(sink.data)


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
