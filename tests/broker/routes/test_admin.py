"""Routes as the driver shows them."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from openmessaging.broker.routes import decisions
from openmessaging.broker.routes.admin import explain
from openmessaging.model.batch import OWN_IDS, encode, encode_shared
from openmessaging.model.driver.routing import (
    KEY,
    Assign,
    Deduplicate,
    Explanation,
    Filter,
    RouteInfo,
    Sample,
    Transform,
    Verdict,
)
from openmessaging.model.message import Record
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from openmessaging.simulation.clock import SimulatedClock
from tests.broker.routes.harness import ORDERS, add, full, message, route, texts, work
from tests.broker.stores import Client, code_of, failure_of, open_client, simulated


def test_listing_by_namespace_and_describing(client: Client) -> None:
    client.admin.create_namespace("other")
    second, first = add(client, route("b", "orders", "x")), add(client, route("a", "orders", "y"))
    elsewhere = route("c", "orders", "z")
    elsewhere = type(elsewhere)("other://c", "other://orders", [full("z")])
    client.admin.create_route(elsewhere, "latest")
    assert [each.route for each in client.admin.list_routes("default")] == [first, second]
    assert [each.route for each in client.admin.list_routes("other")] == [elsewhere]
    client.send("a")
    assert client.admin.describe_route(full("a")) == RouteInfo(
        first, "route-a", 1, 0, 0, 0, f"{ORDERS}.route-a.dead-letter"
    )


def test_a_start_is_a_position_in_the_source(client: Client, clock) -> None:
    client.send("a", "b")
    clock.advance(10)
    client.send("c")
    for name, start in (("o", "offset:1"), ("t", f"ts:{clock.now_ms()}"), ("e", "earliest"), ("l", "latest")):
        add(client, route(name, "orders", f"out-{name}"), start)
    work(client)
    assert [each.routed for each in client.admin.list_routes("default")] == [3, 0, 2, 1]


def test_explaining_changes_nothing(client: Client) -> None:
    add(client, route("r", "orders", "out", operators=(Filter("n > 1"),)))
    batch = client.batch(message("a", n=2))
    before = client.runner.engine.snapshot()
    (found,) = client.admin.explain_route(ORDERS, batch.head + batch.payload)
    assert found.targets == [full("out")]
    assert client.runner.engine.snapshot() == before
    assert code_of(client.admin.explain_route, full("never"), batch.head + batch.payload) == 1404
    assert code_of(client.admin.explain_route, ORDERS, b"no batch") == 1501


def test_making_and_removing(client: Client) -> None:
    admin = client.admin
    made = add(client, route("r", "orders", "out", operators=(Filter("a = 1"),)))
    assert admin.describe_group(ORDERS, "route-r").config.filter == "a = 1"
    assert code_of(admin.create_route, made, "latest") == 1406
    assert code_of(admin.create_route, route("s", "out", "orders"), "latest") == 1418
    assert code_of(admin.create_route, route("s", "orders", "x"), "yesterday") == 1418
    assert code_of(admin.create_route, route("s", "orders", "x", operators=(Filter("a ="),)), "latest") == 1418
    client.join("route-t")
    assert code_of(admin.create_route, route("t", "orders", "x"), "latest") == 1418
    admin.delete_route(full("r"))
    assert code_of(admin.delete_route, full("r")) == 1404
    assert code_of(admin.describe_route, full("r")) == 1404
    assert code_of(admin.describe_group, ORDERS, "route-r") == 1404
    assert code_of(admin.list_routes, "nowhere") == 1405
    client.send("a")
    work(client)
    assert texts(client, "out") == []


def test_the_maximum_of_routes(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decisions, "MAX_ROUTES", 1)
    add(client, route("r", "orders", "out"))
    assert "limit of 1 routes" in failure_of(client.admin.create_route, route("s", "orders", "x"), "latest").reason


def test_what_a_route_needs_cannot_be_taken_from_it(client: Client) -> None:
    add(client, route("r", "orders", "out"))
    for queue in ("orders", "out"):
        failure = failure_of(client.admin.delete_queue, full(queue))
        assert failure.code == 1400
        assert "route default://r" in failure.reason
        assert failure.next_step.endswith("oms route delete default://r")
    assert code_of(client.admin.delete_group, ORDERS, "route-r") == 1418
    for update in (False, True):
        config = GroupConfig(invisible_time=5)
        spec = SubscriptionSpec(ORDERS, "route-r", config, update=update)
        assert code_of(client.admin.join, spec) == 1418
    client.admin.delete_route(full("r"))
    client.admin.delete_queue(ORDERS)


def explained(client: Client, record: Record) -> list[Explanation]:
    batch = client.batch(record)
    return explain(client.runner.engine, client.runner.clock.now_ms(), ORDERS, batch.head + batch.payload)


def verdicts(client: Client, record: Record) -> list[tuple[str, str]]:
    (found,) = explained(client, record)
    return [(each.verdict, each.detail) for each in found.steps]


def test_operator_by_operator_until_one_drops_it(client: Client) -> None:
    operators = (Filter("n > 1"), Assign({"m": "n * 2", KEY: "'k'", "same": "n IS NULL"}), Filter("m < 8"), Sample(1.0))
    add(client, route("r", "orders", "out", operators=operators))
    assert verdicts(client, message("", n=1)) == [("drops", "")]
    changes = f"m: nothing -> 6, {KEY}: nothing -> 'k', same: nothing -> False"
    assert verdicts(client, message("", n=3)) == [("passes", ""), ("changes", changes), ("passes", ""), ("passes", "")]
    assert verdicts(client, message("", n=4))[2:] == [("drops", "")]
    (found,) = explained(client, message("", n=4))
    assert (found.targets, found.steps[0].operator) == ([], "filter n > 1")


def test_it_goes_on_through_the_targets_with_what_became_of_the_message(client: Client) -> None:
    add(client, route("a", "orders", "middle", "side", operators=(Assign({"n": "2"}),)))
    add(client, route("b", "middle", "end", operators=(Filter("n = 2"),)))
    add(client, route("c", "orders", "other"))
    first, second = explained(client, message("", n=1))
    assert first.targets == [full("middle"), full("side")]
    assert first.then == [Explanation(full("b"), full("middle"), [Verdict("filter n = 2", "passes")], [full("end")])]
    assert (second.route, second.steps, second.targets) == (full("c"), [], [full("other")])


def test_a_deduplicator_knows_what_it_has_seen(client: Client, clock: SimulatedClock) -> None:
    add(client, route("r", "orders", "out", operators=(Deduplicate(10, "key"),)))
    client.send(message("", "k"))
    work(client)
    assert verdicts(client, message("", "k")) == [("drops", "")]
    assert verdicts(client, message("", "l")) == [("passes", "")]
    clock.advance(11)
    assert verdicts(client, message("", "k")) == [("passes", "")]


def test_what_cannot_be_known_is_said(client: Client) -> None:
    add(client, route("f", "orders", "middle", operators=(Filter("n = 1"), Transform("enrich"), Filter("n = 2"))))
    add(client, route("s", "middle", "end"))
    (found,) = explained(client, message("", n=1))
    assert [each.verdict for each in found.steps] == ["passes", "unknown"]
    assert found.steps[1].operator == "call enrich"
    assert (found.targets, found.then) == ([full("middle")], [])
    add(client, route("z", "orders", "sampled", operators=(Sample(0.5), Filter("n = 1"))))
    own = {"messageId": "", "bornTimestamp": 1}
    batch = encode(
        [Record(b"", None, {"n": 1}, own)],
        shared=encode_shared({}), born_ms=1, producer_id=0, first_sequence=0, attributes=OWN_IDS,
    )  # fmt: skip
    found = explain(client.runner.engine, 1, ORDERS, batch.head + batch.payload)[1]
    assert [each.verdict for each in found.steps] == ["unknown", "passes"]
    assert "the id decides" in found.steps[0].detail


def test_the_condition_of_the_queue_comes_first(client: Client) -> None:
    client.admin.create_queue(ORDERS, 1, {"filter": "n = 1"})
    add(client, route("r", "orders", "out", operators=(Filter("n < 2"),)))
    (found,) = explained(client, message("", n=2))
    assert found.steps == [Verdict("filter of the queue: n = 1", "drops")]
    assert len(verdicts(client, message("", n=1))) == 2


OPERATORS = st.lists(
    st.sampled_from(
        [
            Filter("n > 1"),
            Sample(0.5, "key"),
            Assign({"n": "n + 1"}),
            Assign({KEY: "NULL"}),
            Deduplicate(60, "key"),
        ]
    ),
    max_size=4,
)


@settings(max_examples=30)
@given(OPERATORS, st.lists(st.tuples(st.sampled_from("abcd"), st.integers(0, 3)), min_size=1, max_size=6))
def test_what_is_explained_is_what_happens(operators, messages) -> None:
    client = open_client("/store", disk=simulated(), clock=SimulatedClock())  # the time is in the ids
    add(client, route("r", "orders", "out", operators=tuple(operators)))
    expected = []
    for key, n in messages:
        record = message(f"{key}{n}", key, n=n)
        (told,) = explained(client, record)
        expected += [record.data.decode()] * len(told.targets)
        client.sequence -= 1  # it is sent under the id that was asked about
        client.send(record)
        work(client)
    assert texts(client, "out") == expected
    client.close()
