"""spec/operations.json and its vectors: they describe the server, and they only grow.

What reads them here knows the protocol from those files alone, as a client in another language does.
"""

import base64
import json
import runpy
import socket
import subprocess
from pathlib import Path

import msgspec
import pytest

from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.wire import FrameReader, Kind, Refusal
from openmessaging.wire.bodies import decode_body
from openmessaging.wire.operations import operation
from tests.servers import serving

ROOT = Path(__file__).parents[2]
SPEC = json.loads((ROOT / "spec/operations.json").read_text(encoding="utf-8"))
VECTORS = json.loads((ROOT / "spec/vectors/operations.json").read_text(encoding="utf-8"))
CONVERSATION = json.loads((ROOT / "spec/vectors/protocol.json").read_text(encoding="utf-8"))
BODIES = {frame["kind"]: frame["body"] for frame in SPEC["frames"].values()}
SCALARS = {"nil": [type(None)], "bool": [bool], "int": [int], "float": [float, int], "str": [str], "bytes": [bytes]}


def fits(value, kind) -> bool:
    """Whether a decoded value is of a type of the specification, with no field that it does not declare."""
    match kind:
        case "any":
            return True
        case str() if kind in SCALARS:
            return type(value) in SCALARS[kind]
        case str():
            return fits(value, SPEC["types"][kind])
        case {"enum": values} | {"values": values}:
            return value in values
        case {"one_of": kinds}:
            return any(fits(value, each) for each in kinds)
        case {"list": item}:
            return isinstance(value, list) and all(fits(each, item) for each in value)
        case {"tuple": kinds}:
            return isinstance(value, list) and len(value) == len(kinds) and all(map(fits, value, kinds, strict=False))
        case {"map": [key, item]}:
            return isinstance(value, dict) and all(fits(k, key) and fits(v, item) for k, v in value.items())
        case {"encoding": "array", "fields": fields}:
            named = isinstance(value, list) and {each["name"]: v for each, v in zip(fields, value, strict=False)}
            return fits(named, {"fields": fields}) and len(value) <= len(fields)
    fields = {name: {"type": {"enum": [tag]}} for name, tag in kind.get("tag", {}).items()}
    fields |= {each["name"]: each for each in kind["fields"]}
    return (
        isinstance(value, dict)
        and value.keys() <= fields.keys()
        and all(fits(value[n], each["type"]) if n in value else "default" in each for n, each in fields.items())
    )


def kind_of(code, class_name, _reason, _next_step="", field=None, kind=None) -> str:
    """The kind of an ERROR, as protocol.md says."""
    given = {"code": code, "class": class_name, "field": field}
    rules = (rule for rule in SPEC["implied_kinds"] if all(rule.get(name, v) == v for name, v in given.items()))
    return kind if kind in SPEC["kinds"] else next((rule["kind"] for rule in rules), "internal")


def untagged(value):
    match value:
        case {"binary": text}:
            return base64.b64decode(text)
        case {"double": text}:
            return float(text)
        case dict():
            return {name: untagged(each) for name, each in value.items()}
    return list(map(untagged, value)) if isinstance(value, list) else value


def as_old_as(then, now):
    """A value without the fields that its maps have gained since a vector was written."""
    if isinstance(then, dict) and isinstance(now, dict):
        return {name: as_old_as(then[name], each) for name, each in now.items() if name in then}
    if isinstance(then, list) and isinstance(now, list) and len(then) == len(now):
        return list(map(as_old_as, then, now, strict=False))
    return now


def frame_of(text: str):
    (frame,) = FrameReader(1 << 20).feed(bytes.fromhex(text))
    return frame


def test_the_vectors_are_what_their_generator_writes(monkeypatch) -> None:
    monkeypatch.syspath_prepend(ROOT / "spec")
    assert json.loads(runpy.run_path(str(ROOT / "spec/generate_operations.py"))["text"]()) == VECTORS


def test_every_operation_has_a_vector_with_its_result() -> None:
    assert {vector["operation"] for vector in VECTORS if "result" in vector} == SPEC["operations"].keys()


@pytest.mark.parametrize("vector", VECTORS, ids=lambda vector: vector["operation"])
def test_a_vector_has_the_declared_types_and_is_read_and_written_the_same(vector) -> None:
    declared, codec = SPEC["operations"][vector["operation"]], operation(vector["operation"], SPEC["operations"])
    call, answer = frame_of(vector["call"]), frame_of(vector["answer"])
    arguments = untagged(vector["arguments"])
    assert msgspec.msgpack.decode(call.body) == [vector["operation"], arguments]
    assert fits(arguments, {"encoding": "array", "fields": declared["arguments"]})
    read = codec.read_arguments(decode_body(Kind.CALL, call.body).arguments)
    assert not lost(arguments, msgspec.msgpack.decode(msgspec.msgpack.encode(read)))
    if "error" in vector:
        assert decode_body(Kind.ERROR, answer.body).encoded() == bytes(answer.body)
    else:
        assert fits(untagged(vector["result"]), declared["result"])
        result = codec.read_result(decode_body(Kind.RESULT, answer.body).value)
        written = as_old_as(untagged(vector["result"]), msgspec.msgpack.decode(msgspec.msgpack.encode(result)))
        assert msgspec.msgpack.encode([written]) == bytes(answer.body)


def test_the_frames_of_the_conversation_have_the_declared_types() -> None:
    frames = [frame_of(vector["bytes"]) for vector in CONVERSATION]
    wrong = [each for each in frames if each.body and not fits(msgspec.msgpack.decode(each.body), BODIES[each.kind])]
    assert not wrong


@pytest.fixture
def ask(tmp_path):
    """Sends a frame to a server with an empty store, and returns the type and the fields of the answer."""
    with (
        serving(str(tmp_path / "store")) as server,
        socket.create_connection(("127.0.0.1", server.port), 60) as connection,
        connection.makefile("rb") as incoming,
    ):

        def ask(frame: str):
            connection.sendall(bytes.fromhex(frame))
            while (data := incoming.read(int.from_bytes(incoming.read(4))))[0] == SPEC["frames"]["PING"]["kind"]:
                pass
            body = msgspec.msgpack.decode(data[8:])
            assert fits(body, BODIES[data[0]]), body
            return BODIES[data[0]], body

        assert ask(CONVERSATION[0]["bytes"])[0] == "Welcome"
        yield ask


def session():
    """The vectors that a single server with an empty store answers, each with its declaration."""
    pairs = ((vector, SPEC["operations"][vector["operation"]]) for vector in VECTORS)
    return [(vector, declared) for vector, declared in pairs if declared["scope"] in ("store", "connection")]


def test_a_server_answers_the_vectors_with_the_declared_types(ask) -> None:
    for vector, declared in session():
        if vector["operation"] == "move" and "result" in vector:
            assert ask(next(each["bytes"] for each in CONVERSATION if each["kind"] == Kind.FETCH))[1][0]
        name, body = ask(vector["call"])
        if "error" in vector:
            assert (name, body[0], kind_of(*body)) == ("Refusal", vector["error"][0], kind_of(*vector["error"]))
        else:
            assert name == "Result", (vector["operation"], body)
            assert fits(body[0], declared["result"]), (vector["operation"], body)


def test_a_repeatable_call_succeeds_again_or_fails_as_done_before(ask) -> None:
    for vector, declared in session():
        if ask(vector["call"])[0] == "Result" and declared["repeatable"]:
            name, body = ask(vector["call"])
            if name == "Refusal":
                assert declared["done_before"], (vector["operation"], body)
                assert declared["done_before"] in ({"code": body[0], "field": field} for field in (body[4], None))


def test_calls_in_the_wrong_order_fail_with_declared_codes(ask) -> None:
    answers = [(declared, ask(vector["call"])) for vector, declared in reversed(session())]
    refusals = [(declared, body) for declared, (name, body) in answers if name == "Refusal"]
    assert len(refusals) > 15
    assert [body for declared, body in refusals if body[0] not in declared["errors"] + SPEC["common_errors"]] == []


def test_the_rules_for_kinds_are_those_of_the_package() -> None:
    for rule in SPEC["implied_kinds"]:
        fields = (rule["code"], rule.get("class", "OMSRuntimeException"), "why", "", rule.get("field"))
        assert Refusal(*fields).error().kind == kind_of(*fields) == rule["kind"]
        assert Refusal(*fields, "of_a_later_version").error().kind == rule["kind"]


@pytest.mark.parametrize("kind", ErrorKind)
def test_a_kind_crosses_the_wire_and_is_written_only_if_it_is_not_implied(kind) -> None:
    body = Refusal.of(OMSRuntimeException(1503, "why", kind=kind)).encoded()
    assert decode_body(Kind.ERROR, body).error().kind is kind
    assert len(msgspec.msgpack.decode(body)) == (5 if kind == "unavailable" else 6)


UNORDERED = ("errors", "common_errors", "values", "enum", "implied_kinds")


def lost(then, now, where: str = "") -> list[str]:
    """What a later version of a document has dropped or changed, or added in a way that breaks earlier clients."""
    name = where.rpartition("/")[2]
    if isinstance(then, dict) and isinstance(now, dict):
        parts = (lost(then[key], now.get(key, ...), f"{where}/{key}") for key in then if key != "doc")
        return [each for part in parts for each in part]
    if not (isinstance(then, list) and isinstance(now, list)):
        return [] if then == now else [f"{where}: was {then!r:.80}"]
    if name in UNORDERED:
        return [f"{where}: {each} is gone" for each in then if each not in now]
    found = [each for at, old in enumerate(then) for each in lost(old, [*now[at:], ...][0], f"{where}/{at}")]
    if name in ("arguments", "fields"):
        found += [f"{where}: {each['name']} has no default" for each in now[len(then) :] if "default" not in each]
    elif name in ("tuple", "one_of") and len(now) > len(then):
        found.append(f"{where}: is longer")
    return found


def earlier_versions(path: str) -> list:
    def git(*arguments: str) -> str:
        return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=True).stdout

    if not (ROOT / ".git").exists():
        pytest.skip("needs the history of the repository")
    return [json.loads(git("show", f"{commit}:{path}")) for commit in git("log", "--format=%H", "--", path).split()]


def test_the_specification_has_only_grown() -> None:
    assert [each for then in earlier_versions("spec/operations.json") for each in lost(then, SPEC)] == []


def test_no_vector_is_gone() -> None:
    earlier = earlier_versions("spec/vectors/operations.json")
    assert [each for then in earlier for each in then if each not in VECTORS] == []


@pytest.mark.parametrize(
    ("change", "breaks"),
    [
        (lambda spec: spec["operations"]["read"]["arguments"].reverse(), True),
        (lambda spec: spec["operations"]["read"]["arguments"].append({"name": "x", "type": "int"}), True),
        (lambda spec: spec["operations"]["read"]["arguments"][-1].pop("default"), True),
        (lambda spec: spec["operations"].pop("peek"), True),
        (lambda spec: spec["operations"]["purge_queue"].update(result="str"), True),
        (lambda spec: spec["types"]["GroupInfo"]["fields"][2].update(name="backlog"), True),
        (lambda spec: spec["types"]["Durability"]["values"].pop(), True),
        (lambda spec: spec["kinds"].pop("fenced"), True),
        (
            lambda spec: spec["types"]["Hello"]["fields"].append({"name": "x", "type": "int", "default": 0}),
            False,
        ),
        (lambda spec: spec["operations"]["read"].update(doc="Other words.", errors=[1405, 1404]), False),
        (lambda spec: spec["operations"].update(new={}), False),
    ],
)
def test_what_counts_as_growing(change, breaks) -> None:
    changed = json.loads(json.dumps(SPEC))
    change(changed)
    assert bool(lost(SPEC, changed)) == breaks
