"""The AsyncAPI document."""

import json
import subprocess
from datetime import date
from pathlib import Path
from typing import Annotated, Literal

import jsonschema
import msgspec
import pydantic
import pytest

import openmessaging as oms
from openmessaging.app.describe.asyncapi import document
from openmessaging.app.describe.page import page
from tests import node
from tests.app.program import app

PARSER = Path(__file__).parent / "asyncapi"


@pytest.mark.system("node")
def test_the_official_parser_accepts_it() -> None:
    node.install(PARSER)
    documents = document(app), document(with_tasks()), document(oms.App("oms:memory:empty")), {"asyncapi": "3.0.0"}
    lines = "".join(json.dumps(each) + "\n" for each in documents)
    ran = subprocess.run(["node", "check.mjs"], cwd=PARSER, input=lines, capture_output=True, text=True, check=True)
    found = [[each for each in json.loads(line) if each["severity"] < 2] for line in ran.stdout.splitlines()]
    assert found[:3] == [[], [], []]
    assert found[3]


def test_what_a_listener_says() -> None:
    found = document(app)
    bill = found["operations"]["bill"]
    assert bill["description"] == "Makes an invoice."
    assert (bill["action"], bill["x-oms-group"], bill["x-oms-order"]) == ("receive", "billing", "key")
    assert bill["reply"]["messages"] == [{"$ref": "#/channels/invoices/messages/Invoice"}]
    assert found["components"]["schemas"]["Order"]["required"] == ["item"]
    assert found["components"]["messages"]["Order"]["contentType"] == "application/json"
    assert found["components"]["messages"]["numbers-int"]["contentType"] == "application/msgpack"
    assert found["channels"]["old-customers"]["address"] == "old customers"


def test_a_listener_says_its_condition() -> None:
    some = oms.App("oms:memory:some")

    @some.listener("orders", filter="price > 5")
    async def dear(price: float) -> None: ...

    @some.listener("orders", group="all")
    async def every(price: float) -> None: ...

    operations = document(some)["operations"]
    assert operations["dear"]["x-oms-filter"] == "price > 5"
    assert "x-oms-filter" not in operations["every"]


def test_what_a_publisher_says_and_two_of_a_queue() -> None:
    operations = document(app)["operations"]
    assert operations["send-parcels"]["description"] == "To the parcel service."
    assert operations["send-parcels-2"]["messages"] == [{"$ref": "#/channels/parcels/messages/parcels-bytes"}]


def test_no_secret_of_the_url_is_told() -> None:
    found = document(oms.App("oms:kafka://account@one:9092,two/region", {"ACCOUNT_KEY": "secret"}))
    assert [server["host"] for server in found["servers"].values()] == ["one:9092", "two:9092"]
    assert "account" not in json.dumps(found)


def test_what_a_service_says() -> None:
    found = document(app)
    price = found["operations"]["price"]
    assert price["description"] == "Tells what an order would cost."
    assert (price["action"], price["x-oms-group"]) == ("receive", "shop")
    assert price["channel"] == {"$ref": "#/channels/prices"}
    assert price["reply"]["address"] == {"location": "$message.header#/rpc.reply-to"}
    assert found["channels"]["prices-reply"]["address"] is None
    assert price["reply"]["messages"] == [{"$ref": "#/channels/prices-reply/messages/Invoice"}]
    stream = found["operations"]["count_down"]
    assert stream["x-oms-stream"]
    [answer] = stream["reply"]["messages"]
    assert found["components"]["messages"][answer["$ref"].rpartition("/")[2]]["payload"] == {"type": "integer"}
    assert "The reply goes to the requester" in page(found)


def test_what_a_route_says() -> None:
    found = document(app)
    export = found["operations"]["export"]
    assert export["description"] == "Makes an invoice for abroad."
    assert (export["action"], export["channel"]) == ("receive", {"$ref": "#/channels/orders"})
    assert export["x-oms-operators"] == ["filter country <> 'GB'", "sample 50% by id"]
    for target in ("abroad", "archive"):
        operation = found["operations"][f"export-to-{target}"]
        assert operation["action"] == "send"
        assert operation["messages"] == [{"$ref": f"#/channels/{target}/messages/Invoice"}]
    assert "by the route <code>export</code>: <code>filter country &lt;&gt; &#x27;GB&#x27; | sample 50% by id" in page(
        found
    )


def test_messages_that_a_route_lets_go_on_have_any_body() -> None:
    some = oms.App("oms:memory:some")

    @some.route("orders", "archive")
    async def keep(message: oms.Message) -> oms.Message | None:
        return message

    [message] = document(some)["operations"]["keep-to-archive"]["messages"]
    assert document(some)["components"]["messages"][message["$ref"].rpartition("/")[2]]["payload"] == {}


def classes(base: type) -> tuple[type, type]:
    """Two of one name, as of two modules."""
    first = type(base)("Order", (base,), {"__annotations__": {"item": str}, "__module__": "shop"})
    second = type(base)("Order", (base,), {"__annotations__": {"size": tuple[int, str]}, "__module__": "stock"})
    return first, second


def resolved(found: dict, name: str) -> dict:
    """The schema that a message's payload refers to."""
    payload = found["components"]["messages"][name]["payload"]
    while "$ref" in payload:
        payload = found["components"]["schemas"][payload["$ref"].rpartition("/")[2]]
    return payload


def test_names_that_are_alike_stay_apart() -> None:
    """Of queues, and of classes of several modules and libraries."""
    some = oms.App("oms:memory:some")
    kinds = (*classes(msgspec.Struct), *classes(pydantic.BaseModel))
    for queue, kind in zip(("a/b", "a-b", "a b", "a.b"), kinds, strict=True):
        some.publisher(queue, kind)
    found = document(some)
    channels = {each["address"]: each["messages"] for each in found["channels"].values()}
    assert set(channels) == {"a/b", "a-b", "a b", "a.b"}
    shown = [resolved(found, next(iter(channels[queue])))["properties"] for queue in ("a/b", "a-b", "a b", "a.b")]
    assert [set(each) for each in shown] == [{"item"}, {"size"}] * 2
    for size in (shown[1]["size"], shown[3]["size"]):
        assert [each["type"] for each in size["items"]] == ["integer", "string"]
        assert "prefixItems" not in size


def with_tasks() -> oms.App:
    some = oms.App("oms:memory:some")

    @some.task(name="mail", queue=["tasks", "urgent"])
    def mail(ids: list[int], /, day: date | None = None, *, token: Annotated[str, ""] = "secret") -> int:
        """Sends mails."""

    @some.task(name="any")
    def anything(*sizes: Literal["S", "M"], **more): ...

    some.task(name="tick")(lambda: None)
    return some


def test_a_task_has_a_message_that_its_calls_fit() -> None:
    found = document(with_tasks())
    assert list(found["operations"]) == ["mail-tasks", "mail-urgent", "any", "tick"]
    messages = found["components"]["messages"]
    assert messages["mail"]["headers"]["properties"]["task.name"]["const"] == "mail"
    for name, body, fits in [
        ("mail", {"args": [[1], {"$date": "2026-01-31"}], "kwargs": {"token": "t"}}, True),
        ("mail", {"args": [["1"]]}, False),
        ("mail", {"kwargs": {"ids": [1]}}, False),
        ("any", {"args": ["S", "M"], "kwargs": {"a": 1}}, True),
        ("any", {"args": ["L"]}, False),
        ("tick", {"args": [1]}, False),
    ]:
        assert jsonschema.Draft7Validator(messages[name]["payload"]).is_valid(body) == fits
    html = page(found)
    assert "mail(ids: list[int], /, day: datetime.date | None = …, *, token" in html
    assert ("Sends mails." in html, "secret" in html) == (True, False)


def test_a_name_that_ends_in_a_number_keeps_its_operation() -> None:
    numbered = oms.App("oms:memory:never-opened")
    numbered.publisher("a-2")
    numbered.publisher("a")
    assert list(document(numbered)["operations"]) == ["send-a-2", "send-a"]
